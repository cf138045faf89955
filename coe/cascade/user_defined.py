"""Cascades that the user wrote in ``coe.yaml``, possibly leaving rules and thresholds open.

A *setting* is one choice for everything that was left open. The settings become the candidates of a `Front`, so
`certify` tests a user-defined cascade like any other.
"""

from __future__ import annotations

import itertools
import math
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from coe.cascade.candidates import (
    by_cost,
    evenly_spaced,
    min_safety_margin,
    ordered_candidates,
    pareto_front,
    passes_all_tests,
)
from coe.cascade.certify import certify_all
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import validate_cascade, with_top_k_of
from coe.cascade.gates import distinct_gates
from coe.cascade.leakage import item_hashes
from coe.cascade.prepared import PreparedSample
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.cascade.search import SPLIT
from coe.cascade.space import Space
from coe.cost.calls import CallCosts
from coe.errors import InvalidInput
from coe.types import Cascade, Front, FrontPoint, Looks, Tier, Workload
from coe.types.tables import PredictionTable

MAX_SETTINGS = 200
"""The size of the grid of thresholds, over all open tiers together."""


@dataclass(frozen=True)
class WrittenTier:
    """A tier as the user wrote it.

    Its ``repr`` is part of the fingerprints of cached results, so the names of the class and its fields must stay.

    Attributes:
        choices: The tier with each rule that may be used.
        is_open: Whether the quorum or threshold is to be searched. If so, those in `choices` are placeholders.
    """

    choices: tuple[Tier, ...]
    is_open: bool = False


class WrittenCascade:
    """A user-defined cascade, with all its settings evaluated on the calibration split.

    Attributes:
        settings: The evaluated settings, cheapest first.
    """

    def __init__(
        self,
        tiers: Sequence[WrittenTier],
        predictions: PredictionTable,
        costs: CallCosts,
        workload: Workload,
        *,
        fine_thresholds: bool = False,
    ) -> None:
        self._is_fine = fine_thresholds
        self._predictions = predictions
        self._workload = workload

        sample = predictions.split(SPLIT)
        if costs.by_item:
            costs = costs.rows(predictions.splits == SPLIT)
        self._prepared = PreparedSample.of(
            sample, costs, workload.reference, Space(), {}, workload.max_class_loss, workload.delta
        )

        single_models = [Cascade(tiers=(Tier(members=(member,)),)) for member in sample.members]
        self._singles = self._evaluate(with_top_k_of(cascade, sample) for cascade in single_models)
        self.settings = self._evaluate(_all_settings(tiers, sample))

    def front(self, epsilon: float) -> Front:
        """Return the front for a risk of at most `epsilon`.

        The user's cascade is a candidate even if it is inaccurate or expensive.
        """
        prepared = self._prepared
        delta = self._workload.delta
        claim = self._workload.claim

        # Prefer settings without collapsed recall, and among these the cheapest that passes on the calibration split.
        eligible = [point for point in self.settings if point.missed is None] or self.settings
        safest = max(eligible, key=lambda point: min_safety_margin(point, claim, epsilon))
        chosen = next((point for point in eligible if passes_all_tests(point, claim, epsilon, delta)), safest)

        candidates: tuple[FrontPoint, ...] = ()
        if chosen.cascade.members != (prepared.reference,):  # the reference model alone needs no test
            candidates = ordered_candidates(eligible, chosen, claim, epsilon, is_fine=self._is_fine) or (safest,)

        member_costs = zip(prepared.sample.members, prepared.cost.T, strict=True)
        return Front(
            reference=prepared.reference,
            epsilon=epsilon,
            delta=delta,
            claim=claim,
            max_class_loss=dict(prepared.limits) or None,
            strata_limits=PairedCounts.from_point(chosen, claim).best_strata_limits(epsilon),
            split=SPLIT,
            items=len(prepared.sample),
            method="written",
            evaluated=len(self._singles) + len(self.settings),
            cost_unit=prepared.costs.unit,
            unit_cost={member: prepared.sample.mean(cost) for member, cost in member_costs},
            cost_source=prepared.costs.source,
            points=pareto_front([*self._singles, *self.settings]),
            singles=self._singles,
            candidates=candidates,
            chosen=chosen,
            verdict=f"{chosen.cascade.in_words}, as written.",
            chosen_on=item_hashes(prepared.raw),
        )

    def certifiable_loss(self, looks: Looks, minimum: float = 0.0, rounding: Rounding = NO_ROUNDING) -> float | None:
        """Find about the smallest `max_accuracy_loss` above the current one with which the next attempt passes.

        Args:
            looks: The attempts so far.
            minimum: The smallest loss to consider.
            rounding: The reruns that the test must cover.

        Returns:
            A multiple of 0.1 points, or None if no loss is large enough, as when the cascade misses a recall target.
        """

        def passes(epsilon: float) -> bool:
            certified = certify_all(self.front(epsilon), self._predictions, looks, rounding)
            return len(certified) > 1  # the reference model alone is always included

        current_per_mille = math.floor(1000 * self._workload.max_accuracy_loss)
        first_per_mille = max(current_per_mille + 1, math.ceil(round(1000 * minimum, 6)))
        larger_losses = [per_mille / 1000 for per_mille in range(first_per_mille, 1000)]

        first_passing = bisect_left(larger_losses, True, key=passes)
        return larger_losses[first_passing] if first_passing < len(larger_losses) else None

    def _evaluate(self, cascades: Iterable[Cascade]) -> tuple[FrontPoint, ...]:
        """Evaluate cascades on the calibration split, and sort them by cost."""
        points = [self._prepared.front_point(cascade, self._workload.claim) for cascade in cascades]
        return tuple(sorted(points, key=by_cost))


def _all_settings(tiers: Sequence[WrittenTier], sample: PredictionTable) -> tuple[Cascade, ...]:
    """Return the cascades that the tiers allow: a single one if nothing is open, or a grid of rules and thresholds."""
    open_tiers = sum(tier.is_open for tier in tiers)
    gates_per_tier = max(2, int(MAX_SETTINGS ** (1 / max(1, open_tiers))))

    options_by_tier = [
        _gate_grid(tiers, index, sample, gates_per_tier) if tier.is_open else tier.choices
        for index, tier in enumerate(tiers)
    ]
    cascades = tuple(with_top_k_of(Cascade(tiers=setting), sample) for setting in itertools.product(*options_by_tier))

    validate_cascade(cascades[0], sample)
    return cascades


def _gate_grid(
    tiers: Sequence[WrittenTier], tier_index: int, sample: PredictionTable, max_gates: int
) -> tuple[Tier, ...]:
    """Return an open tier with each of its rules, and with up to `max_gates` evenly spaced gates for each rule.

    Raises:
        InvalidInput: If none of the rules has a usable gate.
    """
    choices = tiers[tier_index].choices
    cascade_tiers = [tier.choices[0] for tier in tiers]

    grid: list[Tier] = []
    errors = []
    for choice in choices:
        cascade_tiers[tier_index] = choice
        cascade = Cascade(tiers=tuple(cascade_tiers))
        try:
            gates = distinct_gates(with_top_k_of(cascade, sample), tier_index, sample)
        except InvalidInput as error:
            errors.append(error)
        else:
            grid.extend(gates[index] for index in evenly_spaced(len(gates), max_gates))

    if len(errors) == len(choices):
        raise errors[0]
    return tuple(grid)
