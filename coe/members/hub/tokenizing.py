"""Turns texts into a network's inputs, with the same token IDs as a call of the `transformers` tokenizer.

That call computes offsets and masks that no network needs, and splits a text again for every pair that it is part of.
The fast path has two steps instead:

1. The `tokenizers` backend splits each text once, without special tokens or truncation. Models with equal tokenizers
   can share this step, whatever their limits.
2. The IDs are truncated and inserted into a *template*: the special tokens, and for zero-shot models a hypothesis.

The templates are read from the library's own output. The fast path is used only if it reproduces that output on probe
texts. Pairs of texts, and tokenizers that are written in Python, always take the library's call.
"""

from __future__ import annotations

import hashlib
import json
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from coe.members.preprocessing import Step

TokenRow = Mapping[str, list[int]]
"""One sequence: the values of each of the network's inputs, such as `input_ids` and `attention_mask`."""

_SENTENCE = "My card has still not come"
_PROBES = ("", " ", " Héllo,  WORLD!\n\tIt's 3.5% … 東京 🙂 ")
_MAX_PROBE_TOKENS = 16_384

WINDOW_OVERLAP = 0.25
"""The share of a window that the next one repeats, so that a phrase on the boundary is whole in one of them."""
MAX_WINDOWS = 32
"""The most windows of one text. This bounds the time and the memory that it takes."""


class TextCapacity(NamedTuple):
    """The longest text that an encoder keeps in full, with what is needed to measure a text."""

    tokenizer: str
    """The JSON of a `tokenizers.Tokenizer` that neither truncates nor pads."""
    max_tokens: int
    """The limit, without special tokens."""
    window_tokens: int
    """The tokens of one window, or 0 without windows."""
    prompt: str


class Sequences(list[TokenRow]):
    """The sequences of one item: one per hypothesis, for each of its windows."""

    is_truncated = False
    """Whether they lack a part of the text."""


@dataclass(frozen=True)
class _Template:
    """The values of each input before a text, for each of its tokens, and after it."""

    before: TokenRow
    within: Mapping[str, int]
    after: TokenRow
    max_text_tokens: int
    truncates_left: bool

    def fill(self, ids: list[int]) -> TokenRow:
        if len(ids) > self.max_text_tokens:
            ids = ids[-self.max_text_tokens :] if self.truncates_left else ids[: self.max_text_tokens]

        row = {"input_ids": self.before["input_ids"] + ids + self.after["input_ids"]}
        for name, value in self.within.items():
            row[name] = self.before[name] + [value] * len(ids) + self.after[name]
        return row


class TextEncoder:
    """Tokenizes the items of one model. It is thread-safe, as long as nothing else uses its tokenizer.

    Args:
        tokenizer: The model's `transformers` tokenizer.
        max_tokens: The length to which a sequence is truncated.
        prompt: A text to put before every item.
        hypotheses: If given, each text yields one sequence for each hypothesis, and only the text is truncated.
        uses_windows: Whether a long text is split into overlapping windows instead. This needs the fast path.
    """

    def __init__(
        self,
        tokenizer: Any,
        max_tokens: int,
        prompt: str = "",
        hypotheses: Sequence[str] = (),
        *,
        uses_windows: bool = False,
    ) -> None:
        self._uses_windows = uses_windows
        self._tokenizer = tokenizer
        self._max_tokens = max_tokens
        self._prompt = prompt
        self._hypotheses = list(hypotheses)
        self._lock = threading.Lock()  # every call changes the backend's settings

        self._templates = self._verified_templates()

    @property
    def is_fast(self) -> bool:
        """Whether single texts take the fast path."""
        return bool(self._templates)

    @property
    def _room(self) -> int:
        """The tokens of a text that fit into each of its sequences."""
        return min(template.max_text_tokens for template in self._templates)

    def capacity(self, *, has_pairs: bool) -> TextCapacity:
        """Return the length up to which nothing is truncated. This needs the fast path."""
        max_tokens = self._room
        if has_pairs:
            max_tokens = self._max_tokens - self._tokenizer.num_special_tokens_to_add(pair=True)
        elif self._uses_windows:
            max_tokens = _windows_capacity(self._room)

        backend = self._tokenizer.backend_tokenizer
        with self._lock:
            backend.no_truncation()
            backend.no_padding()
            return TextCapacity(backend.to_str(), max_tokens, self._room if self._uses_windows else 0, self._prompt)

    def encode(self, items: Sequence[Any]) -> list[Sequences]:
        """Return the sequences of each text or pair of texts."""
        if self.is_fast and isinstance(items[0], str):
            return self._fill(self._split(items))
        return self.encode_with_library(items)

    def encode_with_library(self, items: Sequence[Any]) -> list[Sequences]:
        """Return the result of `encode` from a call of the tokenizer."""
        texts = [self._prompt + text for text in items] if self._prompt else list(items)
        rows = self._call_library(texts, self._max_tokens)
        per_item = len(self._hypotheses) or 1
        encoded = [Sequences(rows[start : start + per_item]) for start in range(0, len(rows), per_item)]

        # Only a sequence that fills the limit can have been cut, which one more token shows.
        for text, sequences in zip(texts, encoded, strict=True):
            if any(len(row["input_ids"]) >= self._max_tokens for row in sequences):
                longer = self._call_library([text], self._max_tokens + 1)
                sequences.is_truncated = any(len(row["input_ids"]) > self._max_tokens for row in longer)
        return encoded

    def steps(self, *, has_pairs: bool) -> tuple[Step, ...]:
        """Return the steps from items to the result of `encode`."""
        if self.is_fast and not has_pairs:
            return (
                Step.of_batches(f"split {self._backend_digest} after {self._prompt!r}", self._split),
                Step.of_batches(f"{'windows' if self._uses_windows else 'fill'} {self._templates}", self._fill),
            )

        # Without the templates as evidence, tokenizers are equal only if they come from the same files.
        source = [type(self._tokenizer).__name__, self._tokenizer.name_or_path]
        settings = [self._prompt, self._max_tokens, self._hypotheses]
        return (Step.of_batches(f"tokenize {source} {settings}", self.encode_with_library),)

    # --- The fast path ------------------------------------------------------------------------------------------------

    def _split(self, texts: Sequence[str]) -> list[list[int]]:
        return self._split_without_prompt([self._prompt + text for text in texts])

    def _split_without_prompt(self, texts: list[str]) -> list[list[int]]:
        backend = self._tokenizer.backend_tokenizer
        with self._lock:
            backend.no_truncation()
            backend.no_padding()
            encodings = backend.encode_batch_fast(texts, add_special_tokens=False)
        return [encoding.ids for encoding in encodings]

    def _fill(self, texts_ids: Sequence[list[int]]) -> list[Sequences]:
        room = self._room
        max_tokens = _windows_capacity(room) if self._uses_windows else room

        encoded = []
        for ids in texts_ids:
            parts = _windows(ids[:max_tokens], room) if self._uses_windows else [ids]
            sequences = Sequences([template.fill(part) for part in parts for template in self._templates])
            sequences.is_truncated = len(ids) > max_tokens
            encoded.append(sequences)
        return encoded

    @cached_property
    def _backend_digest(self) -> str:
        """The digest of everything that decides how a text is split."""
        backend = self._tokenizer.backend_tokenizer
        with self._lock:
            parts = json.loads(backend.to_str())
        deciding = [parts[name] for name in ("added_tokens", "normalizer", "pre_tokenizer", "model")]
        return hashlib.sha256(
            json.dumps([deciding, backend.encode_special_tokens], sort_keys=True).encode()
        ).hexdigest()

    def _verified_templates(self) -> list[_Template]:
        """Return one template for each sequence of an item, or none if they do not reproduce the library's output."""
        if not getattr(self._tokenizer, "is_fast", False):
            return []

        try:
            templates = self._read_templates()

            # Each word has at least one token, so the last text is truncated unless the limit is very high.
            numbers = " ".join(map(str, range(min(self._max_tokens, _MAX_PROBE_TOKENS) + 1)))
            special = " a ".join(self._tokenizer.all_special_tokens)
            probes = [self._prompt + text for text in (*_PROBES, special, f"{_SENTENCE} {numbers} a")]
            expected = self._call_library(probes, self._max_tokens)
            rows = [template.fill(ids) for ids in self._split_without_prompt(probes) for template in templates]
        except Exception:  # the backend raises no narrower type; real items then get the library's own error
            return []
        return templates if rows == expected else []

    def _read_templates(self) -> list[_Template]:
        """Find a sentence's IDs in its sequences. Raises `ValueError` if they are missing, or if no text would fit."""
        rows = self._call_library([_SENTENCE], max_tokens=None)
        (ids,) = self._split_without_prompt([_SENTENCE])

        templates = []
        for row in rows:
            windows = [row["input_ids"][start : start + len(ids)] for start in range(len(row["input_ids"]))]
            start = windows.index(ids)
            max_text_tokens = self._max_tokens - (len(row["input_ids"]) - len(ids))
            if max_text_tokens < 1:
                raise ValueError("the limit leaves no room for a text")

            templates.append(
                _Template(
                    before={name: values[:start] for name, values in row.items()},
                    within={name: values[start] for name, values in row.items() if name != "input_ids"},
                    after={name: values[start + len(ids) :] for name, values in row.items()},
                    max_text_tokens=max_text_tokens,
                    truncates_left=self._tokenizer.truncation_side == "left",
                )
            )
        return templates

    # --- The library's call -------------------------------------------------------------------------------------------

    def _call_library(self, items: list[Any], max_tokens: int | None) -> list[TokenRow]:
        texts: tuple[list[Any], ...] = (items,)
        truncation = "longest_first"
        if self._hypotheses:
            texts = ([text for text in items for _ in self._hypotheses], self._hypotheses * len(items))
            truncation = "only_first"

        with self._lock:
            columns = self._tokenizer(*texts, truncation=max_tokens is not None and truncation, max_length=max_tokens)
        return [dict(zip(columns, values, strict=True)) for values in zip(*columns.values(), strict=True)]


def _windows(ids: list[int], size: int) -> list[list[int]]:
    """Return overlapping parts of at most `size` tokens that cover a text."""
    overlap = int(WINDOW_OVERLAP * size)
    return [ids[start : start + size] for start in range(0, max(1, len(ids) - overlap), size - overlap)]


def _windows_capacity(size: int) -> int:
    """Return the tokens that `MAX_WINDOWS` windows of this size cover."""
    overlap = int(WINDOW_OVERLAP * size)
    return MAX_WINDOWS * (size - overlap) + overlap
