"""The sums that every bill is computed from: queries, calls and node time.

A ledger's records, its hourly sums and a running router all fill these classes, and end in a `Usage`.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, field, fields

import numpy as np

from coe.io.storage.migrations.sums import batch_times
from coe.types import BoolArray, IntArray
from coe.types.batch_times import BatchTimes
from coe.types.records import STARTING, BatchRun, NodeSpan
from coe.types.sums import HOUR_S, TIMED, CallSums, HourSums

CallKey = tuple[int, str, str]
"""The tier, the model and the instance type of a call."""


@dataclass
class CallTotals:
    """The sums of one model's calls on one instance type.

    Attributes:
        calls: The calls that were made. One that crosses the end of a window counts in part.
        items: Their items.
        busy_s: Their duration.
        device_s: The same in seconds of whole devices.
        wasted_device_s: The part of `device_s` in late, failed and canceled calls.
        fee_usd: The fees for tokens and data transfer.
        late: The calls that returned after their deadline.
        failed: The calls that raised an error.
        cancelled: The calls that were no longer needed.
        saved_items: The items that were never sent, because earlier votes had decided them.
        ok_items: The part of `items` that was answered in time.
        unpriced: The requests that a provider may have billed at an unknown price, which `fee_usd` excludes.
        audit_device_s: The part of `device_s` for audits.
        audit_fee_usd: The part of `fee_usd` for audits.
        times: The durations that replicas reported, by batch size.
        audit_times: The same for audits, which `times` excludes.
    """

    calls: float = 0.0
    items: float = 0.0
    busy_s: float = 0.0
    device_s: float = 0.0
    wasted_device_s: float = 0.0
    fee_usd: float = 0.0
    late: float = 0.0
    failed: float = 0.0
    cancelled: float = 0.0
    saved_items: int = 0
    ok_items: float = 0.0
    unpriced: float = 0.0
    audit_device_s: float = 0.0
    audit_fee_usd: float = 0.0
    times: BatchTimes = field(default_factory=BatchTimes)
    audit_times: BatchTimes = field(default_factory=BatchTimes)

    def add(self, run: BatchRun | CallSums, part: float = 1.0) -> None:
        """Count a call or the hourly sums of calls, or only a part of them."""
        if run.status == "skipped":
            self.saved_items += run.items
            return
        if run.status == STARTING:
            return
        if run.status in TIMED:
            self._add_time(run)

        calls = part * run.calls if isinstance(run, CallSums) else part
        items = part * run.items
        device_s = part * run.busy_s * run.share
        fee_usd = part * run.fee_usd

        self.calls += calls
        self.items += items
        self.busy_s += part * run.busy_s
        self.device_s += device_s
        self.fee_usd += fee_usd
        self.unpriced += part * run.unpriced

        if run.audit:
            self.audit_device_s += device_s
            self.audit_fee_usd += fee_usd

        if run.status == "ok":
            self.ok_items += items
            return

        self.wasted_device_s += device_s
        if run.status == "late":
            self.late += calls
        elif run.status == "failed":
            self.failed += calls
        elif run.status == "cancelled":
            self.cancelled += calls

    def _add_time(self, run: BatchRun | CallSums) -> None:
        times = self.audit_times if run.audit else self.times
        if isinstance(run, CallSums):
            times.merge(batch_times(run))
        else:
            times.add(run.items, run.busy_s)

    def merge(self, other: CallTotals) -> None:
        """Add other sums."""
        for figure in fields(self):
            own, added = getattr(self, figure.name), getattr(other, figure.name)
            if isinstance(own, BatchTimes):
                own.merge(added)
            else:
                setattr(self, figure.name, own + added)


class Totals:
    """The queries and calls of a period.

    Attributes:
        answered: The queries that each tier answered.
        failed: The queries without an answer.
        starting: Those of the service's start-up, which no other figure includes.
        degraded: The answers that lacked a vote.
        without: The answers of each reduced cascade, by its absent voters.
        causes: The queries with each `Answer.cause`.
        decisions: The counts of `coe.types.decisions`.
        test_requests: The queries of test traffic. Only hourly sums know them.
        test_reach: Those that reached each tier.
        calls: The calls, by tier, model and instance type.
    """

    def __init__(self, tiers: int) -> None:
        self.answered = [0] * tiers
        self.failed = 0
        self.starting = 0
        self.degraded = 0
        self.without: Counter[str] = Counter()
        self.causes: Counter[str] = Counter()
        self.decisions: Counter[str] = Counter()
        self.test_requests = 0
        self.test_reach: Counter[int] = Counter()
        self.calls: dict[CallKey, CallTotals] = defaultdict(CallTotals)

    @property
    def answers(self) -> int:
        """The queries that any tier answered."""
        return sum(self.answered)

    @property
    def requests(self) -> int:
        """All queries, including failed ones."""
        return self.answers + self.failed

    @property
    def client_requests(self) -> int:
        """The queries without test traffic."""
        return max(0, self.requests - self.test_requests)

    @property
    def fee_usd(self) -> float:
        """The fees of all calls."""
        return sum(calls.fee_usd for calls in self.calls.values())

    def arrived(self, tier: int) -> int:
        """Return the answered queries that reached a tier."""
        return sum(self.answered[tier:])

    def add_queries(self, is_answered: BoolArray, tiers: IntArray, is_degraded: BoolArray) -> None:
        """Count queries. Each array has shape (queries,)."""
        self.failed += int(np.count_nonzero(~is_answered))
        self.degraded += int(np.count_nonzero(is_degraded & is_answered))
        for tier, count in enumerate(np.bincount(tiers[is_answered]).tolist()):
            self.answered[tier] += count

    def add_call(self, run: BatchRun | CallSums, part: float = 1.0) -> None:
        """Count a call, as `CallTotals.add` does."""
        self.calls[run.tier, run.member, run.node_type].add(run, part)

    def add_hour(self, hour: HourSums) -> None:
        """Count the queries and calls in a ledger's hourly sums."""
        self.failed += hour.requests - hour.starting - sum(hour.answered.values())
        self.starting += hour.starting
        self.degraded += hour.degraded
        self.without.update(hour.without)
        self.causes.update(hour.causes)
        self.decisions.update(hour.decisions)
        self.test_requests += hour.test_requests
        self.test_reach.update(hour.test_reach)
        for tier, count in hour.answered.items():
            self.answered[tier] += count

        for calls in hour.calls.values():
            self.add_call(calls)

    def add_totals(self, other: Totals) -> None:
        """Count the queries and calls of another period or router."""
        self.failed += other.failed
        self.starting += other.starting
        self.degraded += other.degraded
        self.without.update(other.without)
        self.causes.update(other.causes)
        self.decisions.update(other.decisions)
        self.test_requests += other.test_requests
        self.test_reach.update(other.test_reach)
        for tier, count in enumerate(other.answered):
            self.answered[tier] += count

        for key, calls in other.calls.items():
            self.calls[key].merge(calls)


@dataclass(slots=True)
class NodeTime:
    """The recorded time of one instance type. Spans must be added in the order of their start.

    Attributes:
        seconds_by_count: For each number of nodes, the length of the spans that have it.
        price_s: The sum of node-seconds x dollars per hour.
        covered_s: The time that has at least one span.
        reached_s: The end of the latest span.
    """

    seconds_by_count: dict[int, float] = field(default_factory=dict)
    price_s: float = 0.0
    covered_s: float = 0.0
    reached_s: float = -math.inf

    @property
    def usd(self) -> float:
        """The rent."""
        return self.price_s / HOUR_S

    @property
    def span_s(self) -> float:
        """The length of all spans. It exceeds `covered_s` if they overlap, as those of several clusters do."""
        return sum(self.seconds_by_count.values())

    def node_s(self, max_nodes: float = math.inf) -> float:
        """Return the node-seconds, counting at most `max_nodes` of each span."""
        return sum(min(count, max_nodes) * seconds for count, seconds in self.seconds_by_count.items())

    def add(self, span: NodeSpan) -> None:
        """Count a span."""
        seconds = span.end_s - span.start_s
        self.seconds_by_count[span.count] = self.seconds_by_count.get(span.count, 0.0) + seconds
        self.price_s += seconds * span.count * span.usd_per_hour

        uncovered_from_s = max(span.start_s, self.reached_s)
        self.covered_s += max(0.0, span.end_s - uncovered_from_s)
        self.reached_s = max(self.reached_s, span.end_s)

    def merge(self, other: NodeTime, weight: float = 1.0) -> None:
        """Add the node time of another period, multiplied by `weight`."""
        for count, seconds in other.seconds_by_count.items():
            self.seconds_by_count[count] = self.seconds_by_count.get(count, 0.0) + weight * seconds

        self.price_s += weight * other.price_s
        self.covered_s += weight * other.covered_s
        self.reached_s = max(self.reached_s, other.reached_s)
