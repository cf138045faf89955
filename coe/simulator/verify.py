"""The check of a plan's latency promise by simulation."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from coe.cascade.rules import is_built_in
from coe.simulator.arrivals import poisson, stream
from coe.simulator.compiled_run import run_compiled
from coe.simulator.figures import Simulated
from coe.simulator.router_run import run_routers
from coe.types import Plan, Profiles, Workload
from coe.types.fingerprints import fingerprint_of
from coe.types.tables import PredictionTable
from coe.utils.memo import Memo

RUNS = 3
QUERIES = 20_000
MIN_S = 30.0
"""Seconds that each run lasts at least; its first tenth is left out."""
MAX_QUERIES = 1_000_000
"""The most queries of a run, at any load."""
ROUTED_QUERIES = 1000

_routed_verdicts: Memo[Verdict] = Memo(max_results=256)
"""The searches for a budget, a baseline, a month and each explanation often arrive at the same plan."""


@dataclass(frozen=True)
class Verdict:
    """The result of a check: whether every run kept the promise, the worst latency, and the highest utilisation."""

    kept: bool
    worst_s: float
    promised_s: float
    busiest: float

    def __str__(self) -> str:
        outcome = "meets" if self.kept else "MISSES"
        worst = "too many queries get no answer" if math.isinf(self.worst_s) else f"{self.worst_s:.3g} s at worst"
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


def judged(plan: Plan, profiles: Profiles, sample: PredictionTable, give_up_s: float = math.inf) -> Verdict:
    """The verdict on the plan's latency promise at its load, with Poisson arrivals.

    A run whose latency exceeds `give_up_s` is the last one.
    """
    if beyond_compiled(plan, profiles):
        return _routed_verdict(plan, profiles, sample)

    runs = []
    for run in _compiled(plan, profiles, sample):
        runs.append(run)
        if run.latency_promise_s > give_up_s:
            break
    return verdict(runs, plan.workload)


def _compiled(plan: Plan, profiles: Profiles, sample: PredictionTable) -> Iterator[Simulated]:
    """Runs on the compiled engine."""
    rate = plan.workload.rate_per_s
    duration_s = min(max(MIN_S, QUERIES / rate), MAX_QUERIES / rate)
    for seed in range(RUNS):
        arrival_s = poisson(stream(seed, "arrivals"), rate, duration_s)
        yield run_compiled(plan, profiles, sample, arrival_s, seed=seed, warm_up_s=duration_s / 10).figures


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
        if p.api:
            return f"the hosted model {p.api}"
        link = plan.link(p)
        if link is not None and link.bits_per_s is not None:
            return f"the bandwidth of the link to {link.to_site}"
        profile = profiles.find(p.member, plan.device(p).accelerator)
        if profile is not None and profile.token_rates:
            return f"{p.member}, whose latency depends on token counts"
    return ""
