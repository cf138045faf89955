"""A cascade for scoring one table, with an exact bound on the rows that differ from the reference model's answers.

1. All models answer a random pilot sample. `cheapest_first_tier` uses it to choose the cheap models, their candidate
   thresholds and the size of the certification sample.
2. These models score every other row, and the certification sample is drawn from those rows without replacement.
3. `last_passing_threshold` finds the lowest threshold at which few enough sampled rows are accepted and differ.

With N rows, a sample of m rows and a budget of B rows, k differing rows in the sample pass if P(X <= k) <= delta for
X ~ Hypergeometric(N, B + 1, m). A lower threshold only adds differing rows. So a false certificate requires the highest
threshold with more than B of them to pass, which has a probability of at most delta (fixed-sequence testing).
Rare classes have further tests, in `table_classes`.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
from scipy.special import gammaln

from coe.cascade.candidates import evenly_spaced
from coe.cascade.decide import decide
from coe.cascade.evaluate import ModelOutputs
from coe.cascade.gates import midpoint_thresholds
from coe.cascade.table_classes import RareClass, max_missed_rows, min_sample_rows, rare_classes
from coe.types import BoolArray, FloatArray, IntArray, Tier
from coe.types.jobs import FirstTier
from coe.types.tables import Outputs

MIN_PILOT_ROWS = 200
MAX_PILOT_ROWS = 3000
MAX_THRESHOLDS = 200
MAX_SAMPLE_ROWS = 100_000

_SAMPLE_SIZES_TRIED = 24

_SMOOTHING_FACTORS = np.linspace(0.25, 1.75, 7)
"""The accepted share is averaged over these multiples of the allowed differing rows, since a pilot sample has few."""

_COST_FACTOR_PER_MODEL = 0.95
"""An additional model must lower the expected cost by at least this factor."""


@dataclass(frozen=True)
class TableGuarantee:
    """The guarantee for the rows of a table that are not in the pilot sample.

    Attributes:
        rows: The number of these rows.
        budget: The largest number of them that may differ from the reference model's answers.
        delta: The allowed probability of exceeding the budget.
    """

    rows: int
    budget: int
    delta: float

    @classmethod
    def excluding_pilot(cls, rows: int, pilot_rows: int, max_differing: float, confidence: float) -> TableGuarantee:
        """Return the guarantee under which at most the share `max_differing` of all rows of a table differs.

        The pilot rows keep the reference model's answers, so they use none of the budget.
        """
        budget = math.floor(round(max_differing * rows, 9))  # 0.29 * 100 is slightly below 29
        return cls(rows - pilot_rows, budget, 1 - confidence)

    def critical_value(self, sample_rows: int) -> int:
        """Return the most differing rows with which a sample of this size passes, or -1 if it cannot pass."""
        # The hardest null hypothesis to reject has one differing row more than the budget.
        differing_rows = self.budget + 1
        agreeing_rows = self.rows - differing_rows
        if agreeing_rows < 0:  # the budget covers the whole table
            return sample_rows

        # The hypergeometric distribution of the differing rows in the sample.
        support = np.arange(max(0, sample_rows - agreeing_rows), min(sample_rows, differing_rows) + 1)
        log_ways = _log_choose(differing_rows, support) + _log_choose(agreeing_rows, sample_rows - support)
        p_values = np.cumsum(np.exp(log_ways - _log_choose(self.rows, sample_rows)))

        return int(support[0] + np.searchsorted(p_values, self.delta, side="right") - 1)


def pilot_size(rows: int, models: int, max_differing: float = 1.0) -> int:
    """Return the size of the pilot sample: smaller with more models, but large enough that some rows may differ."""
    ideal_rows = round(max(4 * math.sqrt(rows / models), 4 / max_differing))
    clipped_rows = max(MIN_PILOT_ROWS, min(MAX_PILOT_ROWS, ideal_rows))
    return min(rows, clipped_rows)


def cheapest_first_tier(
    pilot: ModelOutputs,
    reference: str,
    usd_per_row: Mapping[str, float],
    guarantee: TableGuarantee,
    usd_per_sample_row: float | None = None,
    reference_costs: FloatArray | None = None,
    limited_classes: tuple[str, ...] = (),
) -> FirstTier | None:
    """Choose the first tier and the size of the certification sample with the lowest expected cost.

    Args:
        pilot: The outputs of all models on the pilot sample.
        reference: The name of the reference model.
        usd_per_row: The cost of one row, by model.
        guarantee: The guarantee for the other rows.
        usd_per_sample_row: The reference model's cost for a row of the certification sample, if that is higher.
        reference_costs: The reference model's cost for each pilot row, in any unit, if rows differ in it.
        limited_classes: All classes, if the rare ones are to get limits.

    Returns:
        None if the reference model alone is cheaper.
    """
    if guarantee.rows < 1:
        return None

    def rare_classes_of(members: Sequence[str], answer: IntArray) -> list[RareClass]:
        return rare_classes(pilot.outputs([*members, reference]), answer, limited_classes) if limited_classes else []

    reference_answer = pilot.outputs([reference]).answers[:, 0]
    fewest_rows = min_sample_rows(rare_classes_of((), reference_answer), guarantee.rows, guarantee.delta)
    sample_sizes, failing_rates = _sample_size_options(guarantee, fewest_rows)

    sampled_share = sample_sizes / guarantee.rows
    reference_usd = usd_per_row[reference]
    sample_usd = sampled_share * (usd_per_sample_row or reference_usd)

    best_tier = None
    best_usd = reference_usd
    for members, rule in _candidate_tiers(pilot, reference, usd_per_row):
        answer, score = answers_and_scores(members, rule, pilot.outputs(members))
        thresholds = _candidate_thresholds(score, rule)
        n_passing = _expected_passing_thresholds(score, answer != reference_answer, thresholds, failing_rates)
        for rare in rare_classes_of(members, answer):
            class_rates = _failing_rates_of_class(rare, sample_sizes, guarantee.delta)
            missed = rare.is_missed[rare.is_member]
            n_passing = np.minimum(
                n_passing, _expected_passing_thresholds(score[rare.is_member], missed, thresholds, class_rates)
            )

        accepted_share = _accepted_share(score, thresholds, n_passing)
        saved_share = _accepted_share(score, thresholds, n_passing, reference_costs)

        # The expected cost per row of the table, for each sample size.
        first_tier_usd = sum(usd_per_row[name] for name in members)
        escalation_usd = (1 - sampled_share) * (1 - saved_share) * reference_usd
        penalized_usd = (first_tier_usd + sample_usd + escalation_usd) / _COST_FACTOR_PER_MODEL ** len(members)

        if len(penalized_usd) and penalized_usd.min() < best_usd:
            index = int(penalized_usd.argmin())
            best_usd = float(penalized_usd[index])
            best_tier = FirstTier(
                members=members,
                rule=rule,
                thresholds=thresholds,
                sample_rows=int(sample_sizes[index]),
                accepted=float(accepted_share[index]),
            )

    return best_tier


def last_passing_threshold(guarantee: TableGuarantee, sample_rows: int, differing: IntArray) -> int | None:
    """Return the index of the last threshold that passes, or None if the first one fails.

    Args:
        guarantee: The guarantee to test.
        sample_rows: The size of the certification sample.
        differing: The number of sampled rows that are accepted and differ, for each threshold from highest to lowest.
    """
    passing = int(np.searchsorted(differing, guarantee.critical_value(sample_rows), side="right"))
    return passing - 1 if passing else None


def thresholds_passing_classes(
    rare: Sequence[RareClass], score: FloatArray, thresholds: tuple[float, ...], delta: float
) -> int:
    """Return how many thresholds, from the highest, meet the limit of every rare class in the certification sample."""
    passes = np.ones(len(thresholds), dtype=np.bool_)
    for each in rare:
        passes &= count_reaching(score[each.is_missed], thresholds) <= max_missed_rows(each.rows, delta)
    return int(passes.sum())


def answers_and_scores(members: tuple[str, ...], rule: str, outputs: Outputs) -> tuple[IntArray, FloatArray]:
    """Return a tier's answer and score for each row. A row that no threshold accepts has the score -1."""
    loosest_threshold = 2 if rule == "vote" else np.finfo(float).tiny
    decision = decide(gated_tier(members, rule, loosest_threshold), outputs)
    return decision.answer, np.where(decision.accepted, decision.score, -1.0)


def gated_tier(members: tuple[str, ...], rule: str, threshold: float) -> Tier:
    """Return the tier that accepts scores of at least `threshold`, which is the quorum for the rule ``vote``."""
    if rule == "vote":
        return Tier(members=members, quorum=int(threshold))
    return Tier(members=members, rule=rule, threshold=threshold)


def count_reaching(score: FloatArray, thresholds: tuple[float, ...]) -> IntArray:
    """Count the scores that reach each threshold."""
    below = np.searchsorted(np.sort(score), thresholds)
    return np.asarray(len(score) - below, dtype=np.int64)


def _sample_size_options(guarantee: TableGuarantee, fewest_rows: int) -> tuple[IntArray, FloatArray]:
    """Return sample sizes that can pass, and for each the smallest share of differing rows at which it fails."""
    most_rows = min(guarantee.rows, MAX_SAMPLE_ROWS)
    geometric_grid = np.geomspace(min(fewest_rows, most_rows), most_rows, _SAMPLE_SIZES_TRIED)
    sizes = np.unique(geometric_grid.round().astype(np.int64))
    critical_values = np.array([guarantee.critical_value(size) for size in sizes.tolist()])

    failing_rates = (critical_values + 1) / sizes
    can_pass = critical_values >= 0
    return sizes[can_pass], failing_rates[can_pass]


def _failing_rates_of_class(rare: RareClass, sample_sizes: IntArray, delta: float) -> FloatArray:
    """Return the smallest share of missed rows at which a class fails, for each size of the sample."""
    class_rows = [max(1, rare.expected_rows(size)) for size in sample_sizes.tolist()]
    return np.array([(max_missed_rows(rows, delta) + 1) / rows for rows in class_rows])


def _candidate_tiers(
    pilot: ModelOutputs, reference: str, usd_per_row: Mapping[str, float]
) -> Iterator[tuple[tuple[str, ...], Literal["margin", "vote"]]]:
    """Yield the tiers that are cheaper than the reference model: one or two models by margin, two or three by vote."""
    cheap_models = [name for name in usd_per_row if usd_per_row[name] < usd_per_row[reference]]
    has_probabilities = pilot.outputs([reference]).probs is not None

    for size in (1, 2, 3):
        for members in itertools.combinations(cheap_models, size):
            if sum(usd_per_row[name] for name in members) >= usd_per_row[reference]:
                continue
            if has_probabilities and size < 3:
                yield members, "margin"
            if size > 1:
                yield members, "vote"


def _candidate_thresholds(score: FloatArray, rule: str) -> tuple[float, ...]:
    """Return the thresholds to test for these pilot scores, highest first."""
    if rule == "vote":
        return tuple(np.unique(score[score > 0])[::-1].tolist())

    thresholds = midpoint_thresholds(np.maximum(score, 0.0))
    if score.min() > 0:
        thresholds.append(float(score.min()) / 2)  # accepts every pilot row
    return tuple(thresholds[index] for index in evenly_spaced(len(thresholds), MAX_THRESHOLDS))


def _expected_passing_thresholds(
    score: FloatArray, differs: BoolArray, thresholds: tuple[float, ...], failing_rates: FloatArray
) -> IntArray:
    """Estimate how many thresholds will pass, with shape (failing rates, smoothing factors).

    Args:
        score: The tier's score for each pilot row.
        differs: Whether the tier's answer for that row differs from the reference model's.
        thresholds: The thresholds that will be tested, highest first.
        failing_rates: Shares of accepted and differing rows at which the test fails.
    """
    max_differing = np.outer(failing_rates, _SMOOTHING_FACTORS) * len(score) - 0.5  # (rates, factors)
    return np.searchsorted(count_reaching(score[differs], thresholds), max_differing, side="right")


def _accepted_share(
    score: FloatArray, thresholds: tuple[float, ...], n_passing: IntArray, weights: FloatArray | None = None
) -> FloatArray:
    """Return the share of the rows, or of their weight, that is accepted, averaged over each row of `n_passing`."""
    if weights is None or not weights.any():
        weights = np.ones(len(score))
    cumulative_weight = np.append(0.0, weights[np.argsort(-score)].cumsum())

    # Entry n is the accepted share if the first n thresholds pass.
    shares = cumulative_weight[np.append(0, count_reaching(score, thresholds))] / cumulative_weight[-1]
    return np.asarray(shares[n_passing].mean(axis=1), dtype=np.float64)


def _log_choose(n: int, k: IntArray | int) -> FloatArray:
    """Return the logarithm of the binomial coefficient."""
    return np.asarray(gammaln(n + 1) - gammaln(np.add(k, 1)) - gammaln(np.subtract(n + 1, k)), dtype=np.float64)
