"""Replace files atomically, so that no reader sees a partial file."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO

from coe.errors import InvalidInput, Problem
from coe.io.storage.permissions import take_over


def write_text(path: str | Path, text: str, *, is_secret: bool = False) -> None:
    """Replace a file with UTF-8 text; see `write_atomically`."""
    write_atomically(path, lambda file: file.write(text.encode()), is_secret=is_secret)


def write_atomically(path: str | Path, fill: Callable[[IO[bytes]], object], *, is_secret: bool = False) -> None:
    """Write a temporary file beside `path`, then rename it to `path`.

    Args:
        path: The file to create or replace.
        fill: A function that writes the content to a binary file.
        is_secret: Whether only the owner may read the file. Otherwise `coe.io.storage.permissions` decides.
    """
    path = Path(path)
    check_place(path)

    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            fill(file)
            file.flush()
            os.fsync(file.fileno())
            take_over(file.fileno(), path, is_secret=is_secret)
        os.replace(temporary, path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
        raise


def check_place(path: str | Path) -> None:
    """Raise `InvalidInput` if `path` is a folder, or if its folder does not exist."""
    path = Path(path)
    if path.is_dir():
        raise InvalidInput(Problem(str(path), "is a folder", remedy="specify a file in it"))
    if not path.parent.is_dir():
        raise InvalidInput(Problem(str(path), f"the folder {path.parent} does not exist", remedy="create it first"))
