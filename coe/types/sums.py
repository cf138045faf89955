"""A ledger's records added up by the hour. A bill needs no more, so its work does not grow with the number of queries."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

import numpy as np

from coe.types.base import FloatArray
from coe.types.batch_times import BatchTimes, TimedBatch
from coe.types.records import Audit, Auditing, NodeSpan
from coe.types.shift import ShiftStatus

HOUR_S = 3600.0
ACCURACY = 0.01
"""The largest relative error of a response time that is known by its bucket."""
GAMMA = (1 + ACCURACY) / (1 - ACCURACY)
"""Bucket i holds the times above GAMMA^(i-1) seconds, up to GAMMA^i."""
LEAST, MOST = 1e-5, 1e4
"""Least and largest response time in seconds; others count as these."""

Period = tuple[float, float]
"""Start and end, in seconds since the Unix epoch."""
ALL_TIME: Period = (-math.inf, math.inf)
TIMED = ("ok", "late")
"""The statuses of calls whose duration is the replica's own report."""


@dataclass(slots=True)
class CallSums:
    """Calls that are alike in the first seven fields; the others are sums of the fields of `BatchRun`."""

    tier: int
    member: str
    node_type: str
    share: float
    status: str
    audit: bool
    is_estimate: bool
    """True where they were scaled up from a sample of the lines."""
    start_s: float
    """The start of the hour in which they began."""
    calls: int
    items: int
    busy_s: float
    fee_usd: float
    prompt_tokens: int
    completion_tokens: int
    unpriced: int
    busy_variance: float
    fee_variance: float
    """Variances of `busy_s` and `fee_usd` as the sampled lines estimate them; 0 where every line is written."""
    times: BatchTimes = field(default_factory=BatchTimes)
    """The durations by batch size, if the status is one of `TIMED`. Read them with `migrations.ledgers.batch_times`."""

    def merge(self, other: CallSums) -> None:
        """Add other calls of the same kind."""
        self.calls += other.calls
        self.items += other.items
        self.busy_s += other.busy_s
        self.fee_usd += other.fee_usd
        self.prompt_tokens += other.prompt_tokens
        self.completion_tokens += other.completion_tokens
        self.unpriced += other.unpriced
        self.busy_variance += other.busy_variance
        self.fee_variance += other.fee_variance
        self.times.merge(other.times)


@dataclass(slots=True)
class Work:
    """A number of queries, and the cost of their calls: busy time and fees."""

    queries: int = 0
    usd: float = 0.0


@dataclass(slots=True)
class AuditWeights:
    """The weights of some audits (`Audit.stands_for`), as far as they differ from 1."""

    extra: dict[str, dict[int, int]] = field(default_factory=dict)
    """Outcome -> the last tier's answer -> the sum of the weights, minus the number of audits."""
    largest: int = 1

    def add(self, audit: Audit) -> None:
        """Count an audit's weight."""
        if audit.stands_for != 1:
            add_counts(self.extra.setdefault(audit.outcome, {}), {int(audit.last): audit.stands_for - 1})
            self.largest = max(self.largest, audit.stands_for)

    def merge(self, other: AuditWeights) -> None:
        """Add the weights of other audits."""
        self.largest = max(self.largest, other.largest)
        for outcome, extra in other.extra.items():
            add_counts(self.extra.setdefault(outcome, {}), extra)


@dataclass(slots=True)
class HourSums:
    """The records of one hour (UTC), or of the part of it in which audits had the same terms."""

    start_s: float
    auditing: Auditing | None = None
    first_s: float = math.inf
    last_s: float = -math.inf
    """First and last instant of its records."""
    calls: dict[str, CallSums] = field(default_factory=dict)
    requests: int = 0
    estimate_variance: float = 0.0
    """The variance of `requests`, as far as it was scaled up from a sample of the lines."""
    degraded: int = 0
    answered: dict[int, int] = field(default_factory=dict)
    """Tier -> its answers."""
    faultless: dict[int, int] = field(default_factory=dict)
    """Tier -> its answers with status ok."""
    latency: dict[int, int] = field(default_factory=dict)
    """Bucket of the response time -> answers."""
    audits: dict[str, dict[int, int]] = field(default_factory=dict)
    """Outcome -> the last tier's answer -> audits."""
    teams: dict[str, int] = field(default_factory=dict)
    """Name of a token -> its queries."""
    work: dict[str, Work] = field(default_factory=dict)
    """Name of a token -> those of its queries whose cost was recorded."""
    audit_weights: AuditWeights = field(default_factory=AuditWeights)
    starting: int = 0
    """The queries that failed during the start-up. They are part of `requests`, which is the load."""
    without: dict[str, int] = field(default_factory=dict)
    """The answers of each reduced cascade, by its absent voters."""
    test_requests: int = 0
    """The part of `requests` that was marked as test traffic."""
    test_reach: dict[int, int] = field(default_factory=dict)
    """The test queries that the first tier admitted, and those that escalated to each later tier."""
    burst_per_s: float | None = None
    """The clients' highest load in a few seconds, beyond chance (`coe.router.bursts`). None if it was not recorded."""
    causes: dict[str, int] = field(default_factory=dict)
    """The queries with each `Answer.cause`."""
    decisions: dict[str, int] = field(default_factory=dict)
    """The counts of `coe.types.decisions`."""

    @property
    def client_requests(self) -> int:
        """The requests without test traffic, which counts on arrival and so may be an hour ahead of its answers."""
        return max(0, self.requests - self.test_requests)

    def cover(self, first_s: float, last_s: float) -> None:
        """Extend the time of its records."""
        self.first_s, self.last_s = min(self.first_s, first_s), max(self.last_s, last_s)

    def merge(self, other: HourSums) -> None:
        """Add other sums, which stay as they are."""
        self.cover(other.first_s, other.last_s)
        for kind, calls in other.calls.items():
            if kind in self.calls:
                self.calls[kind].merge(calls)
            else:
                self.calls[kind] = replace(calls, times=BatchTimes())
                self.calls[kind].times.merge(calls.times)
        self.requests += other.requests
        self.starting += other.starting
        self.test_requests += other.test_requests
        add_counts(self.test_reach, other.test_reach)
        self.burst_per_s = highest(self.burst_per_s, other.burst_per_s)
        self.estimate_variance += other.estimate_variance
        self.degraded += other.degraded
        add_counts(self.answered, other.answered)
        add_counts(self.faultless, other.faultless)
        add_counts(self.without, other.without)
        add_counts(self.causes, other.causes)
        add_counts(self.decisions, other.decisions)
        add_counts(self.latency, other.latency)
        add_counts(self.teams, other.teams)
        add_work(self.work, other.work)
        self.audit_weights.merge(other.audit_weights)
        for outcome, counts in other.audits.items():
            add_counts(self.audits.setdefault(outcome, {}), counts)


@dataclass(frozen=True)
class RouterFacts:
    """The state of a service that its router stores beside the records.

    Attributes:
        startup: The time from its start until all models had loaded; None if they were running, or are still loading.
        simulated: The deployments whose replicas only imitate their device.
        shift: The state of the shift alert; None if the plan has none.
        full_batches: The deployments whose replicas have timed full batches, each with the median result.
        device_alerts: The alerts of all replicas that have started on another GPU than planned.
        tenants: The other services that have paid for a part of its nodes.
    """

    startup: Period | None = None
    simulated: tuple[str, ...] = ()
    shift: ShiftStatus | None = None
    full_batches: tuple[tuple[str, TimedBatch], ...] = ()
    device_alerts: tuple[str, ...] = ()
    tenants: tuple[str, ...] = ()


@dataclass(frozen=True)
class LedgerSums:
    """The sums of all ledgers of one plan."""

    hours: tuple[HourSums, ...]
    spans: tuple[NodeSpan, ...]
    """Node time: once for each cluster, however many routers wrote it."""
    extent_s: Period
    """First and last instant; the first is the later one where there are no records."""
    pauses: tuple[Period, ...]
    """Times in which the plan was not served."""
    clusters: Mapping[str, tuple[Period, ...]]
    """Cluster -> the times in which it served the plan."""
    facts: RouterFacts = RouterFacts()

    @property
    def is_empty(self) -> bool:
        """True where nothing was recorded, and no machine ran unrecorded."""
        return not self.hours and self.extent_s[1] - self.extent_s[0] <= seconds_in(self.pauses)

    def between(self, start_s: float, end_s: float) -> LedgerSums:
        """The part from one full hour to another."""
        return LedgerSums(
            tuple(hour for hour in self.hours if start_s <= hour.start_s < end_s),
            tuple(
                span._replace(start_s=max(span.start_s, start_s), end_s=min(span.end_s, end_s))
                for span in self.spans
                if span.start_s < end_s and span.end_s > start_s
            ),
            (max(self.extent_s[0], start_s), min(self.extent_s[1], end_s)),
            cut(self.pauses, start_s, end_s),
            {name: inside for name, served in self.clusters.items() if (inside := cut(served, start_s, end_s))},
            self.facts,
        )


def bucket_counts(times_s: FloatArray, weight: int = 1) -> dict[int, int]:
    """Bucket -> the number of these response times in it, each counted `weight` times."""
    buckets = np.ceil(np.log(times_s.clip(LEAST, MOST)) / math.log(GAMMA)).astype(np.int64)
    found, counts = np.unique(buckets, return_counts=True)
    return dict(zip(found.tolist(), (weight * counts).tolist(), strict=True))


def highest(*values: float | None) -> float | None:
    """Return the highest of the values that are known, or None if none is."""
    return max((value for value in values if value is not None), default=None)


def add_counts[K](counts: dict[K, int], more: Mapping[K, int]) -> None:
    """Add `more` to `counts`, key by key."""
    for key, count in more.items():
        counts[key] = counts.get(key, 0) + count


def add_work(work: dict[str, Work], more: Mapping[str, Work]) -> None:
    """Add `more` to `work`, team by team."""
    for team, added in more.items():
        total = work.setdefault(team, Work())
        total.queries += added.queries
        total.usd += added.usd


def audit_terms(settings: Auditing | None) -> tuple[int, float, float, bool] | None:
    """The settings whose change starts the counts of audits anew."""
    if settings is None:
        return None
    return settings.strictness, settings.delta, settings.alarm_above, settings.follows_peaks


def cut(periods: Iterable[Period], start_s: float, end_s: float) -> tuple[Period, ...]:
    """The parts of periods between two instants."""
    return tuple((max(a, start_s), min(b, end_s)) for a, b in periods if a < end_s and b > start_s)


def union(periods: Iterable[Period]) -> tuple[Period, ...]:
    """The time that periods cover, in order and in as few as possible."""
    found: list[Period] = []
    for start_s, end_s in sorted(periods):
        if found and start_s <= found[-1][1]:
            found[-1] = found[-1][0], max(found[-1][1], end_s)
        else:
            found.append((start_s, end_s))
    return tuple(found)


def subtract(periods: Iterable[Period], removed: Iterable[Period]) -> tuple[Period, ...]:
    """Return the parts of periods that lie outside all removed ones."""
    edges_s = [-math.inf, *(at_s for period in union(removed) for at_s in period), math.inf]
    outside = list(zip(edges_s[::2], edges_s[1::2], strict=True))
    return tuple(part for period in periods for part in cut(outside, *period))


def seconds_in(periods: Iterable[Period]) -> float:
    """The sum of their lengths."""
    return math.fsum(end_s - start_s for start_s, end_s in periods)


def overlap_s(periods: Iterable[Period]) -> float:
    """Seconds that periods last beyond the time that they cover."""
    every = list(periods)
    return max(0.0, seconds_in(every) - seconds_in(union(every)))
