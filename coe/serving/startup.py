"""A service's start-up, whose failed queries and calls are kept apart from those of the running service.

Ray Serve starts the router before the models have loaded, so a client that polls sees errors that no SLO covers.
"""

from __future__ import annotations

from collections.abc import Callable

from coe.types import MISSING_VOTE
from coe.types.records import MAX_STARTUP_S, STARTING, Answer, BatchRun, Record
from coe.types.sums import Period

_STRAGGLERS_S = 60.0
"""The time after the start-up in which queries and calls that began before its end may still fail."""


class Startup:
    """The time from a router's start until each of its models has loaded, up to `MAX_STARTUP_S`.

    Args:
        started_s: The router's start.
        is_starting: Returns whether a model has yet to load for the first time.
        clock: Returns the time in seconds.

    Attributes:
        period: The start-up once it has ended; None before, and if no model was ever seen loading.
        is_past: Whether no further record can belong to it.
    """

    def __init__(self, started_s: float, is_starting: Callable[[], bool], clock: Callable[[], float]) -> None:
        self._started_s = started_s
        self._is_starting = is_starting
        self._clock = clock
        self._last_loading_s = started_s
        self._has_ended = False

        self.period: Period | None = None
        self.is_past = False

    def update(self) -> None:
        """Look whether models are still loading. Call this regularly."""
        now_s = self._clock()
        if not self._has_ended and now_s - self._started_s < MAX_STARTUP_S and self._is_starting():
            self._last_loading_s = now_s
            return

        self._has_ended = True
        if self._last_loading_s > self._started_s:
            self.period = (self._started_s, self._last_loading_s)
        self.is_past = self.period is None or now_s > self._last_loading_s + _STRAGGLERS_S

    def mark(self, record: Record) -> Record:
        """Return a record with the status `STARTING` if it is a failure that began during the start-up."""
        if isinstance(record, Answer) and record.answer == MISSING_VOTE and self._includes(record.arrival_s):
            return record._replace(status=STARTING, cause="")

        if isinstance(record, BatchRun) and record.status == "failed" and self._includes(record.start_s):
            may_have_fee = record.fee_usd > 0 or record.unpriced > 0
            return record if may_have_fee else record._replace(status=STARTING, busy_s=0.0)
        return record

    def _includes(self, at_s: float) -> bool:
        self.update()
        return self._started_s < self._last_loading_s and at_s <= self._last_loading_s
