"""Config, tokenizer and weights of a folder, with the checks that transformers leaves out.

It fills missing weights with random ones, and makes a tokenizer without words where there is none. A pipeline shares these
faults, so no comparison with it would show them.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import torch
import transformers
from huggingface_hub.utils.tqdm import are_progress_bars_disabled, enable_progress_bars
from transformers.models.auto.modeling_auto import MODEL_FOR_AUDIO_CLASSIFICATION_MAPPING_NAMES as AUDIO_MODELS

from coe.errors import CoeError, InvalidInput, Remedy
from coe.io.data.audio import FOR_AUDIO
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.hub.quantization import quantization_method, quantized_error
from coe.members.hub.source import CONFIG, Source, in_a_line, saved
from coe.members.hub.tokenizer_file import with_stated_tokens
from coe.members.label_scores import ADD_MULTI_LABEL, single_label_error
from coe.members.runners.torch_runner import MADE_ANEW
from coe.members.scores import not_a_score

LOCAL = {"local_files_only": True, "trust_remote_code": False}
NO_LIMIT = 10**9
"""A tokenizer that was saved without the length of the longest text has a larger one than this."""
SPARE_TOKENS = 256
"""Rows of an embedding table that may be unused, unless it was padded to a round size."""
_WRAPPED = r"^(_orig_mod\.|module\.)+"
"""The prefix of every name in a compiled or parallel model."""


@contextmanager
def reading(source: Source) -> Iterator[None]:
    """A context in which transformers shows only the progress of downloads, and its errors become `InvalidInput`."""
    logs = transformers.utils.logging
    level, has_bars = logs.get_verbosity(), logs.is_progress_bar_enabled()
    are_downloads_shown = not are_progress_bars_disabled()
    logs.set_verbosity_error()
    logs.disable_progress_bar()  # also those of downloads
    if are_downloads_shown:
        enable_progress_bars()
    try:
        yield
    except CoeError:
        raise
    except Exception as error:  # each library has errors of its own for files that are missing or wrong
        remedy = ""
        if "trust_remote_code" in str(error):
            remedy = "remote code is never run: call the model from a custom function"
        raise source.invalid(f"{source.name} cannot be read by transformers", in_a_line(error), remedy) from error
    finally:
        logs.set_verbosity(level)
        if has_bars:
            logs.enable_progress_bar()


def read_config(source: Source) -> Any:
    """The config. For the output folder of a `Trainer` the refusal names the checkpoint to take."""
    steps = sorted(source.folder.glob("checkpoint-*"), key=lambda path: (len(path.name), path.name))
    if steps and not (source.folder / CONFIG).is_file():
        best = source.settings(f"{steps[-1].name}/trainer_state.json").get("best_model_checkpoint")
        remedy = (
            f"use the {'best' if best else 'last'} checkpoint: {source.member.weights}/{Path(best or steps[-1]).name}"
        )
        raise source.invalid(f"{source.name} must contain one model", f"{len(steps)} training checkpoints", remedy)
    config = transformers.AutoConfig.from_pretrained(source.folder, **LOCAL)
    if config.model_type == "timm_wrapper" and config.model_args:
        config.model_args.pop("num_classes", None)  # timm saves it twice, which transformers refuses
    return config


def check_classifier(source: Source, config: Any, kind: str) -> None:
    """Raise `InvalidInput` unless the model picks a class, or has a cut. kind: as in ``AutoModelFor…``."""
    source.check_task()
    if "sampling_rate" in source.settings("preprocessor_config.json") or config.model_type in AUDIO_MODELS:
        raise source.invalid(f"{source.name} classifies audio, which is not supported", remedy=FOR_AUDIO)
    if config.architectures and not any(f"For{kind}" in name for name in config.architectures):
        rule = f"{source.name} must be a For{kind} model, fine-tuned with a classification head"
        remedy = f"fine-tune it with AutoModelFor{kind}, or call it from a function"
        if source.settings("modules.json"):
            remedy = f"a sentence encoder needs a head: {{embeddings: {source.name}, head: head.skops}}"
        raise source.invalid(rule, ", ".join(config.architectures), remedy)
    if source.member.label_outputs is not None and not source.options.hypothesis:
        if config.problem_type in ("single_label_classification", "regression"):
            raise single_label_error(source.member, f"problem_type: {config.problem_type}")
        return
    is_accepted = source.options.top_label or source.member.sha256 is not None
    if source.member.score is not None:
        if config.num_labels != 1:
            raise not_a_score(source.where, f"num_labels: {config.num_labels}")
        return
    if config.num_labels == 1:
        raise source.missing_threshold()
    others = {"regression": "for regression", "multi_label_classification": "for multi-label classification"}
    if config.problem_type in others and not is_accepted:
        rule = f"{source.name} must predict one class, but was trained {others[config.problem_type]}"
        remedy = Remedy("if its highest score is the answer, add ", ModelKeys(top_label=True), " to its entry")
        if config.problem_type != "regression":
            remedy = Remedy(ADD_MULTI_LABEL, "; or, ", remedy)
        raise source.invalid(rule, f"problem_type: {config.problem_type}", remedy)


def read_processor(source: Source, config: Any) -> Any:
    """The image processor; timm's is in its config."""
    folder = _folder_with("image processor", source)
    if not saved("image processor", folder) and config.model_type != "timm_wrapper":
        raise _missing("image processor", source)
    return transformers.AutoImageProcessor.from_pretrained(folder, **LOCAL)


def read_tokenizer(source: Source, config: Any) -> Any:
    """The tokenizer; `InvalidInput` for none, or that of another model. One that was certified is right as it is."""
    folder = _folder_with("tokenizer", source)
    try:
        found = transformers.AutoTokenizer.from_pretrained(folder, **LOCAL)
    except OSError, ValueError, TypeError, ImportError:
        # transformers would advise tiktoken, which it tries next.
        if any(folder.glob("*.model")) and find_spec("sentencepiece") is None:
            rule = f"{source.name} has a SentencePiece tokenizer, whose package is not installed"
            raise source.invalid(rule, remedy="pip install sentencepiece") from None
        if saved("tokenizer", folder):
            raise
        raise _missing("tokenizer", source) from None
    if source.member.sha256 is not None:
        return with_stated_tokens(found, source, folder)
    if found.vocab_files_names and not saved("tokenizer", folder):
        raise _missing("tokenizer", source)
    takes = getattr(config.get_text_config(), "vocab_size", None) or len(found)
    if len(found) < takes / 2 or (takes - len(found) > SPARE_TOKENS and takes % 4 and source.path is not None):
        raise _other_tokenizer(source, takes, f"one with {len(found):,}")
    check_token(source, config, found, found.vocab_size - 1)
    return with_stated_tokens(found, source, folder)


def check_token(source: Source, config: Any, tokenizer: Any, token: int) -> None:
    """Raise `InvalidInput` for a token that the model has no weights for."""
    takes = getattr(config, "vocab_size", None)
    if takes and token >= takes:
        raise _other_tokenizer(source, takes, f"token id {token}, {tokenizer.convert_ids_to_tokens(token)!r}")


def most_tokens(config: Any, tokenizer: Any, model: Any) -> int:
    """The length of the longest text that a model takes. model: None for a graph."""
    stated = min(int(tokenizer.model_max_length), NO_LIMIT)
    for name, table in () if model is None else model.named_modules():
        if name.endswith(("position_embeddings", "wpe")) and isinstance(table, torch.nn.Embedding):
            unused = 0 if table.padding_idx is None else table.padding_idx + 1  # RoBERTa counts from behind the padding
            return int(min(stated, config.max_position_embeddings, table.num_embeddings - unused))
    positions: int = getattr(config, "max_position_embeddings", None) or 0
    if stated < NO_LIMIT or positions <= 0:
        return stated
    return positions - 2 if positions % 8 == 2 else positions  # RoBERTa's 514


def _folder_with(what: str, source: Source) -> Path:
    """The model's folder; for an adapter without a tokenizer or image processor that of its base."""
    return source.folder if source.base is None or saved(what, source.folder) else source.base.folder


def _missing(what: str, source: Source) -> InvalidInput:
    return source.invalid(f"{source.name} has no {what}", remedy=_remedy(what, source))


def _other_tokenizer(source: Source, takes: int, found: str) -> InvalidInput:
    rule = f"{source.name} must include the tokenizer that the model was trained with, which has {takes:,} tokens"
    return source.invalid(rule, found, _remedy("tokenizer", source))


def _remedy(what: str, source: Source) -> str:
    """The way to put tokenizer or image processor beside the weights."""
    if source.path is None:
        return f"download the model, save its {what} in the same folder, and use that folder"
    if above := saved(what, source.folder.resolve().parent):
        return f"copy it from the parent folder: {shlex.join(map(str, ['cp', *above, source.folder]))}"
    return f'save the one used in training: {what.rpartition(" ")[2]}.save_pretrained("{source.folder}")'


def read_weights(
    source: Source, auto: Any, config: Any, dtype: Any, device: str = "cpu"
) -> tuple[Any, dict[str, str], Collection[str]]:
    """The model, a description of each weight that it lacks by name, and the names in the files that fit none."""
    source.fetch_weights()
    asked = {"config": config, "dtype": dtype, "use_safetensors": True, **LOCAL}
    asked |= {"output_loading_info": True, "ignore_mismatched_sizes": True}  # so that it names them
    if device != "cpu" and find_spec("accelerate"):  # nodes have it, because PEFT needs it
        asked["device_map"] = device  # the host then holds one tensor at a time, not the whole model
        asked["use_kernels"] = False  # for a GPU, the library would download code from the Hub

    try:
        model, found = auto.from_pretrained(source.folder, **asked)
    except Exception as error:  # each method has its own errors
        if quantization_method(source):
            raise quantized_error(source, f"and torch cannot load it here ({in_a_line(error)})") from error
        raise
    if found["missing_keys"] and all(re.match(_WRAPPED, name) for name in found["unexpected_keys"] or ("",)):
        model, found = auto.from_pretrained(source.folder, key_mapping={_WRAPPED: ""}, **asked)
    lacking = {name: name for name in sorted(found["missing_keys"]) if name.rpartition(".")[2] not in MADE_ANEW}
    for entry in sorted(found["mismatched_keys"]):
        name, *shapes = (entry,) if isinstance(entry, str) else entry  # transformers 4 gives no shapes
        lacking[name] = f"{name} {' in place of '.join(str(list(shape)) for shape in shapes)}"
    return model.eval(), lacking, found["unexpected_keys"]


def refuse_lacking(source: Source, model: Any, lacking: Collection[str], unused: Collection[str], remedy: str) -> None:
    """Raise `InvalidInput` where a weight is in no file: it would be random, and another one in every replica."""
    if lacking:
        rule = f"{source.name} must contain every weight of {type(model).__name__}; missing weights would be random"
        rest = f", and {len(lacking) - 3} more" if len(lacking) > 3 else ""
        rest += f"; its weight {min(unused)} matches no layer" if unused else ""
        raise source.invalid(rule, f"none for {', '.join(list(lacking)[:3])}{rest}", remedy)
