"""Cascades for a budget: a ladder from cheap to accurate, each with a certified lower bound on its accuracy.

The ladder comes from the calibration split alone. The certification split then bounds every step at
once, with the Bonferroni correction. So the bound of whichever step a budget affords is valid, and another budget,
load or price needs no new test.

With limits on recall, the bounds and the tests of recall share the level. Rare classes have few rows, so their tests
get most of it, and run from the safest step to the riskiest with the fallback procedure.

Bounding only the chosen cascade would be tighter, but every new amount or price would then spend error budget.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

from coe.cascade.candidates import by_cost, pareto_front, spread_along
from coe.cascade.certificates import issue_error_certificate, with_recall_limits
from coe.cascade.certify import (
    CERTIFICATION_SPLIT,
    Obstacles,
    fallback_procedure,
    held_out_sample,
    reference_comparison,
)
from coe.cascade.counts import class_counts
from coe.cascade.evaluate import route
from coe.cascade.guarantee import Guarantee, Outcome, attempt_fingerprint
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.cascade.sample_size import scarce_classes
from coe.cascade.search import SPLIT
from coe.types import Cascade, Front, FrontPoint, Looks, Tier
from coe.types.tables import PredictionTable

MAX_STEPS = 20
"""The steps that one set of choices contributes, besides its single models. More steps would loosen every bound."""
_BOUNDS_SHARE = 0.15
"""The share of the level for the bounds, if recall is limited. As much again is spread over all tests of recall."""


def with_ladder(front: Front, choices: Sequence[Sequence[FrontPoint]]) -> Front:
    """Return a front whose candidates are a ladder.

    Args:
        front: The result of a search.
        choices: The sets of cascades to take the steps from.
    """
    steps = {point.cascade.tiers: point for points in choices for point in _steps(points)}
    if front.max_class_loss:  # every other step may fail its test
        steps[front.alone.cascade.tiers] = front.alone

    ladder = tuple(sorted(steps.values(), key=by_cost))
    most_accurate = max(ladder, key=lambda point: point.stats.accuracy)

    verdict = f"{len(ladder)} cascades for different budgets, up to {most_accurate.cascade.in_words}."
    changes = {"candidates": ladder, "path": (), "chosen": most_accurate, "verdict": verdict, "is_for_budget": True}
    return front.model_copy(update=changes)


def _steps(choices: Sequence[FrontPoint]) -> list[FrontPoint]:
    """Return the best single models and evenly spaced points of the Pareto front. A collapsed class excludes one."""
    eligible = [point for point in choices if point.missed is None and _recall_margin(point) > 0] or choices
    points = pareto_front(eligible)
    singles = pareto_front([point for point in eligible if len(point.cascade.members) == 1])
    safest = [max(eligible, key=_recall_margin)] if eligible[0].classes else []
    return [*singles, *spread_along(points, MAX_STEPS), *safest]


def _recall_margin(point: FrontPoint) -> float:
    """Return the smallest safety margin of a point's limits on recall, or infinity without any."""
    return min(
        (class_counts(loss).safety_margin(loss.epsilon) for loss in point.classes if loss.items), default=math.inf
    )


def bound_all(
    front: Front, predictions: PredictionTable, looks: Looks | None = None, rounding: Rounding = NO_ROUNDING
) -> tuple[Cascade, ...]:
    """Certify a lower bound on the accuracy of each candidate of a front.

    Args:
        front: A result of `with_ladder`.
        predictions: The prediction table. Only its certification split is used.
        looks: The earlier attempts on the same rows, which share the front's `delta`.
        rounding: The reruns that the bounds cover. Limits on recall rule out half precision, because the last resort
            of their tests is the reference model as it is.

    Returns:
        The cascades that meet the front's limits on recall, cheapest first. All their claims hold together.
    """
    sample = held_out_sample(front, predictions)
    cascades = [point.cascade for point in front.candidates]

    guarantee = Guarantee.from_front(front)
    if guarantee.class_limits:
        rounding = rounding.without_half_precision()

    looks = looks or Looks()
    attempt = attempt_fingerprint(cascades, sample, guarantee)
    level = front.delta * looks.part(attempt)
    looks = looks.asking(attempt)

    bound_level = level * (_BOUNDS_SHARE if guarantee.class_limits else 1.0) / len(cascades)
    obstacles = Obstacles(scarce=scarce_classes(guarantee, predictions, sample, (1 - 2 * _BOUNDS_SHARE) * level))
    outcomes = _test_recall(front, sample, guarantee, level, rounding) if guarantee.class_limits else {}

    certified = []
    for point in front.candidates:
        cascade = point.cascade
        outcome = outcomes.get(cascade.tiers)
        if outcome is not None and not outcome.passed:
            continue

        certificate = issue_error_certificate(
            cascade, sample, front.reference, bound_level, front.delta, looks, rounding
        )
        changes = {
            "certificate": certificate if outcome is None else with_recall_limits(certificate, cascade, outcome),
            "compared": reference_comparison(front, point, sample, obstacles),
            "chosen_on": (*cascade.chosen_on, front.chosen_on),
        }
        certified.append(cascade.model_copy(update=changes))
    return tuple(certified)


def _test_recall(
    front: Front, sample: PredictionTable, guarantee: Guarantee, level: float, rounding: Rounding
) -> dict[tuple[Tier, ...], Outcome]:
    """Test the limits on recall of every step. The reference model alone meets them without a test."""
    points = sorted(front.candidates, key=lambda point: (_recall_margin(point), point.cost_per_1k), reverse=True)
    cascades = [point.cascade for point in points if point.cascade.members != (front.reference,)]

    levels = [_BOUNDS_SHARE * level / len(points)] * len(points)
    levels[0] += (1 - 2 * _BOUNDS_SHARE) * level
    outcomes = fallback_procedure(cascades, sample, replace(guarantee, epsilon=1.0), levels, rounding)

    untested = dict.fromkeys((point.cascade.tiers for point in points), guarantee.reference_outcome(sample, level))
    return untested | {cascade.tiers: outcome for cascade, outcome in zip(cascades, outcomes, strict=True)}


def most_accurate_first(cascades: Sequence[Cascade], predictions: PredictionTable) -> tuple[Cascade, ...]:
    """Order cascades by their accuracy on the searched and the certification rows. Ties keep their order.

    The searched rows alone would favor lucky fits. The bounds hold together, so they allow any choice.
    """
    sample = predictions.rows((predictions.splits == SPLIT) | (predictions.splits == CERTIFICATION_SPLIT))

    def error_rate(cascade: Cascade) -> float:
        return round(sample.mean(route(cascade, sample).answer != sample.labels), 12)

    return tuple(sorted(cascades, key=error_rate))
