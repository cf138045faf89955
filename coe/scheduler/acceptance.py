"""The simulations that every plan must pass, whether it is a cascade's, the baseline's or a standby's.

The analytic latency bound takes every estimated timing at the slow end of its error. To keep that margin, a plan beyond
the bound must meet its SLO twice: as planned, and with all batches that slow. The second run has a load that is lower
by the same factor, because the margin on throughput is the target utilization.

Both runs hold each replica to its share of a GPU, because Ray may give it busy neighbors. The full simulation then lets
the processes on each GPU take turns, which shows whether small replicas crowd out a large one.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import replace

import numpy as np

from coe.cascade.evaluate import Routing, route
from coe.cost.sites import link_waits_s
from coe.planner.candidates import Acceptance, PlacedCandidate, PlanningInputs
from coe.planner.check import latency_faults
from coe.planner.pins import Pins
from coe.planner.plan_builder import build_plan
from coe.planner.problem import latency_path
from coe.simulator import compiled_engine, verify
from coe.simulator.arrivals import stream
from coe.simulator.compiled_run import service_jitter
from coe.simulator.figures import placements_of
from coe.simulator.network import Z99, Network, QueryLoad, as_called, items_of, network_of, profile_of
from coe.types import Placement, Plan, Tier

Slowdowns = Mapping[str, float]
"""By deployment, the factor by which its batches may take longer than planned. Empty if no margin is needed."""

_MIN_BATCHES = 40
"""A short run lasts as long as this many full batches, so that the queues reach their steady state."""
_WARM_UP = 0.1
_BACKLOG_QUANTILE = 0.9995
_SEED = verify.RUNS
"""The search does not see the seeds of the full simulation, so it cannot fit a plan to them."""


class Judge:
    """Simulates plans with Poisson arrivals that replay the rows of the sample.

    Args:
        inputs: The inputs of the plans.
        allows_late: Whether a placement may have `late_deployments`.
        measures_misses: Whether `lowest_miss_s` covers all runs. Otherwise a simulation ends at its first miss.

    Attributes:
        lowest_miss_s: The lowest latency of a placement that failed the full simulation; None if none did.
        has_rejected_late: Whether a placement was rejected for its `late_deployments`, without a simulation.
    """

    def __init__(self, inputs: PlanningInputs, *, allows_late: bool = False, measures_misses: bool = False) -> None:
        self._inputs = inputs
        self._allows_late = allows_late
        self._measures_misses = measures_misses
        self.has_rejected_late = False
        self._routings: dict[tuple[Tier, ...], Routing] = {}
        self._queries: dict[tuple[float, int], QueryLoad] = {}
        self._screened_s: dict[Hashable, float] = {}
        self._acceptances: dict[Hashable, Acceptance | None] = {}
        self.lowest_miss_s: float | None = None

    # --- The solver's and the search's placements ---

    def screen(self, placed: PlacedCandidate) -> float:
        """Return a placement's latency in one short run, with the margin. This ranks it among similar ones."""
        key = _performance_key(placed)
        if key not in self._screened_s:
            plan = build_plan(placed, self._inputs)
            self._screened_s[key] = _latency_s(plan, *next(self._scenarios(plan, _slowdowns(placed, plan))))
        return self._screened_s[key]

    def accept(self, placed: PlacedCandidate) -> PlacedCandidate | None:
        """Return a placement with its `acceptance` if it meets the SLO, and otherwise None."""
        key = _performance_key(placed)
        if key not in self._acceptances:
            plan = build_plan(placed, self._inputs)
            self._acceptances[key] = self._acceptance(placed, plan)

        acceptance = self._acceptances[key]
        return None if acceptance is None else replace(placed, acceptance=acceptance)

    def _acceptance(self, placed: PlacedCandidate, plan: Plan) -> Acceptance | None:
        late = late_deployments(plan, placed.problem.counted)
        if late and not self._allows_late:
            self.has_rejected_late = True
            return None

        acceptance = self.test(plan, _slowdowns(placed, plan))
        if acceptance is None or not late:
            return acceptance
        return acceptance._replace(summary=f"{acceptance.summary}; {describe_late(late)}")

    # --- Plans ---

    def test(self, plan: Plan, slowdowns: Slowdowns) -> Acceptance | None:
        """Return a plan's results if it meets the SLO. A plan beyond the bound has the slowdown of each deployment."""
        screened_s = self.latency_s(plan, slowdowns) if slowdowns else 0.0
        if screened_s > plan.workload.latency_s:
            return None

        lowest_miss_s = self.lowest_miss_s or math.inf
        give_up_s = lowest_miss_s if self._measures_misses else plan.workload.latency_s
        verdict = verify.judged(plan, self._inputs.profiles, self._inputs.sample, give_up_s)
        if not verdict.kept:
            self.lowest_miss_s = min(lowest_miss_s, verdict.worst_s)
            return None

        stays_s = _backlog_s(*next(self._scenarios(plan, {}))) if slowdowns else ()
        backlog_s = tuple(stay_s + wait_s for stay_s, wait_s in zip(stays_s, link_waits_s(plan), strict=False))
        return Acceptance(max(screened_s, verdict.worst_s), backlog_s, str(verdict))

    def latency_s(self, plan: Plan, slowdowns: Slowdowns) -> float:
        """Return the latency in the worse of two short runs: with the slowdowns, and as planned unless that misses."""
        worst_s = 0.0
        for network, load in self._scenarios(plan, slowdowns):
            worst_s = max(worst_s, _latency_s(plan, network, load))
            if worst_s > plan.workload.latency_s:
                break
        return worst_s

    def error_factors(self, plan: Plan) -> Slowdowns:
        """Return the slowdowns that the error of the timings alone could cause."""
        return {p.deployment: profile_of(plan, p, self._inputs.profiles).latency_margin for p in plan.placements}

    def _scenarios(self, plan: Plan, slowdowns: Slowdowns) -> Iterator[tuple[Network, QueryLoad]]:
        network = network_of(plan, self._inputs.profiles, self._inputs.sample).at_fixed_shares()
        load = self._load(plan)

        factors = np.array([slowdowns.get(placement.deployment, 1.0) for placement in placements_of(plan)])
        if factors.max() > 1:
            # The jitter of an estimate stands for the same error, which must not count twice.
            sigma = np.maximum(0.0, network.sigma - np.log(factors) / Z99)
            slow = replace(network, service_s=network.service_s * factors[:, np.newaxis], sigma=sigma)
            yield slow, replace(load, arrival_s=load.arrival_s * factors.max())
        yield network, load

    def _load(self, plan: Plan) -> QueryLoad:
        sample = self._inputs.sample
        tiers = plan.cascade.tiers
        if tiers not in self._routings:
            self._routings[tiers] = route(plan.cascade, sample)
        routing = as_called(plan, self._routings[tiers])

        # Similar plans get the same queries, so that chance does not decide between them.
        rate_per_s = plan.workload.rate_per_s
        duration_s = min(verify.MIN_S, _MIN_BATCHES * max(placement.full_s for placement in plan.placements))
        doublings = max(0, math.ceil(math.log2(duration_s * rate_per_s / verify.QUERIES)))
        queries = min(verify.MAX_QUERIES, verify.QUERIES * 2**doublings)

        if (rate_per_s, queries) not in self._queries:
            arrival_s = stream(_SEED, "arrivals").exponential(1 / rate_per_s, queries).cumsum()
            self._queries[rate_per_s, queries] = QueryLoad(arrival_s, items_of(sample, queries, None, _SEED), routing)
        return replace(self._queries[rate_per_s, queries], routing=routing)


def late_deployments(plan: Plan, pins: Pins) -> list[Placement]:
    """Return the deployments that exceed the SLO with the mean batch of their model's main deployment.

    They take their batches from one queue. A simulation accepts such a deployment if its traffic is below the share of
    queries that may be late, although it answers almost none of them in time. Models whose replicas the user has fixed
    are left out, and so are tiers that the SLO does not depend on.
    """
    written = {pin.member for pin in pins if pin.replicas}
    on_path = [plan.cascade.tiers[tier] for tier in latency_path(plan.stats, plan.workload)]
    members = [member for tier in on_path for member in tier.members if member not in written]

    late = []
    for member in members:
        by_traffic = sorted((p for p in plan.placements if p.member == member), key=lambda p: p.traffic)
        late += [p for p in by_traffic[:-1] if p.batch_s(by_traffic[-1].expected_batch) > plan.workload.latency_s]
    return late


def describe_late(late: Sequence[Placement]) -> str:
    """Return the warning for a plan's `late_deployments`."""
    names = ", ".join(placement.deployment for placement in late)
    return f"no plan was found without {names}, most of whose answers will be late"


def _slowdown_factors(placed: PlacedCandidate) -> list[float]:
    """Return each deployment's slowdown, in the order of the columns; none if the latency bound has the margin."""
    problem = placed.problem
    if not latency_faults(problem, placed.solution):
        return []

    columns = sorted(placed.solution.replicas)
    return [problem.columns[c].profile.latency_margin for c in columns]


def _slowdowns(placed: PlacedCandidate, plan: Plan) -> Slowdowns:
    deployments = (placement.deployment for placement in plan.placements)
    return dict(zip(deployments, _slowdown_factors(placed), strict=False))


def _performance_key(placed: PlacedCandidate) -> Hashable:
    """Return what a simulation depends on. Instance types with the same devices share it."""
    problem = placed.problem

    deployments = []
    gpu_types: dict[str, int] = {}
    for c, replicas in sorted(placed.solution.replicas.items()):
        column = problem.columns[c]
        speed = (column.batch_size, column.full_per_s, column.latency_s, column.min_latency_s)
        neighbors = gpu_types.setdefault(column.offer.node_type, len(gpu_types)) if column.shares_gpu else None
        deployments.append((column.member, replicas, placed.solution.flows_per_s[c], speed, neighbors))

    routers = (problem.router_replicas, problem.batch_wait_s)
    return placed.cascade.tiers, routers, tuple(deployments), tuple(_slowdown_factors(placed))


def _latency_s(plan: Plan, network: Network, load: QueryLoad) -> float:
    first = int(_WARM_UP * len(load.arrival_s))
    totals = compiled_engine.run_totals(network, load, service_jitter(network, _SEED), float(load.arrival_s[first]))
    latency_s = float(np.quantile((totals.done_s - load.arrival_s)[first:], plan.workload.latency_quantile))

    # The compiled engine has a link's delay, but not its queue.
    waits_s = link_waits_s(plan)
    return latency_s + sum(waits_s[tier] for tier in latency_path(plan.stats, plan.workload))


def _backlog_s(network: Network, load: QueryLoad) -> tuple[float, ...]:
    """Return, for each tier, the time within which nearly all of its queries leave it."""
    outcome = compiled_engine.run(network, load, service_jitter(network, _SEED))

    # A query leaves a tier when it enters the next one, or is answered. Times are NaN in tiers that it never reaches.
    next_entered_s = np.column_stack([outcome.entered_s[:, 1:], outcome.done_s])
    stay_s = np.fmin(next_entered_s, outcome.done_s[:, np.newaxis]) - outcome.entered_s

    reached = (stays[~np.isnan(stays)] for stays in stay_s.T)
    return tuple(float(np.quantile(stays, _BACKLOG_QUANTILE)) if len(stays) else 0.0 for stays in reached)
