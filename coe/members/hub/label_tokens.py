"""The tokens of the replies that name a class, from the model's entry, its chat template and the learned forms."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from coe.members.hub.label_tree import LabelTree, Tokens
from coe.members.hub.prompts import continuation_tokens
from coe.members.hub.replies import Form, Mention


class UnusableWord(Exception):
    """A tokenizer does not know a word, or cannot tell it from another class's."""


@dataclass(frozen=True)
class LabelTokens:
    """Tokenizes and decodes the replies to one prompt.

    Attributes:
        tokenizer: The model's tokenizer.
        context: The text that a reply continues. It is empty for an encoder-decoder.
        is_chat: Whether the context ends with the start of the assistant's turn.
        words: The word for each class.
        start: The text that the reply is made to start with.
        ends: The tokens that end a reply.
        is_greedy: See `LabelTree`.
    """

    tokenizer: Any
    context: str
    is_chat: bool
    words: Sequence[str]
    start: str
    ends: frozenset[int]
    is_greedy: bool

    @cached_property
    def given(self) -> Tokens:
        """The tokens of `start`. A space at its end belongs to the word."""
        return tuple(continuation_tokens(self.tokenizer, self.context, self._given_text))

    def tree(self, forms: Sequence[Form] = (), more_ends: Collection[int] = ()) -> LabelTree:
        """Return the replies that are the words as written, or in one of these forms.

        Raises:
            UnusableWord: A word as written cannot be scored. A form with such a word is left out.
        """
        labels = self._tokenize([self._spaced(word) for word in self.words], {})
        for form in forms:
            try:
                labels = self._tokenize([form.spell(word) for word in self.words], labels)
            except UnusableWord:
                continue
        return LabelTree(labels, len(self.words), {*self.ends, *more_ends}, self.given, is_greedy=self.is_greedy)

    def decode(self, reply: Tokens) -> str:
        """Return the text of the tokens after `given`. A tokenizer may drop the space at the start of a text."""
        before = [*self._context_end, *self.given]
        return str(self._decode([*before, *reply])[len(self._decode(before)) :])

    def token_after(self, reply: Tokens, mention: Mention) -> int | None:
        """Return the token that follows the class's word in a reply."""
        lengths = (length for length in range(1, len(reply)) if self.decode(reply[:length]) == mention.text)
        return next((reply[length] for length in lengths), None)

    @property
    def _given_text(self) -> str:
        start = self.start.rstrip(" ")
        return f" {start}" if self._needs_space(self.context, start) else start

    @cached_property
    def _context_end(self) -> list[int]:
        return list(self.tokenizer(self.context, add_special_tokens=False)["input_ids"][-4:])

    def _needs_space(self, before: str, text: str) -> bool:
        return not self.is_chat and bool(before[-1:].strip()) and bool(text[:1].strip())

    def _spaced(self, word: str) -> str:
        if not self.start:
            return f" {word}" if self._needs_space(self.context, word) else word

        has_space = self.start.endswith(" ") or self.start[-1].isalnum() or self.start[-1] in ":,."
        return f" {word}" if has_space and word[:1].strip() else word

    def _tokenize(self, replies: Sequence[str], known: dict[Tokens, int]) -> dict[Tokens, int]:
        labels = dict(known)
        for index, reply in enumerate(replies):
            tokens = tuple(continuation_tokens(self.tokenizer, self.context + self._given_text, reply))
            if not tokens or self.tokenizer.unk_token_id in tokens or labels.setdefault(tokens, index) != index:
                raise UnusableWord(self.words[index])
        return labels

    def _decode(self, tokens: Sequence[int]) -> str:
        return str(self.tokenizer.decode(tokens, skip_special_tokens=False, clean_up_tokenization_spaces=False))
