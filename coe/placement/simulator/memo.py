"""The latest results of a pure function, if its arguments are unhashable or too large for `lru_cache` to keep."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import lru_cache
from typing import Generic, TypeVar

T = TypeVar("T")


class Memo(Generic[T]):
    """Results by a key that the caller derives from all arguments. Two threads may compute the same one."""

    def __init__(self, max_results: int) -> None:
        self._slot: Callable[[Hashable], list[T]] = lru_cache(max_results)(lambda _key: [])

    def get(self, key: Hashable, compute: Callable[[], T]) -> T:
        """Return the result for a key, which is computed unless it is known. Callers must not modify it."""
        slot = self._slot(key)
        if not slot:
            slot.append(compute())
        return slot[0]
