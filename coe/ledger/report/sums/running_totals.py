"""The sums of a running router in bounded memory: since its start, in the last minute and in the last hour.

Records wait in a buffer, and are summed in batches. Each batch is added to the total and to the current slot of the
last minute. When that slot closes, it is added to the current slot of the last hour, and that one likewise to the
current slot of the last days.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from coe.cost.fees import deployment_placements, replica_usd_per_hour
from coe.ledger.report.sums.activity import MINUTE_S, Activity
from coe.ledger.report.sums.audits import AuditSums
from coe.ledger.report.sums.quantile_sketch import QuantileSketch
from coe.ledger.report.sums.shift import ShiftMonitor
from coe.ledger.report.sums.totals import NodeTime, Totals
from coe.ledger.report.sums.usage import PlanCheck, Usage
from coe.ledger.report.types import TimeWindow
from coe.types import MISSING_VOTE, Plan
from coe.types.decisions import count_decisions
from coe.types.records import STARTING, Answer, BatchRun, NodeSpan, Record
from coe.types.sums import HOUR_S, RouterFacts

BOUNDS_S = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0)
"""The bounds of the latency histogram. The plan's SLO is added to them."""
MAX_BUFFERED_ANSWERS = 512
"""Summing this many answers together takes a fifth of the time for each."""
KEEP_MINUTES_S = 6 * HOUR_S
KEEP_HOURS_S = 31 * 24 * HOUR_S
"""How long the load and the nodes are kept by the minute and by the hour."""
SHORTEST_SLOT_S = 5.0
PLOTTED_HOURS = 72
"""The hours that the dashboard plots."""


class Sums(Totals):
    """`Totals`, with the latencies and the figures by tier that the dashboard and the metrics show.

    Attributes:
        degraded_by_tier: The answers of each tier that lacked a vote.
        fallback: The answers that each tier had not accepted, and gave because no later tier answered.
        latency: The latencies of each tier's answers.
        histogram: The exact number of answers up to each bound, and above the last.
        latency_sum_s: The sum of all latencies.
        latency_max_s: The longest of them.
        end_s: The latest instant in any record.
    """

    def __init__(self, tiers: int, bounds_s: Sequence[float]) -> None:
        super().__init__(tiers)
        self._bounds_s = bounds_s

        self.degraded_by_tier = [0] * tiers
        self.fallback = [0] * tiers
        self.latency = [QuantileSketch() for _ in range(tiers)]
        self.histogram = np.zeros(len(bounds_s) + 1, dtype=np.int64)
        self.latency_sum_s = 0.0
        self.latency_max_s = 0.0
        self.end_s = -math.inf

    def add_answers(self, answers: Sequence[Answer]) -> None:
        """Count one or more queries that have ended."""
        columns = dict(zip(Answer._fields, zip(*answers, strict=True), strict=True))
        tiers = np.array(columns["tier"])
        done_s = np.array(columns["done_s"])
        latency_s = done_s - columns["arrival_s"]
        is_answered = np.array(columns["answer"]) != MISSING_VOTE
        is_degraded = np.array(columns["degraded"], dtype=np.bool_)
        is_fallback = np.array(columns["status"], dtype=object) == "fallback"

        self.add_queries(is_answered, tiers, is_degraded)
        self.without.update(filter(None, columns["without"]))
        self.causes.update(filter(None, columns["cause"]))
        self.decisions.update(count_decisions(answers))
        self.end_s = max(self.end_s, float(done_s.max()))

        for tier, sketch in enumerate(self.latency):
            in_tier = is_answered & (tiers == tier)
            self.degraded_by_tier[tier] += int(is_degraded[in_tier].sum())
            self.fallback[tier] += int(is_fallback[in_tier].sum())
            sketch.add_all(latency_s[in_tier])

        answered_s = latency_s[is_answered]
        buckets = np.searchsorted(self._bounds_s, answered_s)
        self.histogram += np.bincount(buckets, minlength=len(self.histogram))
        self.latency_sum_s += float(answered_s.sum())
        self.latency_max_s = float(answered_s.max(initial=self.latency_max_s))

    def merge(self, other: Sums) -> None:
        """Add the sums of another period or router."""
        self.add_totals(other)
        self.end_s = max(self.end_s, other.end_s)

        for tier, sketch in enumerate(self.latency):
            self.degraded_by_tier[tier] += other.degraded_by_tier[tier]
            self.fallback[tier] += other.fallback[tier]
            sketch.merge(other.latency[tier])

        self.histogram += other.histogram
        self.latency_sum_s += other.latency_sum_s
        self.latency_max_s = max(self.latency_max_s, other.latency_max_s)

    def response_times(self) -> QuantileSketch:
        """Return the latencies of all tiers together."""
        together = QuantileSketch()
        for sketch in self.latency:
            together.merge(sketch)
        return together

    def answers_within(self) -> dict[float, int]:
        """Return the exact number of answers within each bound, in rising order. The last bound is infinite."""
        return dict(zip((*self._bounds_s, math.inf), self.histogram.cumsum().tolist(), strict=True))


class _SlidingWindow:
    """The sums of the last `length_s` seconds, in slots of `slot_s`. Records are added to the slot `current`."""

    def __init__(self, length_s: float, slot_s: float, start_s: float, no_sums: Callable[[], Sums]) -> None:
        self._length_s = length_s
        self._slot_s = slot_s
        self._no_sums = no_sums

        self.current = no_sums()
        self.current_since_s = start_s
        self.closed: deque[tuple[float, Sums]] = deque()
        """The start and the sums of each earlier slot, oldest first."""

    def is_due(self, now_s: float) -> bool:
        """Return whether the current slot's time is over."""
        return now_s - self.current_since_s >= self._slot_s

    def advance(self, now_s: float) -> None:
        """Close the current slot if it is due, and drop the slots that have left the window."""
        if self.is_due(now_s):
            self.closed.append((self.current_since_s, self.current))
            self.current = self._no_sums()

            # Slots begin at whole multiples of their length, so that a pause leaves no long one.
            elapsed_slots = (now_s - self.current_since_s) // self._slot_s
            self.current_since_s += elapsed_slots * self._slot_s

        while self.closed and self.closed[0][0] < now_s - self._length_s:
            self.closed.popleft()

    def since_s(self, now_s: float) -> float:
        """Return the start of the window's first slot, even if that is empty."""
        earliest_s = now_s - self._length_s
        earlier_slots = (self.current_since_s - earliest_s) // self._slot_s
        return self.current_since_s - earlier_slots * self._slot_s


class RunningTotals:
    """The sums of one router, or of all.

    Args:
        plan: The served plan.
        started_s: The start of the service, on the records' clock.
        routers: The number of routers, if these are the sums of only one. Defaults to the plan's.
        is_simulated: Whether the records come from the simulator.

    Attributes:
        audits: The counts of the audits.
        shift: The shift alert; None if the plan has no profile of its answers.
        activity: The queries and fees over time, with the nodes of the whole service.
        facts: The service's start-up, and its simulated deployments.
        on_sums: If set, it receives each batch of sums.
        no_sums: Returns empty sums for this plan.
    """

    def __init__(self, plan: Plan, started_s: float, routers: int | None = None, *, is_simulated: bool = False) -> None:
        self.plan = plan
        self.is_simulated = is_simulated
        self.started_s = started_s
        self.routers = routers or plan.router.replicas
        self.audits = AuditSums(plan.cascade)
        profile = plan.answer_profile
        self.shift = None if profile is None else ShiftMonitor(profile, plan.pool.classes, started_s)
        self.activity = Activity(KEEP_MINUTES_S, KEEP_HOURS_S)
        self.facts = RouterFacts()
        self.on_sums: Callable[[Sums], None] | None = None

        bounds_s = tuple(sorted({*BOUNDS_S, plan.workload.latency_s}))
        self.no_sums = partial(Sums, len(plan.cascade.tiers), bounds_s)

        self._check = PlanCheck(plan)
        self._total = self.no_sums()
        self._minute = _SlidingWindow(MINUTE_S, SHORTEST_SLOT_S, started_s, self.no_sums)
        self._hour = _SlidingWindow(HOUR_S, MINUTE_S, started_s, self.no_sums)
        self._days = _SlidingWindow(PLOTTED_HOURS * HOUR_S, HOUR_S, started_s, self.no_sums)

        self._buffered = self.no_sums()
        self._buffered_answers: list[Answer] = []
        self._buffer_until_s = started_s
        """The end of the clock's current minute. `activity` counts a whole batch in one such minute."""

        self._latest_spans = {
            node.node_type: NodeSpan(node.node_type, node.count, node.usd_per_hour, started_s, started_s)
            for node in plan.rentable_nodes
        }
        for placement in deployment_placements(plan):
            replicas = (placement.servers or 1, replica_usd_per_hour(plan, placement))
            self._latest_spans[str(placement.api)] = NodeSpan(str(placement.api), *replicas, started_s, started_s)
        self._planned_counts = {name: span.count for name, span in self._latest_spans.items()}
        self._nodes = {name: NodeTime(reached_s=started_s) for name in self._latest_spans}

        # The rent of all nodes, and this router's part of it, when the number of routers last changed.
        self._settled_rent_usd = 0.0
        self._own_settled_rent_usd = 0.0

    # --- Counting ---

    def add(self, record: Record, now_s: float) -> None:
        """Count a record that was made at `now_s`. Raises `InvalidInput` if it does not fit the plan."""
        is_due = self._minute.is_due(now_s) or now_s >= self._buffer_until_s
        if is_due or len(self._buffered_answers) >= MAX_BUFFERED_ANSWERS:
            self._advance(now_s)

        if isinstance(record, Answer) and record.status == STARTING:
            self._buffered.starting += 1

        elif isinstance(record, Answer):
            if record.answer != MISSING_VOTE and not self._check.accepts_tier(record.tier):
                self._check.raise_problems()
            self._buffered_answers.append(record)
            if self.audits.settings is not None:
                self.audits.add(record)

        elif isinstance(record, BatchRun):
            if not self._check.accepts_call(record):
                self._check.raise_problems()
            self._buffered.add_call(record)
            self._buffered.end_s = max(self._buffered.end_s, record.start_s + record.busy_s)

        elif isinstance(record, NodeSpan):
            if not self._check.accepts_node(record.node_type):
                self._check.raise_problems()
            self._add_span(record)

        else:
            self.audits.add(record)

    def add_rest_of(self, span: NodeSpan) -> None:
        """Count the part of a span that comes after all earlier ones, which may be those of another router."""
        start_s = max(span.start_s, self._nodes[span.node_type].reached_s)
        if start_s < span.end_s:
            self._add_span(span._replace(start_s=start_s))

    def add_sums(self, sums: Sums, now_s: float) -> None:
        """Count the answers and calls of a router's last seconds."""
        self._advance(now_s)
        self._buffered.merge(sums)

    def flush(self) -> None:
        """Add the buffered records to the sums."""
        batch = self._buffered
        if self._buffered_answers:
            batch.add_answers(self._buffered_answers)
        self._buffered = self.no_sums()
        self._buffered_answers = []

        self._total.merge(batch)
        self._minute.current.merge(batch)
        if math.isfinite(batch.end_s):
            self.activity.add_queries(batch.end_s, batch.requests, batch.answers)
            self.activity.add_fees(batch.end_s, batch.fee_usd)

        if self.on_sums is not None:
            self.on_sums(batch)

    def _add_span(self, span: NodeSpan) -> None:
        self._nodes[span.node_type].add(span)
        self._latest_spans[span.node_type] = span
        self.activity.add_span(span)

    def _advance(self, now_s: float) -> None:
        self.flush()
        self._buffer_until_s = (now_s // MINUTE_S + 1) * MINUTE_S

        if self._minute.is_due(now_s):
            self._hour.current.merge(self._minute.current)
        if self._hour.is_due(now_s):
            self._days.current.merge(self._hour.current)

        self._minute.advance(now_s)
        self._hour.advance(now_s)
        self._days.advance(now_s)

    # --- Queries and calls ---

    @property
    def end_s(self) -> float:
        """The latest instant in any record."""
        span_ends_s = [time.reached_s for time in self._nodes.values()]
        return max(self.started_s, self.total().end_s, *span_ends_s)

    def total(self) -> Sums:
        """Return the sums since the start."""
        self.flush()
        return self._merged([self._total])

    def window(self, length_s: float, now_s: float) -> tuple[float, Sums]:
        """Return the start of the last minute or hour, which moves in steps of a slot, and the sums since then."""
        self._advance(now_s)
        window = self._minute if length_s == MINUTE_S else self._hour

        slots = [sums for _, sums in window.closed]
        slots.append(self._minute.current)
        if window is self._hour:
            slots.append(self._hour.current)

        return max(self.started_s, window.since_s(now_s)), self._merged(slots)

    def minutes(self) -> list[tuple[float, Sums]]:
        """Return the start and the sums of each minute of the last hour, latest first."""
        self.flush()
        latest = self._merged([self._hour.current, self._minute.current])
        return [(self._hour.current_since_s, latest), *reversed(self._hour.closed)]

    def slots(self, slot_s: float, now_s: float) -> list[tuple[float, Sums]]:
        """Return the start and the sums of all kept slots of a length, including empty ones, earliest first."""
        self._advance(now_s)
        windows = {SHORTEST_SLOT_S: self._minute, MINUTE_S: self._hour, HOUR_S: self._days}
        window = windows[slot_s]

        def number(start_s: float) -> int:
            return round((start_s - self.started_s) / slot_s)

        # The current slot has yet to receive the shorter ones that are open.
        latest = number(window.current_since_s)
        by_number = {number(start_s): sums for start_s, sums in window.closed}
        by_number[latest] = self._merged([each.current for length_s, each in windows.items() if length_s <= slot_s])

        empty = self.no_sums()
        numbers = range(max(0, number(window.since_s(now_s))), latest + 1)
        return [(self.started_s + each * slot_s, by_number.get(each, empty)) for each in numbers]

    def _merged(self, parts: Sequence[Sums]) -> Sums:
        total = self.no_sums()
        for sums in parts:
            total.merge(sums)
        return total

    # --- Node time ---

    def usage(self, until_s: float) -> Usage:
        """Return what is billed since the start."""
        return self._usage(self.started_s, until_s, self.total(), self._node_time(until_s))

    def recent_usage(self, since_s: float, until_s: float, sums: Sums) -> Usage:
        """Return what is billed in a recent period, given its sums."""
        return self._usage(since_s, until_s, sums, self._recent_node_time(since_s, until_s))

    def _usage(self, since_s: float, until_s: float, sums: Sums, nodes: dict[str, NodeTime]) -> Usage:
        window = TimeWindow(start_s=since_s, end_s=until_s, source="simulation" if self.is_simulated else "ledger")
        fallbacks = dict(enumerate(sums.fallback))
        return Usage(window, sums, nodes, self.activity, routers=self.routers, facts=self.facts, fallbacks=fallbacks)

    def _node_time(self, until_s: float) -> dict[str, NodeTime]:
        """Return the node time since the start, by instance type."""
        nodes = {}
        for node_type, planned_count in self._planned_counts.items():
            time = nodes[node_type] = NodeTime()
            time.merge(self._nodes[node_type])

            # The seconds since the latest span would be billed as planned, which is too much for a smaller fleet.
            latest = self._latest_spans[node_type]
            if latest.count < planned_count and time.reached_s < until_s:
                time.add(latest._replace(start_s=time.reached_s, end_s=until_s))
        return nodes

    def _recent_node_time(self, since_s: float, until_s: float) -> dict[str, NodeTime]:
        """Return a period's node time at the mean fleet of the minutes that overlap it, or else at the latest fleet."""
        slots = self.activity.finest_since(since_s).served_between(since_s, until_s).values()
        seconds = max(0.0, until_s - since_s)

        nodes = {}
        for node_type, latest in self._latest_spans.items():
            recorded = [slot.nodes[node_type] for slot in slots if node_type in slot.nodes]
            covered_s = sum(part.covered_s for part in recorded)

            time = nodes[node_type] = NodeTime()
            if covered_s:
                for part in recorded:
                    time.merge(part, weight=seconds / covered_s)
            else:
                time.add(latest._replace(start_s=since_s, end_s=since_s + seconds))
        return nodes

    def node_counts(self) -> dict[str, int]:
        """Return the number of nodes of each instance type, as last billed."""
        return {node.node_type: self._latest_spans[node.node_type].count for node in self.plan.rentable_nodes}

    # --- One router's part of the rent ---

    def own_rent_usd(self, rent_usd: float) -> float:
        """Return this router's part of the rent of all nodes since the start."""
        return self._own_settled_rent_usd + (rent_usd - self._settled_rent_usd) / self.routers

    def share_with(self, routers: int, rent_usd: float) -> None:
        """Settle the rent so far, and divide any further rent among this many routers."""
        self._own_settled_rent_usd = self.own_rent_usd(rent_usd)
        self._settled_rent_usd = rent_usd
        self.routers = routers
