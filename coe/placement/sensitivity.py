"""Sensitivity analysis: the cost of the chosen cascade with one constraint loosened, and at other loads.

A plan may be deployed where no data is, so `coe check` at once computes the costs at lower loads, which reports need.
Sensitivities and higher loads wait until something asks for them.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from coe.cost.fees import hosted_model_names
from coe.errors import CoeError, Unavailable
from coe.placement.acceptance import Judge
from coe.placement.effort import Effort
from coe.placement.fleet import cheaper_fleet, cheapest_fleet
from coe.placement.request import PlanRequest
from coe.placement.solver.branch_and_bound import USD_TOLERANCE, solve
from coe.placement.solver.candidates import PlacedCandidate
from coe.placement.solver.check import price
from coe.placement.solver.problem import PlacementProblem
from coe.types import LoadPoint, Plan, Sensitivity

LOAD_FACTORS = (1 / 100, 1 / 32, 1 / 10, 1 / 3.2, 1.0, 3.2, 10.0)
"""The multiples of the planned load at which the cascade is compared with the baseline."""
_MAX_SIMULATED_PER_S = 8000


class _Relaxation(NamedTuple):
    """The problem with one constraint loosened."""

    constraint: str
    description: str
    problem: PlacementProblem


def sensitivities(best: PlacedCandidate, problem: PlacementProblem, request: PlanRequest) -> tuple[Sensitivity, ...]:
    """Return an upper bound on the cost after loosening each binding constraint of a problem, largest saving first."""
    binding = []
    for relaxation in _relaxations(best, problem):
        cheaper = None if request.work.is_spent else _cheaper_placement(best, relaxation.problem, request)
        if cheaper is not None and cheaper.allocation_usd_per_hour < best.allocation_usd_per_hour - USD_TOLERANCE:
            usd_per_hour = cheaper.allocation_usd_per_hour
            binding.append(
                Sensitivity(promise=relaxation.constraint, change=relaxation.description, usd_per_hour=usd_per_hour)
            )
    return tuple(sorted(binding, key=lambda sensitivity: sensitivity.usd_per_hour))


def _cheaper_placement(
    best: PlacedCandidate, problem: PlacementProblem, request: PlanRequest
) -> PlacedCandidate | None:
    """Return the solver's placement for a looser problem, if it is cheaper and passes the test of every plan."""
    try:
        solution = solve(
            problem, below_usd_per_hour=best.usd_per_hour, remaining=request.work.metered(request.remaining)
        )
    except Unavailable:
        return None
    if solution is None or price(problem, solution) >= best.usd_per_hour - USD_TOLERANCE:
        return None

    load_factor = sum(problem.demand_per_s.values()) / sum(best.problem.demand_per_s.values())
    looser = request.with_workload(latency_s=problem.latency_s, rate_per_s=load_factor * request.workload.rate_per_s)
    placed = replace(best, problem=problem, workload=looser.workload).with_solution(solution)
    return Judge(looser).accept(placed) if request.is_simulated else placed


def cost_at_other_loads(plan: Plan, request: PlanRequest) -> tuple[LoadPoint, ...]:
    """Return upper bounds on the cost of fixed fleets for a plan's cascade and its baseline, at `LOAD_FACTORS`.

    Reports on a fixed fleet compare a lower load with the baseline at that load. A bound would overstate the saving, so
    those costs get the plan's own effort. Without `has_details`, copies of the planned fleet bound the cascade's cost
    at higher loads.
    """
    cascade = _CostCurve(request.for_cascades(plan.cascade), plan.cost.usd_per_hour_allocation)

    single = None
    if (baseline := plan.baseline) is not None:
        alone = replace(request.for_single_models(baseline.member), has_details=True)  # reports read all its costs
        single = _CostCurve(alone.as_run_today() if baseline.engine else alone, baseline.cost.usd_per_hour_allocation)

    is_baseline = baseline is not None and plan.cascade.members == (baseline.member,) and not baseline.engine
    points = []
    for factor in sorted(LOAD_FACTORS, key=lambda factor: abs(math.log(factor))):
        is_exact = factor == 1 or (factor < 1 and plan.month is None)
        if (request.remaining is not None and request.remaining() <= 0) or (request.work.is_spent and not is_exact):
            continue

        with suppress(CoeError):  # a higher load may be too much for the routers or the solver
            single_usd = None if single is None else single.cost_at(factor, is_exact=is_exact)
            usd = single_usd if is_baseline and not request.pins else cascade.cost_at(factor)
            point = LoadPoint(
                rate_per_s=factor * request.workload.rate_per_s,
                cascade_usd_per_hour=usd,
                single_usd_per_hour=single_usd,
                is_single_exact=is_exact,
            )
            points.append(point)
    return tuple(sorted(points, key=lambda point: point.rate_per_s))


class _CostCurve:
    """The cost of one cascade at other loads. Those below the planned load must be asked for in falling order."""

    def __init__(self, request: PlanRequest, planned_usd_per_hour: float) -> None:
        self._request = request
        self._planned_usd_per_hour = planned_usd_per_hour
        self._smallest: PlacedCandidate | None = None

    def cost_at(self, factor: float, *, is_exact: bool = False) -> float | None:
        """Return the cost at a multiple of the planned load, or None if there is no placement."""
        if factor == 1:
            return self._planned_usd_per_hour
        request = self._request.at_load(factor * self._request.workload.rate_per_s)

        # Copies of the planned fleet carry any load, unless a quota prevents them.
        costs = []
        if all(offer.max_nodes is None for offer in request.prices.offers):
            copies_usd_per_hour = math.ceil(factor) * self._planned_usd_per_hour
            if factor > 1 and not _has_shared_limits(request):
                if not request.has_details:
                    return copies_usd_per_hour
                costs.append(copies_usd_per_hour)

            request = request.within_budget(copies_usd_per_hour)
            if factor < 1 and self._smallest is not None:
                request = request.within_budget(self._smallest.usd_per_hour)

        efforts = _efforts(request, factor, is_exact, has_whole_copies=bool(costs) and factor.is_integer())
        requests = [replace(request, effort=effort) for effort in efforts]
        if factor < 1 and self._smallest is not None:
            placed: PlacedCandidate | None = cheaper_fleet(requests[0], self._smallest)
        else:
            placed = next(filter(None, (cheapest_fleet(attempt).best for attempt in requests)), None)

        if placed is not None:
            costs.append(placed.allocation_usd_per_hour)
        if factor < 1:
            self._smallest = placed
            costs.append(self._planned_usd_per_hour)
        return min(costs, default=None)


def _has_shared_limits(request: PlanRequest) -> bool:
    """Return whether copies of a fleet would share a link, a family's quota or a provider's rate limit."""
    return request.workload.sites is not None or bool(request.account.quotas) or _calls_hosted_model(request)


def _calls_hosted_model(request: PlanRequest) -> bool:
    return not hosted_model_names(request.pool, request.prices).keys().isdisjoint(request.cascades[0].members)


def _efforts(request: PlanRequest, factor: float, is_exact: bool, *, has_whole_copies: bool) -> list[Effort]:
    """Return the efforts to try in turn. A far higher load takes minutes to simulate, so that is the last resort."""
    if not request.is_simulated:
        return [Effort.BOUND]
    if is_exact:
        return [request.effort]

    is_near = factor < 1 or (factor < LOAD_FACTORS[-1] and request.workload.rate_per_s <= _MAX_SIMULATED_PER_S)
    if is_near:
        return [Effort.QUICK]
    return [Effort.ROUGH] if has_whole_copies else [Effort.ROUGH, Effort.QUICK]


def _relaxations(best: PlacedCandidate, problem: PlacementProblem) -> Iterator[_Relaxation]:
    """Yield a small relaxation of each constraint that could be binding."""
    for extra_s in sorted({_round_to_one_digit(fraction * problem.latency_s) for fraction in (0.1, 0.5)}):
        description = f"{1000 * extra_s:g} ms more"
        yield _Relaxation("latency", description, replace(problem, latency_s=problem.latency_s + extra_s))

    yield from _quota_relaxations(best, problem)

    if problem.target_utilisation < 0.8 and not problem.member_targets:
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
            raised = problem.with_quotas(dict.fromkeys(parts, quota + 1))
            yield _Relaxation("quota", f"one more {' with '.join(parts)}", raised)

    nodes_by_type = best.solution.nodes
    for limit in problem.family_limits:
        sizes = [size for name, size in limit.per_node.items() if name in nodes_by_type] or [
            min(limit.per_node.values())
        ]
        needed = limit.needed(nodes_by_type) + math.ceil(max(sizes))
        if needed > limit.quota.limit:
            description = f"a quota of {limit.with_limit(needed).quota}"
            yield _Relaxation("quota", description, problem.with_family_limit(limit, needed))


def _round_to_one_digit(value: float) -> float:
    unit = 10.0 ** math.floor(math.log10(value))
    return round(value / unit) * unit
