"""The `coe.yaml` that `coe init` proposes for a folder with models and a table, texts or images. No model is loaded."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from coe.errors import CoeError, InvalidInput, Problem
from coe.io.data.image_folders import count_by_class, count_images
from coe.io.data.label_column import words
from coe.io.data.table_files import is_table, read_table
from coe.io.data.table_formats import FORMATS, ending_of
from coe.io.data.time_order import holds_dates, row_times, sorted_time_column, splits_by_time, time_blocks
from coe.members.discovery import UNKNOWN_BUILDER, entries, models_in, torch_weights_in
from coe.members.hub.classes import config_labels
from coe.members.hub.setfit import is_setfit_folder
from coe.members.hub.source import CONFIG, Source
from coe.project.label_proposal import label_for_models
from coe.project.moderation_proposal import propose_moderation
from coe.project.text_proposal import TextTable, head_labels, is_multi_label_head, text_table
from coe.types import Member
from coe.types.pool import STUDENTS

HELD_OUT = {"test", "testing", "holdout", "heldout", "valid", "validation", "val", "eval", "dev", "rest"}
TRAINING = {"train", "training"}
_PLAIN_KINDS = {".skops": "sklearn", ".ubj": "xgboost", ".cbm": "catboost", ".onnx": "onnx"}

MAX_INSPECTED_TABLES = 5
MIN_IMAGES = 10
"""A folder with fewer images is not taken for data."""
_IMAGE_KINDS = {"transformers", "onnx", "torch"}
_EXAMPLE_IMAGE_MODELS = (
    "  # No model was found here. Replace these ImageNet classifiers from the Hugging Face Hub with your own.",
    "  small: {transformers: microsoft/resnet-18, revision: 65a5785d9156231087c481e0c7dd33a5ff6f7e3e}",
    "  large: {transformers: google/vit-base-patch16-224, revision: 3f49326eb077187dfe1c2a2bb15fbd74e6ab91e3}",
)
_RESIZE_COMMENT = (
    "  # Give ONNX and torch models the preprocessing of their training, as in",
    "  # {onnx: net.onnx, resize: 256, crop: 224, mean: [0.485, 0.456, 0.406], std: [0.229, 0.224, 0.225]}",
)
_MULTI_LABEL_LINE = "multi_label: true  # or only the labels that matter: {toxic: 0.5, threat: 0.2}"

EXAMPLE_CLASSES = ("negative", "positive")
ENCODER_PROMPT = "Text: {item} Which of these fits the text: {classes}? Answer with that word only."
DECODER_PROMPT = "Classify the text as one of: {classes}.\n\nText: {item}"
"""The instructions come first, so that they are computed once."""
REPLY_START = 'I would classify this text as "'
"""Small models answer in a sentence, whatever the prompt asks for."""


def proposal(folder: Path) -> str | None:
    """Return the text of a `coe.yaml`, or None if the folder has neither images nor texts, nor models and a table."""
    if not folder.is_dir():
        return None

    models = models_in(folder, folder) or torch_weights_in(folder)
    models = {path: form for path, form in models.items() if path != folder and folder / STUDENTS not in path.parents}
    kinds = {next(iter(form)) for form in models.values()}
    tables = list(_tables(folder, models)) if models else []
    image_folders = _image_folders(folder) if kinds <= _IMAGE_KINDS else []
    if not tables and not image_folders:
        return None if models else _text_proposal(folder)

    lines = ["models:"]
    if image_folders and kinds - {"transformers"}:
        lines += _RESIZE_COMMENT
    lines += _model_lines(models) or _EXAMPLE_IMAGE_MODELS

    # A table may list loose images with their labels. Class folders need none.
    has_classes = bool(image_folders) and _has_class_folders(image_folders[0])
    uses_table = bool(tables) and not has_classes
    texts = text_table(_ranked(folder, tables)[0]) if uses_table and models else None
    if uses_table:
        lines += _data_lines(folder, tables, texts, _model_files(folder, models))
    else:
        lines += _image_data_lines(folder, image_folders, tables)

    is_multi_label = (texts is not None and texts.is_multi_label) or any(map(is_multi_label_head, models))
    if is_multi_label:
        lines.append(_MULTI_LABEL_LINE)
    if is_multi_label and texts is not None and kinds == {"transformers"}:
        lines += _moderation_lines(head_labels(max(models, key=_size_bytes)) or texts.label_names)

    # With labels, an only model is no teacher by default.
    if kinds == {"transformers"} and len(models) == 1:
        lines.append("students: true  # distills cheap models from it")

    # `best` could be a weak model that never predicts a rare class.
    sizes = dict(zip(_names(list(models)), map(_size_bytes, models), strict=True))
    largest = max(sizes, key=sizes.__getitem__, default="large")
    guarantee = f"accuracy: within 1% of {largest}"

    # The example models do not know the user's classes.
    has_labels = has_classes or (uses_table and (texts is None or bool(texts.label_names)))
    if not models or not has_labels:
        guarantee = f"differs: at most 5% from {largest}"

    latency = "1 s" if image_folders else "200 ms"
    return "\n".join([*lines, *_deployment_lines(guarantee, latency)]) + "\n"


def hub_proposal(folder: Path, name: str) -> str:
    """Return a project for a model on the Hub, with the folder's texts or images if it has any."""
    tables = _ranked(folder, list(_tables(folder, {}))) if folder.is_dir() else []
    texts: TextTable | None = next(filter(None, map(text_table, tables[:MAX_INSPECTED_TABLES])), None)
    model = propose_hub_model(name, () if texts is None else sorted(texts.label_names))

    lines = [
        "models:",
        *(f"  # {comment}" for comment in model.comments),
        f"  large: {_yaml(model.entry)}",
    ]
    if model.reads_images:
        images = _image_folders(folder) if folder.is_dir() else []
        lines += _image_data_lines(folder, images, tables) if images else ["data: photos  # add your images to it"]
    else:
        lines.append(
            "data: texts.csv  # add it: a column with your texts" if texts is None else _text_data_line(folder, texts)
        )
    if model.is_multi_label:
        lines.append(_MULTI_LABEL_LINE)
    if model.is_multi_label and not model.reads_images:
        lines += _moderation_lines(model.labels)
    return "\n".join([*lines, *_deployment_lines("differs: at most 5% from large", "1 s")]) + "\n"


def _text_data_line(folder: Path, texts: TextTable) -> str:
    data = {"file": texts.path.relative_to(folder).as_posix(), "text": texts.text} | _time_key(texts.path)
    return f"data: {_yaml(data if texts.label is None else data | {'label': texts.label})}"


def _text_proposal(folder: Path) -> str | None:
    """Return a project with an example model from the Hub for a table of texts, or None if there is no such table."""
    tables = _ranked(folder, list(_tables(folder, {})))
    texts: TextTable | None = next(filter(None, map(text_table, tables[:MAX_INSPECTED_TABLES])), None)
    if texts is None:
        return None

    comments, entry = texts.example_model()
    lines = ["models:", *(f"  # {comment}" for comment in comments), f"  large: {_yaml(entry)}"]

    lines.append(_text_data_line(folder, texts))
    if texts.is_multi_label and texts.label_names:
        labels = _yaml(list(texts.zero_shot_labels))
        lines.append(f"multi_label: {labels}  # the most frequent labels; name those that matter")
        lines += _moderation_lines(texts.zero_shot_labels)
    return "\n".join([*lines, *_deployment_lines("differs: at most 5% from large", "1 s")]) + "\n"


def _moderation_lines(labels: Sequence[str]) -> Iterator[str]:
    """Yield the keys that keep a multi-label transformer from passing harmful texts, or flagging harmless ones."""
    yield "long_texts: windows  # scores all of a long text; `truncate` ignores what follows the token limit"

    moderation = propose_moderation(labels)
    yield "# Only these labels flag a text at /v1/moderations. Give each one of OpenAI's categories, or `other`."
    if others := [label for label in labels if label not in moderation]:
        yield f"# Not recognized as harmful: {', '.join(map(repr, others))}"
    yield f"moderation: {_yaml(moderation)}"


def _model_lines(models: Mapping[Path, Mapping[str, Any]]) -> list[str]:
    lines: list[str] = []
    for name, (path, form) in zip(_names(list(models)), models.items(), strict=True):
        kind, value = next(iter(form.items()))
        is_plain = isinstance(value, str) and _PLAIN_KINDS.get(path.suffix) == kind
        note = "  # may run code when loaded: keep it only if you trust it" if kind in ("joblib", "torch") else ""
        if value == UNKNOWN_BUILDER:
            note = "  # name the function that builds this network"
        if is_setfit_folder(path):
            note = "  # SetFit: `coe check` says how to convert its head"
        lines += [
            "  # pipeline steps: transformer, classifier, label encoder; remove any that it was not trained with"
        ] * (isinstance(value, list))
        lines.append(f"  {_yaml(name)}: {_yaml(value if is_plain else form)}{note}")
    return lines


def _deployment_lines(guarantee: str, latency: str) -> list[str]:
    return [
        "machines: aws  # or gcp, here, or a list: [aws/c7i.large, aws/g6.*]",
        "# Name the model that you run today, and set your own latency SLO and load.",
        f"promise: {{{guarantee}, p99: {latency}, load: {{mean: 30/s, peak: 100/s}}}}",
        "service:",
        "  scaling: {max_cost: 3x}  # autoscale, up to 3 times the planned peak's rent",
        "  kubernetes: {protect_head: true, budget_controller: true, prefer_one_zone: true}",
    ]


def _image_folders(folder: Path) -> list[Path]:
    """Return the folders of class folders or of loose images. The likeliest held-out data comes first."""
    counts: dict[Path, int] = {}
    for path in entries(folder):
        if path.is_dir() and counts.keys().isdisjoint(path.parents):
            count = sum(count_by_class(path).values()) if _has_class_folders(path) else count_images(path)
            if count >= MIN_IMAGES:
                counts[path] = count

    def rank(path: Path) -> tuple[bool, bool, int]:
        return _is_named(path, folder, TRAINING), not _is_named(path, folder, HELD_OUT), -counts[path]

    return sorted(counts, key=rank)


def _has_class_folders(path: Path) -> bool:
    names = {name.lower() for name in count_by_class(path)}
    return not names <= HELD_OUT | TRAINING


def _image_data_lines(folder: Path, image_folders: list[Path], tables: list[Path]) -> Iterator[str]:
    chosen, *others = (path.relative_to(folder).as_posix() for path in (*image_folders, *tables))
    yield "# Use held-out images that no model was trained on: one folder, with a subfolder per class if labeled."
    if others:
        yield f"# Not used: {', '.join(map(repr, others[:5]))}{', ...' if others[5:] else ''}"
    yield f"data: {_yaml(chosen)}"


def _is_named(path: Path, folder: Path, names: set[str]) -> bool:
    return not names.isdisjoint(words(str(path.relative_to(folder))))


def _size_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in (path, *path.rglob("*")) if file.is_file())


def _tables(folder: Path, models: Mapping[Path, Any]) -> Iterator[Path]:
    """Table files, and folders of parts in place of their files."""
    wholes: list[Path] = []
    for path in entries(folder):
        if path in models or not {*wholes, folder / STUDENTS}.isdisjoint(path.parents):
            continue
        if path.is_file():
            has_table_name = ending_of(path) in FORMATS or path.suffix.lower() == ".zip"
            if (
                has_table_name and is_table(path) and (path.suffix != ".json" or path.stat().st_size > 2**12)
            ):  # small ones are settings
                yield path
        elif any(re.match(r"part-|_SUCCESS$|state\.json$|\w+=", p.name) for p in path.iterdir()) and is_table(path):
            wholes.append(path)
            yield path


def _ranked(folder: Path, tables: list[Path]) -> list[Path]:
    """Return the tables, starting with one that is named like held-out rows, or else with the largest."""

    def rank(path: Path) -> tuple[bool, bool, int]:
        return _is_named(path, folder, TRAINING), not _is_named(path, folder, HELD_OUT), -_size_bytes(path)

    return sorted(tables, key=rank)


def _model_files(folder: Path, models: Mapping[Path, Mapping[str, Any]]) -> list[Path]:
    """Return the path of each model, with those of the steps that were saved beside it."""
    steps = (name for form in models.values() for value in form.values() if isinstance(value, list) for name in value)
    return list(dict.fromkeys([*models, *(folder / name for name in steps)]))


def _data_lines(folder: Path, tables: list[Path], texts: TextTable | None, model_files: list[Path]) -> Iterator[str]:
    """Yield the key `data`, with the likeliest table and the training files beside it."""
    chosen, *others = _ranked(folder, tables)
    data: dict[str, Any] = {"file": chosen.relative_to(folder).as_posix()}
    try:
        label = label_for_models(chosen, model_files) if texts is None else texts.label
        data |= {} if label is None else {"label": label}
    except CoeError as error:
        yield f"# {' '.join(str(error).split())}"
    data |= _time_key(chosen)
    if trained_on := [path.relative_to(folder).as_posix() for path in others if _is_named(path, folder, TRAINING)]:
        data["trained_on"] = trained_on
    yield "# Use rows that no model was trained on, or the certificate is invalid."
    yield f"data: {_yaml(data)}"


def _time_key(path: Path) -> dict[str, str]:
    """Return the key `time` for a table that is sorted by dates, if they can split it. Numbers are ambiguous."""
    with suppress(CoeError):
        columns = read_table(path).columns
        name = sorted_time_column(columns)
        if name and holds_dates(columns[name]) and "split" not in map(str.lower, columns):
            times = row_times(columns[name], str)
            time_blocks(times, splits_by_time(times), name)
            return {"time": name}
    return {}


def _names(paths: list[Path]) -> list[str]:
    """A different name for each model: that of its file, or of its folder where several files have one name."""
    stems = [path.name.partition(".")[0] for path in paths]
    names: list[str] = []
    for path, stem in zip(paths, stems, strict=True):
        is_shared = len({other.parent for other, own in zip(paths, stems, strict=True) if own == stem}) > 1
        name = (
            "-".join(re.findall(r"[A-Za-z0-9]\w*", path.parent.name if is_shared else stem, re.ASCII))[:80] or "model"
        )
        names.append(f"{name}-{len(names) + 1}" if name in (*names, "best") else name)
    return names


def _yaml(value: object) -> str:
    return yaml.safe_dump([value], default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**9).strip()[
        1:-1
    ]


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
