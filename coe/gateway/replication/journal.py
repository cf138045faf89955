"""Events that no store has yet, in files that survive a killed gateway, so that none is lost."""

from __future__ import annotations

import fcntl
import logging
import mmap
import os
import uuid
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import orjson
from filelock import BaseFileLock, FileLock, Timeout

from coe.errors import NewerVersion, check_version
from coe.gateway.routes.events import Shared, arguments_of
from coe.io.storage.permissions import private_folder, private_mode
from coe.types import FrozenModel

log = logging.getLogger("coe.gateway")

FOLDER, ENDING = "events", ".events"
PART_BYTES = 1_000_000
"""The size of each file."""
HEADER = b'{"kind":"events","version":1}\n'
"""The first line of each file."""

StateOf = Callable[[str], Shared | None]
"""A state by its name; None for one that is not wanted."""


class Event(NamedTuple):
    """A change of one state by one gateway."""

    gateway: str
    number: int
    """The first event of each gateway has number 1."""
    state: str
    name: str
    """The method that made the change."""
    arguments: tuple[Any, ...]
    has_result: bool = False
    """True where the method has returned something, such as a question to a judge. Files do not keep that."""


def catch_up(state: Shared, event: Event) -> bool:
    """Repeat an event on a state, unless that contains it; False then."""
    if event.number <= state.counted.get(event.gateway, 0):
        return False
    try:
        state.repeat(event.name, event.arguments)
    except Exception:  # its request was answered long ago, and others follow
        log.exception("skipped an event: %s", event.name)
    state.contains(event.gateway, event.number)
    return True


class _Part(NamedTuple):
    """One file of a journal."""

    path: Path
    file: int
    memory: mmap.mmap
    begins_after: int
    """The number of the last event before it."""


class Journal:
    """The events of one gateway. A lock on its files shows that it is alive.

    They are written through shared memory: that takes less than a microsecond, and the system writes them even if the process is
    killed.
    """

    def __init__(self, folder: Path) -> None:
        """folder: of the gateway."""
        self._folder = folder / FOLDER
        self._parts: deque[_Part] = deque()
        self.renew()

    def renew(self) -> None:
        """Go on under another name. The files so far are left to whoever reads them first."""
        self.close(is_stored=False)
        self.gateway, self.number = uuid.uuid4().hex[:12], 0
        self._at = PART_BYTES
        """The number of bytes in the latest file."""
        self._is_kept = False
        """True where the latest events are in that file, too."""

    def add(self, state: str, name: str, arguments: tuple[Any, ...], has_result: bool = False) -> Event:
        """Write an event, which gets the next number."""
        line = orjson.dumps([self.number + 1, state, name, arguments], _plain, orjson.OPT_APPEND_NEWLINE)
        if self._at + len(line) > PART_BYTES:
            self._at, self._is_kept = len(HEADER), self._begin_part()
        end = self._at + len(line)
        if self._is_kept and end <= PART_BYTES:
            self._parts[-1].memory[self._at : end] = line
        self._at = end
        self.number += 1
        return Event(self.gateway, self.number, state, name, arguments, has_result)

    def _begin_part(self) -> bool:
        """Open the next file; False where there is no room for one. Then the next events are in memory alone."""
        path = self._folder / f"{self.gateway}-{self.number:012d}{ENDING}"
        file = None
        try:
            private_folder(self._folder)
            file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, private_mode(self._folder))
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.write(file, HEADER.ljust(PART_BYTES, b"\0"))  # memory of a full disk could not be written
            self._parts.append(_Part(path, file, mmap.mmap(file, PART_BYTES), self.number))
        except (OSError, ValueError) as error:  # the latter for a file that is too short
            log.error(
                "cannot write the journal; if this gateway is killed, its latest requests are missing from the bill: %s",
                error,
            )
            if file is not None:
                os.close(file)
                path.unlink(missing_ok=True)
            return False
        return True

    def stored(self, number: int) -> None:
        """Delete the files whose events are all in the store, which has them up to this number."""
        while len(self._parts) > 1 and self._parts[1].begins_after <= number:
            self._end_part(self._parts.popleft(), is_stored=True)

    def close(self, *, is_stored: bool) -> None:
        """End the journal. Its files stay for other gateways unless all events are in the store."""
        while self._parts:
            self._end_part(self._parts.popleft(), is_stored=is_stored)

    @staticmethod
    def _end_part(part: _Part, *, is_stored: bool) -> None:
        if is_stored:
            part.path.unlink(missing_ok=True)
        part.memory.close()
        os.close(part.file)


class LeaderLock:
    """True in one of the gateways that share a folder, until that one ends."""

    def __init__(self, path: Path | None) -> None:
        """path: of the file whose lock shows which one it is; None where there is only one anyway."""
        self._path = path
        self._lock: BaseFileLock | None = None

    def __call__(self) -> bool:
        """Whether it is this one; it becomes it where there is none."""
        if self._lock is not None or self._path is None:
            return True

        try:
            lock = FileLock(self._path, mode=private_mode(private_folder(self._path.parent)), thread_local=False)
            lock.acquire(blocking=False)
        except OSError as error:
            return not isinstance(error, Timeout)
        self._lock = lock
        return True

    def close(self) -> None:
        """Let another gateway be the one."""
        if self._lock is not None:
            self._lock.release()
            self._lock = None


class OrphanedJournal:
    """A file of a killed gateway, for this one alone until it is closed."""

    def __init__(self, path: Path, file: BinaryIO, state_of: StateOf) -> None:
        self.gateway = path.name.partition("-")[0]
        self._path, self._file = path, file
        _skip_header(path, file)
        self.events = _events(path, file, state_of)

    @classmethod
    def first(cls, folder: Path, state_of: StateOf) -> OrphanedJournal | None:
        """The first such file in a gateway's folder. The events of one gateway come in their order."""
        for path in sorted((folder / FOLDER).glob(f"*{ENDING}")):
            try:
                file = path.open("rb")
            except FileNotFoundError:  # another gateway was faster
                continue
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return cls(path, file, state_of)
            except BlockingIOError:  # its gateway is alive, or another one reads it
                file.close()
            except NewerVersion as error:
                file.close()
                _log_once(str(error))
        return None

    def close(self, *, is_stored: bool) -> None:
        """Delete the file if all its events are in the store, and leave it to others."""
        if is_stored:
            self._path.unlink(missing_ok=True)
        self._file.close()


def all_events(folder: Path, state_of: StateOf) -> Iterator[Event]:
    """The events in a gateway's folder that the states lack, also those of gateways that are alive."""
    for path in sorted((folder / FOLDER).glob(f"*{ENDING}")):
        with path.open("rb") as file:
            _skip_header(path, file)
            yield from _events(path, file, state_of)


def delete_events(folder: Path) -> None:
    """Delete the events in a gateway's folder, once the states there have them. Raises `NewerVersion`."""
    for path in (folder / FOLDER).glob(f"*{ENDING}"):
        with suppress(FileNotFoundError), path.open("rb") as file:
            _skip_header(path, file)
        path.unlink(missing_ok=True)


def _skip_header(path: Path, file: BinaryIO) -> None:
    """Go to the first event of a file. Raises `NewerVersion`."""
    try:
        header = orjson.loads(file.readline())
    except ValueError:
        header = None
    if isinstance(header, dict):
        check_version(str(path), header.get("version"))
    else:
        file.seek(0)


@lru_cache
def _log_once(problem: str) -> None:
    log.error("events of a killed gateway are not counted yet: %s", problem)


def _events(path: Path, file: BinaryIO, state_of: StateOf) -> Iterator[Event]:
    """The events in a file that the states lack. Behind the last one are zeros."""
    gateway = path.name.partition("-")[0]
    for line in file:
        if not line.endswith(b"\n") or line.startswith(b"\0"):
            return
        try:
            number, name, event, written = orjson.loads(line)
            state = state_of(name)
            if state is not None and number > state.counted.get(gateway, 0):
                yield Event(gateway, number, name, event, arguments_of(type(state), event, written))
        except ValueError as error:
            log.error("%s: skipped an event written by another release: %s", path, str(error).partition("\n")[0])


def _plain(value: Any) -> Any:
    """A noun or a set as JSON has it, since orjson writes neither."""
    return _dumped(value) if isinstance(value, FrozenModel) else tuple(value)


@lru_cache
def _dumped(noun: FrozenModel) -> Any:
    """A noun as JSON has it. Events name the same few ensembles again and again."""
    return noun.model_dump(mode="json")
