"""Search for the cheapest cascade at every accuracy.

Three searches run. The exhaustive one (`coe.cascade.exhaustive`) yields the Pareto front of cost and accuracy, and the
candidates for certification. The others yield paths from strict to loose, of which `certify` tests one: the thresholds
of one lineup (`coe.cascade.lineups`), which needs few rows, or cascades with pooled votes (`coe.cascade.path`).

A second path would take statistical power from the first. The lineup search exists because a limit of 1% allows two
errors in 200 rows, where an exhaustive search finds lucky fits. The search that is expected to certify the cheapest
cascade gets most of the error budget. The exhaustive and the pooled one are discounted for luck, more so on fewer rows.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Literal

import numpy as np

from coe.cascade.candidates import (
    LEAD_MARGIN,
    MAIN_SHARE,
    SAFE_MARGIN,
    by_cost,
    evenly_spaced,
    expensive_leaders,
    min_safety_margin,
    most_promising_sequence,
    ordered_candidates,
    pareto_front,
    passes_all_tests,
    path_points_to_test,
)
from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.counts import PairedCounts, can_measure_recall, with_labels_of_claim
from coe.cascade.evaluate import route
from coe.cascade.exhaustive import SearchResult, exhaustive_search
from coe.cascade.forecast import PlannedTest
from coe.cascade.leakage import check_no_leakage, item_hashes
from coe.cascade.lineups import ThresholdPath, best_threshold_path
from coe.cascade.path import pooled_path
from coe.cascade.prepared import PreparedSample
from coe.cascade.rare_classes import automatic_limits, likely_current_model, recall_losses
from coe.cascade.recall import names_with_rows
from coe.cascade.space import Space
from coe.cascade.verdict import oracle_cost, verdict_in_words
from coe.cost.calls import CallCosts, call_costs, constant
from coe.errors import InvalidInput, Problem
from coe.types import BEST, Cascade, Claim, Costs, Front, FrontPoint
from coe.types.label_sets import label_sets
from coe.types.recall_losses import python_warning
from coe.types.tables import PredictionTable

SPLIT = "calibration"
"""The split that is searched by default."""
_MAX_CLASSES_IN_MESSAGE = 8
_TYPICAL_LIMITS = (0.01, 0.02, 0.05)
"""The limits on the loss whose paths are offered to a budget."""
_STEPS_PER_PATH = 5

ClassLimits = float | Mapping[Any, float] | Literal["auto"] | None


def search(
    predictions: PredictionTable,
    costs: Mapping[str, float] | Costs | CallCosts,
    reference: str = BEST,
    max_loss: float = 0.01,
    delta: float = 0.05,
    space: Space | None = None,
    *,
    max_class_loss: ClassLimits = "auto",
    temperatures: Mapping[str, float] | None = None,
    claim: Claim = "excess",
    split: str = SPLIT,
    extra: Sequence[Cascade] = (),
    threads: int = 1,
    progress: Callable[[int, int], None] | None = None,
    allow_expensive: bool = False,
) -> Front:
    """Search for the Pareto front of cascades and single models by cost and accuracy.

    The search also selects and orders the candidates that may replace the reference model. Its figures are estimates:
    pass the result to `coe.certify` for a guarantee.

    Args:
        predictions: Every model's outputs on the same items.
        costs: A mapping from model names to US dollars per call, or a `Costs`. Per-item costs must align with all rows
            of `predictions`, or with the rows of `split`.
        reference: The name of the model to compare with. ``"best"`` selects the most accurate one.
        max_loss: The largest allowed risk, as defined by `claim`; 0.01 is one percentage point. A negative value
            requires a gain: -0.01 asks for one point more accuracy than the reference model has, at any cost.
        delta: The allowed probability of a false certificate. The confidence level is ``1 - delta``.
        space: The cascades to consider, as a `coe.cascade.space.Space`. The default has two tiers.
        max_class_loss: The largest allowed drop in recall relative to the reference model: one number for every class,
            or a mapping from classes to numbers. ``"auto"`` gives each rare class the tightest limit that its rows
            allow, as in a project. None sets no limits.
        temperatures: A mapping from model names to temperatures, for temperature scaling of their probabilities.
        claim: The risk to control. ``"excess"`` is the reference model's accuracy minus the cascade's. ``"loss"`` is
            the fraction of items on which the cascade is wrong and the reference model is correct. ``"disagreement"``
            is the fraction on which their answers differ, and needs no labels.
        split: The split to search on. No other rows are searched.
        extra: Additional cascades to consider, such as those with learned gates. Their gates must have been trained on
            other rows.
        threads: The number of threads for the search.
        progress: A callback that receives the number of first tiers done and their total.
        allow_expensive: Whether to also certify a few cascades that cost more than the reference model and are more
            accurate. That suits a plan in which mistakes have a price.

    Returns:
        A `Front` with the Pareto-optimal cascades, the single models, and the candidates for certification.

    Raises:
        InvalidInput: If a model has no cost, the reference model is unknown, a limit is out of range,
            or an `extra` cascade was trained on the rows being searched.

    Examples:
        >>> costs = {"first": 0.00001, "second": 0.00001, "third": 0.00001, "large": 0.001}
        >>> front = coe.search(coe.open(".").predictions(), costs, reference="large", max_loss=0.01)
        >>> print(front)
        first + ..., then large: $0... per 1,000 queries instead of $1.00 for large alone (...% less)...
    """
    _check_max_loss(max_loss, claim)
    _check_fraction("delta", delta)
    costs = _as_call_costs(costs, predictions)

    sample = predictions.split(split)
    _check_extra_for_leakage(extra, sample)
    if costs.by_item and len(costs.per_call) == len(predictions):
        costs = costs.rows(predictions.splits == split)
    is_reference_named = reference != BEST or BEST in sample.members
    if not is_reference_named:
        reference = most_accurate(sample)

    limits = class_limits(max_class_loss, predictions, can_measure_recall(claim, predictions, reference), delta)
    prepared = PreparedSample.of(sample, costs, reference, space or Space(), temperatures or {}, limits, delta)

    loss_sample = with_labels_of_claim(sample, claim, reference)
    result = _with_extra(_sweep(prepared, loss_sample, claim, threads, progress), extra)

    pooled = _pooled_cascades(loss_sample, prepared, max_loss)
    test = planned_test(predictions, sample, max_loss, delta)
    thresholds = best_threshold_path(prepared, claim, test)
    front = _build_front(prepared, result, pooled, thresholds, test, claim, split, allow_expensive=allow_expensive)
    return _with_recall_warning(front, loss_sample, is_reference_named=is_reference_named)


def _with_recall_warning(front: Front, sample: PredictionTable, *, is_reference_named: bool) -> Front:
    """Add the rare classes that the proposed cascade misses to a front's verdict."""
    current_model = None if is_reference_named else likely_current_model(front.unit_cost)
    limits = front.max_class_loss or {}

    answers = route(front.chosen.cascade, sample).answer
    losses = recall_losses(
        answers, sample, front.reference, current_model=current_model, limited=limits, delta=front.delta
    )

    verdict = f"{front.verdict} {python_warning(losses, front.reference, limits)}".rstrip()
    return front.model_copy(update={"verdict": verdict, "current_model": current_model})


def _sweep(
    prepared: PreparedSample,
    loss_sample: PredictionTable,
    claim: Claim,
    threads: int,
    progress: Callable[[int, int], None] | None,
) -> SearchResult:
    """Run the exhaustive search. The labels of `loss_sample` define the losses of its candidates."""
    result = exhaustive_search(prepared, claim, threads, progress)

    # The sweep counts items and cannot weight them, so it also runs on a resample with the production prevalence.
    if prepared.raw.prevalence:
        resample_result = exhaustive_search(prepared.at_production_prevalence(), claim, threads)
        result = result.union(resample_result, result.method)

    if loss_sample is prepared.raw:
        return result

    relabeled = PreparedSample.of(
        loss_sample, prepared.costs, prepared.reference, prepared.space, prepared.temperatures
    )
    return replace(result, other_candidates=exhaustive_search(relabeled, claim, threads).other_candidates)


def _with_extra(result: SearchResult, extra: Sequence[Cascade]) -> SearchResult:
    if not extra:
        return result

    return replace(
        result,
        accuracy_front=(*result.accuracy_front, *extra),
        evaluated=result.evaluated + len(extra),
        method=f"{result.method}; and {len(extra)} cascades of other origin",
    )


def budget_choices(
    front: Front, predictions: PredictionTable, costs: CallCosts, space: Space | None = None
) -> list[Sequence[FrontPoint]]:
    """Return the cascades that a budget chooses among: a search's Pareto front, and the paths that limits would test.

    Each point of a path is a set of its own, so that no lucky fit displaces it from the ladder.

    Args:
        front: The result of `search`.
        predictions: Its table.
        costs: Its costs. Per-item costs must align with all rows of the table.
        space: Its space.
    """
    sample = predictions.split(front.split)
    costs = costs.rows(predictions.splits == front.split)
    prepared = PreparedSample.of(
        sample, costs, front.reference, space or Space(), {}, front.max_class_loss, front.delta
    )

    choices: list[Sequence[FrontPoint]] = [(*front.points, *front.singles)]
    if front.max_class_loss:  # the Pareto front ignores recall
        choices += [[point] for point in front.candidates]

    for max_loss in _TYPICAL_LIMITS:
        pooled = _pooled_cascades(sample, prepared, max_loss)
        test = planned_test(predictions, sample, max_loss, front.delta)
        paths = (
            path_points_to_test(pooled, partial(prepared.front_point, claim=front.claim), front.claim, max_loss),
            best_threshold_path(prepared, front.claim, test).points,
        )
        for path in paths:
            within_limit = [point for point in path if min_safety_margin(point, front.claim, max_loss) > 0]
            choices += [[within_limit[index]] for index in evenly_spaced(len(within_limit), _STEPS_PER_PATH)]
    return choices


def _pooled_cascades(sample: PredictionTable, prepared: PreparedSample, max_loss: float) -> tuple[Cascade, ...]:
    # The pooled path approaches the reference model, so it has no gain to offer. Outputs for sets are no distribution.
    if max_loss < 0 or label_sets(sample.classes) is not None or prepared.space.requires_agreement:
        return ()
    return pooled_path(sample, prepared.cost, prepared.reference, max_loss, is_fine=prepared.space.fine_thresholds)


def planned_test(predictions: PredictionTable, sample: PredictionTable, epsilon: float, delta: float) -> PlannedTest:
    """Describe the test that follows a search of a sample. Without a certification split, it is as large as that."""
    rows = int((predictions.splits == CERTIFICATION_SPLIT).sum())
    return PlannedTest(epsilon, delta, rows or len(sample), len(sample))


def most_accurate(sample: PredictionTable) -> str:
    """Return the model with the highest accuracy on a sample. Ties go to the model that is listed first."""
    accuracy = np.average(sample.answers == sample.labels[:, None], axis=0, weights=sample.weights)
    return sample.members[int(accuracy.argmax())]


def class_limits(
    max_class_loss: ClassLimits, predictions: PredictionTable, may_read_labels: bool, delta: float
) -> dict[str, float]:
    """Validate `max_class_loss`, and return the largest allowed drop in recall by class name.

    Raises:
        InvalidInput: A class has no rows, a limit is not strictly between 0 and 1, or the claim uses no labels.
    """
    if max_class_loss is None:
        return {}
    if isinstance(max_class_loss, str):
        if max_class_loss != "auto":
            raise InvalidInput(Problem("max_class_loss", "must be a number, a mapping, 'auto' or None", max_class_loss))
        can_limit = may_read_labels and "certification" in predictions.splits
        return automatic_limits(predictions.split("certification"), delta) if can_limit else {}

    classes = names_with_rows(predictions)
    if isinstance(max_class_loss, Mapping):
        limits = {_class_name(label, classes): limit for label, limit in max_class_loss.items()}
    else:
        limits = dict.fromkeys(classes, max_class_loss)

    for name, limit in limits.items():
        if name not in classes:
            ellipsis = "…" if len(classes) > _MAX_CLASSES_IN_MESSAGE else ""
            remedy = f"classes with rows: {', '.join(classes[:_MAX_CLASSES_IN_MESSAGE])}{ellipsis}"
            raise InvalidInput(Problem("max_class_loss", "names a class that has no rows", f"'{name}'", remedy))
        _check_fraction("max_class_loss", limit)

    if not may_read_labels:
        rule = "needs labels, but the claim 'disagreement' does not use labels"
        raise InvalidInput(Problem("max_class_loss", rule, remedy="pass the reference model's answers as the labels"))
    return limits


def _class_name(label: object, classes: Sequence[str]) -> str:
    """Return the name of a class that may be given as its label, such as 1, 1.0 or True."""
    spellings = [str(label)]
    if isinstance(label, int | float | np.number | np.bool_) and float(label).is_integer():
        spellings += [str(label).lower(), str(int(label)), str(float(label))]
    return next((name for name in spellings if name in classes), spellings[0])


def _check_max_loss(max_loss: float, claim: Claim) -> None:
    if claim == "error":
        raise InvalidInput(Problem("claim", "must be 'excess', 'loss' or 'disagreement'", claim))
    if -1 < max_loss < 0 and claim != "excess":
        rule = "is negative, which requires a gain; only the claim 'excess' counts gains"
        raise InvalidInput(Problem("max_loss", rule, f"{max_loss:g}", "use the claim 'excess', which needs labels"))
    if not -1 < max_loss < 0:
        _check_fraction("max_loss", max_loss)


def _check_fraction(name: str, value: float) -> None:
    if not 0 < value < 1:
        raise InvalidInput(Problem(name, "must be strictly between 0 and 1", f"{value:g}"))


def _as_call_costs(costs: Mapping[str, float] | Costs | CallCosts, predictions: PredictionTable) -> CallCosts:
    if isinstance(costs, Costs):
        return call_costs(costs, predictions)
    if isinstance(costs, CallCosts):
        return costs
    return constant(costs, "usd", "as given")


def _check_extra_for_leakage(extra: Sequence[Cascade], sample: PredictionTable) -> None:
    """Raise `InvalidInput` if the gates of an extra cascade were trained on items of the sample."""
    remedy = "retrain the gates of `extra` cascades on other items of these predictions"
    for item_sets in dict.fromkeys(cascade.chosen_on for cascade in extra):
        # If the gates were trained on other items, their thresholds may be chosen on the sample, like all thresholds.
        training_sets = [items for items in item_sets if items != item_hashes(sample)]
        for items in training_sets or item_sets:
            check_no_leakage(items, sample, remedy)


def _build_front(
    prepared: PreparedSample,
    result: SearchResult,
    pooled: Sequence[Cascade],
    thresholds: ThresholdPath,
    test: PlannedTest,
    claim: Claim,
    split: str,
    *,
    allow_expensive: bool,
) -> Front:
    """Evaluate the cascades of all searches, propose one, and order the candidates for certification."""
    epsilon = test.epsilon
    delta = test.delta
    evaluate = partial(prepared.front_point, claim=claim)
    safety_margin = partial(min_safety_margin, claim=claim, epsilon=epsilon)

    singles = prepared.single_model_points(claim)
    accuracy_points = [evaluate(cascade) for cascade in result.accuracy_front]
    other_points = [evaluate(cascade) for cascade in result.other_candidates]
    reference_point = next(point for point in singles if point.cascade.members == (prepared.reference,))

    # A candidate must be cheaper than the reference model or gain accuracy. Its recall must not collapse in any class.
    all_points = (*singles, *accuracy_points, *other_points)
    max_cost = reference_point.cost_per_1k if epsilon > 0 else math.inf
    affordable = sorted((point for point in all_points if point.cost_per_1k < max_cost), key=by_cost)
    eligible = [point for point in affordable if point.missed is None]

    cheapest_passing, chosen = _cheapest_passing(affordable, reference_point, claim, epsilon, delta)
    if epsilon < 0:
        # The costs of similar gains differ widely, so the share of the level for `chosen` must not be wasted.
        chosen = next((point for point in eligible if safety_margin(point) >= LEAD_MARGIN), chosen)
    candidates = ordered_candidates(eligible, chosen, claim, epsilon)

    # The limits of the strata are tuned for the candidate that is most likely to be certified.
    likely_certified = chosen
    if chosen is reference_point:
        likely_certified = max(eligible, key=safety_margin, default=reference_point)

    # One path is always tested. If the candidates promise more, it is their fallback.
    pooled_points = path_points_to_test(pooled, evaluate, claim, epsilon, is_fine=prepared.space.fine_thresholds)
    main_sequence = most_promising_sequence(
        [(safety_margin(point), point.cost_per_1k) for point in candidates],
        [(safety_margin(point), point.cost_per_1k) for point in pooled_points],
        thresholds.expected_cost_per_1k,
        reference_point.cost_per_1k,
        test,
        were_models_selected=len(singles) > 2,
    )
    if epsilon < 0:
        main_sequence = "candidates"  # only they can combine the reference model with others, as most gains require

    path = pooled_points if main_sequence == "pooled" else thresholds.points
    path_share = {"thresholds": MAIN_SHARE, "pooled": None, "candidates": 1 - MAIN_SHARE}[main_sequence]

    if allow_expensive and epsilon > 0:
        leaders = [point for point in all_points if point.missed is None and safety_margin(point) >= SAFE_MARGIN]
        candidates = (*expensive_leaders(leaders, reference_point, claim), *candidates)

    cost_unit = prepared.costs.unit
    return Front(
        reference=prepared.reference,
        epsilon=epsilon,
        delta=delta,
        claim=claim,
        max_class_loss=dict(prepared.limits) or None,
        strata_limits=PairedCounts.from_point(likely_certified, claim).best_strata_limits(epsilon),
        split=split,
        items=len(prepared.sample),
        method=result.method,
        evaluated=len(singles) + result.evaluated,
        cost_unit=cost_unit,
        unit_cost=prepared.unit_costs(),
        cost_source=prepared.costs.source,
        oracle_cost_per_1k=1000 * oracle_cost(prepared.sample, prepared.cost),
        points=pareto_front([*singles, *accuracy_points]),
        singles=singles,
        candidates=candidates,
        path=path,
        path_share=path_share if path else None,
        chosen=chosen,
        verdict=verdict_in_words(chosen, reference_point, singles, epsilon, cost_unit, cheapest_passing, claim),
        chosen_on=item_hashes(prepared.raw),
    )


def _cheapest_passing(
    points: Sequence[FrontPoint], default: FrontPoint, claim: Claim, epsilon: float, delta: float
) -> tuple[FrontPoint, FrontPoint]:
    """Return the first of the points that passes all tests, and the first that also has no collapsed class.

    Args:
        points: The points, cheapest first. The exact tests are slow, so only as many are tested as necessary.
        default: The point to return if there is no such point.
        claim: The risk to control.
        epsilon: The largest allowed risk.
        delta: The significance level of the tests.
    """
    passing = (point for point in points if passes_all_tests(point, claim, epsilon, delta))
    cheapest = next(passing, default)
    if cheapest.missed is None:
        return cheapest, cheapest

    return cheapest, next((point for point in passing if point.missed is None), default)
