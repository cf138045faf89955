"""Turns a text into the tokens of a language model's prompt, and the word for a class into its label tokens."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import cached_property
from itertools import takewhile
from typing import Any

from tokenizers import Tokenizer

from coe.members.hub.tokenizing import Sequences, TextCapacity
from coe.members.preprocessing import Step
from coe.types.pool import ITEM_PLACEHOLDER

_BOUNDARY_TOKENS = 2
"""A text can take this many more tokens inside a prompt than alone."""
_CONTEXT_TOKENS = 16
"""A text changes no token of the instructions that is further away than this."""
_PROBES = ("a", "", " ", "\n", "Héllo,  WORLD!\n\tIt's 3.5% … 東京 🙂 ")


class PromptEncoder:
    """Tokenizes whole prompts, as a direct call of the tokenizer would. It is thread-safe.

    Only the user's text is truncated, and special tokens in it are tokenized as ordinary text.

    Args:
        tokenizer: The model's fast tokenizer.
        template: The prompt, with one placeholder for the text.
        max_tokens: The length of the longest prompt.
        adds_special_tokens: Whether to add tokens such as the start of a sequence. A chat template has its own.
    """

    def __init__(self, tokenizer: Any, template: str, max_tokens: int, *, adds_special_tokens: bool) -> None:
        self._before, self._after = template.split(ITEM_PLACEHOLDER)
        self._max_tokens = max_tokens
        self._adds_special_tokens = adds_special_tokens
        self._key = f"prompt {[tokenizer.name_or_path, template, max_tokens, adds_special_tokens]}"

        settings = json.loads(tokenizer.backend_tokenizer.to_str()) | {"truncation": None, "padding": None}
        self._backend = Tokenizer.from_str(json.dumps(settings))
        self._plain = Tokenizer.from_str(json.dumps(settings | {"added_tokens": []}))
        self._control_tokens: dict[int, str] = {
            token["id"]: token["content"]
            for token in settings["added_tokens"]
            if token["special"] or token["content"].startswith("<")
        }

        # An unknown character is no control token, unless one token serves as both.
        if tokenizer.unk_token_id not in (tokenizer.eos_token_id, tokenizer.bos_token_id, tokenizer.pad_token_id):
            self._control_tokens.pop(tokenizer.unk_token_id, None)

        self._head: list[int] = []
        self._tail = self._before
        self._n_dropped = 0
        self._skip_head()

    def _skip_head(self) -> None:
        """Keep the tokens of long instructions, so that only their end is tokenized with each text."""
        whole = self._tokenize(self._before + self._after)
        inside = [position for position, (_, end) in enumerate(whole.offsets) if 0 < end <= len(self._before)]
        if len(inside) <= 2 * _CONTEXT_TOKENS:
            return

        # The first tokens of the end may differ from those in the whole prompt, so they are dropped.
        head = whole.ids[: inside[-_CONTEXT_TOKENS]]
        tail = self._before[whole.offsets[inside[-2 * _CONTEXT_TOKENS]][0] :]
        n_dropped = len(self._tokenize(tail + self._after)) - (len(whole) - len(head))

        def is_same(text: str) -> bool:
            shortened = head + self._tokenize(tail + text + self._after).ids[n_dropped:]
            return bool(shortened == self._tokenize(self._before + text + self._after).ids)

        if n_dropped >= 0 and all(map(is_same, _PROBES)):
            self._head = head
            self._tail = tail
            self._n_dropped = n_dropped

    def _tokenize(self, text: str) -> Any:
        return self._backend.encode(text, add_special_tokens=self._adds_special_tokens)

    @cached_property
    def prefix(self) -> list[int]:
        """The tokens that the prompts of usual texts begin with."""
        first, second = (self._tokenize(self._before + text + self._after).ids for text in ("a", "The"))
        return [token for token, _ in takewhile(lambda pair: pair[0] == pair[1], zip(first, second, strict=False))]

    @property
    def room(self) -> int:
        """The tokens that the prompt leaves for a text."""
        return self._max_tokens - len(self._tokenize(self._before + self._after)) - _BOUNDARY_TOKENS

    def capacity(self, *, has_pairs: bool) -> TextCapacity:
        """Return the length up to which nothing is truncated."""
        del has_pairs
        return TextCapacity(self._plain.to_str(), self.room, 0, "")

    def steps(self, *, has_pairs: bool) -> tuple[Step, ...]:
        """Return the step from texts to the result of `encode`."""
        del has_pairs
        return (Step.of_batches(self._key, self.encode),)

    def encode(self, items: Sequence[str]) -> list[Sequences]:
        """Return the one sequence of each text."""
        return [self._encode_text(text) for text in items]

    def _encode_text(self, text: str) -> Sequences:
        encoding = self._tokenize(self._tail + text + self._after)
        text_start = len(self._tail)
        text_end = text_start + len(text)

        # The tokens that end inside the text. One that reaches into the rest of the prompt belongs to the prompt.
        offsets = enumerate(encoding.offsets[self._n_dropped :], start=len(self._head))
        inside = [position for position, (_, end) in offsets if text_start < end <= text_end]
        first, last = (inside[0], inside[-1] + 1) if inside else (0, 0)

        ids = self._head + encoding.ids[self._n_dropped :]
        text_ids = [plain for token in ids[first:last] for plain in self._as_text(token)]
        room = max(0, self._max_tokens - (len(ids) - (last - first)))
        ids[first:last] = text_ids[:room]

        sequences = Sequences([{"input_ids": ids, "attention_mask": [1] * len(ids)}])
        sequences.is_truncated = len(text_ids) > room
        return sequences

    def _as_text(self, token: int) -> list[int]:
        """Return a token, or the ordinary tokens that spell it if it is a control token."""
        content = self._control_tokens.get(token)
        if content is None:
            return [token]

        ids: list[int] = self._plain.encode(content, add_special_tokens=False).ids
        if self._control_tokens.keys().isdisjoint(ids):
            return ids

        # A SentencePiece vocabulary contains the control tokens itself.
        characters = self._plain.encode_batch(list(content), add_special_tokens=False)
        return [plain for character in characters for plain in character.ids]


def continuation_tokens(tokenizer: Any, context: str, word: str) -> list[int]:
    """Return the tokens of a word that follows a text. They can differ from those of the word alone."""
    before, together, alone = tokenizer([context, context + word, word], add_special_tokens=False)["input_ids"]
    return list(together[len(before) :] if together[: len(before)] == before else alone)
