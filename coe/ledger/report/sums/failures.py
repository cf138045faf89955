"""When queries failed, kept by the minute so that a long outage takes little memory."""

from __future__ import annotations

from typing import NamedTuple

from coe.ledger.report.sums.activity import MINUTE_S


class FailurePeriod(NamedTuple):
    """A period, and the number of queries that got no answer in it."""

    start_s: float
    end_s: float
    queries: int

    def joined(self, other: FailurePeriod) -> FailurePeriod:
        """Return the period that covers both."""
        start_s = min(self.start_s, other.start_s)
        end_s = max(self.end_s, other.end_s)
        return FailurePeriod(start_s, end_s, self.queries + other.queries)


class Failures:
    """The times of the failed queries, which may be added in any order.

    Attributes:
        unreceived: The failed queries of a benchmark that found no router to record them.
    """

    def __init__(self) -> None:
        self.unreceived = 0
        self._by_minute: dict[float, FailurePeriod] = {}

    def add(self, start_s: float, end_s: float, queries: int = 1) -> None:
        """Count queries that failed between two instants."""
        period = FailurePeriod(start_s, end_s, queries)
        minute = start_s // MINUTE_S
        earlier = self._by_minute.get(minute)
        self._by_minute[minute] = period if earlier is None else earlier.joined(period)

    def periods(self) -> list[FailurePeriod]:
        """Return the periods in order. Over a minute without a failure separates two of them."""
        periods: list[FailurePeriod] = []
        for period in sorted(self._by_minute.values()):
            if periods and period.start_s - periods[-1].end_s <= MINUTE_S:
                periods[-1] = periods[-1].joined(period)
            else:
                periods.append(period)
        return periods
