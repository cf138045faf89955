"""A forecast of how much of a table escalates, before its threshold is certified.

Two things are uncertain: how the table's rows and their cost are distributed over the first tier's scores, and which
threshold the certification sample will pass. Both are simulated, the first with the Bayesian bootstrap. The forecast
sets the estimate and the sample size. The guarantee does not depend on it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from coe.cascade.table_certificate import MAX_SAMPLE_ROWS, TableGuarantee, count_reaching
from coe.cascade.table_classes import RareClass, max_missed_rows
from coe.types import BoolArray, FloatArray, IntArray
from coe.types.jobs import TierEvidence

DRAWS = 1000

_UNSEEN_DIFFERING_ROWS = 0.5
"""The prior number of differing rows that the evidence has missed (Jeffreys' prior)."""
_UNSEEN_SKEW = 8
"""The share of those rows among the highest-scoring share a of all rows is a to this power: most have low scores."""
_MAX_OLDER_PER_NEWER = 6
_CRITICAL_VALUES = (0, 1, 2, 3, 4, 6, 8, 11, 15, 20, 27, 36, 48, 64, 90, 128, 180, 256)


@dataclass(frozen=True)
class Escalation:
    """Simulated shares of the rows and of their cost that escalate, each with shape (draws,)."""

    rows: FloatArray
    cost: FloatArray


def evidence_of(score: FloatArray, differs: BoolArray, thresholds: tuple[float, ...]) -> TierEvidence:
    """Count random rows that the reference model has answered, by the first threshold that they reach."""
    sampled = np.diff(count_reaching(score, thresholds), prepend=0)
    differing = np.diff(count_reaching(score[differs], thresholds), prepend=0)
    return TierEvidence(sampled=tuple(sampled.tolist()), differing=tuple(differing.tolist()))


def pooled_evidence(older: TierEvidence, newer: TierEvidence) -> TierEvidence:
    """Add new counts to older ones, which are scaled down so that they cannot outweigh a change in the data."""
    weight = min(1.0, _MAX_OLDER_PER_NEWER * max(1.0, sum(newer.sampled)) / max(1.0, sum(older.sampled)))
    sampled = np.multiply(older.sampled, weight) + newer.sampled
    differing = np.multiply(older.differing, weight) + newer.differing
    return TierEvidence(sampled=tuple(sampled.tolist()), differing=tuple(differing.tolist()))


def simulate_escalation(is_escalated: BoolArray, cost: FloatArray, sampled_share: float = 0.0) -> Escalation:
    """Simulate the escalation under a fixed threshold, from random rows that are `sampled_share` of all."""
    rng = np.random.default_rng(0)
    row_shares, cost_shares = _bootstrap_shares(is_escalated.astype(np.int64), 2, cost, sampled_share, rng)
    return Escalation(row_shares[:, 1], cost_shares[:, 1])


class CertificateForecast:
    """The simulated results of certifying a first tier.

    Args:
        guarantee: The guarantee to certify.
        thresholds: The thresholds that will be tested, highest first.
        evidence: How often rows at each threshold have differed from the reference model's answers.
        score: The tier's scores for some random rows.
        cost: What each of these rows costs if it escalates, in any unit.
        sampled_share: The share of the guarantee's rows that are among them.
        rare: The rare classes among them, if these get limits.
    """

    def __init__(
        self,
        guarantee: TableGuarantee,
        thresholds: tuple[float, ...],
        evidence: TierEvidence,
        score: FloatArray,
        cost: FloatArray,
        sampled_share: float = 0.0,
        rare: Sequence[RareClass] = (),
    ) -> None:
        self._guarantee = guarantee
        rng = np.random.default_rng(0)

        # A row's bin is the first threshold that it reaches. The last bin has the rows that reach none.
        bins = np.searchsorted(-np.array(thresholds), -score)
        self._row_shares, self._cost_shares = _bootstrap_shares(bins, len(thresholds) + 1, cost, sampled_share, rng)

        sampled = np.array(evidence.sampled)
        rank = np.cumsum(sampled + 1) / np.sum(sampled + 1)
        unseen = _UNSEEN_DIFFERING_ROWS * np.diff(rank**_UNSEEN_SKEW, prepend=0)
        differing = rng.gamma(evidence.differing + unseen, size=(DRAWS, len(thresholds)))
        self._differing_shares = self._row_shares[:, :-1].mean(axis=0) * differing / np.maximum(1, sampled)

        self._missed_shares = []
        for each in rare:
            missed = np.diff(count_reaching(score[each.is_missed], thresholds), prepend=0)
            self._missed_shares.append((each, rng.gamma(missed + unseen, size=differing.shape) / each.rows))

    def escalation(self, sample_rows: int) -> Escalation:
        """Simulate the escalation of the rows outside a certification sample of this size."""
        rng = np.random.default_rng(1)
        differing = rng.poisson(sample_rows * self._differing_shares).cumsum(axis=1)
        fails = differing > self._guarantee.critical_value(sample_rows)

        for rare, missed_shares in self._missed_shares:
            class_rows = rare.expected_rows(sample_rows)
            missed = rng.poisson(class_rows * missed_shares).cumsum(axis=1)
            fails |= missed > max_missed_rows(class_rows, self._guarantee.delta)

        escalates = np.column_stack([fails, np.ones(DRAWS, dtype=np.bool_)])
        return Escalation((self._row_shares * escalates).sum(axis=1), (self._cost_shares * escalates).sum(axis=1))

    def cheapest_sample_size(self) -> int | None:
        """Return the sample size at which sample and escalation are expected to cost least; None if none can pass."""

        def expected_cost(sample_rows: int) -> float:
            sampled_share = sample_rows / self._guarantee.rows
            return sampled_share + (1 - sampled_share) * float(self.escalation(sample_rows).cost.mean())

        sizes = filter(None, (_smallest_sample(self._guarantee, value) for value in _CRITICAL_VALUES))
        return min(sizes, key=expected_cost, default=None)


def _smallest_sample(guarantee: TableGuarantee, differing_rows: int) -> int | None:
    """Return the smallest sample that passes with this many differing rows, or None if it would be too large."""
    low = 1
    high = min(guarantee.rows, MAX_SAMPLE_ROWS)
    if high < 1 or guarantee.critical_value(high) < differing_rows:
        return None

    while low < high:
        middle = (low + high) // 2
        if guarantee.critical_value(middle) >= differing_rows:
            high = middle
        else:
            low = middle + 1
    return low


def _bootstrap_shares(
    bins: IntArray, n_bins: int, cost: FloatArray, sampled_share: float, rng: np.random.Generator
) -> tuple[FloatArray, FloatArray]:
    """Draw each bin's share of all rows and of their cost, with shape (draws, bins), from a sample of the rows."""
    if not cost.any():
        cost = np.ones(len(bins))
    spread = math.sqrt(max(0.0, 1 - sampled_share))  # the finite population correction

    rows = np.empty((DRAWS, n_bins))
    costs = np.empty((DRAWS, n_bins))
    for draw in range(DRAWS):
        weights = 1 + spread * (rng.standard_exponential(len(bins)) - 1)
        rows[draw] = np.bincount(bins, weights, n_bins)
        costs[draw] = np.bincount(bins, weights * cost, n_bins)

    # The last bin escalates. The sample may have missed such rows if they are rare.
    missed = spread * rng.gamma(0.5, size=DRAWS)
    rows[:, -1] += missed
    costs[:, -1] += missed * cost.mean()

    return rows / rows.sum(axis=1, keepdims=True), costs / costs.sum(axis=1, keepdims=True)
