"""Compressed files, recognised by their first bytes: gzip, bzip2, xz, Zstandard, and a ZIP archive of one file."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import re
import zipfile
import zlib

ENDINGS = (".gz", ".bz2", ".xz", ".zst", ".zip")


def decompressed(data: bytes) -> bytes:
    """The content of a compressed file; other bytes unchanged. Raises `OSError` for a damaged one."""
    try:
        if data.startswith(b"\x1f\x8b"):
            return gzip.decompress(data)
        if re.match(rb"BZh[1-9]1AY&SY", data):
            return bz2.decompress(data)
        if data.startswith(b"\xfd7zXZ\0"):
            return lzma.decompress(data)
        if data.startswith(b"\x28\xb5\x2f\xfd"):
            return _from_zstandard(data)
        if data.startswith(b"PK\3\4"):
            with zipfile.ZipFile(io.BytesIO(data)) as archive:
                return archive.read(only_file(archive))
    except (EOFError, ValueError, RuntimeError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as error:
        raise OSError(str(error)) from None
    return data


def only_file(archive: zipfile.ZipFile) -> str:
    """The name of an archive's file, apart from those that macOS adds. Raises `OSError` where it has several."""
    names = [name for name in archive.namelist() if not name.endswith(("/", ".DS_Store")) and "__MACOSX" not in name]
    if len(names) != 1:
        raise OSError(f"the archive has {len(names)} files, expected one")
    return names[0]


def _from_zstandard(data: bytes) -> bytes:
    try:
        import pyarrow
    except ImportError:
        raise OSError("Zstandard compression requires pyarrow: pip install pyarrow") from None
    return bytes(pyarrow.input_stream(pyarrow.py_buffer(data), compression="zstd").read())
