"""One file of a ledger. Each write is in the file completely or not at all, even if the disk fills up in the middle."""

from __future__ import annotations

import contextlib
import gzip
import os
import re
import zlib
from pathlib import Path

from coe.io.storage.permissions import private_mode

LEVEL = 1
"""The level of gzip: three quarters of the best level's savings, at a tenth of its time."""
PATTERNS = ("*.jsonl", "*.jsonl.gz")
BEGINS = b'{"kind": "ledger"'
SUMS, PLAN = ".sums", ".plan.json"
"""Endings of the files beside the lines: their hourly sums, and the plan that they name."""
ENDINGS = (".jsonl", ".jsonl.gz", SUMS)
"""Endings of all files of a ledger."""
_NAME = re.compile(r"(?P<ledger>.+?)(?:_(?P<number>\d{5,}))?\.(?:jsonl(?:\.gz)?|sums)")


class LedgerPart:
    """A file that is being written. The caller is its only writer."""

    def __init__(self, path: Path, header: str, *, compress: bool) -> None:
        """Raises `OSError` where the file cannot be created, and then leaves nothing behind."""
        self.path = path
        self.is_torn = False
        """True where a write broke off and could not be undone: nothing more may be written."""
        self.bytes = 0
        self._compress = compress
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, private_mode(path.parent))
        try:
            self.write(header)
        except OSError:
            os.close(self._file)
            path.unlink(missing_ok=True)
            raise

    def write(self, text: str) -> None:
        """Write lines, all of them or (raising `OSError`) none."""
        if not text:
            return
        data = text.encode()
        if self._compress:
            data = gzip.compress(data, LEVEL, mtime=0)
        size, left = len(data), memoryview(data)
        try:
            while left:
                left = left[os.write(self._file, left) :]
        except OSError:
            try:
                os.ftruncate(self._file, self.bytes)
            except OSError:
                self.is_torn = len(left) < size
            raise
        self.bytes += size

    def close(self) -> None:
        """Sync the file to the disk and close it."""
        with contextlib.suppress(OSError):  # some file systems cannot sync; what was written stays written
            os.fsync(self._file)
        os.close(self._file)


def part_path(beside: Path, number: int) -> Path:
    """The file number `number` (from 1) of the ledger that `beside` belongs to; the names sort in order."""
    ending = ".jsonl.gz" if beside.name.endswith(".gz") else ".jsonl"
    return beside.with_name(ledger_of(beside) + (f"_{number:05d}" if number > 1 else "") + ending)


def sums_path(beside: Path, number: int) -> Path:
    """The same for its files of sums."""
    return beside.with_name(f"{ledger_of(beside)}_{number:05d}{SUMS}")


def ledger_of(path: Path) -> str:
    """The name that the files of one ledger share."""
    match = _NAME.fullmatch(path.name)
    return path.stem if match is None else match["ledger"]


def number_of(path: Path) -> int:
    """The number of a file in its ledger, from 1."""
    match = _NAME.fullmatch(path.name)
    return 1 if match is None else int(match["number"] or 1)


def is_ledger(path: Path) -> bool:
    """True for a file that begins as a ledger does; False also where it cannot be read."""
    try:
        with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
            return file.read(len(BEGINS)) == BEGINS
    except OSError, EOFError, zlib.error:
        return False
