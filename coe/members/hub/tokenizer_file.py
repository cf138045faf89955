"""Compares the tokenizer that transformers builds with the one in a model's `tokenizer.json`.

transformers 5 takes only the vocabulary from that file, and the steps around it from the class that
`tokenizer_config.json` names. If the two differ, nothing shows which of them the model was trained with. A pipeline
builds the same tokenizer, so a comparison with it finds nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tokenizers import Tokenizer

from coe.errors import Remedy
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.hub.source import Source

FILE = "tokenizer.json"

_PROBES = (
    "The film was not very good, and my card has STILL not come after 12 days!",
    "It's 3.5% (or $1,234.56).\nWrite to first_name@example.com",
    "Héllo, naïve café: Straße 東京 Привет",
)
"""No probe has spaces in a row or at an end, on which the classes of ordinary models differ from their files."""
_PROBED_WORDS = 64
_SHOWN_TOKENS = 8


def with_stated_tokens(tokenizer: Any, source: Source, folder: Path) -> Any:
    """Return a tokenizer of transformers, changed to follow its file if the model's entry says so.

    Args:
        tokenizer: The tokenizer as transformers has loaded it.
        source: The model.
        folder: The folder of the tokenizer's files.

    Raises:
        InvalidInput: The class and the file give different tokens, and the entry does not choose one.
    """
    choice = source.options.tokenizer
    if choice == "class" or (choice is None and source.member.sha256 is not None):
        return tokenizer

    if not (folder / FILE).is_file() or not hasattr(tokenizer, "backend_tokenizer"):
        if choice is None:
            return tokenizer
        rule = f"{source.name} has no {FILE} that {type(tokenizer).__name__} can follow"
        raise source.invalid(rule, "tokenizer: file", "remove that key")

    stated = Tokenizer.from_file(str(folder / FILE))
    if choice == "file":
        # The class keeps its special tokens and the names of its inputs.
        tokenizer.backend_tokenizer.__setstate__(stated.__getstate__())
    else:
        _refuse_other_tokens(tokenizer, stated, source)
    return tokenizer


def _refuse_other_tokens(tokenizer: Any, stated: Tokenizer, source: Source) -> None:
    settings = tokenizer.init_kwargs
    _apply_settings(stated, settings)

    # With these settings, transformers writes the special tokens itself.
    has_special_tokens = "add_bos_token" not in settings and "add_eos_token" not in settings

    for text in (*_PROBES, _known_words(stated)):
        expected = stated.encode(text, add_special_tokens=has_special_tokens)
        ids = tokenizer(text, add_special_tokens=has_special_tokens)["input_ids"]
        if ids == expected.ids:
            continue

        start = next((n for n, (ours, theirs) in enumerate(zip(ids, expected.ids, strict=False)) if ours != theirs), 0)
        shown = slice(start, start + _SHOWN_TOKENS)
        name = type(tokenizer).__name__
        rule = f"{source.name} has a {FILE} that gives other tokens than its tokenizer class, {name}"
        found = f"{tokenizer.convert_ids_to_tokens(ids[shown])} from the class, {expected.tokens[shown]} from the file"
        remedy = Remedy(
            "add ",
            ModelKeys(tokenizer="file"),
            " to its entry; or, if it was trained on the tokens that transformers 5 gives, ",
            ModelKeys(tokenizer="class"),
        )
        raise source.invalid(rule, found, remedy)


def _apply_settings(stated: Tokenizer, settings: Mapping[str, Any]) -> None:
    """Apply the keys of `tokenizer_config.json` that take precedence over the file in every version of transformers."""
    stated.no_padding()
    stated.no_truncation()

    overrides = (
        (stated.normalizer, "lowercase", "do_lower_case"),
        (stated.normalizer, "strip_accents", "strip_accents"),
        (stated.normalizer, "handle_chinese_chars", "tokenize_chinese_chars"),
        (stated.pre_tokenizer, "add_prefix_space", "add_prefix_space"),
    )
    for step, attribute, key in overrides:
        if settings.get(key) is not None and hasattr(step, attribute):
            setattr(step, attribute, settings[key])


def _known_words(stated: Tokenizer) -> str:
    """Return a text of words from all over the vocabulary, which may lack those of the probes."""
    size = stated.get_vocab_size(with_added_tokens=False)
    words = (stated.decode([token]).strip() for token in range(0, size, max(1, size // _PROBED_WORDS)))
    return " ".join(word for word in words if word.isascii() and word.isalpha())
