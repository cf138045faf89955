"""Drawn projects whose timings are wrong, and the conditions under which they are operated for a month."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import numpy as np

import coe
from coe.cascade.evaluate import route
from coe.cost.estimate import COUNTED_ERROR, HEADROOM
from coe.ledger.report.summarise import gather
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.sums.totals import CallTotals, Totals
from coe.placement.corrections import batch_curves, corrected_profiles, reweighted
from coe.placement.request import SPLIT, PlanRequest
from coe.placement.schedule import schedule
from coe.placement.simulator import verify
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import CompiledRun, records_of, run_compiled
from coe.placement.simulator.figures import placements_of
from coe.types import BatchTiming, FloatArray, IntArray, Plan, Profile, Profiles
from coe.types.observations import Observations, ObservedReach
from coe.types.tables import PredictionTable
from tests.support.planning.small_projects import (
    CPU_TYPES,
    GPU_TYPES,
    TABLE,
    SmallProject,
    contested_project,
    scaled_profiles,
)

DAYS = 30
FACTORS = (0.4, 2.5)
QUERIES = 20_000
"""The simulated queries that stand for an hour."""


class Conditions(NamedTuple):
    """An hour's load, escalations and time per batch, each as a multiple of the usual one."""

    load: float = 1.0
    difficulty: float = 1.0
    slowdown: float = 1.0


class Hour(NamedTuple):
    """An hour in the ledger. `totals` includes `tests`."""

    plan: Plan
    totals: Totals
    tests: Totals | None
    end_s: float


LOAD_TEST = Conditions(difficulty=0.05)


@dataclass(frozen=True)
class MisestimatedProject:
    """A request whose profiles are estimates, and the true profiles."""

    request: PlanRequest
    truth: Profiles

    def corrected(self, observations: Observations) -> PlanRequest:
        """Return the request of `coe check` with these measurements."""
        profiles = corrected_profiles(self.request.profiles, observations.timings)
        return replace(self.request, profiles=profiles, sample=reweighted(self.request.sample, observations.reaches))

    def plan(self, observations: Observations, **changes: Any) -> Plan:
        """Return its plan, optionally with changes to the request."""
        request = replace(self.corrected(observations), **changes)
        plan = schedule(request)

        curves = batch_curves(plan, request.profiles, request.prices)
        return plan.model_copy(update={"batch_curves": curves, "observations": observations or None})

    def queries(self, difficulty: float) -> PredictionTable:
        """Return rows of which the first cascade escalates a multiple of the usual share."""
        cascade, sample = self.request.cascades[0], self.request.sample
        share = min(0.99, difficulty * float(np.mean(route(cascade, sample).tier == 1)))
        return reweighted(sample, [ObservedReach(cascade=cascade, reach=(1.0, share), queries=1)])

    def serve(self, plan: Plan, conditions: Conditions, seed: int, queries: int = 8000) -> LedgerTotals:
        """Return the ledger of some queries, which are simulated with the true times."""
        run = self._simulate(plan, conditions, seed, queries)
        return gather(plan, records_of(plan, self.queries(conditions.difficulty), run))

    def totals(self, plan: Plan, conditions: Conditions, seed: int, seconds: float) -> Totals:
        """Return the sums of `serve` that a check reads, scaled to a duration. This needs no record for each query."""
        run = self._simulate(plan, conditions, seed, QUERIES)
        scale = conditions.load * plan.workload.rate_per_s * seconds / len(run.load.item)

        totals = Totals(len(plan.cascade.tiers))
        answered = np.bincount(run.load.routing.tier[run.load.item], minlength=len(totals.answered))
        totals.answered = [round(scale * count) for count in answered.tolist()]

        calls = run.outcome.calls
        for number, placement in enumerate(placements_of(plan)):
            is_own = calls.placement == number
            sums = totals.calls[plan.cascade.tier_of(placement.member), placement.member, placement.node_type]
            _add_calls(sums, calls.items[is_own], calls.busy_s[is_own], scale)
        return totals

    def _simulate(self, plan: Plan, conditions: Conditions, seed: int, queries: int) -> CompiledRun:
        rate_per_s = conditions.load * plan.workload.rate_per_s
        arrival_s = poisson(stream(seed, "arrivals"), rate_per_s, queries / rate_per_s)

        profiles = scaled_profiles(self.truth, conditions.slowdown)
        return run_compiled(plan, profiles, self.queries(conditions.difficulty), arrival_s, seed=seed)

    def meets_slo(self, plan: Plan, difficulty: float) -> bool:
        """Return whether a plan meets its SLO at the peak load, with the true times."""
        return verify.judged(plan, self.truth, self.queries(difficulty)).kept


def _add_calls(sums: CallTotals, items: IntArray, busy_s: FloatArray, scale: float) -> None:
    sums.calls += scale * len(items)
    sums.items += scale * int(items.sum())
    sums.ok_items = sums.items
    sums.busy_s += scale * float(busy_s.sum())

    # Calls of one size that fall into the same cell of the histogram are added together.
    cells = 100 * items + np.round(2 * np.log2(busy_s / 1e-6)).astype(np.int64)
    counts = np.bincount(cells)
    total_s = np.bincount(cells, busy_s)
    for cell in np.flatnonzero(counts).tolist():
        sums.times.add(cell // 100, float(total_s[cell] / counts[cell]), scale * int(counts[cell]))


@dataclass(frozen=True)
class DrawnMonth:
    """A month of operation. Hours count from the first midnight.

    Attributes:
        first_hour: The first deployment.
        hours: The conditions of each hour.
        peak_difficulty: The difficulty at the peak of a working day.
        load_tests: The hours that also have a load test with easy queries.
        updates: The evening hours at which a comment is added to the models, and deployed.
        fresh_clones: The days whose nightly job runs in a fresh clone.
    """

    first_hour: int
    hours: tuple[Conditions, ...]
    peak_difficulty: float
    load_tests: frozenset[int]
    updates: frozenset[int]
    fresh_clones: frozenset[int]


def draw_month(seed: int) -> DrawnMonth:
    """Return daily cycles of load and difficulty, quiet weekends, and a few incidents of each kind."""
    rng = np.random.default_rng([seed, 6])
    night = Conditions(rng.uniform(0.02, 0.2), rng.uniform(0.2, 1.0))
    peak = Conditions(1.0, rng.uniform(0.7, 1.4))
    between = Conditions(0.5, (night.difficulty + peak.difficulty) / 2)

    working_day = [night] * 7 + [between] * 4 + [peak] * 4 + [between] * 4 + [night] * 5
    weekend_day = [night] * 11 + [between] * 4 + [night] * 9
    first_weekday = rng.integers(7)
    hours = [hour for day in range(DAYS) for hour in (working_day if (first_weekday + day) % 7 < 5 else weekend_day)]

    for noisy in rng.integers(len(hours), size=3):
        hours[noisy] = hours[noisy]._replace(slowdown=rng.uniform(1.5, 2.5))

    return DrawnMonth(
        first_hour=int(rng.integers(9, 22)),
        hours=tuple(hours),
        peak_difficulty=peak.difficulty,
        load_tests=frozenset(rng.integers(len(hours), size=4).tolist()),
        updates=frozenset((24 * rng.integers(1, DAYS, size=3) + 20).tolist()),
        fresh_clones=frozenset(rng.integers(DAYS, size=5).tolist()),
    )


def draw_project(seed: int) -> MisestimatedProject:
    """Return a project with a choice of cascades, whose SLO leaves room for the error of its estimates.

    Most need one or two nodes, so every third has larger models.
    """
    project = contested_project(2 * seed)
    if seed % 3 == 2:
        project = _with_larger_models(project, gpus=np.random.default_rng([seed, 7]).uniform(6, 16))

    rng = np.random.default_rng([seed, 4])
    types = [*rng.choice(GPU_TYPES, rng.integers(2, 4), replace=False).tolist(), CPU_TYPES[1]]
    prices = coe.machines(types)

    devices = {device.accelerator for offer in prices.offers for device in (offer, offer.cpu_side)}
    profiles = [profile for profile in project.profiles.profiles if profile.accelerator in devices]

    # A model has the same error on all vCPUs. Launches (per call) and kernels (per item) have separate ones.
    factors: dict[tuple[str, str], tuple[float, float]] = {}
    truth = []
    for profile in profiles:
        per_call, per_item = np.exp(rng.uniform(*np.log(FACTORS), size=2)).tolist()
        drawn = (per_call, per_item)
        device = "CPU" if profile.accelerator.startswith("CPU") else profile.accelerator
        truth.append(_true_profile(profile, *factors.setdefault((profile.member, device), drawn)))

    latency_s = project.workload.latency_s * COUNTED_ERROR / (profiles[0].error_factor or 1.0)
    request = replace(
        project.request,
        sample=TABLE.split(SPLIT),
        profiles=Profiles(profiles=tuple(map(_estimate, profiles))),
        prices=prices,
        workload=project.workload.model_copy(update={"latency_s": latency_s}),
    )
    return MisestimatedProject(request, Profiles(profiles=tuple(truth)))


def _with_larger_models(project: SmallProject, gpus: float) -> SmallProject:
    """Scale all times and the SLO, until the large model's escalations need this many T4s in full batches."""
    workload = project.workload
    full = project.profiles.find("large", "T4").timings[-1]
    escalated_per_s = workload.rate_per_s * float(np.mean(route(project.cascade, TABLE).tier == 1))
    factor = gpus * workload.target_utilisation * full.batch_size / full.latency_p50_s / escalated_per_s

    workload = workload.model_copy(update={"latency_s": factor * workload.latency_s})
    return replace(project, profiles=scaled_profiles(project.profiles, factor), workload=workload)


def _estimate(profile: Profile) -> Profile:
    timings = tuple(t.model_copy(update={"latency_p99_s": COUNTED_ERROR * t.latency_p50_s}) for t in profile.timings)
    return profile.model_copy(update={"timings": timings, "origin": "estimated", "error_factor": COUNTED_ERROR})


def _true_profile(profile: Profile, call_factor: float, item_factor: float) -> Profile:
    first, last = profile.timings[0], profile.timings[-1]
    item_s = (last.latency_p50_s - first.latency_p50_s) / (last.batch_size - first.batch_size)
    call_s = first.latency_p50_s - first.batch_size * item_s

    seconds = {t.batch_size: call_factor * call_s + item_factor * item_s * t.batch_size for t in profile.timings}
    timings = tuple(BatchTiming(batch_size=n, latency_p50_s=s, latency_p99_s=HEADROOM * s) for n, s in seconds.items())
    return profile.model_copy(update={"timings": timings, "origin": "measured", "error_factor": None})
