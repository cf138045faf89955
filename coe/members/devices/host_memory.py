"""Keeps glibc's allocator from holding on to the temporary copies of a model's weights."""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_LOADING_THRESHOLD_BYTES = 2**20
_MAX_THRESHOLD_BYTES = 32 * 2**20
"""The value up to which glibc raises its threshold by itself. It then trims at twice that; see mallopt(3)."""


def release_freed_memory() -> None:
    """Return freed memory to the system."""
    _call_glibc("malloc_trim", 0)


@contextmanager
def loading_weights(size_bytes: int) -> Iterator[None]:
    """Give each large block its own mapping, which returns to the system as soon as it is freed.

    ONNX Runtime replaces each weight with a packed copy. In the heap, the copies do not fit in the holes that the
    originals leave, so the process would grow to twice the model's size.
    """
    is_tuned = "MALLOC_MMAP_THRESHOLD_" in os.environ or "MALLOC_TRIM_THRESHOLD_" in os.environ
    if size_bytes <= 2 * _MAX_THRESHOLD_BYTES or is_tuned:
        yield
        return

    _call_glibc("mallopt", _M_MMAP_THRESHOLD, _LOADING_THRESHOLD_BYTES)
    try:
        yield
    finally:
        # Mapping each batch would be slow, and glibc no longer adapts a threshold that has been set.
        _call_glibc("mallopt", _M_MMAP_THRESHOLD, _MAX_THRESHOLD_BYTES)
        _call_glibc("mallopt", _M_TRIM_THRESHOLD, 2 * _MAX_THRESHOLD_BYTES)


def _call_glibc(name: str, *arguments: int) -> None:
    if sys.platform == "linux" and (function := getattr(ctypes.CDLL(None), name, None)):
        function(*arguments)
