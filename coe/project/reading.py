"""Lets a command read a project without its lock, until it has to write something other than a cache.

It then takes the lock, and keeps it to its end. If another process has used the project meanwhile, the command starts
over, because what it has read may be outdated.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path

from coe.project.lock import LockState, try_lock


class _StartOver(BaseException):
    """Unwinds a command. It is no `Exception`, because steps that tolerate errors must not catch it."""


@dataclass
class Reader:
    """One run of a command that may need no lock.

    Attributes:
        folder: The `.coe` folder.
        hold_lock: Returns a context that waits for the project's lock.
        is_outdated: Returns whether the settings or records have changed since the command began.
        forget: Discards what the command has read.
    """

    folder: Path
    hold_lock: Callable[[], AbstractContextManager[object]]
    is_outdated: Callable[[], bool]
    forget: Callable[[], None]

    _stack: ExitStack = field(default_factory=ExitStack, init=False)
    _has_lock: bool = field(default=False, init=False)
    _has_met_writer: bool = field(default=False, init=False)

    def run[T](self, command: Callable[[], T]) -> T:
        """Return a command's result. It runs at most twice."""
        if _reader_of(self.folder) is not None:
            return command()

        with self._stack:
            self._stack.callback(_current.reset, _current.set(self))
            try:
                return command()
            except _StartOver:
                pass
            except Exception:
                if self._has_lock or not self.is_outdated():
                    raise
                self._take_lock()  # another command may have moved the files

            self.forget()
            return command()

    def lock(self, *, waits: bool) -> bool:
        """Take the lock, and return True unless it is busy and the caller does not wait."""
        if self._has_lock:
            return True

        with try_lock(self.folder) as state:
            is_busy = state is LockState.BUSY
        self._has_met_writer |= is_busy
        if is_busy and not waits:
            return False

        self._take_lock()
        if self._has_met_writer or self.is_outdated():
            raise _StartOver
        return True

    def _take_lock(self) -> None:
        self._has_lock = True
        self._stack.enter_context(self.hold_lock())


_current: ContextVar[Reader | None] = ContextVar("reader", default=None)


def lock_reader(folder: Path, *, waits: bool = True) -> bool:
    """Make the command that is reading a `.coe` folder take its lock, if there is one. See `Reader.lock`."""
    reader = _reader_of(folder)
    return reader is None or reader.lock(waits=waits)


def _reader_of(folder: Path) -> Reader | None:
    reader = _current.get()
    return reader if reader is not None and reader.folder == folder else None
