"""The lock that lets one process at a time write to a `.coe` folder.

It is re-entrant within a process, and the operating system releases it if the process dies. A folder that cannot be
written needs no lock, so it never waits.
"""

from __future__ import annotations

import logging
import os
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import cache
from pathlib import Path

from filelock import BaseFileLock, FileLock, Timeout

from coe.errors import CoeError
from coe.io.storage.versioned import read_fields, write_fields
from coe.project.store_entries import LOCK, LOCK_HOLDER

log = logging.getLogger("coe")

POLL_INTERVAL_S = 0.1


class LockState(Enum):
    """The result of an attempt to take the lock."""

    ACQUIRED = auto()
    REENTERED = auto()
    BUSY = auto()
    UNAVAILABLE = auto()
    """The folder is missing or read-only."""


_holds: Counter[tuple[int, Path]] = Counter()
"""The number of open contexts by process ID and folder. A forked child does not own those of its parent."""
_locks: dict[tuple[int, Path], BaseFileLock] = {}
_held_guard = threading.Lock()


@contextmanager
def hold_lock(folder: Path, purpose: str, notify: Callable[[str], None] = log.warning) -> Iterator[LockState]:
    """Wait for the lock of a `.coe` folder, and hold it.

    Args:
        folder: The `.coe` folder.
        purpose: What waiting processes are told, such as ``coe check``.
        notify: Receives a sentence on each process that this one waits for.
    """
    announced = None
    while True:
        with try_lock(folder) as state:
            if state is LockState.ACQUIRED:
                with _named_as_holder(folder, purpose):
                    yield state
                return
            if state is not LockState.BUSY:
                yield state
                return

        holder = _describe_holder(folder)
        if holder not in (announced, None):
            notify(f"Waiting for {holder}, which is using this project.")
            announced = holder
        time.sleep(POLL_INTERVAL_S)


@contextmanager
def try_lock(folder: Path) -> Iterator[LockState]:
    """Hold the lock of a `.coe` folder for a moment, unless another process has it."""
    key = os.getpid(), folder.resolve()
    with _held_guard:
        state = _acquire(key)

    try:
        yield state
    finally:
        if state in (LockState.ACQUIRED, LockState.REENTERED):
            with _held_guard:
                _release(key)


def _acquire(key: tuple[int, Path]) -> LockState:
    _, folder = key
    if not _holds[key]:
        if not os.access(folder, os.W_OK):
            return LockState.UNAVAILABLE

        try:
            mode = 0o600 | folder.stat().st_mode & 0o060  # whoever may write to the folder may lock it
            lock = FileLock(folder / LOCK, mode=mode, thread_local=False)
            lock.acquire(blocking=False)
            _locks[key] = lock
        except Timeout:
            return LockState.BUSY
        except (OSError, NotImplementedError) as error:  # some network file systems have no locks
            _warn_once(f"{folder / LOCK} cannot be locked, so run one command at a time: {error}")

    _holds[key] += 1
    return LockState.ACQUIRED if _holds[key] == 1 else LockState.REENTERED


def _release(key: tuple[int, Path]) -> None:
    _holds[key] -= 1
    if not _holds[key] and key in _locks:
        _locks.pop(key).release()


@cache
def _warn_once(text: str) -> None:
    log.warning(text)


@contextmanager
def _named_as_holder(folder: Path, purpose: str) -> Iterator[None]:
    path = folder.absolute() / LOCK_HOLDER
    with suppress(OSError, CoeError):
        write_fields(path, {"purpose": purpose, "pid": os.getpid(), "host": socket.gethostname()})

    try:
        yield
    finally:
        with suppress(OSError):
            path.unlink()


def _describe_holder(folder: Path) -> str | None:
    try:
        return "`{purpose}` (process {pid} on {host})".format_map(read_fields(folder / LOCK_HOLDER))
    except OSError, ValueError, KeyError, CoeError:
        return None
