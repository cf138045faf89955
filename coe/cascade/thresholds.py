"""The search for cascades of students, which needs only a threshold path and the single models.

Students of one teacher make the same errors, so their votes alone are weak evidence. The rows that are left after their
training are also too few for an exhaustive search.
"""

from __future__ import annotations

from bisect import bisect_left
from functools import cache
from itertools import takewhile

from coe.cascade.candidates import MAIN_SHARE, by_cost, ordered_candidates, pareto_front
from coe.cascade.certify import CERTIFICATION_SPLIT, initial_levels
from coe.cascade.counts import PairedCounts, class_losses, p_value, reference_answers
from coe.cascade.evaluate import route
from coe.cascade.leakage import item_hashes
from coe.cascade.lineups import best_threshold_path
from coe.cascade.open_tiers import GateLearner
from coe.cascade.prepared import PreparedSample
from coe.cascade.search import SPLIT, ClassLimits, class_limits, planned_test
from coe.cascade.space import Space
from coe.cascade.verdict import verdict_in_words
from coe.cost.calls import CallCosts
from coe.types import Cascade, Claim, Front, FrontPoint
from coe.types.seen import FIRST_LOOK
from coe.types.tables import PredictionTable

_CLAIM: Claim = "disagreement"


def threshold_front(
    predictions: PredictionTable,
    costs: CallCosts,
    reference: str,
    epsilon: float,
    delta: float,
    max_class_loss: ClassLimits = None,
    gates: GateLearner | None = None,
    rules: tuple[str, ...] | None = None,
    *,
    fine_thresholds: bool = False,
) -> Front:
    """Choose the best one or two tiers before the reference model, and return the path of their thresholds as a front.

    Args:
        predictions: Every model's outputs. The labels must be the reference model's answers.
        costs: The cost of a call to each model. Per-item costs must align with all rows of `predictions`.
        reference: The name of the reference model.
        epsilon: The largest allowed rate of disagreement with the reference model.
        delta: The allowed probability of a false certificate.
        max_class_loss: The largest allowed drop in recall, as for `coe.search`.
        gates: Fits learned gates. By default, none is tried.
        rules: The deferral rules to allow. The default is all of `coe.cascade.lineups.RULES`.
        fine_thresholds: As in `coe.Space`.
    """
    sample = predictions.split(SPLIT)
    if costs.by_item:
        costs = costs.rows(predictions.splits == SPLIT)
    limits = class_limits(max_class_loss, predictions, may_read_labels=True, delta=delta)
    space = Space(rules=rules, fine_thresholds=fine_thresholds)
    prepared = PreparedSample.of(sample, costs, reference, space, {}, limits, delta)
    unit_cost = prepared.unit_costs()

    test = planned_test(predictions, sample, epsilon, delta)
    path = best_threshold_path(prepared, _CLAIM, test, gates).points

    singles = prepared.single_model_points(_CLAIM)
    reference_point = next(point for point in singles if point.cascade.members == (reference,))
    cheap_singles = [
        point for point in singles if point.cost_per_1k < reference_point.cost_per_1k and point.missed is None
    ]

    # The budget is the number of disagreements that the certificate will allow, scaled to the size of this sample.
    budget = len(sample) * max(0.5, max_disagreements(int(test.rows), epsilon, delta)) / test.rows
    within_budget = [point for point in (*path, *cheap_singles) if _weighted_losses(point) <= budget]
    chosen = min([reference_point, *within_budget], key=by_cost)
    return Front(
        reference=reference,
        epsilon=epsilon,
        delta=delta,
        claim=_CLAIM,
        max_class_loss=limits or None,
        strata_limits=PairedCounts.from_point(chosen, _CLAIM).best_strata_limits(epsilon),
        split=SPLIT,
        items=len(sample),
        method="confidence thresholds",
        evaluated=len(singles) + len(path),
        cost_unit=costs.unit,
        unit_cost=unit_cost,
        cost_source=costs.source,
        points=pareto_front([*singles, *path]),
        singles=singles,
        candidates=ordered_candidates(cheap_singles, chosen, _CLAIM, epsilon),
        path=path,
        path_share=MAIN_SHARE,
        chosen=chosen,
        verdict=verdict_in_words(chosen, reference_point, singles, epsilon, costs.unit, chosen, _CLAIM),
        chosen_on=item_hashes(sample),
    )


def _weighted_losses(point: FrontPoint) -> float:
    counts = PairedCounts.from_point(point, _CLAIM)
    return counts.rate * counts.items if counts.strata else counts.losses


def cascades_with_more_rows(front: Front, predictions: PredictionTable, times: float) -> tuple[Cascade, ...]:
    """Estimate how far `times` as many certification rows would follow a front's path.

    The estimate assumes rows like the current ones, the current limits on recall, and a first attempt.

    Returns:
        The last step that would pass, after that of its twin in the other precision if it has one.
    """
    held_out = predictions.split(CERTIFICATION_SPLIT)
    level = initial_levels(front, FIRST_LOOK * front.delta)[len(front.candidates)]
    reference = reference_answers(held_out, front.reference)

    @cache
    def allowed_losses(rows: int, epsilon: float) -> float:
        return max_disagreements(round(times * rows), epsilon, level) / times

    def passes(cascade: Cascade) -> bool:
        answers = route(cascade, held_out).answer
        classes = class_losses(answers, held_out, front.reference, front.max_class_loss or {})
        keeps_recall = all(each.losses <= allowed_losses(each.items, each.epsilon) for each in classes)
        return keeps_recall and int((answers != reference).sum()) <= allowed_losses(len(held_out), front.epsilon)

    passed = list(takewhile(passes, (point.cascade for point in front.path)))
    return tuple({cascade.members: cascade for cascade in passed[-2:]}.values())


def max_disagreements(rows: int, epsilon: float, delta: float) -> int:
    """Return the most disagreements in `rows` rows with which the certificate passes, or -1 if even 0 would fail."""
    first_failing = bisect_left(range(rows + 1), True, key=lambda count: p_value(count, rows, epsilon) > delta)
    return first_failing - 1
