"""The search for cascades of students: confidence thresholds before the reference model, for the claim `disagreement`.

Students of one teacher make the same errors, so their agreement is weak evidence; their margins are better. The search
chooses only the models and their order. Their thresholds form a path from strict to loose, which the certificate
follows until a test fails. The order is fixed on other rows, so this is fixed-sequence testing, which needs no
correction for multiple tests.

Given a `GateLearner`, the search also tries a learned gate in place of the first tier's margin. Gates are fitted on the
search's rows and compared by cross-validation, so the certificate's rows remain unseen.
"""

from __future__ import annotations

import itertools
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

import numpy as np

from coe.cascade.calibrate import midpoint_thresholds
from coe.cascade.candidates import by_cost, evenly_spaced, pareto_front
from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.counts import p_value, reference_answers
from coe.cascade.evaluate import route, with_top_k_of
from coe.cascade.leakage import item_hashes
from coe.cascade.prepared import PreparedSample
from coe.cascade.rules import Rule, Scored, margin, rule
from coe.cascade.search import SPLIT, class_limits
from coe.cascade.space import Space
from coe.cascade.verdict import verdict_in_words
from coe.cost.calls import CallCosts
from coe.types import BoolArray, Cascade, Claim, FloatArray, Front, Tier
from coe.types.tables import Outputs, PredictionTable

_CLAIM: Claim = "disagreement"
_MAX_THRESHOLDS = 60
"""The maximum number of one tier's thresholds on the path."""
_BUDGET_FACTORS = (0.5, 1.0, 1.5, 2.0)
"""Costs are averaged over these multiples of the disagreement budget, since one threshold on few rows is noisy."""
_MIDDLE_SHARE = 0.25
"""The share of the disagreement budget that a middle tier may use."""
_COST_FACTOR_PER_MODEL = 0.9
"""The factor by which each additional model must lower the cost, since it needs its own replicas and calls."""
_GATE_FOLDS = 5
_MIN_GATE_ROWS = 100


class GateLearner(Protocol):
    """Fits a deferral rule to a tier's outputs and to whether its answers agree with the reference model."""

    def fit(self, outputs: Outputs, agrees: BoolArray) -> Rule:
        """Return the rule."""

    def fit_and_store(self, outputs: Outputs, agrees: BoolArray) -> str:
        """Make the rule available to `coe.cascade.rules.rule`, and return its name."""


def threshold_front(
    predictions: PredictionTable,
    costs: CallCosts,
    reference: str,
    epsilon: float,
    delta: float,
    max_class_loss: float | Mapping[str, float] | None = None,
    gates: GateLearner | None = None,
) -> Front:
    """Choose the best one or two tiers before the reference model, and return the path of their thresholds as a front.

    Args:
        predictions: Every model's outputs. The labels must be the reference model's answers.
        costs: The cost of a call to each model. Per-item costs must align with all rows of `predictions`.
        reference: The name of the reference model.
        epsilon: The largest allowed rate of disagreement with the reference model.
        delta: The allowed probability of a false certificate.
        max_class_loss: The largest allowed drop in recall, as for `coe.search`.
        gates: Fits learned gates. By default, tiers use only their margin.
    """
    sample = predictions.split(SPLIT)
    if costs.by_item:
        costs = costs.rows(predictions.splits == SPLIT)
    limits = class_limits(max_class_loss, predictions, may_read_labels=True)
    prepared = PreparedSample.of(sample, costs, reference, Space(), {}, limits, delta)
    unit_cost = prepared.unit_costs()

    # The budget is the number of disagreements that the certificate will allow, scaled to the size of this sample.
    num_held_out = int((predictions.splits == CERTIFICATION_SPLIT).sum())
    held_out_budget = max(0.5, max_disagreements(num_held_out, epsilon, delta))
    budget = len(sample) * held_out_budget / max(1, num_held_out)

    layouts = list(_layouts(sample, reference, unit_cost, gates))
    path = []
    if layouts:
        best_layout = min(layouts, key=lambda layout: _penalized_cost(layout, budget, unit_cost[reference]))
        first, *middle = best_layout
        if gates is not None and first.is_gated:
            first = first.with_stored_gate(gates, sample)
        for cascade in _threshold_path((first, *middle), budget, reference):
            path.append(prepared.front_point(with_top_k_of(cascade, sample), _CLAIM))

    singles = prepared.single_model_points(_CLAIM)
    reference_point = next(point for point in singles if point.cascade.members == (reference,))
    within_budget = [point for point in path if (point.losses or 0) <= budget]
    chosen = min([reference_point, *within_budget], key=by_cost)
    return Front(
        reference=reference,
        epsilon=epsilon,
        delta=delta,
        claim=_CLAIM,
        max_class_loss=limits or None,
        split=SPLIT,
        items=len(sample),
        method="confidence thresholds",
        evaluated=len(singles) + len(layouts) + len(path),
        cost_unit=costs.unit,
        unit_cost=unit_cost,
        cost_source=costs.source,
        points=pareto_front([*singles, *path]),
        singles=singles,
        candidates=(),
        path=tuple(path),
        chosen=chosen,
        verdict=verdict_in_words(chosen, reference_point, singles, epsilon, costs.unit, chosen, _CLAIM),
        chosen_on=item_hashes(sample),
    )


def cost_with_more_rows(front: Front, predictions: PredictionTable, times: int) -> float:
    """Estimate the cost that `times` as many held-out rows would certify, as a share of the reference model's cost.

    The estimate assumes the current students and rows like the current ones. It ignores limits on recall.
    """
    held_out = predictions.split(CERTIFICATION_SPLIT)
    budget = max_disagreements(times * len(held_out), front.epsilon, front.delta) / times
    reference = reference_answers(held_out, front.reference)

    lowest_cost = front.alone.cost_per_1k
    for point in front.path:
        disagreements = (route(point.cascade, held_out).answer != reference).sum()
        if disagreements > budget:
            break
        lowest_cost = min(lowest_cost, point.cost_per_1k)

    return lowest_cost / front.alone.cost_per_1k


def max_disagreements(rows: int, epsilon: float, delta: float) -> int:
    """Return the most disagreements in `rows` rows with which the certificate passes, or -1 if even 0 would fail."""
    first_failing = bisect_left(range(rows + 1), True, key=lambda count: p_value(count, rows, epsilon) > delta)
    return first_failing - 1


@dataclass(frozen=True, eq=False)
class _OpenTier:
    """A tier whose threshold is still open, scored on a sample.

    Attributes:
        members: The tier's models.
        cost: The mean cost of calling them.
        scores: The rule's score on each item, or 0 if there is no answer.
        disagrees: A mask of the items on which the tier's answer differs from the reference model's.
        rule_name: The deferral rule. It is empty for a gate that has only been cross-validated.
    """

    members: tuple[str, ...]
    cost: float
    scores: FloatArray
    disagrees: BoolArray
    rule_name: str

    @classmethod
    def with_margin(
        cls, members: tuple[str, ...], sample: PredictionTable, reference: str, unit_cost: Mapping[str, float]
    ) -> _OpenTier:
        """Score a tier with the rule `margin`."""
        scored = margin(sample.outputs(members))
        cost = sum(unit_cost[member] for member in members)
        disagrees = scored.answer != reference_answers(sample, reference)
        return cls(members, cost, _acceptable_scores(scored), disagrees, "margin")

    @property
    def is_gated(self) -> bool:
        return self.rule_name != "margin"

    def with_cross_validated_gate(self, gates: GateLearner, sample: PredictionTable) -> _OpenTier:
        """Score each item with a gate that was fitted on the other folds."""
        outputs = sample.outputs(self.members)
        scores = np.zeros(len(sample))
        for fold in range(_GATE_FOLDS):
            is_held_out = np.arange(len(sample)) % _GATE_FOLDS == fold
            gate = gates.fit(outputs.rows(~is_held_out), ~self.disagrees[~is_held_out])
            scores[is_held_out] = _acceptable_scores(gate(outputs.rows(is_held_out)))
        return replace(self, scores=scores, rule_name="")

    def with_stored_gate(self, gates: GateLearner, sample: PredictionTable) -> _OpenTier:
        """Score the items with the gate that will be served, which is fitted on all of them."""
        outputs = sample.outputs(self.members)
        name = gates.fit_and_store(outputs, ~self.disagrees)
        return replace(self, scores=_acceptable_scores(rule(name)(outputs)), rule_name=name)

    def accepted_within(self, budget: float) -> BoolArray:
        """Return a mask of as many of the most confident items as possible, with at most `budget` disagreements."""
        disagreeing_scores = np.sort(self.scores[self.disagrees])[::-1]
        cutoff = disagreeing_scores[int(budget)] if len(disagreeing_scores) > budget else 0.0
        return self.scores > cutoff

    def strict_to_loose(self, min_threshold: float = 0.0) -> list[Tier]:
        """Return the tier with up to `_MAX_THRESHOLDS` thresholds, in descending order."""
        thresholds = [threshold for threshold in midpoint_thresholds(self.scores) if threshold >= min_threshold]
        return [
            Tier(members=self.members, rule=self.rule_name, threshold=thresholds[index])
            for index in evenly_spaced(len(thresholds), _MAX_THRESHOLDS)
        ]


_Layout = Sequence[_OpenTier]
"""The tiers before the reference model: a first tier, and optionally a middle tier."""


def _acceptable_scores(scored: Scored) -> FloatArray:
    return np.where(scored.answer >= 0, scored.score, 0.0)


def _layouts(
    sample: PredictionTable, reference: str, unit_cost: Mapping[str, float], gates: GateLearner | None
) -> Iterator[_Layout]:
    """Yield every first tier of one or two cheap models, alone and before each model that costs more than it."""
    if sample.probs is None:
        return

    cheap = [member for member in sample.members if unit_cost[member] < unit_cost[reference]]
    singles = [_OpenTier.with_margin((member,), sample, reference, unit_cost) for member in cheap]
    pairs = [_OpenTier.with_margin(pair, sample, reference, unit_cost) for pair in itertools.combinations(cheap, 2)]

    first_tiers = [*singles, *pairs]
    if gates is not None and len(sample) >= _MIN_GATE_ROWS:
        first_tiers += [tier.with_cross_validated_gate(gates, sample) for tier in first_tiers if tier.disagrees.any()]

    for first in first_tiers:
        yield (first,)
        for middle in singles:
            if middle.cost > first.cost:
                yield first, middle


def _penalized_cost(layout: _Layout, budget: float, reference_cost: float) -> float:
    """Return the criterion by which layouts are compared: the cost around the budget, with a penalty per model."""
    costs = [_mean_cost(layout, factor * budget, reference_cost) for factor in _BUDGET_FACTORS]
    num_models = sum(len(tier.members) for tier in layout)
    return float(np.mean(costs)) / _COST_FACTOR_PER_MODEL**num_models


def _mean_cost(layout: _Layout, budget: float, reference_cost: float) -> float:
    """Return the mean cost of a query if the tiers together may disagree on `budget` items."""
    shares = [1.0] if len(layout) == 1 else [1 - _MIDDLE_SHARE, _MIDDLE_SHARE]
    unanswered = np.ones(len(layout[0].scores), dtype=np.bool_)

    cost = 0.0
    for tier, share in zip(layout, shares, strict=True):
        cost += tier.cost * unanswered.mean()
        unanswered &= ~tier.accepted_within(share * budget)
    return cost + reference_cost * float(unanswered.mean())


def _threshold_path(layout: _Layout, budget: float, reference: str) -> list[Cascade]:
    """Return the cascades of a layout from strict to loose.

    A middle tier is loosened first, without the first tier, until it has used its share of the budget. It then keeps
    that threshold while the first tier is loosened.
    """
    later_tiers: tuple[Tier, ...] = (Tier(members=(reference,)),)
    path = []

    if len(layout) > 1:
        middle = layout[1]
        accepted_scores = middle.scores[middle.accepted_within(_MIDDLE_SHARE * budget)]
        middle_tiers = middle.strict_to_loose(min_threshold=float(accepted_scores.min(initial=1.0)))
        path += [Cascade(tiers=(tier, *later_tiers)) for tier in middle_tiers]
        later_tiers = (*middle_tiers[-1:], *later_tiers)

    path += [Cascade(tiers=(tier, *later_tiers)) for tier in layout[0].strict_to_loose()]
    return path
