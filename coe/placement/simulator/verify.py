"""The check of a plan's latency promise by simulation."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count

import numpy as np

from coe.cascade.evaluate import Routing, route
from coe.cascade.rules import is_built_in
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_engine import run_totals
from coe.placement.simulator.compiled_run import service_jitter
from coe.placement.simulator.figures import Simulated
from coe.placement.simulator.memo import SIMULATIONS, Memo
from coe.placement.simulator.network import Network, QueryLoad, as_called, items_of, network_of
from coe.placement.simulator.pooling import MAX_QUERIES, PILOT_SHARE, pilot_latency_s, pooled_latency_s
from coe.placement.simulator.router_run import run_routers
from coe.types import MISSING_VOTE, FloatArray, Plan, Profiles, Workload
from coe.types.fingerprints import fingerprint_of
from coe.types.tables import PredictionTable

QUERIES = 20_000
MIN_S = 30.0
"""Seconds that each run lasts at least."""
WARM_UP = 0.1
"""The part of each run that is left out."""
ROUTED_QUERIES = 1000
MIN_PILOT_SLOS = 20
"""The shortest pilot run, in multiples of the SLO. Queues need time to form."""

_routed_verdicts: Memo[Verdict] = Memo(max_results=256)
"""The searches for a budget, a baseline, a month and each explanation often arrive at the same plan."""


@dataclass(frozen=True)
class Verdict:
    """The result of a check: whether the SLO is met, the latency, and the highest utilization.

    The latency is that of the worst run, or that of all runs' queries together if `is_pooled`.
    """

    kept: bool
    worst_s: float
    promised_s: float
    busiest: float
    is_pooled: bool = False

    def __str__(self) -> str:
        outcome = "meets" if self.kept else "MISSES"
        latency = f"{self.worst_s:.3g} s{'' if self.is_pooled else ' at worst'}"
        worst = "too many queries get no answer" if math.isinf(self.worst_s) else latency
        exceeds_share = self.kept and round(self.busiest, 2) > 1
        measure = "of its share (on a GPU, it can borrow idle time)" if exceeds_share else "of the time"
        return (
            f"in simulation, the plan {outcome} its latency SLO of {self.promised_s:g} s: {worst}, "
            f"with one deployment busy for {self.busiest:.0%} {measure}"
        )


def verdict(runs: Sequence[Simulated], workload: Workload) -> Verdict:
    """The judgement of several runs of one plan."""
    worst = max(r.latency_promise_s for r in runs)
    busiest = max((u for r in runs for u in r.utilisation.values()), default=0.0)
    return Verdict(worst <= workload.latency_s, worst, workload.latency_s, busiest)


def judged(plan: Plan, profiles: Profiles, sample: PredictionTable) -> Verdict:
    """Return the verdict on a plan's latency SLO at its load, with Poisson arrivals. The runs have even seeds."""
    if beyond_compiled(plan, profiles):
        return _routed_verdict(plan, profiles, sample)

    workload = plan.workload
    network = network_of(plan, profiles, sample)
    routing = as_called(plan, route(plan.cascade, sample))
    full_s = min(max(MIN_S, QUERIES / workload.rate_per_s), MAX_QUERIES / workload.rate_per_s)
    pilot_s = PILOT_SHARE * full_s
    has_pilot = pilot_s >= max(QUERIES / workload.rate_per_s, MIN_PILOT_SLOS * workload.latency_s)
    utilizations: list[FloatArray] = []

    def run(seed: int, duration_s: float = full_s) -> FloatArray:
        arrival_s = poisson(stream(seed, "arrivals"), workload.rate_per_s, duration_s)
        load = QueryLoad(arrival_s, items_of(sample, len(arrival_s), None, seed), routing)
        start_s = WARM_UP * duration_s
        totals = run_totals(network, load, service_jitter(network, seed), start_s)
        utilizations.append(totals.busy_s / network.replicas / (totals.done_s.max() - start_s))

        is_answered = load.routing.answer[load.item] != MISSING_VOTE
        return np.where(is_answered, totals.done_s - arrival_s, math.inf)[arrival_s >= start_s]

    def simulate() -> tuple[float, ...]:
        latency_s = pilot_latency_s(run(0, pilot_s), workload) if has_pilot else None
        if latency_s is None:
            utilizations.clear()
            latency_s = pooled_latency_s(map(run, count(0, 2)), workload)
        return latency_s, float(np.mean(utilizations, axis=0).max())

    latency_s, busiest = SIMULATIONS.get(simulation_key("full", network, routing, sample, workload), simulate)
    return Verdict(latency_s <= workload.latency_s, latency_s, workload.latency_s, busiest, is_pooled=True)


def simulation_key(
    kind: object, network: Network, routing: Routing, sample: PredictionTable, workload: Workload
) -> str:
    """Return the fingerprint of a kind of simulation at a workload's rate, against its SLO."""
    slo = (workload.rate_per_s, workload.latency_s, workload.latency_quantile)
    return fingerprint_of((kind, network, routing, bool(sample.prevalence), sample.weights, slo))


def _routed_verdict(plan: Plan, profiles: Profiles, sample: PredictionTable) -> Verdict:
    """Judge one run on the router's own code, which takes a thousand times as long for a query."""
    rate = plan.workload.rate_per_s
    duration_s = ROUTED_QUERIES / rate

    def simulate() -> Verdict:
        arrival_s = poisson(stream(0, "arrivals"), rate, duration_s)
        run = run_routers(plan, profiles, sample, arrival_s, warm_up_s=duration_s / 10)
        return verdict([run.figures], plan.workload)

    if not all(is_built_in(tier.rule) for tier in plan.cascade.tiers):  # the user's code has no fingerprint
        return simulate()

    fields = plan.model_dump_json(exclude={"workload": {"budget"}, "offers": {"__all__": {"own_charges_usd_per_hour"}}})
    return _routed_verdicts.get(fingerprint_of((fields, profiles, sample, duration_s)), simulate)


def beyond_compiled(plan: Plan, profiles: Profiles) -> str:
    """The first property of a plan that the compiled engine does not support; else empty."""
    for p in plan.placements:
        profile = None if p.api else profiles.find(p.member, plan.device(p).accelerator)
        if profile is not None and profile.token_rates:
            return f"{p.member}, whose latency depends on token counts"
    return ""
