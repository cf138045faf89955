"""Access to files on disk or in a bucket, through Arrow's file systems."""

from __future__ import annotations

import io
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, cast

import pyarrow as arrow
from pyarrow import fs

from coe.errors import Unavailable
from coe.io.data.data_file import DataFile

MIN_READ_AHEAD_BYTES = 2**16
MAX_READ_AHEAD_BYTES = 2**23
UPLOAD_CHUNK_BYTES = 2**26


def open_file_system(location: str) -> tuple[Any, str]:
    """Return the Arrow file system of a path or URI, and the path within it."""
    if "://" not in location:
        return fs.LocalFileSystem(), str(Path(location).resolve())

    try:
        file_system, path = fs.FileSystem.from_uri(location)
    except (OSError, arrow.ArrowException) as error:
        raise Unavailable(f"{location} cannot be opened: {error}") from None
    return file_system, path.rstrip("/")


@contextmanager
def wrap_storage_errors(location: str) -> Iterator[None]:
    """Turn the errors of a disk or a bucket into `Unavailable` errors that name the location."""
    try:
        yield
    except OSError as error:
        raise Unavailable(f"{location}: {error}") from None


def file_stamp(file_system: Any, path: str) -> str:
    """Return the size and modification time of a file, or an empty string if it does not exist."""
    with wrap_storage_errors(path):
        info = file_system.get_file_info(path)
    return f"{info.size} {info.mtime_ns}" if info.is_file else ""


def upload_file(file_system: Any, local_path: str, path: str) -> None:
    """Replace an object in a bucket with a local file, either completely or not at all.

    Arrow cannot abort an upload: closing a stream publishes what it has, unless a request has failed. The upload
    therefore runs in a thread, which Ctrl-C does not interrupt. `pyarrow.fs.copy_files` would ignore failed requests.
    """

    def upload() -> None:
        with arrow.memory_map(local_path) as file, file_system.open_output_stream(path, compression=None) as stream:
            while chunk := file.read_buffer(UPLOAD_CHUNK_BYTES):
                stream.write(chunk)
                stream.flush()  # otherwise the whole file could queue up in memory

    with ThreadPoolExecutor(1) as executor:
        executor.submit(upload).result()


def bucket_file(file_system: Any, path: str) -> DataFile:
    """Return an object in a bucket as a file. Failures of the bucket raise `Unavailable`, and not `OSError`."""

    def open_stream() -> IO[bytes]:
        with wrap_storage_errors(path):
            return cast("IO[bytes]", _ReadAheadStream(file_system.open_input_file(path), path))

    return DataFile(path, open_stream)


class _ReadAheadStream(io.BufferedIOBase):
    """A stream that fetches larger ranges the longer it is read in sequence, since each range is a request."""

    def __init__(self, file: Any, path: str) -> None:
        self._file = file
        self._path = path
        self._size: int = file.size()
        self._position = 0
        self._buffer = b""
        self._buffer_start = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        origin = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size}[whence]
        self._position = max(0, origin + offset)
        return self._position

    def read(self, size: int | None = -1) -> bytes:
        stop = self._size if size is None or size < 0 else min(self._size, self._position + size)
        if stop <= self._position:
            return b""
        if self._position < self._buffer_start or stop > self._buffer_start + len(self._buffer):
            self._fetch(stop - self._position)

        content = self._buffer[self._position - self._buffer_start : stop - self._buffer_start]
        self._position += len(content)
        return content

    def read1(self, size: int = -1) -> bytes:
        return self.read(size)

    def close(self) -> None:
        self._file.close()
        super().close()

    def _fetch(self, size: int) -> None:
        is_sequential = 0 <= self._position - self._buffer_start <= len(self._buffer)
        ahead = min(MAX_READ_AHEAD_BYTES, 4 * len(self._buffer)) if is_sequential else 0
        with wrap_storage_errors(self._path):
            self._buffer = self._file.read_at(max(size, ahead, MIN_READ_AHEAD_BYTES), self._position)
        self._buffer_start = self._position
