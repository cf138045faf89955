"""A shortcut through BERT's tokenizer for plain ASCII texts.

The backend spends most of its time on Unicode normalization and on the offsets of characters. For ASCII, the
normalization is at most a change of case, and most words are whole entries of the vocabulary. The backend's own model
splits the others.
"""

from __future__ import annotations

import re
import string
from typing import Any

_WORDS = re.compile(r"[A-Za-z0-9]+|\S")
_PLAIN_CHARACTERS = frozenset(string.ascii_letters + string.digits + string.punctuation + " \t\n\r")
_BERT_PARTS = ("BertNormalizer", "BertPreTokenizer", "WordPiece")


class AsciiWords:
    """Gives the IDs of a backend for which `has_shortcut` holds, without special tokens."""

    def __init__(self, backend: Any) -> None:
        self._model = backend.model
        self._lowers = backend.normalizer.lowercase

        vocabulary = backend.get_vocab(with_added_tokens=False)
        longest = self._model.max_input_chars_per_word
        self._ids = {word: number for word, number in vocabulary.items() if len(word) <= longest}

        # An added token is found before the text is split, so any text in which one could begin is left out.
        added = [token.content for token in backend.get_added_tokens_decoder().values()]
        initials = "".join(text[:1] for text in (*added, *map(backend.normalizer.normalize_str, added)))
        plain = "".join(sorted(_PLAIN_CHARACTERS - set(initials + initials.swapcase())))
        self._unusual = re.compile(f"[^{re.escape(plain)}]")

    def split(self, text: str) -> list[int] | None:
        """Return the IDs of a text, or None if it needs the backend."""
        if self._unusual.search(text):
            return None

        ids = []
        for word in _WORDS.findall(text.lower() if self._lowers else text):
            if word in self._ids:
                ids.append(self._ids[word])
            else:
                ids += [piece.id for piece in self._model.tokenize(word)]
        return ids


def has_shortcut(backend: Any) -> bool:
    """Return whether a `tokenizers.Tokenizer` consists of BERT's parts."""
    parts = (backend.normalizer, backend.pre_tokenizer, backend.model)
    return tuple(type(part).__name__ for part in parts) == _BERT_PARTS
