"""The certification procedure: Learn then Test (Angelopoulos et al. 2021, arXiv 2110.01052).

Each candidate has the null hypothesis that its risk against the reference model exceeds epsilon. Three steps keep the
probability of any false certificate below delta:

1. The leakage check rejects items on which the candidates were selected (`coe.cascade.leakage`).
2. Alpha spending divides delta among the attempts on the same labels (`Looks`).
3. The fallback procedure divides the level of one attempt among the candidates. Their order and their initial levels
   were fixed on the calibration split.

`coe.cascade.rounding` lets a test cover lower precisions.
`coe.cascade.guarantee` tests a single cascade, `coe.cascade.sample_size` computes how much data is missing, and
`coe.cascade.certificates` issues and verifies the certificates.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from coe.cascade.candidates import MAX_CANDIDATES, evenly_spaced
from coe.cascade.certificates import issue_certificate
from coe.cascade.counts import PairedCounts, reference_answers, with_labels_of_claim
from coe.cascade.duplicates import check_duplicates
from coe.cascade.evaluate import collapsed_class, route, routing_stats
from coe.cascade.guarantee import Guarantee, Outcome, attempt_fingerprint
from coe.cascade.leakage import check_no_leakage
from coe.cascade.rare_classes import recall_losses
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.cascade.sample_size import additional_groups, additional_labels, group_shortfall, scarce_classes
from coe.errors import InvalidInput, Problem
from coe.types import Cascade, Front, FrontPoint, Looks, ReferenceComparison, Tier
from coe.types.cascades import FewGroups, PassedOver, ScarceClass
from coe.types.tables import PredictionTable

CERTIFICATION_SPLIT = "certification"

POOLED_PATH_SHARE = 0.75
"""The share of the level for the pooled path, if the front has one.

The candidates of the exhaustive search get the rest. They have fewer models, so they may need fewer nodes.
"""

FIRST_CANDIDATE_SHARE = 0.7
"""The share of the candidates' level for the safest one, which is tested first.

The search's preferred candidate gets the rest, so that it can pass even if an earlier one fails.
"""

_MAX_PATH_PROPOSALS = 4


@dataclass(frozen=True)
class _TestedPoint:
    """A point of the front with the outcome of its test."""

    point: FrontPoint
    outcome: Outcome


@dataclass(frozen=True)
class _Tests:
    """The outcomes of one attempt: for the reference model alone, and for the candidates in their order."""

    reference: Outcome
    candidates: Sequence[Outcome]
    rounding: Rounding
    """The reruns that they cover."""

    @property
    def has_passed(self) -> bool:
        """Whether any candidate has passed."""
        return any(outcome.passed for outcome in self.candidates)


@dataclass(frozen=True)
class Obstacles:
    """The reasons why no cheaper cascade was certified, as in the fields of `ReferenceComparison`."""

    few_groups: FewGroups | None = None
    scarce: tuple[ScarceClass, ...] = ()
    new_labels: int | None = None
    passed_over: PassedOver | None = None


def certify(front: Front, predictions: PredictionTable, looks: Looks | None = None) -> Cascade:
    """Certify the cheapest cascade of a search result on the certification split.

    The procedure is Learn then Test. Each candidate has the null hypothesis that its risk (the `claim` of `coe.search`)
    exceeds `max_loss`. Candidates are tested in an order fixed on the calibration split, with the fallback procedure, a
    generalization of fixed-sequence testing that controls the family-wise error rate at `delta`. The test depends on
    the claim:

    - ``excess``: an exact paired test with the Berger-Boos correction.
    - ``loss`` and ``disagreement``: an exact binomial test.
    - Any claim on grouped rows: a test by betting, in which only the groups are assumed to be independent.

    Recall targets are added by an intersection-union test, so they need no further correction. A cascade with less than
    half of the reference model's recall on some class is skipped, whatever its overall accuracy.

    Args:
        front: The result of `coe.search`.
        predictions: The prediction table. Only its certification split is tested. These items must be drawn
            independently from the distribution of future queries, and must not have been used for training or search.
        looks: The `looks` of the previous certificate, if the project's labels were used for one before. Repeated tests
            then share `delta` (alpha spending).

    Returns:
        The cheapest cascade that passed, with its `certificate`, or the reference model alone if none passed. The
        cascade's `compared` attribute holds the comparison with the reference model, and `explain()` describes it.

    Raises:
        InvalidInput: If the certification split is empty or contains items that the search used, or if duplicates
            could change the verdict and `sample` does not say whether they count.

    Examples:
        >>> predictions = coe.open(".").predictions()
        >>> costs = {"first": 0.00001, "second": 0.00001, "third": 0.00001, "large": 0.001}
        >>> cascade = coe.certify(coe.search(predictions, costs, reference="large"), predictions)
        >>> print(cascade.certificate)
        At most 1.00% less accurate than large, with 95% confidence: ...
    """
    remedy = "pass sample='traffic' with the rows if they are real requests, or else sample='distinct'"
    check_duplicates(front, predictions, "sample", remedy)
    return certify_all(front, predictions, looks)[0]


def certify_all(
    front: Front, predictions: PredictionTable, looks: Looks | None = None, rounding: Rounding = NO_ROUNDING
) -> tuple[Cascade, ...]:
    """Certify every cascade of a search result that the certification split supports.

    All certificates hold simultaneously with the front's confidence, so the caller may choose among them, for example
    by the price of their nodes. The arguments are those of `certify`. A project adds `rounding`: its models' outputs in
    half precision and on GPUs, which the certificates then cover.

    Returns:
        The cascades that passed, cheapest first, followed by the reference model alone. If the front requires a gain,
        the reference model's certificate has the epsilon 0.
    """
    if front.is_for_budget:
        remedy = "take the project's `cascades()`, or search with a `max_loss`"
        raise InvalidInput(Problem("front", "was searched for a budget, so it has no limit to test", remedy=remedy))

    sample = held_out_sample(front, predictions)
    guarantee = Guarantee.from_front(front)
    points = (*front.candidates, *front.path)
    cascades = [point.cascade for point in points]

    # Alpha spending: this attempt gets a share of delta. Repeating an identical attempt gets the same share.
    looks = looks or Looks()
    attempt = attempt_fingerprint(cascades, sample, guarantee)
    level = front.delta * looks.part(attempt)
    levels = initial_levels(front, level)

    # If even a cascade without any loss would fail, nothing is tested and none of delta is spent.
    lossless = guarantee.reference_outcome(sample, level)
    few_groups = group_shortfall(front, lossless, predictions, max(levels, default=level))
    scarce: tuple[ScarceClass, ...] = ()
    if levels and few_groups is None:
        scarce = scarce_classes(guarantee, predictions, sample, max(levels))

    # Multiple testing: the fallback procedure controls the family-wise error rate at `level`.
    testable = [] if few_groups or scarce else cascades
    if testable:
        looks = looks.asking(attempt)

    # The reference model in half precision borrows the next attempt's level, and spends it only if it fails.
    next_level = front.delta * looks.part_after(attempt)
    half_reference = _test_half_reference(front, sample, next_level, rounding)
    if half_reference is not None and not half_reference.passed:
        looks = looks.asking(attempt_fingerprint([], sample, guarantee))

    tests = _run_tests(front, testable, sample, level, rounding, half_reference)
    outcomes = tests.candidates
    passed = [_TestedPoint(point, outcome) for point, outcome in zip(points, outcomes, strict=False) if outcome.passed]

    # Any subset of the passed cascades keeps the guarantee.
    proposals = [*_worth_proposing(front, passed), _TestedPoint(front.alone, tests.reference)]

    new_labels = None
    if outcomes and not passed:
        main_test = outcomes[levels.index(max(levels)) if front.path_share else 0]
        new_labels = additional_labels(main_test, guarantee, FIRST_CANDIDATE_SHARE * front.delta, looks)
    passed_over = _rejected_for_collapsed_recall(front, passed, sample, below_cost=proposals[0].point.cost_per_1k)
    obstacles = Obstacles(few_groups, scarce, new_labels, passed_over)

    return tuple(_certified_cascade(front, proposal, sample, looks, obstacles, tests) for proposal in proposals)


def _offers_half_reference(front: Front, rounding: Rounding) -> bool:
    return may_serve_reference_alone(front) and bool(rounding.precisions([front.reference]))


def _test_half_reference(front: Front, sample: PredictionTable, level: float, rounding: Rounding) -> Outcome | None:
    """Test the reference model alone in half precision. Return None if that is no option, or the rows are too few."""
    if not _offers_half_reference(front, rounding):
        return None

    guarantee = Guarantee.from_front(front)
    if not guarantee.test(reference_answers(sample, front.reference), sample, level).passed:
        return None
    return guarantee.test(rounding.reliable_answers(front.alone.cascade, sample), sample, level)


def _run_tests(
    front: Front,
    cascades: Sequence[Cascade],
    sample: PredictionTable,
    level: float,
    rounding: Rounding,
    half_reference: Outcome | None,
) -> _Tests:
    """Test the cascades with their rounding, or else in the models' own precisions. All tests share one level.

    The order is fixed: each candidate without its rounding, and then with it. The second test is never easier, so the
    first matters only where a sequence ends. If any candidate would pass without half precision, one still does.
    """
    guarantee = Guarantee.from_front(front)
    levels = initial_levels(front, level)
    lossless = guarantee.reference_outcome(sample, level)
    own = rounding.without_half_precision()

    has_half_precision = any(run.precision for run in rounding.reruns)
    lacks_rows = half_reference is None and _offers_half_reference(front, rounding)
    if lacks_rows or not has_half_precision:
        return _Tests(lossless, fallback_procedure(cascades, sample, guarantee, levels, own), own)

    outcomes = fallback_procedure(cascades, sample, guarantee, levels, rounding)
    rounded = _Tests(half_reference or lossless, outcomes, rounding)
    if rounded.reference.passed and rounded.has_passed:
        return rounded

    own_outcomes = [
        guarantee.test(own.reliable_answers(cascade, sample), sample, outcome.level)
        for cascade, outcome in zip(cascades, outcomes, strict=False)
    ]
    unrounded = _Tests(lossless, own_outcomes, own)

    is_only_reference_rounded = may_serve_reference_alone(front) and rounded.reference.passed
    return rounded if is_only_reference_rounded and not unrounded.has_passed else unrounded


def may_serve_reference_alone(front: Front) -> bool:
    """Return whether the reference model alone is an option. It is none if a gain or another cascade is required."""
    return front.epsilon >= 0 and not (front.method == "written" and front.candidates)


def initial_levels(front: Front, level: float) -> list[float]:
    """Divide a significance level among the candidates of a front, followed by the points of its path.

    The fallback procedure tests each cascade at its initial level or above, whether or not its predecessor passed.
    """
    path_levels = [0.0] * len(front.path)
    if front.path:
        path_levels[0] = (front.path_share or POOLED_PATH_SHARE) * level if front.candidates else level
        level -= path_levels[0]

    candidate_levels = [0.0] * len(front.candidates)
    if front.candidates:
        preferred = front.candidates.index(front.chosen) if front.chosen in front.candidates else 0
        candidate_levels[0] = FIRST_CANDIDATE_SHARE * level
        candidate_levels[preferred] += level - candidate_levels[0]

    # The simple cascades get half of the smaller share, so that the most promising sequence loses no power.
    if front.simple_candidates:
        smaller = min(filter(any, (candidate_levels, path_levels)), key=sum)
        smaller[:] = [share / 2 for share in smaller]
        candidate_levels[-front.simple_candidates] = sum(smaller)

    return [*candidate_levels, *path_levels]


def fallback_procedure(
    cascades: Sequence[Cascade],
    sample: PredictionTable,
    guarantee: Guarantee,
    levels: Sequence[float],
    rounding: Rounding = NO_ROUNDING,
) -> list[Outcome]:
    """Test cascades in order, controlling the family-wise error rate at the sum of `levels` (Wiens 2003).

    Each cascade is tested at its initial level, plus the level of its predecessor's test if that one passed. With the
    whole level on the first cascade, this is fixed-sequence testing.

    Returns:
        The outcomes in order. The list ends early if no level is left for the remaining cascades.
    """
    outcomes = []
    inherited_level = 0.0
    for index, cascade in enumerate(cascades):
        level = inherited_level + levels[index]
        if level == 0 and not any(levels[index:]):
            break

        outcome = guarantee.test(rounding.reliable_answers(cascade, sample), sample, level)
        outcomes.append(outcome)
        inherited_level = level if outcome.passed else 0.0

    return outcomes


def held_out_sample(front: Front, predictions: PredictionTable) -> PredictionTable:
    """Return the certification split, after checking that no cascade of the front was selected on its items."""
    if front.chosen_on is None:
        rule = "does not record which items its search used"
        remedy = "search again: coe.search(predictions, front.unit_cost, front.reference)"
        raise InvalidInput(Problem("front", rule, remedy=remedy))

    sample = predictions.split(CERTIFICATION_SPLIT)

    selection_sets = [front.chosen_on]
    for point in (*front.candidates, *front.path):
        selection_sets.extend(point.cascade.chosen_on)
    for selection_items in dict.fromkeys(selection_sets):
        check_no_leakage(selection_items, sample)

    return sample


def _worth_proposing(front: Front, passed: Sequence[_TestedPoint]) -> list[_TestedPoint]:
    """Return the passed cascades that the planner should consider, cheapest first."""
    # The pooled path can begin with the reference model alone, which the caller adds anyway.
    reference_tiers = front.alone.cascade.tiers
    eligible = [
        tested
        for tested in passed
        if not tested.outcome.has_collapsed_recall and tested.point.cascade.tiers != reference_tiers
    ]

    # Points of the path with the same models differ little. A few, from the safest to the cheapest, are enough
    # to spend spare capacity on accuracy.
    path = {point.cascade.tiers for point in front.path}
    on_path: dict[tuple[str, ...], list[tuple[Tier, ...]]] = {}
    for cascade in (tested.point.cascade for tested in eligible):
        if cascade.tiers in path:
            on_path.setdefault(cascade.members, []).append(cascade.tiers)

    kept = {steps[index] for steps in on_path.values() for index in evenly_spaced(len(steps), _MAX_PATH_PROPOSALS)}
    skipped = path - kept
    eligible = [tested for tested in eligible if tested.point.cascade.tiers not in skipped]

    # The same holds for the fine thresholds of a written cascade. Its preferred one adds to the usual number.
    if front.method == "written":
        eligible = [eligible[index] for index in evenly_spaced(len(eligible), MAX_CANDIDATES + 1)]

    return sorted(eligible, key=lambda tested: tested.point.cost_per_1k)


def _rejected_for_collapsed_recall(
    front: Front, passed: Sequence[_TestedPoint], sample: PredictionTable, below_cost: float
) -> PassedOver | None:
    """Return the cheapest cascade below a cost that is accurate enough on the sample, but has collapsed recall."""
    # Collapsed recall may have shown in the search already, or only now on the certification split.
    suspects = [tested.point for tested in passed if tested.outcome.has_collapsed_recall]
    suspects += [point for point in (*front.singles, *front.points) if point.missed is not None]

    for point in sorted(suspects, key=lambda point: point.cost_per_1k):
        if point.cost_per_1k >= below_cost:
            break

        answer = route(point.cascade, sample).answer
        collapsed = collapsed_class(answer, sample, front.reference)
        counts = PairedCounts.from_answers(answer, sample, front.reference, front.claim, front.strata_limits)
        if collapsed is not None and counts.passes(front.epsilon, front.delta):
            return PassedOver(cascade=point.cascade.in_words, missed=collapsed, reference=front.reference)

    return None


def _certified_cascade(
    front: Front, tested: _TestedPoint, sample: PredictionTable, looks: Looks, obstacles: Obstacles, tests: _Tests
) -> Cascade:
    """Return a tested cascade with its certificate and its comparison with the reference model."""
    cascade = tested.point.cascade
    new_groups = additional_groups(tested.outcome.counts, obstacles.new_labels)
    compared = reference_comparison(front, tested.point, sample, obstacles).model_copy(
        update={"new_groups": new_groups}
    )

    is_untested = tested.point is front.alone and not may_serve_reference_alone(front)
    rounding = NO_ROUNDING if is_untested else tests.rounding
    guarantee = Guarantee.from_front(front)
    certificate = issue_certificate(cascade, sample, guarantee, tested.outcome, front.delta, looks, rounding)
    chosen_on = (*cascade.chosen_on, front.chosen_on)

    return cascade.model_copy(update={"certificate": certificate, "compared": compared, "chosen_on": chosen_on})


def reference_comparison(
    front: Front, point: FrontPoint, sample: PredictionTable, obstacles: Obstacles
) -> ReferenceComparison:
    """Compare a point of a front with the reference model: in cost on the searched items, in accuracy on a sample."""
    cascade = point.cascade
    routing = route(cascade, sample)
    stats = routing_stats(cascade, routing, sample)

    losses = recall_losses(
        routing.answer,
        with_labels_of_claim(sample, front.claim, front.reference),
        front.reference,
        current_model=front.current_model if front.current_model in sample.members else None,
        limited=front.max_class_loss or (),
        delta=front.delta,
    )

    is_reference_correct = reference_answers(sample, front.reference) == sample.labels
    reference_accuracy = min(1.0, sample.mean(is_reference_correct))  # rounded weights can add up to more than 1
    uses_labels = front.claim != "disagreement"

    return ReferenceComparison(
        reference=front.reference,
        accuracy=stats.accuracy if uses_labels else None,
        reference_accuracy=reference_accuracy if uses_labels else None,
        answered_early=1 - stats.accepted[-1],
        cost_per_1k=point.cost_per_1k,
        reference_cost_per_1k=front.alone.cost_per_1k,
        cost_unit=front.cost_unit,
        new_labels=obstacles.new_labels,
        passed_over=obstacles.passed_over,
        scarce=obstacles.scarce,
        few_groups=obstacles.few_groups,
        required_gain=-front.epsilon if front.epsilon < 0 else None,
        recall_losses=losses,
    )
