"""Token counts in OpenAI's `cl100k_base` encoding, for answers that were recorded without them.

`tiktoken` gives the same counts, but downloads its vocabulary from a host of its own.
"""

from __future__ import annotations

import base64
from functools import cache
from itertools import pairwise

import regex

from benchmarks.datasets.dataset import Downloads, Repository

VOCABULARY = Repository(
    "zurawiki/tiktoken-rs",
    "b1151970e4ae250b01352a80281c097e4a1c0cc5",
    "MIT",
    "A copy of OpenAI's cl100k_base vocabulary",
)
VOCABULARY_PATH = "tiktoken-rs/assets/cl100k_base.tiktoken"
PIECE = regex.compile(
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}"
    r"| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+"
)
"""The encoding's rule for splitting a text into pieces, which no token spans."""


class Tokenizer:
    """A byte pair encoder that only counts."""

    def __init__(self, downloads: Downloads) -> None:
        lines = downloads[VOCABULARY][VOCABULARY_PATH].read_bytes().splitlines()
        self._ranks = {base64.b64decode(token): int(rank) for token, rank in map(bytes.split, lines)}
        self._cached_count = cache(self._count_piece)

    def count(self, text: str) -> int:
        """Return the number of tokens in a text."""
        return sum(map(self._cached_count, PIECE.findall(text)))

    def _count_piece(self, piece: str) -> int:
        """Merge the adjacent pair with the lowest rank until no pair is a token."""
        encoded = piece.encode(errors="replace")
        if encoded in self._ranks:
            return 1

        parts = [bytes([byte]) for byte in encoded]
        while True:
            ranks = [self._ranks.get(left + right) for left, right in pairwise(parts)]
            merges = [(rank, index) for index, rank in enumerate(ranks) if rank is not None]
            if not merges:
                return len(parts)

            _, index = min(merges)
            parts[index : index + 2] = [parts[index] + parts[index + 1]]
