"""Detects a call that never returns, so that its replica can warn, or fail its health check and be replaced.

A needless restart costs more than a late one, so the limit is far beyond both the SLO and the replica's own times.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, NamedTuple, TypeVar

from coe.router.quarantine import MIN_HANG_S
from coe.router.queries import Batch, holds_files

MARGIN = 10
"""A call may take this multiple of the SLO, and of the time that the previous call suggests for its size."""
FIRST_CALL_S = 300.0
"""The time for a call that may have to compile. It also caps what a long warm-up adds to the limit."""

T = TypeVar("T")


class _RunningCall(NamedTuple):
    start_s: float
    limit_s: float


class Watchdog:
    """Times the calls of one replica. They run in other threads than the health check.

    Args:
        expected_s: The SLO, or the planned time of a full batch if that is longer.
        clock: Returns the time in seconds.

    Attributes:
        running: The calls in progress, by their number.
    """

    def __init__(self, expected_s: float = 0.0, clock: Callable[[], float] = time.monotonic) -> None:
        self._min_limit_s = max(MIN_HANG_S, MARGIN * expected_s)
        self._clock = clock
        self._created_s = clock()
        self._numbers = itertools.count()
        self.running: dict[int, _RunningCall] = {}

        self._longest_s = 0.0
        self._previous: tuple[float, int] | None = None
        """The duration and the size of the last call that returned."""

    def on_loaded(self) -> None:
        """Note the end of the warm-up. Whatever compiled during it may do so again for another shape."""
        self._longest_s = max(self._longest_s, min(self._clock() - self._created_s, FIRST_CALL_S / 2))
        self._previous = None

    def run(self, call: Callable[[], T], batch: Batch) -> T:
        """Make a call that works on `batch`, and return its result."""
        size = _size_of(batch)
        number = next(self._numbers)
        start_s = self._clock()
        self.running[number] = _RunningCall(start_s, self._limit_s(size))
        try:
            result = call()
        finally:
            del self.running[number]

        duration_s = self._clock() - start_s
        self._longest_s = max(self._longest_s, duration_s)
        self._previous = (duration_s, max(1, size))
        return result

    def follow(self, abandoned: Future[Any]) -> None:
        """Keep timing a part of the current call that goes on without it, such as one model of a shared replica."""
        number = next(self._numbers)
        self.running[number] = max(self.running.copy().values())
        abandoned.add_done_callback(lambda _: self.running.pop(number))

    def hang(self) -> str:
        """Describe a call that has exceeded its limit, or return an empty string."""
        for call in self.running.copy().values():
            elapsed_s = self._clock() - call.start_s
            if elapsed_s > call.limit_s:
                return f"the model is hung: a call has been running for {elapsed_s:.0f} s (limit: {call.limit_s:.0f} s)"
        return ""

    def _limit_s(self, size: int) -> float:
        usual_s = FIRST_CALL_S
        if self._previous is not None:
            duration_s, previous_size = self._previous
            usual_s = MARGIN * duration_s * max(1.0, size / previous_size)
        return max(self._min_limit_s, 2 * self._longest_s, usual_s)


def _size_of(batch: Batch) -> int:
    """Return the bytes of a batch's items."""
    return sum(map(len, batch.flat)) if batch.size and holds_files(batch) else batch.nbytes
