"""A service's load, nodes and costs, summed by the minute and by the hour."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby

from coe.ledger.report.sums.totals import NodeTime
from coe.types.records import NodeSpan
from coe.types.sums import HOUR_S

MINUTE_S = 60.0


@dataclass(slots=True)
class Slot:
    """The sums of one minute or hour.

    Attributes:
        requests: The queries that ended in it, including failed ones.
        answers: Those that were answered.
        fee_usd: The fees of its calls.
        nodes: Its node time, by instance type.
    """

    requests: int = 0
    answers: int = 0
    fee_usd: float = 0.0
    nodes: dict[str, NodeTime] = field(default_factory=dict)

    @property
    def served_s(self) -> float:
        """The part of it for which node time is recorded."""
        return max((time.covered_s for time in self.nodes.values()), default=0.0)


class Slots:
    """Slots of one length, aligned with UTC.

    Attributes:
        length_s: The length of a slot.
        by_start: The slots that have records, by their start time.
        complete_since_s: The time before which slots have been dropped.
    """

    def __init__(self, length_s: float, keep_s: float = math.inf) -> None:
        self.length_s = length_s
        self.by_start: dict[float, Slot] = {}
        self.complete_since_s = -math.inf
        self._keep_s = keep_s

    def at(self, time_s: float) -> Slot:
        """Return the slot of an instant. Opening a new one drops those that are older than `keep_s`."""
        start_s = time_s // self.length_s * self.length_s
        if (slot := self.by_start.get(start_s)) is not None:
            return slot

        while self.by_start and (oldest_s := next(iter(self.by_start))) < start_s - self._keep_s:
            del self.by_start[oldest_s]
            self.complete_since_s = max(self.complete_since_s, oldest_s + self.length_s)
        return self.by_start.setdefault(start_s, Slot())

    def add_span(self, span: NodeSpan) -> None:
        """Divide a span of node time among the slots that it covers."""
        start_s = span.start_s
        while start_s < span.end_s:
            end_s = min(span.end_s, (start_s // self.length_s + 1) * self.length_s)
            time = self.at(start_s).nodes.setdefault(span.node_type, NodeTime())
            time.add(span._replace(start_s=start_s, end_s=end_s))
            start_s = end_s

    def served_between(self, since_s: float, until_s: float) -> dict[float, Slot]:
        """Return the slots that overlap a period and have node time, by their start and in order."""
        numbers = range(math.floor(since_s / self.length_s), math.ceil(until_s / self.length_s))

        served = {}
        for number in numbers:
            start_s = number * self.length_s
            slot = self.by_start.get(start_s)
            if slot is not None and slot.served_s:
                served[start_s] = slot
        return served


class Activity:
    """The sums of a service's records over time.

    Args:
        keep_minutes_s: How long the sums by the minute are kept; 0 if the records are only known by the hour.
        keep_hours_s: How long the hourly sums are kept.

    Attributes:
        minutes: The sums by the minute, or None.
        hours: The sums by the hour.
        node_starts: How often the number of nodes rose by one, by instance type.
    """

    def __init__(self, keep_minutes_s: float = math.inf, keep_hours_s: float = math.inf) -> None:
        self.minutes = Slots(MINUTE_S, keep_minutes_s) if keep_minutes_s else None
        self.hours = Slots(HOUR_S, keep_hours_s)
        self.node_starts: dict[str, int] = {}
        self._resolutions = [self.hours] if self.minutes is None else [self.hours, self.minutes]
        self._counts: dict[str, int] = {}

    def add_queries(self, time_s: float, requests: int, answers: int) -> None:
        """Count queries that ended at `time_s`."""
        for slots in self._resolutions:
            slot = slots.at(time_s)
            slot.requests += requests
            slot.answers += answers

    def add_fees(self, time_s: float, usd: float) -> None:
        """Count the fees of calls at `time_s`."""
        for slots in self._resolutions:
            slots.at(time_s).fee_usd += usd

    def add_span(self, span: NodeSpan) -> None:
        """Count a span that has all nodes of its type, and follows the previous one of that type."""
        for slots in self._resolutions:
            slots.add_span(span)

        added = span.count - self._counts.get(span.node_type, span.count)
        if added > 0:
            self.node_starts[span.node_type] = self.node_starts.get(span.node_type, 0) + added
        self._counts[span.node_type] = span.count

    def add_spans(self, spans: Iterable[NodeSpan]) -> None:
        """Count a ledger's node time, whose spans may overlap and come in any order."""
        for span in _total_spans(spans):
            self.add_span(span)

    def finest_since(self, since_s: float) -> Slots:
        """Return the minutes if they reach back to `since_s`, and otherwise the hours."""
        if self.minutes is not None and self.minutes.complete_since_s <= since_s:
            return self.minutes
        return self.hours


def _total_spans(spans: Iterable[NodeSpan]) -> Iterator[NodeSpan]:
    """Yield the spans in order, with overlapping ones added up, as `Activity.add_span` needs them."""
    for node_type, group in groupby(sorted(spans), key=lambda span: span.node_type):
        changes = sorted(
            (time_s, sign, span) for span in group for time_s, sign in ((span.start_s, 1), (span.end_s, -1))
        )

        open_spans = count = 0
        usd_per_hour = previous_s = 0.0
        for time_s, sign, span in changes:
            if open_spans > 0 and time_s > previous_s:
                yield NodeSpan(node_type, count, usd_per_hour / count if count else 0.0, previous_s, time_s)

            open_spans += sign
            count += sign * span.count
            usd_per_hour += sign * span.count * span.usd_per_hour
            previous_s = time_s
