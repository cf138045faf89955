"""Detects a call that never returns, so that its replica can warn, or fail its health check and be replaced.

A needless restart costs more than a late one, so the limit is far beyond both the SLO and the replica's own times.

Only the replica can tell a hang from a cut link, so it decides on its own restart.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, NamedTuple

from coe.router.queries import Batch, holds_files

MIN_HANG_S = 30.0
"""The shortest time after which a call counts as hung."""
MARGIN = 10
"""A call may take this multiple of the SLO, and of the time that the largest input so far suggests for its size."""
MAX_GUESS_S = 300.0
"""The most that a call gets on a guess: that it has to compile, or that its time grows with its size."""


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
        self._largest: tuple[float, int] | None = None
        """The duration and the size of the latest of the largest calls that have returned."""

    def on_loaded(self) -> None:
        """Note the end of the warm-up. Whatever compiled during it may do so again for another shape."""
        self._longest_s = max(self._longest_s, min(self._clock() - self._created_s, MAX_GUESS_S / 2))
        self._largest = None

    def run[T](self, call: Callable[[], T], batch: Batch) -> T:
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
        if self._largest is None or size >= self._largest[1]:
            self._largest = (duration_s, max(1, size))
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
        usual_s = MAX_GUESS_S
        if self._largest is not None:
            duration_s, largest_size = self._largest
            usual_s = min(MAX_GUESS_S, MARGIN * duration_s * max(1.0, size / largest_size))
        return max(self._min_limit_s, 2 * self._longest_s, usual_s)


def _size_of(batch: Batch) -> int:
    """Return the bytes of a batch's items."""
    return sum(map(len, batch.flat)) if batch.size and holds_files(batch) else batch.nbytes
