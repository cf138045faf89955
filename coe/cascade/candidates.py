"""The selection and ordering of the candidates that `certify` tests.

Everything here uses the calibration split only, which makes the order independent of the certification split. Cascades
are ranked by their *safety margin*: the distance of the observed risk from its limit, in standard errors.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Literal

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.cascade.counts import PairedCounts, class_counts, class_passes, reference_answers
from coe.cascade.forecast import PlannedTest
from coe.cascade.recall import rarest_of_each_row
from coe.cascade.sweep import RecallTargets
from coe.types import Cascade, Claim, Front, FrontPoint
from coe.types.label_sets import recall_names
from coe.types.pool import STUDENT
from coe.types.tables import PredictionTable

MAX_CANDIDATES = 12
"""The number of evenly spaced candidates that certification tests. They share its level."""

_MAX_PATH_POINTS = 20
"""The number of points of the pooled path that certification tests."""

SAFE_MARGIN = 4.0
"""The safety margin beyond which a cascade is hardly more likely to be certified."""

_MAX_LEADERS = 4
LEAD_MARGIN = 3.0
"""The standard errors by which a gain must exceed its limit to be likely to pass, despite `_SELECTION_BIAS`."""

_CERTAIN_MARGIN = 7.0
"""A cascade with at least this safety margin is practically certain to pass."""

_PLAUSIBLE_MARGIN = 1.0
"""A cascade with less than this safety margin is unlikely to pass."""

_HOPELESS_MARGIN = -3.0
"""A cascade with less than this safety margin passes on fewer than one sample in a thousand."""

_SELECTION_BIAS = 1.0
"""The standard errors by which the best of billions of cascades look safer than they are."""

_FIT_BIAS_ROWS = 3000
"""The sample size at which fitted thresholds and weights add a bias of one standard error. Fewer rows add more."""

MAIN_SHARE = 0.9
"""The share of the level for the more promising of the candidates and the threshold path."""

_PATH_SHARE_WITH_STUDENT = 0.75

_MARGIN_DEVIATION = 2**0.5
"""The standard deviation of the difference between a cascade's margins on two samples, each with an error of 1."""


def min_safety_margin(point: FrontPoint, claim: Claim, epsilon: float) -> float:
    """Return the smallest of a point's safety margins: the overall one, and those of its recall targets."""
    margins = [PairedCounts.from_point(point, claim).safety_margin(epsilon)]
    margins += [class_counts(loss).safety_margin(loss.epsilon) for loss in point.classes if loss.items]
    return min(margins)


def passes_all_tests(point: FrontPoint, claim: Claim, epsilon: float, delta: float) -> bool:
    """Return whether a point would pass the certificate's tests on the items that were searched."""
    counts = PairedCounts.from_point(point, claim)
    counts = counts.with_limits(counts.best_strata_limits(epsilon))
    return counts.passes(epsilon, delta) and all(class_passes(loss, delta) for loss in point.classes)


def recall_targets(
    sample: PredictionTable, reference: str, class_limits: Mapping[str, float], delta: float
) -> RecallTargets | None:
    """Convert limits on recall to the number of rows of each class that a cascade must answer correctly.

    There are up to three levels of strictness. The loosest allows as many losses against the reference model as the
    certificate's test would on this sample, the next half as many, and the strictest none.

    The rows of labels overlap, so each counts toward its rarest limited label, and its whole set must be correct. This
    only proposes candidates; the certificate tests each label on all of its rows.

    Returns:
        None if there are no limits.
    """
    if not class_limits:
        return None

    names = recall_names(sample.classes)
    class_of_row = rarest_of_each_row(sample, class_limits)
    classes = max(len(names), int(class_of_row.max()) + 1)

    is_reference_correct = reference_answers(sample, reference) == sample.labels
    reference_correct = np.bincount(class_of_row[is_reference_correct], minlength=classes)
    rows = np.bincount(class_of_row, minlength=classes)

    min_correct = np.zeros((3, classes), dtype=np.int64)
    for name, epsilon in class_limits.items():
        label = names.index(name)
        max_losses = _max_passing_losses(int(rows[label]), epsilon, delta)
        min_correct[:, label] = reference_correct[label] - np.array([max_losses, max_losses // 2, 0])

    return RecallTargets(class_of_row, np.unique(min_correct, axis=0))


def _max_passing_losses(rows: int, epsilon: float, delta: float) -> int:
    """Return the most losses with which a class of this size passes its test, or 0 if it cannot pass."""
    losses = 0
    while rows and PairedCounts("excess", losses + 1, 0, rows).passes(epsilon, delta):
        losses += 1
    return losses


def ordered_candidates(
    points: Sequence[FrontPoint], preferred: FrontPoint, claim: Claim, epsilon: float, *, is_fine: bool = False
) -> tuple[FrontPoint, ...]:
    """Select the candidates for certification, ordered from safest to cheapest.

    A point qualifies if its safety margin is positive and it is cheaper than all safer points. A long list is thinned
    evenly, but keeps the `preferred` point. With `is_fine`, for the thresholds of one cascade, the list is not thinned,
    and continues as long as a point could pass on a lucky sample.
    """
    with_margins = [(point, min_safety_margin(point, claim, epsilon)) for point in points]
    with_margins.sort(key=lambda pair: -pair[1])

    min_margin = _HOPELESS_MARGIN if is_fine else 0.0
    ordered: list[FrontPoint] = []
    for point, margin in with_margins:
        if margin > min_margin and (not ordered or point.cost_per_1k < ordered[-1].cost_per_1k):
            ordered.append(point)

    kept = evenly_spaced(len(ordered), len(ordered) if is_fine else MAX_CANDIDATES)
    return tuple(point for index, point in enumerate(ordered) if index in kept or point is preferred)


def with_cpu_student(front: Front) -> Front:
    """Also test the safest student that costs more per call than the reference model, if it is likely to pass.

    A call is cheapest on a busy GPU. But a low load leaves that GPU idle, and a quantized copy on a small CPU node then
    rents less.
    """

    def margin(point: FrontPoint) -> float:
        return min_safety_margin(point, front.claim, front.epsilon)

    students = [point for point in front.singles if point.cascade.members[0].startswith(STUDENT)]
    untested = [
        point for point in students if point.cost_per_1k >= front.alone.cost_per_1k and point not in front.candidates
    ]
    safest = max(untested, key=margin, default=None)
    if safest is None or safest.missed is not None or margin(safest) < _PLAUSIBLE_MARGIN:
        return front

    # If the candidates hold most of the level, a failure at their start would waste it.
    if front.candidates and not (front.path and front.path_share == MAIN_SHARE):
        return front.model_copy(update={"candidates": (*front.candidates, safest)})
    return front.model_copy(update={"candidates": (safest, *front.candidates), "path_share": _PATH_SHARE_WITH_STUDENT})


def expensive_leaders(points: Sequence[FrontPoint], reference: FrontPoint, claim: Claim) -> tuple[FrontPoint, ...]:
    """Select a few points that cost more than the reference model and are clearly more accurate, the best first.

    They are nearly certain to pass a test that allows a loss, so they take almost nothing from later candidates.
    """
    leaders = [
        point
        for point in pareto_front(points)
        if point.cost_per_1k >= reference.cost_per_1k
        and PairedCounts.from_point(point, claim).safety_margin(0.0) >= LEAD_MARGIN
    ]
    leaders.reverse()
    return tuple(leaders[index] for index in evenly_spaced(len(leaders), _MAX_LEADERS))


def path_points_to_test(
    path: Sequence[Cascade],
    evaluate: Callable[[Cascade], FrontPoint],
    claim: Claim,
    epsilon: float,
    *,
    is_fine: bool = False,
) -> tuple[FrontPoint, ...]:
    """Select the stretch of the pooled path in which testing will probably stop.

    Earlier points would almost certainly pass, and later ones fail.

    Args:
        path: The cascades, from safest to cheapest.
        evaluate: Evaluates a cascade on the calibration split. It is called for only a few of them.
        claim: The risk that `epsilon` bounds.
        epsilon: The largest allowed risk.
        is_fine: Whether to keep every step, and to continue as long as one could pass on a lucky sample.
    """

    @cache
    def point_at(index: int) -> FrontPoint:
        return evaluate(path[index])

    def margin(point: FrontPoint) -> float:
        return min_safety_margin(point, claim, epsilon)

    def first_index_below(limit: float) -> int:
        return bisect_left(range(len(path)), True, key=lambda index: margin(point_at(index)) < limit)

    start = max(first_index_below(_CERTAIN_MARGIN) - 1, 0)
    end = first_index_below(_HOPELESS_MARGIN if is_fine else _PLAUSIBLE_MARGIN)
    if start >= end:
        return ()

    # Walk from the cheap end, and keep a point only if it is both more expensive and safer than the last one kept.
    kept: list[FrontPoint] = []
    for offset in reversed(evenly_spaced(end - start, len(path) if is_fine else _MAX_PATH_POINTS)):
        point = point_at(start + offset)
        has_collapsed_recall = point.missed is not None
        if has_collapsed_recall:
            continue
        if not kept or (point.cost_per_1k > kept[-1].cost_per_1k and margin(point) > margin(kept[-1])):
            kept.append(point)

    return tuple(reversed(kept))


def most_promising_sequence(
    candidates: Sequence[tuple[float, float]],
    pooled: Sequence[tuple[float, float]],
    thresholds_cost: float,
    reference_cost: float,
    test: PlannedTest,
    *,
    were_models_selected: bool = True,
) -> Literal["thresholds", "pooled", "candidates"]:
    """Return the sequence that is expected to yield the cheapest certified cascade. It gets most of the level.

    Args:
        candidates: The safety margin and the cost of each candidate of the exhaustive search.
        pooled: The same for each point of the pooled path.
        thresholds_cost: The expected cost of the threshold path.
        reference_cost: The cost if nothing passes.
        test: The certificate's test.
        were_models_selected: Whether the search chose among several combinations of models. If it chose only a gate,
            as the pooled path does, its candidates look no safer than that path's.
    """

    def expected_cost(points: Sequence[tuple[float, float]], bias: float) -> float:
        scored = [(margin - bias + scipy.special.ndtri(test.delta), cost) for margin, cost in points]
        return expected_certified_cost(scored, reference_cost)

    selection_bias = _SELECTION_BIAS if were_models_selected else 0.0
    fit_bias = (_FIT_BIAS_ROWS / test.searched_rows) ** 0.5
    fitted_cost = min(expected_cost(candidates, selection_bias + fit_bias), expected_cost(pooled, fit_bias))
    if thresholds_cost < fitted_cost:
        return "thresholds"
    return "pooled" if expected_cost(pooled, 0.0) < expected_cost(candidates, selection_bias) else "candidates"


def expected_certified_cost(points: Sequence[tuple[float, float]], reference_cost: float) -> float:
    """Return the expected cost of the cheapest point that passes on new rows, in the normal approximation.

    Each point is a pair: the part of its safety margin beyond what its test requires, and its cost. If a point passes,
    all safer ones are assumed to pass too.
    """
    expected_cost = reference_cost
    lowest_cost = reference_cost
    for margin, cost in sorted(points, reverse=True):
        if cost < lowest_cost:
            pass_probability = float(scipy.special.ndtr(margin / _MARGIN_DEVIATION))
            expected_cost -= (lowest_cost - cost) * pass_probability
            lowest_cost = cost

    return expected_cost


def evenly_spaced(length: int, max_count: int) -> list[int]:
    """Return up to `max_count` evenly spaced indices into a sequence of this length, including both ends."""
    positions = np.linspace(0, length - 1, min(length, max_count))
    return sorted({round(position) for position in positions.tolist()})


def spread_along(front: Sequence[FrontPoint], max_count: int) -> list[FrontPoint]:
    """Return up to `max_count` points of a Pareto front at even distances along its curve, including both ends.

    Accuracy and the logarithm of cost count alike, each relative to its range.
    """
    smallest_cost = min((point.cost_per_1k for point in front if point.cost_per_1k), default=1.0)
    curve = np.array([(np.log(max(point.cost_per_1k, smallest_cost)), point.stats.accuracy) for point in front])
    extent = np.maximum(np.ptp(curve, axis=0), 1e-12)
    distance = np.concatenate([[0.0], np.linalg.norm(np.diff(curve, axis=0) / extent, axis=1).cumsum()])

    targets = np.linspace(0.0, distance[-1], max_count)
    nearest = np.abs(distance[:, np.newaxis] - targets).argmin(axis=0)
    return [front[index] for index in np.unique(nearest)]


def pareto_front(points: Sequence[FrontPoint]) -> tuple[FrontPoint, ...]:
    """Return the points that are more accurate than all cheaper ones, cheapest first."""
    front: list[FrontPoint] = []
    for point in sorted(points, key=by_cost):
        if not front or point.stats.accuracy > front[-1].stats.accuracy:
            front.append(point)
    return tuple(front)


def by_cost(point: FrontPoint) -> tuple[float, float, int]:
    """Return a sort key: cheapest first, then most accurate, then fewest tiers."""
    return point.cost_per_1k, -point.stats.accuracy, len(point.cascade.tiers)
