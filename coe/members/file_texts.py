"""The text inside a file of any kind and size, for searches that would be too slow on its weights."""

from __future__ import annotations

import codecs
import string
from collections.abc import Iterator
from pathlib import Path

CHUNK_BYTES = 2**24
OVERLAP_BYTES = 2**12
"""A text of this length is whole in at least one chunk."""
_PREFIX_BYTES = 2
"""Binary formats put a tag and a length before a text."""
_IS_PRINTABLE = bytes(chr(byte) in string.printable for byte in range(256))


def texts_in_file(path: Path, min_length: int) -> Iterator[str]:
    """Yield the runs of at least `min_length` ASCII characters in each chunk of a file, one run per line."""
    with path.open("rb") as file:
        is_wide = file.peek().startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))

        content = b""
        while chunk := file.read(CHUNK_BYTES):
            content = content[-OVERLAP_BYTES:] + (chunk.replace(b"\0", b"") if is_wide else chunk)
            yield b"\n".join(_printable_runs(content, min_length)).decode("latin-1")


def _printable_runs(content: bytes, min_length: int) -> Iterator[bytes]:
    """Yield them with the bytes before them. This is several times as fast as a regular expression."""
    mask = content.translate(_IS_PRINTABLE) + b"\0"
    shortest_run = b"\1" * min_length

    end = 0
    while (start := mask.find(shortest_run, end)) >= 0:
        end = mask.index(0, start)
        yield content[max(0, start - _PREFIX_BYTES) : end]
