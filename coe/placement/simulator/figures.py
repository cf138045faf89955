"""The figures of a run: latency by part, goodput, accuracy, utilisation, dollars on both bases."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.cost.fees import call_fee_usd, servers_usd_per_hour
from coe.cost.model import usd_per_busy_s
from coe.placement.simulator.auditing import SimulatedAudits
from coe.types import BoolArray, FloatArray, IntArray, Placement, Plan
from coe.types.base import ExtendedDataclass

CONFIDENCE = 0.95


@dataclass(frozen=True)
class RunTotals:
    """Sums over a run after its warm-up.

    latency_s, is_right: (queries,); latency is NaN for a query that nobody answered.    entered: (tiers,), queries that joined a
    tier's queue, and waited_s: (tiers,), the seconds they spent there.    calls, items, busy_s: (placements,).    replica_wait_s,
    service_s, network_s: (placements,), summed over items.    Audits count in busy_s and in dollars alone.
    """

    duration_s: float
    latency_s: FloatArray
    is_right: BoolArray
    entered: IntArray
    waited_s: FloatArray
    calls: IntArray
    items: IntArray
    busy_s: FloatArray
    replica_wait_s: FloatArray
    service_s: FloatArray
    network_s: FloatArray
    rented_usd: float
    replica_s: FloatArray
    """(placements,): seconds that replicas existed."""
    router_busy_s: float = 0.0
    """Seconds of work of all routers."""
    fees_usd: float = 0.0
    refused: int = 0
    degraded: int = 0
    saved_items: int = 0
    audits: SimulatedAudits | None = None


@dataclass(frozen=True)
class TierTimes:
    """Mean seconds of a query in this tier: until its batch is sent (while it fills, or waits for a slot), until a replica is
    free, in computation, and on the way there and back."""

    tier: int
    reach: float
    batch_wait_s: float
    replica_wait_s: float
    service_s: float
    network_s: float
    mean_batch: float


@dataclass(frozen=True)
class Simulated(ExtendedDataclass):
    """Figures of one run, without the queries of the warm-up. `utilisation`: deployment -> busy share of its replicas' time.

    latency_promise_s: the promised quantile of latencies; a query without an answer takes for ever.    goodput: share of all
    queries answered within the promise.    accuracy: of the answered ones.    unanswered: share that failed or was refused;
    refused: the part of it that was refused on arrival;  degraded: share answered with a vote missing.    saved_items: items of
    calls that early decisions made unnecessary.
    """

    seed: int
    queries: int
    duration_s: float
    latency_mean_s: float
    latency_p50_s: float
    latency_p99_s: float
    latency_promise_s: float
    goodput: float
    accuracy: float
    usd_per_1k_usage: float
    usd_per_1k_allocation: float
    tiers: tuple[TierTimes, ...]
    utilisation: dict[str, float]
    unanswered: float = 0.0
    refused: float = 0.0
    degraded: float = 0.0
    saved_items: int = 0
    audits: SimulatedAudits | None = None
    """None where there are no audits."""
    router_busy: float = 0.0
    """Busy share of the planned routers' time."""
    node_hours: dict[str, float] = field(default_factory=dict)
    """With autoscaling: the rented hours by instance type, from the request for each node until its release."""


def _idle_servers_usd(plan: Plan, duration_s: float) -> float:
    """Return the part of the rent of hosted models' servers that the calls do not pay for at the planned load."""
    calls_per_s = plan.workload.rate_per_s
    used_usd_per_s = sum(
        calls_per_s * plan.stats.calls[p.member] * call_fee_usd(plan, p) for p in plan.placements if p.servers
    )
    return duration_s * max(0.0, servers_usd_per_hour(plan) / 3600 - used_usd_per_s)


def figures(plan: Plan, tally: RunTotals, seed: int) -> Simulated:
    """The figures of a run. Dollars per 1,000 are per query that was answered, as in the report."""
    work = plan.workload
    queries = len(tally.latency_s)
    answered = ~np.isnan(tally.latency_s)
    latency = tally.latency_s[answered]
    thousands = max(1, len(latency)) / 1000
    idle_servers_usd = _idle_servers_usd(plan, tally.duration_s)

    p50, p99, promised = np.quantile(latency, [0.5, 0.99, work.latency_quantile]) if len(latency) else [math.nan] * 3
    if len(latency) < queries:
        waited_s = np.where(answered, tally.latency_s, math.inf)
        promised = np.quantile(waited_s, work.latency_quantile, method="higher")

    return Simulated(
        seed=seed,
        queries=queries,
        duration_s=tally.duration_s,
        latency_mean_s=float(latency.mean()) if len(latency) else math.nan,
        latency_p50_s=float(p50),
        latency_p99_s=float(p99),
        latency_promise_s=float(promised),
        goodput=float((latency <= work.latency_s).sum() / queries),
        accuracy=float(tally.is_right[answered].mean()) if len(latency) else math.nan,
        usd_per_1k_usage=(_used_usd(plan, tally.busy_s) + tally.fees_usd) / thousands,
        usd_per_1k_allocation=(tally.rented_usd + tally.fees_usd + idle_servers_usd) / thousands,
        tiers=tuple(_tier_times(plan, tally, t) for t in range(len(plan.cascade.tiers))),
        utilisation={
            p.deployment: float(busy / there) if there else 0.0
            for p, busy, there in zip(placements_of(plan), tally.busy_s, tally.replica_s, strict=True)
        },
        unanswered=float(1 - answered.mean()),
        refused=tally.refused / queries,
        degraded=tally.degraded / queries,
        saved_items=tally.saved_items,
        audits=tally.audits,
        router_busy=tally.router_busy_s / (tally.duration_s * plan.router.replicas) if tally.duration_s else 0.0,
    )


def placements_of(plan: Plan) -> list[Placement]:
    """The plan's placements in the order of the network's."""
    return [p for m in plan.cascade.members for p in plan.placements if p.member == m]


def _used_usd(plan: Plan, busy_s: FloatArray) -> float:
    """Dollars for busy time: every call, at the price of its replica's share; a hosted model has its fees instead."""
    return float(
        sum(
            busy * usd_per_busy_s(plan.offer(p.node_type), p.billed_share)
            for busy, p in zip(busy_s, placements_of(plan), strict=True)
            if p.api is None
        )
    )


def _tier_times(plan: Plan, tally: RunTotals, tier: int) -> TierTimes:
    mine = np.array([p.member in plan.cascade.tiers[tier].members for p in placements_of(plan)])
    queries, items, calls = len(tally.latency_s), int(tally.items[mine].sum()), int(tally.calls[mine].sum())
    entered = int(tally.entered[tier])

    def per_item(seconds: FloatArray) -> float:
        return float(seconds[mine].sum() / items) if items else 0.0

    return TierTimes(
        tier=tier,
        reach=entered / queries,
        batch_wait_s=float(tally.waited_s[tier] / entered) if entered else 0.0,
        replica_wait_s=per_item(tally.replica_wait_s),
        service_s=per_item(tally.service_s),
        network_s=per_item(tally.network_s),
        mean_batch=items / calls if calls else 0.0,
    )


def interval(values: Sequence[float]) -> tuple[float, float]:
    """Mean of independent runs, and the half width of its 95% confidence interval (Student); infinite for a single run."""
    mean = float(np.mean(values))
    if len(values) < 2:
        return mean, math.inf
    quantile = scipy.special.stdtrit(len(values) - 1, 0.5 + CONFIDENCE / 2)
    half = quantile * np.std(values, ddof=1) / math.sqrt(len(values))
    return mean, float(half)
