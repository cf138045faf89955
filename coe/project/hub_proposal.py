"""The entry that `coe init --model` proposes for a model on the Hugging Face Hub. Only its settings are downloaded."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.members.hub.classes import config_labels
from coe.members.hub.source import CONFIG, Source
from coe.types import Member

EXAMPLE_CLASSES = ("negative", "positive")
ENCODER_PROMPT = "Text: {item} Which of these fits the text: {classes}? Answer with that word only."
DECODER_PROMPT = "Classify the text as one of: {classes}.\n\nText: {item}"
"""The instructions come first, so that they are computed once."""
REPLY_START = 'I would classify this text as "'
"""Small models answer in a sentence, whatever the prompt asks for."""


@dataclass(frozen=True)
class HubModel:
    """A model's entry in `coe.yaml`, with what else the file must say."""

    entry: dict[str, Any]
    comments: tuple[str, ...] = ()
    reads_images: bool = False
    is_multi_label: bool = False
    labels: tuple[str, ...] = ()


def propose_hub_model(name: str, classes: Sequence[str]) -> HubModel:
    """Return the entry for a model's latest commit.

    Args:
        name: Its name or URL on the Hub.
        classes: The data's classes; empty if it has no labels.

    Raises:
        InvalidInput: The model is no classifier.
        Unavailable: The Hub does not have it, or cannot be reached.
    """
    name = name.removeprefix("https://huggingface.co/").strip("/")
    member = Member(name="large", runner="transformers", model=name)
    revision = Source(member, Path()).latest_commit()

    source = Source(member.model_copy(update={"options": {"revision": revision}}), Path())
    return _by_task(source, {"revision": revision}, classes)


def _example_prompt(source: Source) -> dict[str, str]:
    if source.settings(CONFIG).get("is_encoder_decoder"):
        return {"prompt": ENCODER_PROMPT}

    has_template = (source.folder / "chat_template.jinja").is_file() or (
        "chat_template" in source.settings("tokenizer_config.json")
    )
    return {"prompt": DECODER_PROMPT + ("" if has_template else "\n\n"), "reply_start": REPLY_START}


def _by_task(source: Source, pinned: dict[str, Any], classes: Sequence[str]) -> HubModel:
    config = source.settings(CONFIG)
    architectures = ", ".join(config.get("architectures") or ())
    entry = {"transformers": source.name, **pinned}
    words = {"classes": list(classes or EXAMPLE_CLASSES)}

    if source.is_language_model:
        prompt = _example_prompt(source)
        comments = [
            "Replace `prompt` and `classes` with yours. If you have its answers, name their column: `data.answers`."
        ]
        if "reply_start" in prompt:
            comments.append("`reply_start` begins its reply. Remove it for a guard, or if your own requests have none.")
        saved_dtype = config.get("dtype") or config.get("torch_dtype")
        precision = {"precision": saved_dtype} if saved_dtype in ("float16", "bfloat16") else {}
        return HubModel(entry | precision | prompt | words, tuple(comments))

    source.check_task()
    if any(str(label).lower().startswith("entail") for label in (config.get("id2label") or {}).values()):
        return HubModel(
            {"zero-shot": source.name, **pinned, **words}, ("It scores the words in `classes`; use yours.",)
        )

    is_timm = "pretrained_cfg" in config
    if "Classification" not in architectures and not is_timm and source.base is None:
        remedy = f"a sentence encoder needs a head, in coe.yaml: {{embeddings: {source.name}, head: head.skops}}"
        raise InvalidInput(Problem("--model", "must be a classifier or a language model", architectures, remedy))

    return HubModel(
        entry | ({"threshold": 0.5, "score": "sigmoid"} if source.has_one_output else {}),
        reads_images=is_timm or "ImageClassification" in architectures,
        is_multi_label=config.get("problem_type") == "multi_label_classification",
        labels=config_labels(config),
    )
