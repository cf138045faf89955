"""A writer's side of `coe.ledger.archive`: the process that copies, and the record of how far it has come."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

from coe.io.storage.versioned import VERSION, read_fields
from coe.ledger.sums_file import replace_file

EVERY_S = 300.0
"""Seconds between copies: the most that a store lacks of a machine that is lost with its disk."""
LAST_COPY_S = 15.0
"""Seconds that an ending service waits for its last copy; Serve gives a replica 20 to end."""
LONGEST_S = 3600.0

log = logging.getLogger("coe.ledger")


class Progress:
    """The files of a folder that were copied to a place, with the number of records of each."""

    def __init__(self, folder: Path, place: str) -> None:
        self._path, self._place = folder / "archived.json", place
        self._files: dict[str, list[int]] = {}
        """Name -> records, and the size and time at which that was the whole file."""
        with contextlib.suppress(FileNotFoundError, ValueError):
            noted, present = read_fields(self._path).get(place, {}), set(os.listdir(folder))
            self._files = {name: entry for name, entry in noted.items() if name in present}

    def records(self, path: Path) -> int:
        """The number of a file's records that were copied."""
        return self._files.get(path.name, [0])[0]

    def has(self, path: Path) -> bool:
        """True where all of a file was copied; one that retention has just deleted was."""
        try:
            facts = path.stat()
        except FileNotFoundError:
            return True
        return self._files.get(path.name, [])[1:] == [facts.st_size, facts.st_mtime_ns]

    def note(self, path: Path, records: int, whole: os.stat_result | None = None) -> None:
        """Record a step. whole: the file as it was before it was read to its end."""
        self._files[path.name] = [records, *(() if whole is None else (whole.st_size, whole.st_mtime_ns))]
        replace_file(self._path, json.dumps({"version": VERSION, self._place: self._files}).encode())


class Archiver:
    """Copies of a folder, made by another process so that they take no time from queries."""

    def __init__(self, folder: Path, place: str) -> None:
        self._command = [sys.executable, "-m", "coe.ledger.archive", str(folder), place]
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._is_wanted = False
        self._due_s = 0.0
        self.ledgers = 0
        """The open ledgers that use it."""
        self.failure = ""
        """The reason why the last copy failed; empty where it did not."""

    def tick(self) -> None:
        """Begin a copy if it is time."""
        if time.monotonic() >= self._due_s:
            self.begin()

    def begin(self) -> None:
        """Begin a copy now, or after the one in progress."""
        with self._lock:
            self._is_wanted, self._due_s = True, time.monotonic() + EVERY_S
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="ledger-archive", daemon=True)
                self._thread.start()

    def release(self) -> None:
        """Copy a ledger that was closed. Only the last one waits for that, since no queries are answered after it."""
        self.ledgers -= 1
        self.begin()
        if not self.ledgers and (thread := self._thread) is not None:
            thread.join(LAST_COPY_S)

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._is_wanted:
                    self._thread = None
                    return
                self._is_wanted = False
            self.failure = self._copy()
            if self.failure:
                log.error("could not copy the ledger to %s; its files are kept: %s", self._command[-1], self.failure)

    def _copy(self) -> str:
        path = os.pathsep.join(filter(None, [str(Path(__file__).parents[2]), os.environ.get("PYTHONPATH")]))
        try:
            done = subprocess.run(
                self._command, env={**os.environ, "PYTHONPATH": path}, capture_output=True, text=True, timeout=LONGEST_S
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            return str(error)
        return done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}" if done.returncode else ""


_ARCHIVERS: dict[tuple[Path, str], Archiver] = {}


def shared_archiver(folder: Path, place: str) -> Archiver:
    """The archiver that all ledgers of this process in a folder share; each has to `release` it."""
    archiver = _ARCHIVERS.setdefault((folder, place), Archiver(folder, place))
    archiver.ledgers += 1
    return archiver
