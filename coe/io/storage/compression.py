"""Compressed files, recognised by their first bytes: gzip, bzip2, xz, Zstandard, LZ4, and a ZIP archive of one file.

xopen is not used, because it trusts the extension and lacks LZ4 and ZIP.
"""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import re
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import IO, Any

ENDINGS = (".gz", ".bz2", ".xz", ".zst", ".lz4", ".zip")


def decompressed(data: bytes) -> bytes:
    """The content of a compressed file; other bytes unchanged. Raises `OSError` for a damaged one."""
    with open_decompressed(io.BytesIO(data)) as content:
        return content.read()


@contextmanager
def open_decompressed(file: IO[bytes]) -> Iterator[IO[bytes]]:
    """Yield a stream of the content of a seekable file, or the file itself if it is not compressed.

    Raises:
        OSError: The file is damaged.
    """
    head = file.read(10)
    file.seek(0)

    try:
        with ExitStack() as stack:
            content: Any = file
            if head.startswith(b"\x1f\x8b"):
                content = stack.enter_context(gzip.open(file))
            elif re.match(rb"BZh[1-9](1AY&SY|\x17rE8P\x90)", head):
                content = stack.enter_context(bz2.open(file))
            elif head.startswith(b"\xfd7zXZ\0"):
                content = stack.enter_context(lzma.open(file))
            elif head.startswith((b"\x28\xb5\x2f\xfd", b"\x04\x22\x4d\x18")):
                content = stack.enter_context(_open_with_arrow(file, "zstd" if head[0] == 0x28 else "lz4"))
            elif head.startswith(b"PK\3\4"):
                archive = stack.enter_context(zipfile.ZipFile(file))
                content = stack.enter_context(_open_only_file(archive))
            yield content
    except (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as error:
        raise OSError(str(error)) from None


def file_names(archive: zipfile.ZipFile) -> list[str]:
    """Return the names of an archive's files, apart from those that macOS adds."""
    return [name for name in archive.namelist() if not name.endswith(("/", ".DS_Store")) and "__MACOSX" not in name]


def only_file(archive: zipfile.ZipFile) -> str:
    """Return the name of an archive's file. Raises `OSError` if it has several."""
    names = file_names(archive)
    if len(names) != 1:
        raise OSError(f"the archive has {len(names)} files, expected one")
    return names[0]


def _open_only_file(archive: zipfile.ZipFile) -> IO[bytes]:
    try:
        return archive.open(only_file(archive))
    except (ValueError, RuntimeError) as error:  # a password, or an unknown method
        raise OSError(str(error)) from None


def _open_with_arrow(file: IO[bytes], codec: str) -> Any:
    try:
        import pyarrow
    except ImportError:
        name = "Zstandard" if codec == "zstd" else "LZ4"
        raise OSError(f"{name} compression requires pyarrow: pip install pyarrow") from None
    return pyarrow.CompressedInputStream(pyarrow.PythonFile(file, mode="r"), codec)
