"""Finds the texts that `long_texts` rejects, before any model sees them.

Projects, scoring jobs and routers all ask a `LengthGuard`, so the outcome does not depend on the tier that would have
answered. It needs only the library `tokenizers`, and a copy of the tokenizer in the project's folder.
"""

from __future__ import annotations

import sys
import unicodedata
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

import orjson

from coe.errors import Command, InvalidInput, Problem, model_location
from coe.types.token_limits import TokenLimit

_PREFIX_CHARS_PER_TOKEN = 8
"""A very long text is first judged by its beginning, of this many characters per allowed token."""
_CUT_WORD_TOKENS = 100
"""The most tokens that cutting a word in two is assumed to add."""


def too_long_problem(where: str, limit: TokenLimit) -> Problem:
    """Return the error for an item that exceeds a limit."""
    rule = f"must have at most {limit.max_tokens:,} tokens, the limit for {limit.model}"
    return Problem(where, rule, remedy="shorten it, or split it into parts")


class LengthGuard:
    """Compares items with a pool's token limits. It is thread-safe.

    Args:
        limits: The limits.
        folder: The project's folder. By default, tokenizers are looked up in the working directory and on the import
            path, where Ray puts a deployment's files.

    Raises:
        InvalidInput: A tokenizer's file is missing.
    """

    def __init__(self, limits: Sequence[TokenLimit], folder: Path | None = None) -> None:
        self._limits = [(limit, _read_tokenizer(_locate(limit, folder))) for limit in limits]

    def too_long(self, items: Sequence[Any]) -> dict[int, TokenLimit]:
        """Return the limit that each long item exceeds, by position. An item holds one text or record."""
        exceeded: dict[int, TokenLimit] = {}
        for position, item in enumerate(items):
            for limit, tokenizer in self._limits:
                if _exceeds(_texts(item[0], limit), limit.max_tokens, tokenizer):
                    exceeded[position] = limit
                    break
        return exceeded


def count_tokens(items: Sequence[Any], limit: TokenLimit, folder: Path) -> list[int]:
    """Return the tokens of each item, as they are compared with a limit."""
    tokenizer = _read_tokenizer(_locate(limit, folder))
    return [_count_tokens(_texts(item[0], limit), tokenizer) for item in items]


def tokenized_chars(item: Any, limits: Sequence[TokenLimit]) -> int:
    """Return the characters of an item that a `LengthGuard` has to tokenize."""
    texts_by_limit = ((_texts(item[0], limit), limit.max_tokens) for limit in limits)
    return sum(sum(map(len, texts)) for texts, max_tokens in texts_by_limit if not _surely_fits(texts, max_tokens))


def _texts(value: str | bytes, limit: TokenLimit) -> list[str]:
    """Return the texts that a model reads of a text or a record."""
    if not limit.columns:
        return [limit.prompt + str(value)]

    record = orjson.loads(bytes(value))  # type: ignore[arg-type]  # a record is bytes
    return [limit.prompt + str(record[column] or "") for column in limit.columns]


def _surely_fits(texts: Sequence[str], max_tokens: int) -> bool:
    """Return whether texts are short enough even with one token for each byte, and one for a leading space."""
    if sum(map(len, texts)) > max_tokens:
        return False
    return sum(1 + len(unicodedata.normalize("NFKD", text).encode()) for text in texts) <= max_tokens


def _exceeds(texts: list[str], max_tokens: int, tokenizer: Any) -> bool:
    if _surely_fits(texts, max_tokens):
        return False

    sure_excess = max_tokens + _CUT_WORD_TOKENS * len(texts)
    beginnings = [text[: _PREFIX_CHARS_PER_TOKEN * sure_excess] for text in texts]
    if beginnings != texts and _count_tokens(beginnings, tokenizer) > sure_excess:
        return True
    return _count_tokens(texts, tokenizer) > max_tokens


def _count_tokens(texts: list[str], tokenizer: Any) -> int:
    return sum(map(len, tokenizer.encode_batch_fast(texts, add_special_tokens=False)))


def _locate(limit: TokenLimit, folder: Path | None) -> Path:
    folders = ["", *sys.path] if folder is None else [str(folder)]
    for candidate in folders:
        path = Path(candidate, limit.tokenizer)
        if path.is_file():
            return path.resolve()

    rule = f"`long_texts` needs the file {limit.tokenizer}, which is missing"
    remedy = f"run `{Command('check')}` to write it, and deploy again"
    raise InvalidInput(Problem(model_location(limit.model), rule, remedy=remedy))


@lru_cache(maxsize=8)
def _read_tokenizer(path: Path) -> Any:
    """Load a tokenizer. Its file is named after its content, so the cache cannot become stale."""
    from tokenizers import Tokenizer

    return Tokenizer.from_file(str(path))
