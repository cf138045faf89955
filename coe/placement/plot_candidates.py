"""Selects the models and cascades for a plan's plot of cost against accuracy."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence

from coe.cost.fees import call_fee_usd
from coe.cost.model import usd_per_busy_s
from coe.types import Cascade, Front, FrontPoint, Plan, Tried

MAX_CASCADES = 40
"""The maximum number of cascades to plot from the Pareto front. Longer fronts are thinned evenly."""


def candidates_to_plot(
    front: Front, plan: Plan, unit_costs: Mapping[str, float], certified: Sequence[Cascade] = ()
) -> tuple[Tried, ...]:
    """Return all single models, the Pareto front and the chosen cascade, cheapest first.

    A front may be older than the timings and the prices, so its own costs are not used.

    Args:
        front: The result of the search. If its costs are not in dollars, there is nothing to plot.
        plan: The plan. Its cascade and its baseline are plotted at their usage costs.
        unit_costs: The current cost of a call to each model, for those that the plan does not run.
        certified: The cascades that have a certificate. If empty, no point is marked as certified or uncertified.
    """
    if front.cost_unit != "usd":
        return ()

    chosen = plan.cascade.unmonitored
    step = max(1, math.ceil(len(front.points) / MAX_CASCADES))
    chosen_points = [point for point in (*front.candidates, *front.path) if point.cascade.tiers == chosen.tiers]
    points = (*front.singles, *front.points[::step], *chosen_points)
    distinct_points = {point.cascade.tiers: point for point in points}.values()
    certified_tiers = [cascade.tiers for cascade in certified]

    call_usd = {**unit_costs, **_planned_call_usd(plan)}

    def usd_per_1k(point: FrontPoint) -> float:
        if point.cascade.tiers == chosen.tiers and plan.cascade.shadow_of is None:
            return plan.cost.usd_per_1k_usage
        if plan.baseline is not None and point.cascade.members == (plan.baseline.member,):
            return plan.baseline.cost.usd_per_1k_usage
        return 1000 * sum(calls * call_usd[model] for model, calls in point.stats.calls.items())

    return tuple(
        Tried(
            name=point.cascade.in_words,
            accuracy=point.stats.accuracy,
            usd_per_1k=usd_per_1k(point),
            is_single=len(point.cascade.members) == 1,
            is_chosen=point.cascade.tiers == chosen.tiers,
            is_certified=point.cascade.tiers in certified_tiers if certified else None,
        )
        for point in sorted(distinct_points, key=usd_per_1k)
    )


def _planned_call_usd(plan: Plan) -> dict[str, float]:
    """Return the cost of a call to each model of a plan, on its instance types and at its batch sizes."""
    call_usd: dict[str, float] = defaultdict(float)
    for placement in plan.placements:
        busy_usd = placement.expected_busy_s * usd_per_busy_s(plan.offer(placement.node_type), placement.billed_share)
        for model, share in placement.cost_shares().items():
            call_usd[model] += placement.traffic * share * (busy_usd + call_fee_usd(plan, placement))
    return call_usd
