"""Cascades for a budget: a ladder from cheap to accurate, each with a certified lower bound on its accuracy.

The ladder comes from the calibration split alone. The certification split then bounds every step at
once, with the Bonferroni correction. So the bound of whichever step a budget affords is valid, and another budget,
load or price needs no new test.
"""

from __future__ import annotations

from collections.abc import Sequence

from coe.cascade.candidates import by_cost, pareto_front, spread_along
from coe.cascade.certificates import issue_error_certificate
from coe.cascade.certify import CERTIFICATION_SPLIT, Obstacles, held_out_sample, reference_comparison
from coe.cascade.evaluate import route
from coe.cascade.guarantee import Guarantee, attempt_fingerprint
from coe.cascade.search import SPLIT
from coe.types import Cascade, Front, FrontPoint, Looks
from coe.types.tables import PredictionTable

MAX_STEPS = 20
"""The steps that one set of choices contributes, besides its single models. More steps would loosen every bound."""


def with_ladder(front: Front, choices: Sequence[Sequence[FrontPoint]]) -> Front:
    """Return a front whose candidates are a ladder.

    Args:
        front: The result of a search.
        choices: The sets of cascades to take the steps from.
    """
    steps = {point.cascade.tiers: point for points in choices for point in _steps(points)}
    ladder = tuple(sorted(steps.values(), key=by_cost))
    most_accurate = max(ladder, key=lambda point: point.stats.accuracy)

    verdict = f"{len(ladder)} cascades for different budgets, up to {most_accurate.cascade.in_words}."
    changes = {"candidates": ladder, "path": (), "chosen": most_accurate, "verdict": verdict, "is_for_budget": True}
    return front.model_copy(update=changes)


def _steps(choices: Sequence[FrontPoint]) -> list[FrontPoint]:
    """Return the best single models and evenly spaced points of the Pareto front. A collapsed class excludes one."""
    eligible = [point for point in choices if point.missed is None] or choices
    points = pareto_front(eligible)
    singles = pareto_front([point for point in eligible if len(point.cascade.members) == 1])
    return [*singles, *spread_along(points, MAX_STEPS)]


def bound_all(front: Front, predictions: PredictionTable, looks: Looks | None = None) -> tuple[Cascade, ...]:
    """Certify a lower bound on the accuracy of each candidate of a front.

    Args:
        front: A result of `with_ladder`.
        predictions: The prediction table. Only its certification split is used.
        looks: The earlier attempts on the same rows, which share the front's `delta`.

    Returns:
        The cascades, cheapest first. Their bounds hold together with the front's confidence.
    """
    sample = held_out_sample(front, predictions)
    cascades = [point.cascade for point in front.candidates]

    looks = looks or Looks()
    attempt = attempt_fingerprint(cascades, sample, Guarantee(front.reference, 0.0, "error"))
    level = front.delta * looks.part(attempt) / len(cascades)
    looks = looks.asking(attempt)

    certified = []
    for point in front.candidates:
        cascade = point.cascade
        changes = {
            "certificate": issue_error_certificate(cascade, sample, front.reference, level, front.delta, looks),
            "compared": reference_comparison(front, point, sample, Obstacles()),
            "chosen_on": (*cascade.chosen_on, front.chosen_on),
        }
        certified.append(cascade.model_copy(update=changes))
    return tuple(certified)


def most_accurate_first(cascades: Sequence[Cascade], predictions: PredictionTable) -> tuple[Cascade, ...]:
    """Order cascades by their accuracy on the searched and the certification rows. Ties keep their order.

    The searched rows alone would favor lucky fits. The bounds hold together, so they allow any choice.
    """
    sample = predictions.rows((predictions.splits == SPLIT) | (predictions.splits == CERTIFICATION_SPLIT))

    def error_rate(cascade: Cascade) -> float:
        return round(sample.mean(route(cascade, sample).answer != sample.labels), 12)

    return tuple(sorted(cascades, key=error_rate))
