"""Lets a command read each model file once, although it loads the model to inspect, run, test and time it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, NamedTuple, cast

MAX_KEPT_BYTES = 256 * 2**20
"""The size of all files whose content is kept. Larger models may not fit into memory together."""


class _FileVersion(NamedTuple):
    path: Path
    size_bytes: int
    changed_ns: int


_contents: ContextVar[dict[tuple[_FileVersion, object], Any] | None] = ContextVar("loaded_files", default=None)


@contextmanager
def keeping_loaded_files() -> Iterator[None]:
    """Make `load_once` keep its results until the block ends."""
    token = _contents.set({})
    try:
        yield
    finally:
        _contents.reset(token)


def load_once[T](path: Path, options: object, load: Callable[[], T]) -> T:
    """Return the content of a file, which callers must not modify.

    Args:
        path: The file.
        options: A hashable value with everything else that `load` depends on.
        load: Reads the file. Outside `keeping_loaded_files`, it is always called.
    """
    contents = _contents.get()
    if contents is None:
        return load()

    status = path.stat()
    key = _FileVersion(path, status.st_size, status.st_ctime_ns), options
    if key in contents:
        return cast(T, contents[key])

    content = load()
    if status.st_size + sum(file.size_bytes for file, _ in contents) <= MAX_KEPT_BYTES:
        contents[key] = content
    return content
