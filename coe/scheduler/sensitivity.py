"""Sensitivity analysis: the cost of the chosen cascade with one constraint loosened, and at other loads."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from coe.errors import CoeError, Unavailable
from coe.planner.branch_and_bound import USD_TOLERANCE, RemainingTime, solve
from coe.planner.candidates import PlacedCandidate, PlanningInputs
from coe.planner.check import price
from coe.planner.pins import without_replica_counts
from coe.planner.problem import PlacementProblem
from coe.scheduler.baseline import Baselines
from coe.scheduler.fleet_search import place_cascade
from coe.types import LoadPoint, Sensitivity

TIME_LIMIT_S = 10.0
"""The time limit for each program. Results that take longer are left out."""

LOAD_FACTORS = (1 / 100, 1 / 32, 1 / 10, 1 / 3.2, 1.0, 3.2, 10.0)
"""The multiples of the planned load at which the cascade is compared with the baseline."""


class _Relaxation(NamedTuple):
    """The problem with one constraint loosened."""

    constraint: str
    description: str
    problem: PlacementProblem


def sensitivities(best: PlacedCandidate, remaining: RemainingTime | None = None) -> tuple[Sensitivity, ...]:
    """Return the cost after loosening each binding constraint, with the largest saving first."""
    binding = []
    for relaxation in _relaxations(best):
        usd_per_hour = _cheaper_usd_per_hour(relaxation.problem, best.usd_per_hour, remaining)
        if usd_per_hour is not None and usd_per_hour < best.usd_per_hour - USD_TOLERANCE:
            binding.append(
                Sensitivity(promise=relaxation.constraint, change=relaxation.description, usd_per_hour=usd_per_hour)
            )
    return tuple(sorted(binding, key=lambda sensitivity: sensitivity.usd_per_hour))


def cost_at_other_loads(
    best: PlacedCandidate,
    baselines: Baselines,
    inputs: PlanningInputs,
    remaining: RemainingTime | None = None,
) -> tuple[LoadPoint, ...]:
    """Return the cost of the chosen cascade and of the baseline at each of `LOAD_FACTORS`, as far as time allows."""
    baseline = baselines.baseline
    points = []
    for factor in LOAD_FACTORS:
        if remaining is not None and remaining() <= 0:
            break

        workload = inputs.workload.model_copy(update={"rate_per_s": inputs.workload.rate_per_s * factor})
        pins = inputs.pins if factor == 1 else without_replica_counts(inputs.pins)
        pinned = replace(inputs, workload=workload, pins=pins)
        unpinned = replace(baselines.inputs, workload=workload, pins=())

        try:
            cascade_usd = _placement_usd_per_hour(best, pinned, remaining)
            single_usd = None if baseline is None else _placement_usd_per_hour(baseline, unpinned, remaining)
        except CoeError:
            # A higher load may be too much for the routers or the solver.
            continue

        points.append(
            LoadPoint(rate_per_s=workload.rate_per_s, cascade_usd_per_hour=cascade_usd, single_usd_per_hour=single_usd)
        )
    return tuple(points)


def _time_limit_s(remaining: RemainingTime | None) -> float:
    return TIME_LIMIT_S if remaining is None else min(TIME_LIMIT_S, remaining())


def _placement_usd_per_hour(
    planned: PlacedCandidate, inputs: PlanningInputs, remaining: RemainingTime | None
) -> float | None:
    """Return the cost of a placed cascade at another load, or None if it has no placement there.

    Simulating every load would take too long. The simulator is used only if the latency bound allows no placement.
    """
    rate_per_s = inputs.workload.rate_per_s
    if rate_per_s == planned.workload.rate_per_s:
        return planned.usd_per_hour

    # Copies of the planned fleet carry any load, unless a quota prevents them.
    if all(offer.quota is None for offer in inputs.prices.offers):
        inputs = inputs.within_budget(math.ceil(rate_per_s / planned.workload.rate_per_s) * planned.usd_per_hour)

    time_limit_s = partial(_time_limit_s, remaining)
    placed = place_cascade(planned.cascade, replace(inputs, judge=None), remaining=time_limit_s)
    if placed is None and planned.acceptance is not None:
        placed = place_cascade(planned.cascade, inputs, remaining=time_limit_s)

    costs = [] if placed is None else [placed.usd_per_hour]
    if rate_per_s < planned.workload.rate_per_s:
        costs.append(planned.usd_per_hour)
    return min(costs, default=None)


def _cheaper_usd_per_hour(
    problem: PlacementProblem, below_usd_per_hour: float, remaining: RemainingTime | None
) -> float | None:
    """Return the cost of the cheapest solution below a limit, or None if there is none or time runs out."""
    time_limit_s = _time_limit_s(remaining)
    if time_limit_s <= 0:
        return None

    try:
        solution = solve(problem, time_limit_s, below_usd_per_hour=below_usd_per_hour)
    except Unavailable:
        return None
    return None if solution is None else price(problem, solution)


def _relaxations(best: PlacedCandidate) -> Iterator[_Relaxation]:
    """Yield a small relaxation of each constraint that could be binding."""
    problem = best.problem

    for extra_s in sorted({_round_to_one_digit(fraction * problem.latency_s) for fraction in (0.1, 0.5)}):
        description = f"{1000 * extra_s:g} ms more"
        yield _Relaxation("latency", description, replace(problem, latency_s=problem.latency_s + extra_s))

    yield from _quota_relaxations(best)

    if problem.target_utilisation < 0.8:
        utilization = min(0.95, problem.target_utilisation + 0.1)
        description = f"a target utilization of {utilization:.0%} instead of {problem.target_utilisation:.0%}"
        yield _Relaxation("utilisation", description, replace(problem, target_utilisation=utilization))

    if problem.on_demand_floor > 0 and any(column.is_spot for column in problem.columns):
        floor = max(0.0, problem.on_demand_floor - 0.5)
        description = f"an on-demand floor of {floor:.0%} instead of {problem.on_demand_floor:.0%}"
        yield _Relaxation("on-demand floor", description, replace(problem, on_demand_floor=floor))

    if problem.survive_node_loss:
        description = "not having to survive the loss of a node"
        yield _Relaxation("survival", description, replace(problem, survive_node_loss=False))

    if problem.min_replicas > 1:
        description = f"at least {problem.min_replicas - 1} replicas instead of {problem.min_replicas}"
        yield _Relaxation("replicas", description, replace(problem, min_replicas=problem.min_replicas - 1))

    demand_per_s = {member: 0.9 * rate for member, rate in problem.demand_per_s.items()}
    yield _Relaxation("load", "10% less load", replace(problem, demand_per_s=demand_per_s))


def _quota_relaxations(best: PlacedCandidate) -> Iterator[_Relaxation]:
    """Yield one more node for each quota that is exhausted. The parts of a machine are raised together."""
    problem = best.problem
    for node_type, nodes in best.solution.nodes.items():
        quota = problem.quota[node_type]
        if quota is None or nodes < quota:
            continue

        parts = next((parts for parts in problem.machines if node_type in parts), (node_type,))
        if node_type == parts[0]:
            raised = {**problem.quota, **dict.fromkeys(parts, quota + 1)}
            yield _Relaxation("quota", f"one more {' with '.join(parts)}", replace(problem, quota=raised))


def _round_to_one_digit(value: float) -> float:
    unit = 10.0 ** math.floor(math.log10(value))
    return round(value / unit) * unit
