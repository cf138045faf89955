"""numba's compiler. What it has compiled waits on the disk for the next process, where there is a place for that.

A service user may have no home, and a container a root file system that nobody can write. numba would then refuse to compile, or
make a folder called ``~`` in the project.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

import numba
from numba.extending import register_jitable

IS_KEPT = "NUMBA_CACHE_DIR" in os.environ or os.path.isabs(os.path.expanduser("~"))


def compiled(**options: Any) -> Callable[[Callable[..., Any]], Any]:
    """A decorator like `numba.njit` with these options."""

    def compile_it(function: Callable[..., Any]) -> Any:
        try:
            return numba.njit(cache=IS_KEPT, **options)(function)
        except RuntimeError:  # it knows no folder that it can write
            return numba.njit(**options)(function)

    return compile_it


def inner(function: Callable[..., Any]) -> Any:
    """A decorator for a function that only compiled ones call: it is compiled with them, without an entry point for Python."""
    return register_jitable(function)
