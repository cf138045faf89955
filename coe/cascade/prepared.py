"""A sample with its costs and reference model, on which searches score tiers and evaluate cascades."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

import numpy as np

from coe.cascade.candidates import by_cost, recall_targets
from coe.cascade.correctness import correct_by_score, correct_by_vote
from coe.cascade.counts import PairedCounts, can_measure_recall, class_losses, reference_answers
from coe.cascade.evaluate import collapsed_class, route, routing_stats, why_always_accepts, with_top_k_of
from coe.cascade.gates import with_bar
from coe.cascade.probabilities import with_temperatures
from coe.cascade.rules import Scored, rule_of
from coe.cascade.space import Space, last_tier_rule
from coe.cascade.sweep import Bits, Head, RecallTargets, gates_between
from coe.cost.calls import CallCosts
from coe.errors import InvalidInput, Problem
from coe.types import BoolArray, Cascade, Claim, FloatArray, FrontPoint, Tier
from coe.types.tables import PredictionTable

_RULES_WITHOUT_PROBABILITIES = ("vote", "vote_entropy", "similarity")


@dataclass(frozen=True)
class PreparedSample:
    """The items to search on, with everything about them that a search needs repeatedly.

    Attributes:
        raw: The predictions as they were recorded.
        sample: The predictions with the temperatures applied, as every tier reads them.
        temperatures: The temperature of each model that has one.
        costs: The cost of a call to each model, with its unit and source.
        reference: The name of the reference model.
        space: The cascades to consider.
        ranked: The models to search over, the most accurate first.
        cost: The cost of each call, shape (items, models), with the models in the table's order.
        reference_correct: 1 for each item on which the reference model is correct.
        limits: The largest allowed drop in recall, for each class that has such a guarantee.
        recall_targets: The same limits as numbers of correct answers, or None if there are none.
    """

    raw: PredictionTable
    sample: PredictionTable
    temperatures: Mapping[str, float]
    costs: CallCosts
    reference: str
    space: Space
    ranked: tuple[str, ...]
    cost: FloatArray
    reference_correct: Bits
    limits: Mapping[str, float]
    recall_targets: RecallTargets | None

    @classmethod
    def of(
        cls,
        raw: PredictionTable,
        costs: CallCosts,
        reference: str,
        space: Space,
        temperatures: Mapping[str, float],
        limits: Mapping[str, float] | None = None,
        delta: float = 0.05,
    ) -> Self:
        """Prepare the items of `raw`. Per-item costs must align with them.

        Raises:
            InvalidInput: A rule of `space` needs probabilities that the table lacks, the reference model is unknown, or
                a model has no cost.
        """
        limits = limits or {}
        sample = table_with_temperatures(raw, temperatures)

        needs_probabilities = any(rule not in _RULES_WITHOUT_PROBABILITIES for rule in space.rules or ())
        if needs_probabilities and sample.probs is None:
            raise InvalidInput(Problem("rules", "these predictions contain no probabilities", remedy="use rule 'vote'"))

        reference_correct = reference_answers(sample, reference) == sample.labels
        accuracy = (sample.answers == sample.labels[:, None]).mean(axis=0)
        ranked = sorted(sample.members, key=lambda member: -accuracy[sample.members.index(member)])
        return cls(
            raw=raw,
            sample=sample,
            temperatures=temperatures,
            costs=costs,
            reference=reference,
            space=space,
            ranked=tuple(ranked),
            cost=np.ascontiguousarray(costs.of(sample.members, len(sample))),
            reference_correct=reference_correct.astype(np.uint8),
            limits=limits,
            recall_targets=recall_targets(sample, reference, limits, delta),
        )

    def at_production_prevalence(self) -> Self:
        """Return a resample in which each class is as frequent as in production. It has no recall limits."""
        positions, resample = self.raw.as_in_service()
        costs = self.costs.rows(positions) if self.costs.by_item else self.costs
        return self.of(resample, costs, self.reference, self.space, self.temperatures)

    # --- Evaluating cascades ---

    def cascade(self, tiers: tuple[Tier, ...]) -> Cascade:
        """Return a cascade of these tiers that reads outputs as this sample does: same top k, same temperatures."""
        members = {member for tier in tiers for member in tier.members}
        temperatures = {member: value for member, value in self.temperatures.items() if member in members}
        return with_top_k_of(Cascade(tiers=tiers, temperatures=temperatures), self.sample)

    def front_point(self, cascade: Cascade, claim: Claim) -> FrontPoint:
        """Evaluate a cascade through `route`, and return its cost, statistics and losses."""
        routing = route(cascade, self.raw)
        counts = PairedCounts.from_answers(routing.answer, self.raw, self.reference, claim)

        call_cost = self.cost[:, self.sample.columns(cascade.members)]
        item_cost = (call_cost * routing.asked).sum(axis=1)
        for number, tier in enumerate(cascade.tiers):
            if saved := self.costs.saved_in(tier):
                item_cost -= saved * (routing.tier >= number)

        collapsed = None
        if can_measure_recall(claim, self.raw, self.reference):
            collapsed = collapsed_class(routing.answer, self.raw, self.reference)

        return FrontPoint(
            cascade=cascade,
            stats=routing_stats(cascade, routing, self.sample),
            cost_per_1k=1000 * self.sample.mean(item_cost),
            losses=counts.losses,
            gains=counts.gains,
            missed=collapsed,
            classes=class_losses(routing.answer, self.raw, self.reference, self.limits),
            strata=counts.strata,
            groups=counts.groups,
        )

    def single_model_points(self, claim: Claim) -> tuple[FrontPoint, ...]:
        """Evaluate every model alone, and return the results, cheapest first."""
        points = []
        for member in self.sample.members:
            cascade = Cascade(tiers=(Tier(members=(member,)),))
            points.append(self.front_point(with_top_k_of(cascade, self.sample), claim))
        return tuple(sorted(points, key=by_cost))

    def unit_costs(self) -> dict[str, float]:
        """Return the mean cost of a call to each model, weighted by the production prevalence."""
        return {member: self.sample.mean(cost) for member, cost in zip(self.sample.members, self.cost.T, strict=True)}

    # --- Heads of the sweep ---

    def head(self, tier: Tier) -> Head:
        """Score a tier on all items, and return it with every gate that can escalate."""
        scored = rule_of(tier)(self.sample.outputs(tier.members))
        scores = _acceptable_scores(scored)
        order = np.argsort(-scores, kind="stable")
        sorted_scores = scores[order]

        gates, bars = gates_between(sorted_scores, is_vote=tier.rule == "vote")
        can_escalate = _can_escalate(tier, bars, self.sample)
        gates = gates[can_escalate]
        bars = bars[can_escalate]

        correct = (scored.answer == self.sample.labels).astype(np.uint8)
        return Head(
            order=order,
            correct=correct[order],
            scores=sorted_scores,
            gates=gates,
            bars=bars,
            cost=self._head_cost(tier, bars),
            items=len(order),
        )

    def _head_cost(self, tier: Tier, bars: FloatArray) -> FloatArray:
        """Return the tier's mean cost per item at each bar."""
        cost = self.cost[:, self.sample.columns(tier.members)]
        if tier.dispatch == "parallel":
            return np.full(len(bars), cost.sum(axis=1).mean() - self.costs.saved_in(tier))

        # A staged tier always calls its first model. It calls the next one only if the votes so far leave the outcome
        # open, that is, if lowest possible score < bar <= highest possible score.
        outputs = self.sample.outputs(tier.members)
        num_items, size = cost.shape
        mean_cost = np.full(len(bars), cost[:, 0].sum() / num_items)
        for position in range(1, size):
            so_far = rule_of(tier)(outputs.without(np.arange(size) >= position))
            lowest = _acceptable_scores(so_far).astype(np.float64)
            highest = np.empty(num_items)
            highest[:] = np.inf if so_far.highest is None else so_far.highest

            cost_if_reachable = _sum_at_or_above(highest, cost[:, position], bars)
            cost_if_reached = _sum_at_or_above(np.minimum(lowest, highest), cost[:, position], bars)
            mean_cost += (cost_if_reachable - cost_if_reached) / num_items
        return mean_cost

    # --- Tails of the sweep ---

    def last_tier(self, members: tuple[str, ...], carry: int) -> Tier:
        """Return a last tier of these models that also counts the votes of `carry` earlier tiers."""
        has_one_vote = len(members) == 1 and not carry
        rule = "vote" if has_one_vote else last_tier_rule(self.sample)
        return Tier(members=members, rule=rule, carry=carry)

    def last_tier_costs(self, column_sets: Sequence[Sequence[int]]) -> FloatArray:
        """Return the cost of calling each set of models, shape (sets,), or (sets, items) if costs differ by item."""
        cost = np.stack([self.cost[:, columns].sum(axis=1) for columns in column_sets])
        if self.costs.sharing_saves is not None:
            for row, columns in enumerate(column_sets):
                cost[row] -= self.costs.sharing_saves(tuple(self.sample.members[column] for column in columns))
        return cost if self.costs.by_item else cost[:, 0]

    def last_tier_correct(self, voter_sets: Sequence[tuple[int, ...]]) -> Bits:
        """Return 1 for each voter set and item on which a last tier with these voters is correct."""
        if self.sample.probs is None:
            return correct_by_vote(self.sample, voter_sets)
        return correct_by_score(self.sample, voter_sets)

    def canonical_voters(self, voters: tuple[int, ...]) -> tuple[int, ...]:
        """Return a last tier's voters in sorted order, unless their order breaks ties and so affects the answers."""
        return voters if self.sample.probs is None else tuple(sorted(voters))


def _acceptable_scores(scored: Scored) -> FloatArray:
    """Return the scores, with -inf if nobody voted or a missing vote could change the answer: no gate accepts these."""
    return np.where(scored.certain & (scored.answer >= 0), scored.score, -np.inf)


def _can_escalate(tier: Tier, bars: FloatArray, sample: PredictionTable) -> BoolArray:
    """Return a mask that excludes the bars that always accept, such as a quorum of one vote."""
    if tier.rule == "vote":
        is_gate = [bar >= 2 and not why_always_accepts(with_bar(tier, float(bar)), sample) for bar in bars]
        return np.array(is_gate, dtype=np.bool_)

    min_score = 1 / (len(sample.classes) * len(tier.members)) if tier.rule == "score" else 0.0
    return bars > min_score


def _sum_at_or_above(values: FloatArray, weights: FloatArray, bars: FloatArray) -> FloatArray:
    """Return, for each bar, the total weight of the values that reach it."""
    order = np.argsort(values)
    cumulative = np.concatenate([[0.0], np.cumsum(weights[order])])
    num_below = np.searchsorted(values[order], bars, side="left")

    total: FloatArray = cumulative[-1] - cumulative[num_below]
    return total


def table_with_temperatures(table: PredictionTable, temperatures: Mapping[str, float]) -> PredictionTable:
    """Return the table as a cascade with these temperatures reads it. Other models keep a temperature of 1.

    In a mean of probabilities, an overconfident model outweighs a well-calibrated one. One temperature for each model,
    fitted on labeled items, puts them on a common scale (Guo et al. 2017, arXiv 1706.04599). This changes scores and
    tie-breaks, but no model's answer.
    """
    if not temperatures or table.probs is None:
        return table

    by_column = [temperatures.get(member, 1.0) for member in table.members]
    outputs = with_temperatures(table.outputs(table.members), by_column)
    return replace(table, probs=outputs.probs)
