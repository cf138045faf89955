"""Markers for records that a ledger could not write.

A full disk has no room for a line that says so, but it still accepts an empty file. A marker's name therefore holds its
data, and the writer renames it as the counts grow:

    LEDGER.plan=3f2a9c0d41be,line=412,since=1798320000,records=900,answers=438,error=ENOSPC.unwritten

The writer removes its marker once it has caught up. A marker that is left over, or copied elsewhere, applies only while
the ledger has no more lines than the marker states.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
from dataclasses import dataclass
from pathlib import Path

from coe.io.storage.permissions import private_mode

UNWRITTEN = ".unwritten"
MIN_FREE_BYTES = 64 * 1024
"""Some file systems reject writes while they still report a few free blocks."""

_NAME = re.compile(r"(.+)\.plan=(\w*),line=(\d+),since=(\d+),records=(\d+),answers=(\d+),error=(\w+)\.unwritten")


@dataclass(frozen=True)
class Unwritten:
    """The records that one ledger has accepted and not written.

    Attributes:
        ledger: The ledger's name.
        plan: The `plan_prefix` of the ledger's plan.
        line: The number of records that the ledger's files held at that time.
        since_s: When the writes began to fail.
        records: The number of records, whether they are still buffered or were dropped.
        answers: How many of the records are answers.
        error: The name of the system's error, such as ENOSPC.
    """

    ledger: str
    plan: str
    line: int
    since_s: int
    records: int
    answers: int
    error: str

    @property
    def file_name(self) -> str:
        """The name of the marker."""
        position = f"plan={self.plan},line={self.line},since={self.since_s}"
        return f"{self.ledger}.{position},records={self.records},answers={self.answers},error={self.error}{UNWRITTEN}"

    @property
    def reason(self) -> str:
        """The system's message for the error."""
        return os.strerror(getattr(errno, self.error, errno.EIO))


class MarkerFile:
    """The marker of a ledger that is being written. A disk that rejects it raises no error."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._path: Path | None = None

    def update(self, unwritten: Unwritten, ledger_file: Path | None) -> None:
        """Create the marker, or rename it. If no file can be created, link the name to `ledger_file` instead."""
        path = self._folder / unwritten.file_name

        with contextlib.suppress(OSError):
            if self._path is not None and self._path.exists():
                self._path.rename(path)
            else:
                _create_marker(path, ledger_file)
            self._path = path

    def remove(self) -> None:
        """Delete the marker, if there is one."""
        if self._path is not None:
            with contextlib.suppress(OSError):
                self._path.unlink(missing_ok=True)
                self._path = None


def _create_marker(path: Path, ledger_file: Path | None) -> None:
    try:
        path.touch(private_mode(path.parent))
    except OSError:  # A full XFS has no new inodes either, but a link needs none.
        if ledger_file is None:
            raise
        os.link(ledger_file, path)


def plan_prefix(fingerprint: str) -> str:
    """Return the part of a plan's fingerprint that a marker's name holds."""
    return re.sub(r"\W", "", fingerprint)[:12]


def read_markers(folder: Path) -> list[Unwritten]:
    """Return the latest marker of each ledger in a folder or one level below it."""
    markers = []
    for path in (*folder.glob(f"*{UNWRITTEN}"), *folder.glob(f"*/*{UNWRITTEN}")):
        if match := _NAME.fullmatch(path.name):
            ledger, plan, line, since_s, records, answers, error = match.groups()
            markers.append(Unwritten(ledger, plan, int(line), int(since_s), int(records), int(answers), error))

    markers.sort(key=lambda marker: (marker.ledger, marker.line, marker.records))
    return list({marker.ledger: marker for marker in markers}.values())


def is_disk_full(folder: Path) -> bool:
    """Return whether the file system of a folder has no room left."""
    try:
        usage = os.statvfs(folder)
    except OSError:
        return False

    reports_its_size = usage.f_blocks > 0
    return reports_its_size and usage.f_bavail * usage.f_frsize < MIN_FREE_BYTES
