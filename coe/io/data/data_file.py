"""A data file on disk or in a bucket, opened as bytes or as lines of text."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from coe.errors import InvalidInput, Problem
from coe.io.storage.compression import open_decompressed
from coe.io.storage.files import read_text

CHUNK_CHARS = 2**16
"""The amount of text that is parsed at once. Larger chunks make the garbage collector run more often."""


@dataclass(frozen=True)
class DataFile:
    """A file that can be read any number of times."""

    path: str
    open: Callable[[], IO[bytes]]
    """Returns a new seekable stream of the file's bytes."""

    @classmethod
    def local(cls, path: Path) -> DataFile:
        """Return the file at a path on this machine, or raise `InvalidInput` if it does not exist."""
        if not path.exists():
            read_text(path)  # raises the error that suggests a similar name
        return cls(str(path), lambda: path.open("rb"))

    def read_head(self, size: int) -> bytes:
        """Return the first bytes of the decompressed content. Raises `OSError` if the file is damaged."""
        with self.open() as file, open_decompressed(file) as content:
            return content.read(size)

    def read_bytes(self) -> bytes:
        """Return the whole decompressed content. Raises `OSError` if the file is damaged."""
        with self.open() as file, open_decompressed(file) as content:
            return content.read()

    @contextmanager
    def open_text(self, newline: str = "") -> Iterator[IO[str]]:
        """Yield the decompressed text, with its line endings unchanged. `encoding_problem` finds invalid UTF-8 in it.

        Args:
            newline: The character that ends a line. By default, any line ending does.

        Raises:
            InvalidInput: The file cannot be opened, decompressed or decoded.
        """
        try:
            encoding = json.detect_encoding(self.read_head(4))
            with (
                self.open() as file,
                open_decompressed(file) as content,
                io.TextIOWrapper(content, encoding, "surrogateescape", newline) as text,
            ):
                yield text
        except UnicodeDecodeError as error:
            raise InvalidInput(Problem(self.path, "cannot be read as text", str(error), "save it as UTF-8")) from None
        except OSError as error:
            raise InvalidInput(Problem(self.path, "cannot be read as text", str(error))) from None

    def read_lines(self, newline: str = "") -> Iterator[list[str]]:
        """Yield all lines of `open_text`, in chunks."""
        with self.open_text(newline) as text:
            while lines := text.readlines(CHUNK_CHARS):
                yield lines


def encoding_problem(where: str, text: str) -> Problem | None:
    """Return the problem of a text from `DataFile.open_text` that was not valid UTF-8, or None."""
    try:
        text.encode()
    except UnicodeEncodeError as error:
        byte = ord(text[error.start]) & 0xFF
        return Problem(where, "cannot be read as text", f"the byte 0x{byte:02x}", "save it as UTF-8")
    return None
