"""The rent of the baseline's fixed fleet at every load, which a plan carries for routers, since they have no solver.

Solving for each step would take longer than the plan itself. Instead, a knapsack over the nodes' throughput lists the
cheapest fleets, and their loads are stretched to match the few that the scheduler has solved (`Plan.loads`). Where
throughput limits the fleet, nothing is stretched, and the result is the scheduler's. Otherwise it is an estimate.
"""

from __future__ import annotations

import math

import numpy as np

from coe.errors import CoeError
from coe.placement.request import PlanRequest
from coe.placement.solver.candidates import build_candidate
from coe.placement.solver.columns import Column
from coe.placement.solver.problem import PlacementProblem
from coe.types import FloatArray, Plan
from coe.types.loads import RentSteps

_MAX_RENT_FACTOR = 2.0
"""The largest fleet, relative to the planned one. A model that turns out slower needs the fleet of a higher load."""
_PRICE_LEVELS = 200
"""The resolution of the steps, which limits their number."""
_SEARCH_LEVELS = 20_000

# The columns of an array of fleets.
_INVOICE, _RENT, _LOAD = range(3)


def with_baseline_rents(plan: Plan, request: PlanRequest) -> Plan:
    """Return a plan with `Baseline.rents`, unless its baseline cannot shrink, or is not priced by throughput alone."""
    baseline = plan.baseline
    if baseline is None or baseline.servers or baseline.fees_usd_per_hour:
        return plan

    planned_usd_per_hour = baseline.cost.usd_per_hour_allocation
    if all((point.single_usd_per_hour or math.inf) >= planned_usd_per_hour for point in plan.loads):
        return plan

    max_usd_per_hour = _MAX_RENT_FACTOR * planned_usd_per_hour
    alone = request.for_single_models(baseline.member).within_budget(max_usd_per_hour)
    try:
        candidate = build_candidate(alone.cascades[0], alone.as_run_today() if baseline.engine else alone)
    except CoeError:  # the plan may have needed an instance type that the request lacks, for its routers
        return plan

    for problem in (candidate.problem, *candidate.other_clusters):
        fleets = _cheapest_fleets(problem, baseline.node_type, max_usd_per_hour)
        if rents := _calibrated(fleets, plan, max_usd_per_hour):
            return plan.model_copy(update={"baseline": baseline.model_copy(update={"rents": rents})})
    return plan


def _cheapest_fleets(problem: PlacementProblem, main_type: str, max_usd_per_hour: float) -> FloatArray:
    """Return the fleets that carry more than any cheaper one at the target utilization, cheapest first."""

    def node_per_s(column: Column) -> float:
        return column.replicas_per_node * problem.capacity_per_s(column)

    in_time = (column for column in problem.columns if column.min_latency_s <= problem.latency_s)
    fastest = {column.offer.node_type: column for column in sorted(in_time, key=node_per_s)}

    fleets = np.zeros((1, 3))
    for offer in problem.offers:
        rent = problem.rent_of(offer)
        if offer.node_type not in fastest or not rent:
            continue

        node = np.array([offer.usd_per_hour, rent, node_per_s(fastest[offer.node_type])])
        quota = problem.max_nodes(offer.node_type)
        remaining = int(min(max_usd_per_hour / rent, math.inf if quota is None else quota))

        # The halves of the remainder add up to every count.
        while count := math.ceil(remaining / 2):
            fleets = _pareto_front(np.concatenate([fleets, fleets + count * node]), max_usd_per_hour)
            remaining -= count

    if (main := fastest.get(main_type)) is not None and main.uses_vcpus:
        router_vcpus = problem.router_replicas * problem.router_vcpus(main.offer)
        fleets[:, _LOAD] -= math.ceil(router_vcpus / main.share) * problem.capacity_per_s(main)
    return np.asarray(fleets[fleets[:, _LOAD] > 0])


def _pareto_front(fleets: FloatArray, max_usd_per_hour: float) -> FloatArray:
    fleets = fleets[fleets[:, _RENT] <= max_usd_per_hour]
    price_level = np.round(_SEARCH_LEVELS * fleets[:, _INVOICE] / max_usd_per_hour)
    fleets = fleets[np.lexsort((-fleets[:, _LOAD], price_level))]

    gain_per_s = np.diff(np.maximum.accumulate(fleets[:, _LOAD]), prepend=-1.0)
    return np.asarray(fleets[gain_per_s > 1e-9])


def _calibrated(fleets: FloatArray, plan: Plan, max_usd_per_hour: float) -> RentSteps:
    """Move the steps as little as it takes to give the solved rents. Return none if one of those is not a step."""
    max_per_s = fleets[:, _LOAD]
    min_per_s = np.append(0.0, max_per_s[:-1])

    # The load that throughput alone gives to each solved fleet, and the highest for which it was solved.
    solved_per_s = {0.0: 0.0}
    for point in plan.loads:
        if point.is_single_exact and point.single_usd_per_hour is not None:
            matches = np.flatnonzero(np.isclose(fleets[:, _RENT], point.single_usd_per_hour, rtol=1 / _PRICE_LEVELS))
            if not len(matches):
                return ()

            nominal_per_s = np.clip(point.rate_per_s, 1.001 * min_per_s[matches[0]], 0.999 * max_per_s[matches[-1]])
            solved_per_s[float(nominal_per_s)] = point.rate_per_s

    nominal, solved = np.array(sorted(solved_per_s.items())).T
    if len(nominal) == 1:
        return ()
    rates_per_s = np.interp(max_per_s, nominal, solved) * np.maximum(1.0, max_per_s / nominal[-1])

    # Steps at the same level of rent become one, with the lowest.
    steps: dict[int, tuple[float, float]] = {}
    for rate_per_s, rent in zip(rates_per_s.tolist(), fleets[:, _RENT].tolist(), strict=True):
        level = int(_PRICE_LEVELS * rent / max_usd_per_hour)
        _, lowest_rent = steps.get(level, (0.0, rent))
        steps[level] = (float(f"{rate_per_s:.5g}"), round(lowest_rent, 9))
    return tuple(sorted(steps.values()))
