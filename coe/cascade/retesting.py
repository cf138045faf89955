"""Certification after a change of costs: which searches are tested, and the union of their results.

A certificate says nothing about costs, so it stays valid when they change. A search at the new costs is a further
attempt with a smaller share of delta, and all attempts hold together. It is tested only if it promises a real saving.

That decision reads only the calibration split, and not even which cascades have passed. Otherwise the certification
rows would select the hypotheses and their levels, and the union bound over the attempts would not apply.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

import scipy  # It imports its subpackages on first use.

from coe.cascade.candidates import expected_certified_cost, min_safety_margin
from coe.cascade.certify import initial_levels
from coe.cascade.guarantee import Guarantee, attempt_fingerprint
from coe.types import Cascade, Front, FrontPoint, Looks, Tier
from coe.types.tables import PredictionTable

MIN_SAVING = 0.05
"""The share of the cost per query that a new search must promise to save."""

UnitCosts = Mapping[str, float]
"""The mean cost of a call, by model."""


def attempt_of(front: Front, sample: PredictionTable) -> str:
    """Return the entry in `Looks` for the test of a front on a sample."""
    return attempt_fingerprint([point.cascade for point in tested_points(front)], sample, Guarantee.from_front(front))


def tested_points(front: Front) -> tuple[FrontPoint, ...]:
    """Return the points that the certification of a front tests, in their order."""
    return *front.candidates, *front.path


def fronts_to_certify(
    earlier: Sequence[Front],
    current: Front,
    sample: PredictionTable,
    looks: Looks,
    prices: Sequence[UnitCosts],
    *,
    pays_for_accuracy: bool = False,
) -> tuple[Front, ...]:
    """Return the earlier fronts that have been tested, followed by the current one if it is worth a test.

    Args:
        earlier: Searches of the same predictions for the same guarantee, at other costs.
        current: The search at the current costs.
        sample: The certification rows. They only identify the attempts.
        looks: The attempts on them so far.
        prices: The current costs, such as in small and in full batches. A saving at any of them counts.
        pays_for_accuracy: Whether a plan may prefer a more accurate cascade to the cheapest one.
    """
    tested = {attempt: front for front in earlier if (attempt := attempt_of(front, sample)) in looks.questions}
    attempt = attempt_of(current, sample)
    extended = tested | {attempt: tested.get(attempt, current)}

    def promises_saving(costs: UnitCosts) -> bool:
        if pays_for_accuracy and _has_cheaper_accuracy(current, list(tested.values()), costs):
            return True
        if current.is_for_budget:
            return False

        # The reference model has no gain, so it is no fallback if one is required.
        fallback = 1000 * (costs[current.reference] if current.epsilon > 0 else sum(costs.values()))
        before = _expected_cost(tested, looks, costs, fallback)
        return _expected_cost(extended, looks, costs, fallback) < (1 - MIN_SAVING) * before

    is_worth_test = not tested or attempt in looks.questions or any(map(promises_saving, prices))
    return tuple((extended if is_worth_test else tested).values())


def _expected_cost(fronts: Mapping[str, Front], looks: Looks, costs: UnitCosts, fallback: float) -> float:
    """Forecast the cost of the cheapest cascade that some attempts certify together."""
    points: list[tuple[float, float]] = []
    for attempt, front in fronts.items():
        scores = _pass_scores(front, front.delta * looks.part(attempt))
        points += zip(scores, (point.cost_per_1k for point in repriced_points(front, costs)), strict=True)
    return expected_certified_cost(points, fallback)


def _pass_scores(front: Front, level: float) -> Iterator[float]:
    """Yield the standard errors by which each point passes, at the level that its part of the sequence starts with."""
    for point, initial_level in zip(tested_points(front), initial_levels(front, level), strict=True):
        level = initial_level or level
        yield min_safety_margin(point, front.claim, front.epsilon) + float(scipy.special.ndtri(level))


def _has_cheaper_accuracy(current: Front, tested: Sequence[Front], costs: UnitCosts) -> bool:
    """Return whether a front offers some accuracy for less than all tested ones, beyond half a standard error."""
    known = [point for front in tested for point in repriced_points(front, costs)]

    for point in repriced_points(current, costs):
        accuracy = point.stats.accuracy
        min_accuracy = accuracy - math.sqrt(accuracy * (1 - accuracy) / current.items) / 2
        rivals = (other.cost_per_1k for other in known if other.stats.accuracy >= min_accuracy)
        if point.cost_per_1k < (1 - MIN_SAVING) * min(rivals, default=math.inf):
            return True
    return False


def repriced_points(front: Front, costs: UnitCosts) -> list[FrontPoint]:
    """Return a front's `tested_points` at other costs. Item sizes and shared replicas keep their relative effect."""

    def calls_cost(point: FrontPoint, unit_costs: UnitCosts) -> float:
        return 1000 * sum(calls * unit_costs[member] for member, calls in point.stats.calls.items())

    points = []
    for point in tested_points(front):
        before, after = calls_cost(point, front.unit_cost), calls_cost(point, costs)
        points.append(
            point.model_copy(update={"cost_per_1k": point.cost_per_1k * (after / before) if before else after})
        )
    return points


def united_results(results: Sequence[tuple[Front, Sequence[Cascade]]], current: Front) -> tuple[Cascade, ...]:
    """Return the certified cascades of several fronts as those of one test, at the costs of the current front.

    A cascade that has passed twice keeps its first certificate.
    """
    reference = current.alone

    # The reference model's entry explains a failure, so it comes from a successful test, or else from the latest.
    successful = [(front, passed) for front, passed in results if front.is_for_budget or len(passed) > 1]

    certified: dict[tuple[Tier, ...], Cascade] = {}
    costs = {reference.cascade.tiers: reference.cost_per_1k}
    for front, passed in successful or results[-1:]:
        for point in repriced_points(front, current.unit_cost):
            costs.setdefault(point.cascade.tiers, point.cost_per_1k)

        for cascade in passed:
            if cascade.tiers not in certified:
                certified[cascade.tiers] = _with_costs(cascade, costs[cascade.tiers], reference.cost_per_1k)

    if not current.is_for_budget:
        costs[reference.cascade.tiers] = math.inf
    return tuple(sorted(certified.values(), key=lambda cascade: costs[cascade.tiers]))


def _with_costs(cascade: Cascade, cost_per_1k: float, reference_cost_per_1k: float) -> Cascade:
    assert cascade.compared is not None
    costs = {"cost_per_1k": cost_per_1k, "reference_cost_per_1k": reference_cost_per_1k}
    return cascade.model_copy(update={"compared": cascade.compared.model_copy(update=costs)})
