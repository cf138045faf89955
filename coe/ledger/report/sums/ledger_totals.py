"""The sums of a ledger, from its records as they are read or from its stored hourly sums.

No record is kept. A few bytes of each query remain, for exact latencies and accuracy
(`coe.ledger.report.sums.queries`).

The hourly sums record how much of the ledger they cover, so its lines can be sampled, moved or deleted without changing
any total.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Protocol, runtime_checkable

from coe.errors import Command, InvalidInput, Problem
from coe.ledger.report.sums.activity import Activity
from coe.ledger.report.sums.audits import AuditTimes
from coe.ledger.report.sums.failures import Failures
from coe.ledger.report.sums.queries import AnswerColumns, CompactQueries, ReceivedQueries, refuse_other_classes, rows_of
from coe.ledger.report.sums.totals import NodeTime, Totals
from coe.ledger.report.sums.usage import PlanCheck, Usage
from coe.ledger.report.sums.window import cut_span, extent, part_of_run
from coe.ledger.report.types import TimeWindow
from coe.types import MISSING_VOTE, Plan
from coe.types.decisions import add_decisions
from coe.types.records import STARTING, Answer, BatchRun, Bench, NodeSpan, Record
from coe.types.sums import HOUR_S, HourSums, LedgerSums, Period, RouterFacts, cut, overlap_s
from coe.types.tables import PredictionTable

_UNAVAILABLE_STATUSES = (0, 404, 502, 503, 504)
"""What a client gets if there is no router: no response, or an error from a proxy."""


@runtime_checkable
class StoredRecords(Protocol):
    """Records that also have hourly sums, and know their clusters once they are read: `coe.ledger.LedgerReader`."""

    clusters: dict[str, tuple[Period, ...]]
    unnamed_routers: float

    @property
    def needs_sums(self) -> bool:
        """Whether the records are incomplete, or too many to read."""

    @property
    def is_sampled(self) -> bool:
        """Whether only a sample of the queries has a record."""

    @property
    def facts(self) -> RouterFacts:
        """The service's start-up, and its simulated deployments."""

    def sums(self) -> LedgerSums:
        """Return the hourly sums."""

    def __iter__(self) -> Iterator[Record]: ...


@dataclass(frozen=True)
class LedgerTotals:
    """The sums of one plan's ledger, or of the part of it that a benchmark covers.

    Attributes:
        window: The time that they cover, before pauses and clusters are accounted for.
        totals: The queries and calls.
        nodes: The node time, by instance type.
        activity: The load over time. It has node time only if the plan has a `month`.
        queries: The single queries; empty if only hourly sums were read.
        audits: The audits; empty likewise.
        hours: The hourly sums, if they were read.
        clusters: The times in which each cluster served the plan.
        unnamed_routers: The mean number of concurrent routers whose ledgers name no cluster.
        missing_answers: The benchmark's answers that the ledger lacks.
        other_answers: The ledger's answers that went to other clients than the benchmark.
        facts: The service's start-up, and its simulated deployments.
        failures: When queries failed.
        fallbacks: The fallback answers, by tier.
    """

    window: TimeWindow
    totals: Totals
    nodes: Mapping[str, NodeTime]
    activity: Activity
    queries: CompactQueries
    audits: AuditTimes
    hours: tuple[HourSums, ...] | None = None
    clusters: Mapping[str, tuple[Period, ...]] = field(default_factory=dict)
    unnamed_routers: float = 0.0
    missing_answers: int = 0
    other_answers: int = 0
    facts: RouterFacts = field(default_factory=RouterFacts)
    failures: Failures = field(default_factory=Failures)
    fallbacks: Mapping[int, int] = field(default_factory=dict)

    @classmethod
    def of_sums(cls, plan: Plan, sums: LedgerSums) -> LedgerTotals:
        """Add up hourly sums. Raises `InvalidInput` if they are empty, or do not fit the plan."""
        collector = _Collector(plan, Activity(keep_minutes_s=0))
        collector.add_sums(sums)
        return replace(collector.finish(), hours=sums.hours, clusters=sums.clusters, facts=sums.facts)

    def usage(self, paused_s: float = 0.0) -> Usage:
        """Return what is billed, given the seconds between the ledgers in which the plan was not served."""
        window = self.window
        if window.source == "ledger":
            window = window.model_copy(update={"paused_s": paused_s})

        served = cut(chain(*self.clusters.values()), window.start_s, window.end_s)
        if concurrent_s := overlap_s(served):
            window = window.model_copy(update={"clusters": 1 + concurrent_s / window.seconds})

        return Usage(
            window,
            self.totals,
            self.nodes,
            self.activity,
            self.other_answers,
            facts=self.facts,
            failures=self.failures,
            fallbacks=self.fallbacks,
        )


def gather(
    plan: Plan, records: Iterable[Record], bench: Bench | None = None, table: PredictionTable | None = None
) -> LedgerTotals:
    """Add up a plan's ledger. Of a large or sampled one, only the hourly sums are read.

    Args:
        plan: The served plan.
        records: Its records, or a `LedgerReader`.
        bench: A benchmark, to whose run the sums are then limited.
        table: The offline predictions for the served items.

    Raises:
        InvalidInput: The ledger is empty or does not fit the plan, or single queries are needed from a sample.
    """
    refuse_other_classes(plan, table)
    if not isinstance(records, StoredRecords):
        return _sum_records(plan, records, bench, table)

    if bench is None and table is None and records.needs_sums:
        totals = LedgerTotals.of_sums(plan, records.sums())
    elif records.is_sampled:
        rule = "records only a sample of the queries, so those of a benchmark cannot be identified"
        remedy = f"run the benchmark with `sample: 1`, or run: {Command('report')}"
        raise InvalidInput(Problem("service.ledger.sample", rule, remedy=remedy))
    else:
        totals = _sum_records(plan, records, bench, table)

    return replace(totals, clusters=records.clusters, unnamed_routers=records.unnamed_routers, facts=records.facts)


def added_up(hours: Iterable[HourSums]) -> HourSums:
    """Return the sum of several hours."""
    total = HourSums(0.0)
    for hour in hours:
        total.merge(hour)
    return total


def _sum_records(
    plan: Plan, records: Iterable[Record], bench: Bench | None, table: PredictionTable | None
) -> LedgerTotals:
    collector = _Collector(plan, Activity(), bench, table)
    for record in records:
        collector.add_record(record)
    return collector.finish()


class _Collector:
    """Fills a `LedgerTotals`. In a benchmark, the queries are the client's, and all else is cut to its run."""

    def __init__(
        self, plan: Plan, activity: Activity, bench: Bench | None = None, table: PredictionTable | None = None
    ) -> None:
        self._plan = plan
        self._bench = bench
        self._table = table
        self._check = PlanCheck(plan)

        self._since_s = -math.inf if bench is None else bench.started_s
        self._until_s = math.inf if bench is None else bench.ended_s
        self._first_s = math.inf
        self._last_s = -math.inf

        tiers = len(plan.cascade.tiers)
        self._totals = Totals(tiers)
        self._activity = activity
        self._spans: list[NodeSpan] = []
        self._audits = AuditTimes(plan.cascade)
        self._columns = AnswerColumns(tiers, rows_of(table))
        self._failures = Failures()
        self._fallbacks: Counter[int] = Counter()
        self._recorded_queries = 0

        self._client_answers = () if bench is None else bench.answers
        self._received = ReceivedQueries(answer.item for answer in self._client_answers)

    def add_record(self, record: Record) -> None:
        """Count the part of a record that lies in the window."""
        start_s, end_s = extent(record)
        self._first_s = min(self._first_s, start_s)
        self._last_s = max(self._last_s, end_s)

        if isinstance(record, Answer):
            if self._since_s <= end_s <= self._until_s:
                self._add_answer(record)
        elif isinstance(record, BatchRun):
            self._add_call(record)
        elif isinstance(record, NodeSpan):
            self._add_span(record)
        elif end_s <= self._until_s:
            self._audits.add(record, is_recent=self._since_s <= end_s)

    def add_sums(self, sums: LedgerSums) -> None:
        """Count hourly sums in place of all records."""
        self._first_s, self._last_s = sums.extent_s

        for span in sums.spans:
            self._add_span(span)

        for hour in sums.hours:
            calls = hour.calls.values()
            verdicts = [*map(self._check.accepts_call, calls), *map(self._check.accepts_tier, hour.answered)]
            if not all(verdicts):
                continue

            self._totals.add_hour(hour)
            self._fallbacks.update(Counter(hour.answered) - Counter(hour.faultless))
            self._activity.add_queries(hour.start_s, hour.requests, sum(hour.answered.values()))
            self._activity.add_fees(hour.start_s, sum(call.fee_usd for call in calls))

            failed = hour.requests - hour.starting - sum(hour.answered.values())
            if failed > 0:
                self._failures.add(max(hour.start_s, self._first_s), min(hour.start_s + HOUR_S, self._last_s), failed)

    def finish(self) -> LedgerTotals:
        """Return the sums, or raise `InvalidInput` with everything that does not fit the plan."""
        window = self._window()

        answered = [answer for answer in self._client_answers if answer.answer != MISSING_VOTE]
        for answer in answered:
            self._check.accepts_tier(answer.tier)
        self._check.raise_problems()

        if self._bench is None:
            queries = CompactQueries.of_ledger(self._columns, self._table)
        else:
            queries = CompactQueries.of_client(self._bench, self._table)
            self._add_client_failures()
        for block in queries.blocks():
            self._totals.add_queries(block.answered, block.tiers, block.degraded)
        self._totals.without.update(queries.without)

        nodes: dict[str, NodeTime] = defaultdict(NodeTime)
        for span in sorted(self._spans, key=lambda span: span.start_s):
            nodes[span.node_type].add(span)
        if self._plan.month is not None:
            self._activity.add_spans(self._spans)

        delivered = (answer.item for answer in answered if answer.http_status == 200)
        return LedgerTotals(
            window=window,
            totals=self._totals,
            nodes=nodes,
            activity=self._activity,
            queries=queries,
            audits=self._audits,
            missing_answers=self._received.lacking(delivered),
            other_answers=self._received.others,
            failures=self._failures,
            fallbacks=self._fallbacks,
        )

    def _add_client_failures(self) -> None:
        for answer in self._client_answers:
            if answer.http_status != 200 or answer.answer == MISSING_VOTE:
                self._failures.add(answer.due_s, answer.done_s)

        unavailable = sum(answer.http_status in _UNAVAILABLE_STATUSES for answer in self._client_answers)
        unrecorded = max(0, len(self._client_answers) - self._recorded_queries)
        self._failures.unreceived = min(unavailable, unrecorded)

    def _window(self) -> TimeWindow:
        if self._bench is not None:
            return TimeWindow(start_s=self._since_s, end_s=self._until_s, source="bench")

        if self._first_s > self._last_s:
            remedy = "check that this is the service's ledger folder and that the service has received queries"
            raise InvalidInput(Problem("ledger", "has no records", remedy=remedy))
        return TimeWindow(start_s=self._first_s, end_s=self._last_s, source="ledger")

    def _add_answer(self, answer: Answer) -> None:
        is_answered = answer.answer != MISSING_VOTE
        self._audits.add(answer)
        self._activity.add_queries(answer.done_s, 1, is_answered)
        if answer.cause:
            self._totals.causes[answer.cause] += 1
        if answer.status == "fallback" and (self._bench is None or answer.query_id in self._received):
            self._fallbacks[answer.tier] += 1
        add_decisions(self._totals.decisions, answer)

        if self._bench is not None:
            self._received.add(answer)
            self._recorded_queries += 1
        elif answer.status == STARTING:
            self._totals.starting += 1
        elif not is_answered:
            self._columns.add(answer)
            self._failures.add(answer.arrival_s, answer.done_s)
        elif self._check.accepts_tier(answer.tier) and self._check.accepts_class(answer.answer):
            self._columns.add(answer)

    def _add_call(self, run: BatchRun) -> None:
        part = part_of_run(run, self._since_s, self._until_s)
        if not part or not self._check.accepts_call(run):
            return

        self._totals.add_call(run, part)
        if run.fee_usd:
            self._activity.add_fees(max(run.start_s, self._since_s), part * run.fee_usd)

    def _add_span(self, span: NodeSpan) -> None:
        inside = cut_span(span, self._since_s, self._until_s)
        if inside is not None and self._check.accepts_node(span.node_type):
            self._spans.append(inside)
