"""The search for a threshold path: one or two tiers before the reference model, loosened from strict to loose.

A *lineup* is the models and the rules of these tiers. The search chooses only the lineup, by the forecast cost of what
it would certify. The certificate then follows its thresholds until a test fails. That is fixed-sequence testing, which
needs no correction for multiple tests, and it works on samples that are too small to choose thresholds on.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from coe.cascade.candidates import evenly_spaced
from coe.cascade.forecast import PlannedTest, expected_cost
from coe.cascade.open_tiers import FINE_THRESHOLDS, GateLearner, OpenTier, TierScorer
from coe.cascade.prepared import PreparedSample
from coe.types import Cascade, Claim, FloatArray, FrontPoint, IntArray, Tier
from coe.types.label_sets import recall_names
from coe.types.pool import STUDENT
from coe.types.variants import is_variant_of

RULES = ("margin", "both")
"""The rules of a lineup: confidence, and agreement with confidence."""

_COST_FACTOR_PER_MODEL = 0.95
"""The factor by which each additional model must lower the cost, since it needs its own replicas and calls."""
_MAX_COST_SHARE = 0.95
"""Cascades that cost more than this share of the reference model are not worth a test."""
_SHORTLIST_BY_SIZE = {2: 7, 3: 4}
"""The number of best models from which the ensembles of each size are formed."""
_MAX_MIDDLE_TIERS = 4
_MIN_GATE_ROWS = 100
_CERTAIN_SCORE = 3.0
"""The z-score above which a test is taken to pass."""
_MAX_CERTAIN_STEPS = 8
_LOSS_PRICES = np.geomspace(1e4, 1e-3, 70)
"""The prices of a loss, in calls to the reference model, at which two tiers' thresholds are balanced."""


@dataclass(frozen=True)
class _Lineup:
    """Tiers with their path.

    Attributes:
        tiers: One or two tiers.
        steps: The step of each tier in each cascade of the path, of shape (cascades, tiers).
        pass_scores: The z-score of passing for each cascade.
        expected_cost: The expected cost of a query after certification.
    """

    tiers: Sequence[OpenTier]
    steps: IntArray
    pass_scores: FloatArray
    expected_cost: float

    @property
    def penalized_cost(self) -> float:
        return self.expected_cost / _COST_FACTOR_PER_MODEL ** sum(len(tier.tier.members) for tier in self.tiers)


@dataclass(frozen=True)
class ThresholdPath:
    """The cascades of a lineup in the order of their tests, and the expected cost of the cheapest one that passes."""

    points: tuple[FrontPoint, ...] = ()
    expected_cost_per_1k: float = np.inf


def best_threshold_path(
    prepared: PreparedSample,
    claim: Claim,
    test: PlannedTest,
    gates: GateLearner | None = None,
    *,
    is_simple: bool = False,
) -> ThresholdPath:
    """Return the path of the most promising lineup.

    The path is empty if the models return no probabilities, none is cheaper than the reference model, or the sample's
    search space allows none of `RULES`.

    Args:
        prepared: The items to search on.
        claim: The risk that the guarantee bounds.
        test: The certificate's test of that risk.
        gates: Fits learned gates, which are then tried in place of the first tier's margin.
        is_simple: Whether to allow only one model before the reference model.
    """
    if prepared.sample.probs is None:
        return ThresholdPath()

    search = _LineupSearch(prepared, claim, test, gates)
    lineups = search.simple_lineups() if is_simple else search.lineups()
    max_cost_per_1k = _MAX_COST_SHARE * 1000 * prepared.unit_costs()[prepared.reference]

    # The strictest threshold loses nothing, so it suits any limit on the loss. But it also gains nothing.
    if not lineups or (test.epsilon < 0 and 1000 * lineups[0].expected_cost > max_cost_per_1k):
        return ThresholdPath()

    points = [prepared.front_point(cascade, claim) for cascade in search.cascades(lineups[0])]
    useful = tuple(point for point in points if point.missed is None and point.cost_per_1k < max_cost_per_1k)
    return ThresholdPath(useful, 1000 * lineups[0].expected_cost) if useful else ThresholdPath()


class _LineupSearch:
    """The lineups of one sample and guarantee."""

    def __init__(self, prepared: PreparedSample, claim: Claim, test: PlannedTest, gates: GateLearner | None) -> None:
        self._prepared = prepared
        self._test = test
        self._gates = gates
        self._scorer = TierScorer(prepared, claim)
        self._fine_scorer = TierScorer(prepared, claim, FINE_THRESHOLDS)
        self._rules = [rule for rule in RULES if rule in (prepared.space.rules or RULES)]

        self._unit_cost = prepared.unit_costs()
        self._reference_cost = self._unit_cost[prepared.reference]
        cheap = [model for model in prepared.ranked if self._unit_cost[model] < self._reference_cost]
        self._twins = _student_twins(sorted(cheap, key=self._unit_cost.__getitem__))
        self._models = [model for model in cheap if model not in self._twins.values()]

    def simple_lineups(self) -> list[_Lineup]:
        """Return the lineups of one model, the most promising first."""
        models = self._models if "margin" in self._rules else []
        lineups = (self._forecast([self._scorer.score((model,), "margin")]) for model in models)
        return sorted((lineup for lineup in lineups if len(lineup.steps)), key=lambda lineup: lineup.expected_cost)

    def lineups(self) -> list[_Lineup]:
        """Return the lineups, the most promising first."""
        scorer = self._scorer
        singles = [scorer.score((model,), "margin") for model in self._models] if self._rules else []
        singles.sort(key=lambda tier: self._forecast([tier]).expected_cost)

        ensembles = [scorer.score(models, rule) for models in self._ensembles(singles) for rule in self._rules]
        tiers = [tier for tier in (*singles, *ensembles) if tier.tier.rule in self._rules]
        if self._gates is not None and len(self._prepared.sample) >= _MIN_GATE_ROWS:
            gated = [tier for tier in tiers if tier.tier.rule == "margin" and tier.is_loss.any()]
            tiers += [scorer.with_cross_validated_gate(tier, self._gates) for tier in gated]

        lineups = sorted((self._forecast([tier]) for tier in tiers), key=lambda lineup: lineup.penalized_cost)

        # A cheaper model may answer the clearest items before one of the best tiers, or before any single model.
        firsts = [tier for tier in tiers if len(tier.tier.members) == 1]
        middles = dict.fromkeys([*(lineup.tiers[0] for lineup in lineups[:_MAX_MIDDLE_TIERS]), *firsts])
        for first, middle in itertools.product(firsts, middles):
            is_cheaper = first.cost.sum() < middle.cost.sum()
            if is_cheaper and not middle.needs_gate and first.tier.members[0] not in middle.tier.members:
                lineups.append(self._forecast([first, middle]))

        return sorted((lineup for lineup in lineups if len(lineup.steps)), key=lambda lineup: lineup.penalized_cost)

    def _ensembles(self, singles: Sequence[OpenTier]) -> Iterator[tuple[str, ...]]:
        """Yield the combinations of the best single models that together cost less than the reference model."""
        # A model with only one answer is no second opinion.
        ranked = [tier.tier.members[0] for tier in singles]
        ranked = [model for model in ranked if np.ptp(self._prepared.sample.outputs([model]).answers) > 0]

        for size, count in _SHORTLIST_BY_SIZE.items():
            best = ranked[:count]
            for models in itertools.combinations([model for model in self._models if model in best], size):
                is_allowed = size <= self._prepared.space.first_members
                if is_allowed and sum(self._unit_cost[model] for model in models) < self._reference_cost:
                    yield models

    def cascades(self, lineup: _Lineup) -> list[Cascade]:
        """Return a lineup's path. Each cascade with students is followed by its twin in the other precision."""
        first, *middle = lineup.tiers
        if first.needs_gate:
            assert self._gates is not None
            lineup = self._forecast([self._scorer.with_stored_gate(first, self._gates), *middle])
        if self._prepared.space.fine_thresholds:
            lineup = self._forecast(
                [self._fine_scorer.score(tier.tier.members, tier.tier.rule) for tier in lineup.tiers]
            )

        # A few of the steps that are certain to pass are enough.
        certain = int((np.minimum.accumulate(lineup.pass_scores) >= _CERTAIN_SCORE).sum())
        path = []
        for index in (*evenly_spaced(certain, _MAX_CERTAIN_STEPS), *range(certain, len(lineup.steps))):
            tiers = self._tiers_at(lineup, lineup.steps[index])
            path += [tiers, tuple(map(self._twin_of, tiers))]
        return [self._prepared.cascade(tiers) for tiers in dict.fromkeys(path)]

    def _tiers_at(self, lineup: _Lineup, steps: IntArray) -> tuple[Tier, ...]:
        tiers = [tier.at_step(step) for tier, step in zip(lineup.tiers, steps.tolist(), strict=True) if step]
        tiers.append(Tier(members=(self._prepared.reference,)))
        last = next(index for index, tier in enumerate(tiers) if tier.always_answers)
        return tuple(tiers[: last + 1])

    def _twin_of(self, tier: Tier) -> Tier:
        return tier.model_copy(update={"members": tuple(self._twins.get(model, model) for model in tier.members)})

    # --- Forecasts ----------------------------------------------------------------------------------------------------

    def _forecast(self, tiers: Sequence[OpenTier]) -> _Lineup:
        """Trace the path of some tiers, and forecast its certification."""
        cost, loss, gain = self._means_by_steps(tiers)
        steps = _loosening_steps(cost / self._reference_cost, loss)
        if not len(steps):
            return _Lineup(tiers, steps, np.empty(0), np.inf)

        on_path = tuple(steps.T)
        pass_scores = self._pass_scores(tiers, loss[on_path], gain[on_path])

        # Gains can make a looser cascade safer than a stricter one, and testing must start where it is safest.
        start = int(np.minimum(pass_scores, _CERTAIN_SCORE).argmax()) if gain.any() else 0
        cost_after_tests = expected_cost(cost[on_path][start:], pass_scores[start:], self._reference_cost)
        return _Lineup(tiers, steps[start:], pass_scores[start:], cost_after_tests)

    def _means_by_steps(self, tiers: Sequence[OpenTier]) -> tuple[FloatArray, FloatArray, FloatArray]:
        """Return the mean cost, loss and gain for every combination of steps. Each array has one axis per tier."""
        shape = tuple(len(tier.thresholds) + 2 for tier in tiers)
        cell_of_item = np.ravel_multi_index([tier.accepted_from for tier in tiers], shape)

        def escalated_by(count: int, values: FloatArray) -> FloatArray:
            """Return the weighted sum of the values of the items that the first `count` tiers all escalate."""
            sums = np.bincount(cell_of_item, self._scorer.weights * values, int(np.prod(shape))).reshape(shape)
            for axis in range(len(tiers)):
                total = sums.sum(axis=axis, keepdims=True)
                sums = np.delete(total - sums.cumsum(axis=axis), -1, axis=axis) if axis < count else total
            return sums.astype(np.float64)

        (reference_column,) = self._prepared.sample.columns([self._prepared.reference])
        cost = escalated_by(len(tiers), self._prepared.cost[:, reference_column])
        loss = np.zeros_like(cost)
        gain = np.zeros_like(cost)
        for index, tier in enumerate(tiers):
            cost += escalated_by(index, tier.cost)
            loss += escalated_by(index, tier.loss) - escalated_by(index + 1, tier.loss)
            gain += escalated_by(index, tier.gain) - escalated_by(index + 1, tier.gain)
        return cost, loss, gain

    def _pass_scores(self, tiers: Sequence[OpenTier], loss: FloatArray, gain: FloatArray) -> FloatArray:
        """Return the z-score of the hardest test. A class is assumed to have the same share of every step's losses."""
        test = self._test
        scores = test.pass_scores(loss, gain)

        targets = self._prepared.recall_targets
        names = recall_names(self._prepared.sample.classes)
        is_loss = tiers[-1].is_loss
        for name, epsilon in self._prepared.limits.items():
            assert targets is not None
            in_class = targets.labels == names.index(name)
            row_share = max(1, in_class.sum()) / len(in_class)
            loss_share = ((is_loss & in_class).sum() + row_share) / (is_loss.sum() + 1)

            class_test = PlannedTest(epsilon, test.delta, row_share * test.rows, row_share * test.searched_rows)
            scores = np.minimum(scores, class_test.pass_scores(loss * loss_share / row_share, gain))
        return scores


def _loosening_steps(cost: FloatArray, loss: FloatArray) -> IntArray:
    """Return a path through a grid of steps on which no tier ever gets stricter, of shape (cascades, tiers).

    It connects the cells with the lowest sum of cost and priced loss, as the price falls.
    """
    totals = cost.ravel() + _LOSS_PRICES[:, None] * loss.ravel()
    optima = np.column_stack(np.unravel_index(totals.argmin(axis=1), cost.shape))
    corners = np.maximum.accumulate(np.vstack([np.zeros(cost.ndim), optima, np.array(cost.shape) - 1]))

    distances = np.concatenate([[0], np.diff(corners, axis=0).max(axis=1).cumsum()])
    positions = np.arange(1, distances[-1] + 1)
    return np.column_stack([np.interp(positions, distances, column) for column in corners.T]).round().astype(np.int64)


def _student_twins(cheapest_first: Sequence[str]) -> dict[str, str]:
    """Map each student that exists in two precisions from the cheaper one to the other.

    They answer almost alike, so one path tests both. The scheduler can then choose between CPUs and GPUs for each load.
    """
    students = [model for model in cheapest_first if model.startswith(STUDENT)]
    return {
        cheaper: other
        for cheaper, other in itertools.combinations(students, 2)
        if is_variant_of(cheaper, other) or is_variant_of(other, cheaper)
    }
