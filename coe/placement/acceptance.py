"""The simulations that every plan must pass, whether it is a cascade's, the baseline's or a standby's.

The analytic latency bound takes every estimated timing at the slow end of its error. To keep that margin, a plan beyond
the bound must meet its SLO twice: as planned, and with all batches that slow. The second run has a load that is lower
by the same factor, because the margin on throughput is the target utilization.

Both runs hold each replica to its share of a GPU, because Ray may give it busy neighbors. The full simulation then lets
the processes on each GPU take turns, which shows whether small replicas crowd out a large one.

Each result pools as many runs as it takes to compare it with the SLO (`coe.placement.simulator.pooling`). Only the
router's own code can run a model with token rates. That is too slow for a search, so the latency bound screens such
plans.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from itertools import count

import numpy as np

from coe.cascade.evaluate import Routing, route
from coe.errors import Infeasible
from coe.placement.simulator import compiled_engine, verify
from coe.placement.simulator.arrivals import stream
from coe.placement.simulator.compiled_run import run_compiled, service_jitter, with_saved_credit
from coe.placement.simulator.figures import placements_of
from coe.placement.simulator.memo import SIMULATIONS
from coe.placement.simulator.network import Z99, Network, QueryLoad, as_called, items_of, network_of, profile_of
from coe.placement.simulator.pooling import MAX_QUERIES, MAX_RUNS, pooled_latency_s
from coe.placement.solver.candidates import Acceptance, PlacedCandidate, PlanningInputs
from coe.placement.solver.check import latency_faults
from coe.placement.solver.pins import Pins
from coe.placement.solver.plan_builder import build_plan
from coe.placement.solver.problem import latency_path
from coe.types import FloatArray, IntArray, Placement, Plan, Tier
from coe.types.base import significant
from coe.types.load_limits import MAX_NODES
from coe.types.tables import PredictionTable

Slowdowns = Mapping[str, float]
"""By deployment, the factor by which its batches may take longer than planned. Empty if no margin is needed."""

_MIN_BATCHES = 40
"""A short run lasts as long as this many full batches, so that the queues reach their steady state."""
_BACKLOG_QUANTILE = 0.9995
_FIRST_SEED = 3
"""The search has odd seeds and the full simulation even ones, so the search cannot fit a plan to those."""


class Judge:
    """Simulates plans with Poisson arrivals that replay the rows of the sample.

    Args:
        inputs: The inputs of the plans.
        allows_late: Whether a placement may have `late_deployments`.

    Attributes:
        lowest_miss_s: The lowest latency of a placement that failed the full simulation; None if none did.
        has_rejected_late: Whether a placement was rejected for its `late_deployments`, without a simulation.
    """

    def __init__(self, inputs: PlanningInputs, *, allows_late: bool = False, limits_nodes: bool = False) -> None:
        self._limits_nodes = limits_nodes
        self._inputs = inputs
        self._allows_late = allows_late
        self.has_rejected_late = False
        self._routings: dict[tuple[Tier, ...], Routing] = {}
        self._queries = lru_cache(2 * MAX_RUNS)(partial(_draw_queries, inputs.sample))
        self._screened_s: dict[Hashable, float] = {}
        self._acceptances: dict[Hashable, Acceptance | None] = {}
        self.lowest_miss_s: float | None = None

    # --- The solver's and the search's placements ---

    def screen(self, placed: PlacedCandidate) -> float:
        """Return a placement's latency in short runs, with the margin. This ranks it among similar ones."""
        key = _performance_key(placed)
        if key not in self._screened_s:
            plan = self._plan_of(placed)
            self._screened_s[key] = self._short_runs_s(plan, _slowdowns(placed, plan))
        return self._screened_s[key]

    def accept(self, placed: PlacedCandidate) -> PlacedCandidate | None:
        """Return a placement with its `acceptance` if it meets the SLO, and otherwise None."""
        key = _performance_key(placed)
        if key not in self._acceptances:
            plan = self._plan_of(placed)
            self._acceptances[key] = self._acceptance(placed, plan)

        acceptance = self._acceptances[key]
        return None if acceptance is None else replace(placed, acceptance=acceptance)

    def _plan_of(self, placed: PlacedCandidate) -> Plan:
        """Return the plan of a placement. With `limits_nodes`, raise `Infeasible` if no cluster could run it."""
        plan = build_plan(placed, self._inputs)
        nodes = sum(planned.count for planned in plan.nodes)
        if not self._limits_nodes or nodes <= MAX_NODES:
            return plan

        rate_per_s = plan.workload.rate_per_s
        conflict = [
            f"the load of {rate_per_s:,.0f}/s, which takes about {nodes:,} nodes",
            f"at most {MAX_NODES:,} nodes in a cluster, with which Ray is tested",
        ]
        nearest = [
            f"a `promise.load` below about {significant(rate_per_s * MAX_NODES / nodes, 2)}/s for each cluster",
            "larger instance types under `machines`",
        ]
        raise Infeasible(conflict, nearest)

    def _acceptance(self, placed: PlacedCandidate, plan: Plan) -> Acceptance | None:
        late = late_deployments(plan, placed.problem.counted)
        if late and not self._allows_late:
            self.has_rejected_late = True
            return None

        acceptance = self.test(plan, _slowdowns(placed, plan), self._screened_s.get(_performance_key(placed)))
        if acceptance is None or not late:
            return acceptance
        return acceptance._replace(summary=f"{acceptance.summary}; {describe_late(late)}")

    # --- Plans ---

    def is_fast(self, plan: Plan) -> bool:
        """Return whether the compiled engine runs a plan. It is fast enough for a search, and needs no nodes."""
        return not verify.beyond_compiled(plan, self._inputs.profiles)

    def test(self, plan: Plan, slowdowns: Slowdowns, screened_s: float | None = None) -> Acceptance | None:
        """Return a plan's results if it meets the SLO.

        Args:
            plan: The plan.
            slowdowns: Those of all deployments, if the plan is beyond the latency bound.
            screened_s: The result of `screen`, if it is known.
        """
        short_s = self.latency_s(plan, slowdowns, screened_s) if slowdowns else 0.0
        if short_s > plan.workload.latency_s:
            return None

        verdict = verify.judged(plan, self._inputs.profiles, self._inputs.sample)
        if not verdict.kept:
            self.lowest_miss_s = min(self.lowest_miss_s or math.inf, verdict.worst_s)
            return None

        backlog_s = self._backlog_s(plan) if slowdowns else ()
        if plan.cascade.borderline is not None and not self._absorbs_borderline(plan, backlog_s):
            return None
        return Acceptance(max(short_s, verdict.worst_s), backlog_s, str(verdict))

    def _absorbs_borderline(self, plan: Plan, backlog_s: tuple[float, ...]) -> bool:
        """Return whether a plan meets its SLO although borderline queries take the room that its last tier has left."""
        if not self.is_fast(plan):
            return False

        served = with_saved_credit(plan).model_copy(update={"backlog_s": backlog_s})
        arrivals, items = self._queries(self._query_count(plan), _FIRST_SEED)
        arrival_s = arrivals / plan.workload.rate_per_s

        inputs = (self._inputs.profiles, self._inputs.sample)
        run = run_compiled(
            served, *inputs, arrival_s, item=items, warm_up_s=verify.WARM_UP * arrival_s[-1], sheds_load=True
        )
        return verify.verdict([run.figures], plan.workload).kept

    def latency_s(self, plan: Plan, slowdowns: Slowdowns, screened_s: float | None = None) -> float:
        """Return the worse latency in short runs: with the slowdowns, and as planned unless that misses."""
        slow_s = screened_s or self._short_runs_s(plan, slowdowns)
        if slow_s > plan.workload.latency_s or max(slowdowns.values(), default=1.0) <= 1:
            return slow_s
        return max(slow_s, self._short_runs_s(plan, {}))

    def error_factors(self, plan: Plan) -> Slowdowns:
        """Return the slowdowns that the error of the timings alone could cause."""
        return {p.deployment: profile_of(plan, p, self._inputs.profiles).latency_margin for p in plan.placements}

    def _short_runs_s(self, plan: Plan, slowdowns: Slowdowns) -> float:
        if not self.is_fast(plan):
            return sum(plan.tier_latency_s[tier] for tier in latency_path(plan.stats, plan.workload))

        network = self._network(plan)
        factors = np.array([slowdowns.get(placement.deployment, 1.0) for placement in placements_of(plan)])

        # The jitter of an estimate stands for the same error, which must not count twice.
        sigma = np.maximum(0.0, network.sigma - np.log(factors) / Z99)
        slow = replace(network, service_s=network.service_s * factors[:, np.newaxis], sigma=sigma)

        def run(seed: int) -> FloatArray:
            load = self._load(plan, seed, factors.max())
            done_s = compiled_engine.run_totals(slow, load, service_jitter(slow, seed)).done_s
            return (done_s - load.arrival_s)[int(verify.WARM_UP * len(done_s)) :]

        kind = ("short", self._query_count(plan), float(factors.max()))
        key = verify.simulation_key(kind, slow, self._routing(plan), self._inputs.sample, plan.workload)
        return SIMULATIONS.get(key, lambda: (pooled_latency_s(map(run, count(_FIRST_SEED, 2)), plan.workload),))[0]

    def _backlog_s(self, plan: Plan) -> tuple[float, ...]:
        network = self._network(plan)
        kind = ("backlog", self._query_count(plan))
        key = verify.simulation_key(kind, network, self._routing(plan), self._inputs.sample, plan.workload)
        return SIMULATIONS.get(key, lambda: _backlog_s(network, self._load(plan, _FIRST_SEED)))

    def _network(self, plan: Plan) -> Network:
        return network_of(plan, self._inputs.profiles, self._inputs.sample).at_fixed_shares()

    def _routing(self, plan: Plan) -> Routing:
        tiers = plan.cascade.at_peak.tiers
        if tiers not in self._routings:
            self._routings[tiers] = route(plan.cascade, self._inputs.sample)
        return as_called(plan, self._routings[tiers])

    @staticmethod
    def _query_count(plan: Plan) -> int:
        """Return the length of a short run. Similar plans get the same queries, so chance does not rank them."""
        duration_s = min(verify.MIN_S, _MIN_BATCHES * max(placement.full_s for placement in plan.placements))
        doublings = math.ceil(math.log2(max(1.0, duration_s * plan.workload.rate_per_s / verify.QUERIES)))
        return min(MAX_QUERIES, verify.QUERIES << doublings)

    def _load(self, plan: Plan, seed: int, slowdown: float = 1.0) -> QueryLoad:
        arrivals, items = self._queries(self._query_count(plan), seed)
        return QueryLoad(arrivals * (slowdown / plan.workload.rate_per_s), items, self._routing(plan))


def _draw_queries(sample: PredictionTable, queries: int, seed: int) -> tuple[FloatArray, IntArray]:
    """Return Poisson arrivals at a rate of 1, and the rows that they replay."""
    return stream(seed, "arrivals").exponential(1.0, queries).cumsum(), items_of(sample, queries, None, seed)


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
        speed = (column.batch_size, column.full_per_s, column.latency_s, column.min_latency_s, column.servers)
        neighbors = gpu_types.setdefault(column.offer.node_type, len(gpu_types)) if column.shares_gpu else None
        deployments.append((column.member, replicas, placed.solution.flows_per_s[c], speed, neighbors))

    routers = (problem.router_replicas, problem.batch_wait_s)
    return (
        placed.cascade.tiers,
        placed.cascade.borderline,
        routers,
        tuple(deployments),
        tuple(_slowdown_factors(placed)),
    )


def _backlog_s(network: Network, load: QueryLoad) -> tuple[float, ...]:
    """Return, for each tier, the time within which nearly all of its queries leave it."""
    outcome = compiled_engine.run(network, load, service_jitter(network, _FIRST_SEED))

    # A query leaves a tier when it enters the next one, or is answered. Times are NaN in tiers that it never reaches.
    next_entered_s = np.column_stack([outcome.entered_s[:, 1:], outcome.done_s])
    stay_s = np.fmin(next_entered_s, outcome.done_s[:, np.newaxis]) - outcome.entered_s

    reached = (stays[~np.isnan(stays)] for stays in stay_s.T)
    return tuple(float(np.quantile(stays, _BACKLOG_QUANTILE)) if len(stays) else 0.0 for stays in reached)
