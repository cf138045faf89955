"""Sensitivity analysis: the cost of the chosen cascade with one constraint loosened, and at other loads."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from coe.errors import CoeError, Unavailable
from coe.planner.branch_and_bound import USD_TOLERANCE, RemainingTime, solve
from coe.planner.candidates import PlacedCandidate
from coe.planner.check import price
from coe.planner.problem import PlacementProblem
from coe.scheduler.fleet import cheapest_fleet
from coe.scheduler.request import PlanRequest
from coe.types import LoadPoint, Plan, Sensitivity

LOAD_FACTORS = (1 / 100, 1 / 32, 1 / 10, 1 / 3.2, 1.0, 3.2, 10.0)
"""The multiples of the planned load at which the cascade is compared with the baseline."""


class _Relaxation(NamedTuple):
    """The problem with one constraint loosened."""

    constraint: str
    description: str
    problem: PlacementProblem


def sensitivities(
    best: PlacedCandidate, problem: PlacementProblem, remaining: RemainingTime | None = None
) -> tuple[Sensitivity, ...]:
    """Return the cost after loosening each binding constraint of a placement's problem, largest saving first."""
    binding = []
    for relaxation in _relaxations(best, problem):
        usd_per_hour = _cheaper_usd_per_hour(relaxation.problem, best.usd_per_hour, remaining)
        if usd_per_hour is not None and usd_per_hour < best.usd_per_hour - USD_TOLERANCE:
            binding.append(
                Sensitivity(promise=relaxation.constraint, change=relaxation.description, usd_per_hour=usd_per_hour)
            )
    return tuple(sorted(binding, key=lambda sensitivity: sensitivity.usd_per_hour))


def cost_at_other_loads(plan: Plan, request: PlanRequest) -> tuple[LoadPoint, ...]:
    """Return the cost of fixed fleets for a plan's cascade and for its baseline, at each of `LOAD_FACTORS`."""
    cascade_costs = _costs_by_load(request.for_cascades(plan.cascade), plan.cost.usd_per_hour_allocation)

    single_costs: dict[float, float | None] = dict.fromkeys(cascade_costs)
    if (baseline := plan.baseline) is not None:
        single = request.for_single_models(baseline.member)
        single = single.as_run_today() if baseline.engine else single

        is_same = single.cascades[0].tiers == plan.cascade.tiers and not baseline.engine and not request.pins
        single_costs = cascade_costs if is_same else _costs_by_load(single, baseline.cost.usd_per_hour_allocation)

    return tuple(
        LoadPoint(rate_per_s=rate_per_s, cascade_usd_per_hour=usd, single_usd_per_hour=single_costs[rate_per_s])
        for rate_per_s, usd in cascade_costs.items()
        if rate_per_s in single_costs
    )


def _costs_by_load(request: PlanRequest, planned_usd_per_hour: float) -> dict[float, float | None]:
    """Return the cost of a request's cascade by load. It is None without a placement, and missing if unknown."""
    costs = {}
    for factor in LOAD_FACTORS:
        if request.remaining is not None and request.remaining() <= 0:
            break

        with suppress(CoeError):  # a higher load may be too much for the routers or the solver
            usd_per_hour = planned_usd_per_hour if factor == 1 else _cost_at(request, factor, planned_usd_per_hour)
            costs[factor * request.workload.rate_per_s] = usd_per_hour
    return costs


def _cost_at(request: PlanRequest, factor: float, planned_usd_per_hour: float) -> float | None:
    """Return the cost at a multiple of the planned load, or None if there is no placement.

    Simulating every load would take too long. The simulator is used only if the latency bound allows no placement.
    """
    request = request.at_load(factor * request.workload.rate_per_s)

    # Copies of the planned fleet carry any load, unless a quota prevents them.
    if all(offer.quota is None for offer in request.prices.offers):
        request = request.within_budget(math.ceil(factor) * planned_usd_per_hour)

    placed = cheapest_fleet(replace(request, is_simulated=False)).best
    if placed is None and request.is_simulated:
        placed = cheapest_fleet(replace(request, max_types=1)).best

    costs = [] if placed is None else [placed.usd_per_hour]
    if factor < 1:
        costs.append(planned_usd_per_hour)
    return min(costs, default=None)


def _cheaper_usd_per_hour(
    problem: PlacementProblem, below_usd_per_hour: float, remaining: RemainingTime | None
) -> float | None:
    """Return the cost of the cheapest solution below a limit, or None if there is none or time runs out."""
    try:
        solution = solve(problem, below_usd_per_hour=below_usd_per_hour, remaining=remaining)
    except Unavailable:
        return None
    return None if solution is None else price(problem, solution)


def _relaxations(best: PlacedCandidate, problem: PlacementProblem) -> Iterator[_Relaxation]:
    """Yield a small relaxation of each constraint that could be binding."""
    for extra_s in sorted({_round_to_one_digit(fraction * problem.latency_s) for fraction in (0.1, 0.5)}):
        description = f"{1000 * extra_s:g} ms more"
        yield _Relaxation("latency", description, replace(problem, latency_s=problem.latency_s + extra_s))

    yield from _quota_relaxations(best, problem)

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


def _quota_relaxations(best: PlacedCandidate, problem: PlacementProblem) -> Iterator[_Relaxation]:
    """Yield one more node for each quota that is exhausted. The parts of a machine are raised together."""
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
