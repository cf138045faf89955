"""Candidates with one model before the reference model, which the search would prune for the cost of their calls.

More models make a query cheaper, but each needs its own replicas, and each tier takes a part of the latency SLO. At a
low load or under a tight SLO, a simple cascade can therefore have the cheapest fleet, or the only one. Neither load nor
SLO may decide what is tested, so the best simple cascade is always among the candidates.
"""

from __future__ import annotations

from coe.cascade.candidates import evenly_spaced, min_safety_margin
from coe.cascade.lineups import best_threshold_path
from coe.cascade.prepared import PreparedSample
from coe.cascade.search import planned_test
from coe.cascade.space import Space
from coe.cascade.union import at_costs_of
from coe.cost.calls import CallCosts
from coe.types import Front
from coe.types.tables import PredictionTable

_MAX_POINTS = 6
_MIN_MARGIN = 2.0
"""The safety margin below which a point will hardly pass with its small share of the level."""


def with_simple_path(front: Front, predictions: PredictionTable, costs: CallCosts, space: Space) -> Front:
    """Add a few thresholds of the best simple cascade to a front, unless its path is one.

    Args:
        front: The result of a search. It needs candidates and a path, one of which gives up some of its level.
        predictions: Its table, of which only the searched split is read.
        costs: The costs by which the model is chosen. Per-item costs must align with all rows of the table.
        space: The search's space.
    """
    if front.epsilon < 0 or not front.candidates or all(len(point.cascade.members) <= 2 for point in front.path):
        return front
    return with_best_single_tier(front, predictions, costs, space)


def with_best_single_tier(front: Front, predictions: PredictionTable, costs: CallCosts, space: Space) -> Front:
    """Like `with_simple_path`, for any front with a path. The table may have only some of the searched models."""
    sample = predictions.split(front.split)
    costs = costs.rows(predictions.splits == front.split)
    prepared = PreparedSample.of(sample, costs, front.reference, space, {}, front.max_class_loss, front.delta)
    test = planned_test(predictions, sample, front.epsilon, front.delta)
    path = best_threshold_path(prepared, front.claim, test, is_simple=True).points

    known = {point.cascade.tiers for point in (*front.candidates, *front.path)}
    points = [
        at_costs_of(point, front)
        for point in path
        if point.cascade.tiers not in known and min_safety_margin(point, front.claim, front.epsilon) >= _MIN_MARGIN
    ]

    # The strictest thresholds save little.
    points = points[len(points) // 3 :]
    added = [points[index] for index in evenly_spaced(len(points), _MAX_POINTS)]
    return front.model_copy(update={"candidates": (*front.candidates, *added), "simple_candidates": len(added)})
