"""Discards what C libraries print, such as the debugging lines of HiGHS that no option turns off.

It replaces the C library's `stdout` stream and leaves the file descriptor alone, so the Python output of other threads
is not affected. It has no effect on systems other than glibc and macOS, where that stream may be read-only.
"""

from __future__ import annotations

import ctypes
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

_lock = threading.Lock()
_saved_streams: list[int | None] = []
"""The stream that each open context has replaced. The first is the real one."""


@contextmanager
def without_native_output() -> Iterator[None]:
    """Discard C's standard output until the last thread has left this context."""
    with _lock:
        stdout, sink = _streams()
        _saved_streams.append(stdout.value)
        stdout.value = sink or stdout.value
    try:
        yield
    finally:
        with _lock:
            stdout.value = _saved_streams.pop()


@cache
def _streams() -> tuple[ctypes.c_void_p, int | None]:
    """Return the C variable `stdout` and a stream to the null device, or placeholders if it cannot be assigned."""
    is_macos = sys.platform == "darwin"
    libc = ctypes.CDLL(None) if os.name == "posix" else None
    if libc is None or not (is_macos or hasattr(libc, "gnu_get_libc_version")):
        return ctypes.c_void_p(), None

    libc.fopen.restype = ctypes.c_void_p
    return ctypes.c_void_p.in_dll(libc, "__stdoutp" if is_macos else "stdout"), libc.fopen(os.devnull.encode(), b"w")
