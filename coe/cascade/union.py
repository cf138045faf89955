"""The union of two searches that priced the models differently, to be certified in one test.

Kernel launches hide a small model's advantage in small batches, but the load must not decide which cascades are tested.
The search therefore runs at two batch sizes.
"""

from __future__ import annotations

import math

from coe.cascade.candidates import MAIN_SHARE, SAFE_MARGIN, evenly_spaced, min_safety_margin
from coe.types import Front, FrontPoint

_MAX_ADDED = 8


def united_front(first: Front, second: Front) -> Front:
    """Return a front with candidates for every combination of models that either search proposes.

    Other thresholds of the same models add little, but would make every test stricter. So a front that has all
    combinations, with thresholds about as safe, is returned unchanged, and `first` is preferred. Otherwise `second` is
    extended, at its own prices.

    Both fronts must have the same reference model, guarantee and searched items. The result then depends on those items
    alone, so the certificate stays valid.
    """
    missing = _missing_in(second, first)

    # Of the same threshold path, the second search has more steps that are cheaper than the reference model.
    has_same_path = not missing and first.path_share == second.path_share == MAIN_SHARE
    if not has_same_path and not _missing_in(first, second):
        return first
    if not missing:
        return second

    def safety_margin(point: FrontPoint) -> float:
        return min_safety_margin(point, second.claim, second.epsilon)

    missing.sort(key=safety_margin, reverse=True)
    added = [at_costs_of(missing[index], second) for index in sorted(evenly_spaced(len(missing), _MAX_ADDED))]
    candidates = sorted((*second.candidates, *added), key=safety_margin, reverse=True)
    return second.model_copy(update={"candidates": tuple(candidates), "evaluated": first.evaluated + second.evaluated})


def _missing_in(front: Front, other: Front) -> list[FrontPoint]:
    """Return the proposals of another front that are clearly safer than all that a front has with the same models."""

    def margin(point: FrontPoint) -> float:
        return min(SAFE_MARGIN, min_safety_margin(point, front.claim, front.epsilon))

    safest = {_models(front.alone): SAFE_MARGIN}
    for point in (*front.candidates, *front.path):
        safest[_models(point)] = max(margin(point), safest.get(_models(point), -math.inf))

    proposals = (*other.candidates, *other.path)
    return [point for point in proposals if margin(point) > 1 + safest.get(_models(point), -math.inf)]


def _models(point: FrontPoint) -> tuple[frozenset[str], ...]:
    return tuple(frozenset(tier.members) for tier in point.cascade.tiers)


def at_costs_of(point: FrontPoint, front: Front) -> FrontPoint:
    """Return a point of another search with its cost at a front's unit costs."""
    cost = sum(calls * front.unit_cost[member] for member, calls in point.stats.calls.items())
    return point.model_copy(update={"cost_per_1k": 1000 * cost})
