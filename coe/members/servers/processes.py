"""All processes of one server, also those that have lost their parent or begun a session of their own.

Run as a program, this file is the server's guard: it ends them when its standard input closes, so when the supervisor is gone,
however that ended. Ray does the same for a replica's process group, but not for what has left the group.
"""

from __future__ import annotations

import os
import select
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import IO

import psutil

MARK_ENV = "COE_SERVER_ID"
"""The variable that all processes of a server inherit."""
KILLED_S = 30.0
"""Seconds that killed processes may take to go; a card's driver can keep them."""
SEARCH_EVERY_S = 5.0
"""Seconds between searches for new processes of a running server."""


class ProcessTree:
    """The processes that descend from one, or carry its mark. A later process with the same pid is not taken for one of them."""

    def __init__(self, pid: int, mark: str) -> None:
        self._pid, self._mark, self._searched_s = pid, mark, 0.0
        self._known: set[psutil.Process] = set()
        self._others: set[psutil.Process] = set()
        with suppress(psutil.Error):
            self._known.add(psutil.Process(pid))

    def living(self) -> set[psutil.Process]:
        """The processes as they are now. Each of the machine's is examined once."""
        everyone, self._searched_s = set(psutil.process_iter()), time.monotonic()
        known = set(self._known)
        for process in sorted(everyone - known - self._others, key=lambda each: each.pid):
            with suppress(psutil.Error):
                if process.parent() in known or process.environ().get(MARK_ENV) == self._mark:
                    known.add(process)
        self._others = everyone - known
        self._known = set(filter(None, _each(known, lambda each: each if _holds_memory(each) else None)))
        return self._known

    def is_frozen(self) -> bool:
        """True where a signal has stopped one of them."""
        known = self._known if time.monotonic() - self._searched_s < SEARCH_EVERY_S else self.living()
        return psutil.STATUS_STOPPED in _each(known, psutil.Process.status)

    def listening(self) -> set[tuple[str, int]]:
        """The hosts and ports at which they listen."""
        sockets = _each(self.living(), lambda process: process.net_connections("tcp"))
        return {(s.laddr.ip, s.laddr.port) for each in sockets for s in each if s.status == psutil.CONN_LISTEN}

    def work(self) -> tuple[float, int]:
        """Their processor seconds so far, and the bytes that they have read and written where the system counts these."""
        living = self.living()
        counters = _each(living, psutil.Process.io_counters) if sys.platform == "linux" else ()
        moved = sum(each.read_chars + each.write_chars + each.read_bytes for each in counters)
        return sum(_each(living, lambda process: sum(process.cpu_times()[:4]))), moved

    def memory_gib(self) -> float:
        """Their resident memory."""
        return sum(_each(self.living(), lambda process: int(process.memory_info().rss))) / 2**30

    def end(self, grace_s: float) -> list[int]:
        """Ask them to end, and kill those that are left after `grace_s`. Returns the pids that survive even that."""
        self._others = set()
        list(_each(self.living(), psutil.Process.terminate))
        kill_at_s = time.monotonic() + grace_s
        while (left := self.living()) and time.monotonic() < kill_at_s + KILLED_S:
            if time.monotonic() >= kill_at_s:
                list(_each(left, psutil.Process.kill))
            time.sleep(0.05)
        return sorted(process.pid for process in left)

    def guarded(self) -> IO[bytes]:
        """Start the guard. It ends them when this pipe is closed, or this process is gone."""
        words = [sys.executable, "-P", __file__, str(self._pid), self._mark]
        guard = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True)
        guard.wait()
        assert guard.stdin is not None
        return guard.stdin


def _holds_memory(process: psutil.Process) -> bool:
    """False for a process that has ended. A zombie has not while some of its threads are left."""
    return bool(process.is_running() and (process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1))


def _each[T](processes: Iterable[psutil.Process], read: Callable[[psutil.Process], T]) -> Iterator[T]:
    """The results for those that are still there."""
    for process in processes:
        with suppress(psutil.Error):
            yield read(process)


def _guard(tree: ProcessTree) -> None:
    if os.fork():  # Ray kills the children of a replica, so the guard must be none
        return
    while not select.select([sys.stdin], [], [], SEARCH_EVERY_S)[0]:
        tree.living()
    tree.end(0.0)


if __name__ == "__main__":
    _guard(ProcessTree(int(sys.argv[1]), sys.argv[2]))
