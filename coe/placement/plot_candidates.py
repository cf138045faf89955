"""Selects the models and cascades for a plan's plot of cost against accuracy."""

from __future__ import annotations

import math
from collections.abc import Sequence

from coe.types import Cascade, Front, Tried

MAX_CASCADES = 40
"""The maximum number of cascades to plot from the Pareto front. Longer fronts are thinned evenly."""


def candidates_to_plot(front: Front, chosen: Cascade, certified: Sequence[Cascade] = ()) -> tuple[Tried, ...]:
    """Return all single models, the Pareto front and the chosen cascade, cheapest first.

    Args:
        front: The result of the search. If its costs are not in dollars, there is nothing to plot.
        chosen: The plan's cascade.
        certified: The cascades that have a certificate. If empty, no point is marked as certified or uncertified.
    """
    if front.cost_unit != "usd":
        return ()

    step = max(1, math.ceil(len(front.points) / MAX_CASCADES))
    chosen_points = [point for point in (*front.candidates, *front.path) if point.cascade.tiers == chosen.tiers]
    points = (*front.singles, *front.points[::step], *chosen_points)
    distinct_points = {point.cascade.tiers: point for point in points}.values()
    certified_tiers = [cascade.tiers for cascade in certified]

    return tuple(
        Tried(
            name=point.cascade.in_words,
            accuracy=point.stats.accuracy,
            usd_per_1k=point.cost_per_1k,
            is_single=len(point.cascade.members) == 1,
            is_chosen=point.cascade.tiers == chosen.tiers,
            is_certified=point.cascade.tiers in certified_tiers if certified else None,
        )
        for point in sorted(distinct_points, key=lambda point: point.cost_per_1k)
    )
