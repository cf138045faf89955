"""Counts of the items that a cascade loses and gains against the reference model, and the hypothesis tests on them.

A *loss* is an item that only the reference model answers correctly, and a *gain* one that only the cascade does. The
claim names the risk and determines the test:

- ``excess``: the rate of losses minus that of gains, with the exact paired test of `coe.cascade.paired`.
- ``loss``: the rate of losses, with the exact binomial test.
- ``disagreement``: the rate of differing answers, with the same test. It needs no labels.

Each risk is at most the next one. With ``excess``, a negative epsilon claims a gain. A recall target is the claim
``excess`` on the rows of one class. The claim ``error`` ignores the reference model: every wrong answer is a loss.

A rebalanced sample has strata with known shares of the queries (`coe.types.strata`). Each stratum gets a limit before
its rows are seen, and the limits, weighted by the shares, add up to epsilon. If the overall risk exceeds epsilon, some
stratum exceeds its limit. So testing every stratum at the full level is an intersection-union test.

If the rows are grouped, every test is replaced by the betting test of `coe.cascade.groups` on the same rows. If they
are in time order, every limit must also be above the bound of `coe.cascade.time_blocks`.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.cascade.evaluate import loss_mask
from coe.cascade.groups import (
    betting_test_passes,
    betting_upper_bound,
    group_losses,
    log_capital,
    selected_group_losses,
    standard_error,
)
from coe.cascade.paired import excess_p_value, excess_upper_bound
from coe.cascade.recall import label_indicators
from coe.cascade.time_blocks import block_losses, block_upper_bound
from coe.errors import InvalidInput, Problem
from coe.types import MISSING_VOTE, BoolArray, Claim, FloatArray, FrontPoint, IntArray
from coe.types.cascades import BlockLosses, ClassLoss, GroupLosses, StratumLoss
from coe.types.label_sets import LabelSets, label_sets
from coe.types.tables import PredictionTable
from coe.utils.bisection import bisect

_MAX_SAMPLE_SIZE = 1_000_000
"""A test that needs more independent labels or groups than this is reported as hopeless."""

_BISECTION_STEPS = 50
_MIN_GAIN_SAMPLE = 10
_ROUNDING = 1e-9
"""Added to a bound, so that a test of that very limit passes."""


def p_value(observed: int, items: int, epsilon: float) -> float:
    """Compute the p-value of the exact binomial test of the null hypothesis "the loss rate is at least epsilon".

    Args:
        observed: The number of losses.
        items: The number of independent items.
        epsilon: The loss rate under the null hypothesis.

    Returns:
        P(Bin(items, epsilon) <= observed).
    """
    return float(scipy.special.bdtr(observed, items, epsilon))


def loss_upper_bound(observed: int, items: int, delta: float) -> float:
    """Compute the exact one-sided Clopper-Pearson upper confidence bound on a loss rate.

    Args:
        observed: The number of losses.
        items: The number of independent items.
        delta: The error probability. The confidence level is ``1 - delta``.

    Returns:
        The upper bound, between 0 and 1.
    """
    if observed >= items:
        return 1.0
    return float(scipy.special.betaincinv(observed + 1, items - observed, 1 - delta))


@dataclass(frozen=True)
class PairedCounts:
    """The counts on which a claim is tested.

    Attributes:
        claim: The risk that is tested.
        losses: The number of losses. For ``disagreement``, the number of differing answers.
        gains: The number of gains. Only ``excess`` uses them.
        items: The sample size.
        strata: The counts and the limit of each stratum. Empty unless the sample is rebalanced.
        groups: The losses by group. None if the rows are independent.
        blocks: The losses by block. Empty unless the rows are in time order.
    """

    claim: Claim
    losses: int
    gains: int
    items: int
    strata: tuple[StratumLoss, ...] = ()
    groups: GroupLosses | None = None
    blocks: BlockLosses = ()

    @classmethod
    def from_answers(
        cls,
        answer: IntArray,
        table: PredictionTable,
        reference: str,
        claim: Claim,
        strata_limits: Sequence[float] = (),
    ) -> PairedCounts:
        """Count a cascade's losses and gains against the reference model.

        Args:
            answer: The cascade's answers, of shape (items,).
            table: The predictions for the same items.
            reference: The name of the reference model.
            claim: The risk to test.
            strata_limits: The limit of each stratum, if the table has strata. They must not depend on these answers.
        """
        reference_answer = reference_answers(table, reference)
        if claim == "disagreement" and table.prevalence and not can_measure_recall(claim, table, reference):
            rule = "needs labels, but the claim 'disagreement' does not use labels"
            remedy = "pass the reference model's answers as the labels, or use the claim 'excess' or 'loss'"
            raise InvalidInput(Problem("prevalence", rule, remedy=remedy))

        is_loss = loss_mask(answer, reference_answer, table.labels)
        is_gain = loss_mask(reference_answer, answer, table.labels)
        if claim in ("error", "disagreement"):
            is_loss = answer != (table.labels if claim == "error" else reference_answer)
            is_gain = np.zeros_like(is_loss)
        net_loss = is_loss.astype(np.int64) - (is_gain & (claim == "excess"))

        counts = cls(
            claim=claim,
            losses=int(is_loss.sum()),
            gains=int(is_gain.sum()),
            items=len(table),
            groups=group_losses(net_loss, table),
            blocks=block_losses(net_loss, table),
            strata=_stratum_losses(is_loss, is_gain, net_loss, table),
        )
        return counts.with_limits(strata_limits) if counts.strata else counts

    @classmethod
    def from_point(cls, point: FrontPoint, claim: Claim) -> PairedCounts:
        """Return the counts that the search recorded for a point of a front."""
        assert point.losses is not None, "every search counts them"
        return cls(claim, point.losses, point.gains, point.stats.items, point.strata, point.groups)

    @property
    def rate(self) -> float:
        """The observed risk, with strata weighted by their shares."""
        if self.strata:
            return sum(share * counts.rate for share, counts in self._weighted_strata())
        return (self.losses - self._offsetting_gains) / self.items

    def passes(self, epsilon: float, level: float) -> bool:
        """Return whether the test at this level rejects the null hypothesis that the risk exceeds epsilon."""
        if self.rate > epsilon:  # cannot pass, and the exact test is slow
            return False

        if epsilon >= 1:
            return True
        if block_upper_bound(self.blocks, level) > epsilon:
            return False
        if self.strata:
            return self._all_strata_pass(epsilon, level)
        if self.groups is not None:
            return betting_test_passes(self.groups, epsilon, level)
        if self.claim == "excess":
            return excess_p_value(self.losses, self.gains, self.items, epsilon, level) <= level
        return p_value(self.losses, self.items, epsilon) <= level

    def upper_bound(self, delta: float, epsilon: float) -> float:
        """Return a one-sided upper bound on the risk, with confidence ``1 - delta``.

        The bound is tuned for the test of `epsilon`: if that test passes, the bound is at most `epsilon`.
        """
        return max(self._exact_upper_bound(delta, epsilon), block_upper_bound(self.blocks, delta))

    def _exact_upper_bound(self, delta: float, epsilon: float) -> float:
        if self.strata:
            # All limits shift by the same amount, until every stratum just passes.
            shift = max(counts.upper_bound(delta, limit) - limit for counts, limit in self._tested_strata(epsilon))
            return min(1.0, epsilon + shift)

        if self.groups is not None:
            return betting_upper_bound(self.groups, delta)
        if self.claim == "excess":
            return excess_upper_bound(self.losses, self.gains, self.items, delta, target=epsilon)
        return loss_upper_bound(self.losses, self.items, delta)

    def untuned_upper_bound(self, delta: float) -> float:
        """Return an upper bound with confidence ``1 - delta`` that suits any limit. Strata share `delta` equally."""
        strata = self._weighted_strata()
        total = sum(share * counts._exact_upper_bound(delta / len(strata), 0.0) for share, counts in strata)
        return max(total, block_upper_bound(self.blocks, delta))

    def with_upper_bounds(self, delta: float) -> tuple[PairedCounts, float]:
        """Bound a risk that has no limit to test, with confidence ``1 - delta``. The claim must not be ``excess``.

        Returns:
            The counts, in which each stratum has its own bound as its limit (Bonferroni correction), and the bound.
        """
        strata = self._weighted_strata()
        bounds = [min(1.0, counts.upper_bound(delta / len(strata), 1.0) + _ROUNDING) for _, counts in strata]
        total = min(1.0, sum(share * bound for (share, _), bound in zip(strata, bounds, strict=True)))
        return self.with_limits(bounds if self.strata else ()), max(total, block_upper_bound(self.blocks, delta))

    def safety_margin(self, epsilon: float) -> float:
        """Return how far the observed risk is below epsilon, in standard errors."""
        variance = sum((share * counts._standard_error) ** 2 for share, counts in self._weighted_strata())
        return (epsilon - self.rate) / math.sqrt(variance)

    def required_multiple(self, epsilon: float, level: float) -> float:
        """Return the factor by which the number of groups must grow for the test to pass, or infinity if none does."""
        if self.strata:
            return max(counts.required_multiple(limit, level) for counts, limit in self._tested_strata(epsilon))

        assert self.groups is not None
        evidence = log_capital(self.groups, epsilon)
        return -math.log(level) / evidence if evidence > 0 else math.inf

    def scaled_to(self, items: int) -> PairedCounts:
        """Return the counts to expect in a sample of another size, rounding losses up and gains down."""

        def round_up(count: int) -> int:
            return math.ceil(count * items / self.items)

        def round_down(count: int) -> int:
            return math.floor(count * items / self.items)

        strata = []
        for stratum in self.strata:
            scaled = {
                "losses": round_up(stratum.losses),
                "gains": round_down(stratum.gains),
                "items": round_up(stratum.items),
            }
            strata.append(stratum.model_copy(update=scaled))

        return PairedCounts(self.claim, round_up(self.losses), round_down(self.gains), items, tuple(strata))

    def with_limits(self, limits: Sequence[float]) -> PairedCounts:
        """Return the same counts with a fixed limit for each stratum."""
        if not limits:
            return self

        strata = tuple(
            stratum.model_copy(update={"epsilon": limit}) for stratum, limit in zip(self.strata, limits, strict=True)
        )
        return replace(self, strata=strata)

    def best_strata_limits(self, epsilon: float) -> tuple[float, ...]:
        """Return the limits of the strata with which this cascade is most likely to pass on other rows."""
        if not self.strata:
            return ()

        shares = np.array([stratum.share for stratum in self.strata])
        strata_counts = [counts for _, counts in self._weighted_strata()]
        rates = np.array([counts.rate for counts in strata_counts])
        errors = np.array([counts._standard_error for counts in strata_counts])
        return tuple(_allocate_limits(shares, rates, errors, epsilon).tolist())

    @property
    def _offsetting_gains(self) -> int:
        return self.gains if self.claim == "excess" else 0

    @property
    def _standard_error(self) -> float:
        """The standard error of `rate`, for a sample without strata."""
        if self.groups is not None:
            return standard_error(self.groups)
        return math.sqrt(self.losses + self._offsetting_gains + 1) / self.items

    def _all_strata_pass(self, epsilon: float, level: float) -> bool:
        limits = self._strata_limits(epsilon)
        strata = list(zip(self._weighted_strata(), limits, strict=True))

        implied_risk = sum(share * limit for (share, _), limit in strata)
        if implied_risk > epsilon + 1e-9:  # these limits would prove less than is claimed
            return False

        return all(limit >= 1 or counts.passes(limit, level) for (_, counts), limit in strata)

    def _weighted_strata(self) -> list[tuple[float, PairedCounts]]:
        """Return the share and the counts of each stratum. A sample without strata counts as a single one."""
        if not self.strata:
            return [(1.0, self)]

        return [
            (stratum.share, PairedCounts(self.claim, stratum.losses, stratum.gains, stratum.items, (), stratum.groups))
            for stratum in self.strata
        ]

    def _tested_strata(self, epsilon: float) -> list[tuple[PairedCounts, float]]:
        """Return the counts and the limit of each stratum that needs a test. A limit of 1 holds trivially."""
        strata = zip(self._weighted_strata(), self._strata_limits(epsilon), strict=True)
        return [(counts, limit) for (_, counts), limit in strata if limit < 1]

    def _strata_limits(self, epsilon: float) -> tuple[float, ...]:
        """Return the limits that were fixed in advance, or else limits that do not depend on the observed losses."""
        fixed_limits = tuple(stratum.epsilon for stratum in self.strata if stratum.epsilon is not None)
        if fixed_limits:
            return fixed_limits

        if self.groups is not None:  # even the sizes of groups may correlate with their losses
            return (epsilon,) * len(self.strata)

        lossless_strata = tuple(stratum.model_copy(update={"losses": 0, "gains": 0}) for stratum in self.strata)
        return replace(self, strata=lossless_strata).best_strata_limits(epsilon)


def reference_answers(table: PredictionTable, reference: str) -> IntArray:
    """Return the reference model's answers, of shape (items,).

    Raises:
        InvalidInput: If the model is not in the table, or has a missing answer. Such an item could never count as a
            loss.
    """
    if reference not in table.members:
        remedy = f"available: {', '.join(table.members)}"
        raise InvalidInput(Problem("reference", f"'{reference}' is not in the predictions", remedy=remedy))

    answers: IntArray = table.answers[:, table.members.index(reference)]
    missing = np.flatnonzero(answers == MISSING_VOTE)
    if len(missing):
        value = f"no answer for {len(missing)} of {len(table)} items, starting with item '{table.items[missing[0]]}'"
        remedy = "run it on these items again, or remove them"
        raise InvalidInput(Problem(f"reference '{reference}'", "must have an answer for every item", value, remedy))

    return answers


# --- Rebalanced samples ---


def _stratum_losses(
    is_loss: BoolArray, is_gain: BoolArray, net_loss: IntArray, table: PredictionTable
) -> tuple[StratumLoss, ...]:
    """Count the losses and gains in each stratum of a table, if it has any. The arrays have the shape (items,)."""
    strata = table.strata
    if strata is None:
        return ()

    losses = np.bincount(strata.number[is_loss], minlength=len(strata.shares))
    gains = np.bincount(strata.number[is_gain], minlength=len(strata.shares))
    return tuple(
        StratumLoss(
            classes=classes,
            share=strata.shares[index],
            items=strata.rows[index],
            losses=losses[index],
            gains=gains[index],
            groups=group_losses(net_loss, table, classes),
        )
        for index, classes in enumerate(strata.classes)
    )


def _allocate_limits(shares: FloatArray, rates: FloatArray, errors: FloatArray, epsilon: float) -> FloatArray:
    """Divide epsilon among strata so that, in the normal approximation, their tests are least likely to fail.

    Each limit lies some standard errors above the stratum's rate. A stratum with little weight gets more of them,
    because they use little of epsilon. A stratum that is rare enough gets the limit 1, and needs no test.

    Args:
        shares: The share of the queries in each stratum.
        rates: The observed risk in each stratum.
        errors: The standard errors of `rates`.
        epsilon: The sum of the limits, weighted by `shares`.
    """
    # The sum of the normal tails is smallest if the squared z-scores exceed that of the heaviest stratum by this much.
    weights = shares * errors
    extra_z_squared = 2 * np.log(weights.max() / weights)

    lowest = -1.0 if epsilon < 0 else 0.0

    def limits_at(min_z: float) -> FloatArray:
        limits: FloatArray = np.clip(rates + np.sqrt(min_z**2 + extra_z_squared) * errors, lowest, 1.0)
        return limits

    smallest_total = shares @ limits_at(0.0)
    if smallest_total >= epsilon:  # the tests are almost certain to fail
        shifted: FloatArray = np.maximum(-1.0, limits_at(0.0) + epsilon - smallest_total)
        return shifted if epsilon < 0 else epsilon / smallest_total * limits_at(0.0)

    # Bracket and then bisect the z-score at which the limits add up to epsilon.
    low = 0.0
    high = 1.0
    while shares @ limits_at(high) < epsilon:
        low = high
        high *= 2

    z_score = bisect(lambda z: shares @ limits_at(z) > epsilon, low, high, max_steps=_BISECTION_STEPS).low
    return limits_at(z_score)


# --- Per-class recall ---


def can_measure_recall(claim: Claim, table: PredictionTable, reference: str) -> bool:
    """Return whether the table's labels may be used to measure recall.

    The claim ``disagreement`` ignores labels, unless they are the reference model's answers.
    """
    reference_answer = reference_answers(table, reference)
    if claim != "disagreement":
        return True
    return bool(((reference_answer == table.labels) | (reference_answer < 0)).all())


def with_labels_of_claim(sample: PredictionTable, claim: Claim, reference: str) -> PredictionTable:
    """Return the sample, or if the claim ignores its labels, a copy with the reference model's answers as labels."""
    if can_measure_recall(claim, sample, reference):
        return sample

    answers = reference_answers(sample, reference)
    return replace(sample, labels=np.where(answers < 0, sample.labels, answers), true_sets=None)


def class_losses(
    answer: IntArray, table: PredictionTable, reference: str, class_limits: Mapping[str, float] | None
) -> tuple[ClassLoss, ...]:
    """Count a cascade's losses and gains on each class that has a recall target.

    Args:
        answer: The cascade's answers, of shape (items,).
        table: The predictions for the same items.
        reference: The name of the reference model.
        class_limits: The largest allowed drop in recall, by class.
    """
    if not class_limits:
        return ()

    reference_answer = reference_answers(table, reference)
    if (sets := label_sets(table.classes)) is not None:
        return tuple(_label_losses(answer, reference_answer, table, sets, class_limits))

    is_loss = loss_mask(answer, reference_answer, table.labels)
    is_gain = loss_mask(reference_answer, answer, table.labels)
    net_loss = is_loss.astype(np.int64) - is_gain

    rows = np.bincount(table.labels, minlength=len(table.classes)).tolist()
    losses = np.bincount(table.labels[is_loss], minlength=len(table.classes)).tolist()
    gains = np.bincount(table.labels[is_gain], minlength=len(table.classes)).tolist()

    results = []
    for name, epsilon in class_limits.items():
        label = table.classes.index(name)
        groups = group_losses(net_loss, table, [name])
        results.append(
            ClassLoss(
                name=name,
                epsilon=epsilon,
                items=rows[label],
                losses=losses[label],
                gains=gains[label],
                groups=groups,
                blocks=block_losses(net_loss, table, table.labels == label),
            )
        )
    return tuple(results)


def _label_losses(
    answer: IntArray, reference_answer: IntArray, table: PredictionTable, sets: LabelSets, limits: Mapping[str, float]
) -> Iterator[ClassLoss]:
    """Count the losses and gains on the rows of each label. An answer is right if its set contains that label."""
    truth = label_indicators(table, table.labels)
    found = label_indicators(table, answer)
    found_by_reference = label_indicators(table, reference_answer)

    for name, epsilon in limits.items():
        column = sets.labels.index(name)
        has_label = truth[:, column]

        # An answer is 1 if it has the label and 0 if not. Missing answers keep their codes.
        own = np.where(answer >= 0, found[:, column], answer)
        references = np.where(reference_answer >= 0, found_by_reference[:, column], reference_answer)
        is_loss = has_label & loss_mask(own, references, np.ones_like(answer))
        is_gain = has_label & loss_mask(references, own, np.ones_like(answer))

        classes = np.flatnonzero(sets.contains[:, column] | (np.arange(len(table.classes)) >= sets.other))
        yield ClassLoss(
            name=name,
            epsilon=epsilon,
            items=int(has_label.sum()),
            losses=int(is_loss.sum()),
            gains=int(is_gain.sum()),
            groups=selected_group_losses(is_loss.astype(np.int64) - is_gain, table, has_label, classes.tolist()),
            blocks=block_losses(is_loss.astype(np.int64) - is_gain, table, has_label),
        )


def class_counts(loss: ClassLoss) -> PairedCounts:
    """Return the counts on which a class's recall target is tested."""
    return PairedCounts("excess", loss.losses, loss.gains, loss.items, groups=loss.groups, blocks=loss.blocks)


def class_passes(loss: ClassLoss, level: float) -> bool:
    """Return whether the test at this level rejects the null hypothesis that a class misses its recall target."""
    return loss.items > 0 and class_counts(loss).passes(loss.epsilon, level)


# --- Sample sizes ---


def rows_enough(epsilon: float, level: float) -> int:
    """Compute the minimum sample size of a class for certifying a recall target, if no losses are observed.

    Args:
        epsilon: The largest allowed drop in recall.
        level: The significance level of the test.

    Returns:
        The number of rows of that class.
    """
    # The paired test needs at least as many rows as the binomial test, and hardly more.
    min_size = _lossless_sample_size(epsilon, level)
    sizes = range(min_size, 2 * min_size + 10)
    return next(size for size in sizes if PairedCounts("excess", 0, 0, size).passes(epsilon, level))


def required_labels(observed: PairedCounts, epsilon: float, level: float) -> int | None:
    """Estimate the sample size at which the test passes, at the observed rates of losses and gains.

    For grouped rows, the estimate assumes groups like the observed ones.

    Returns:
        The number of labels. None if no number is enough, or it takes more than a million independent labels or groups.
    """
    if observed.rate >= epsilon:
        return None

    if observed.blocks:
        # The bound's distance from the rate shrinks with the square root of the period.
        distance = block_upper_bound(observed.blocks, level) - observed.rate
        by_blocks = math.ceil(observed.items * (distance / (epsilon - observed.rate)) ** 2)
        by_rows = required_labels(replace(observed, blocks=()), epsilon, level)
        return None if by_rows is None or by_blocks > _MAX_SAMPLE_SIZE else max(by_rows, by_blocks)

    if observed.groups is not None:
        multiple = observed.required_multiple(epsilon, level)
        if multiple * observed.groups.number > _MAX_SAMPLE_SIZE:
            return None
        return math.ceil(multiple * observed.items)

    min_size = _lossless_sample_size(epsilon, level) if epsilon > 0 else _MIN_GAIN_SAMPLE
    sizes = np.geomspace(min_size, max(min_size, _MAX_SAMPLE_SIZE), 400).astype(int).tolist()
    first_passing = bisect_left(sizes, True, key=lambda size: observed.scaled_to(size).passes(epsilon, level))
    return sizes[first_passing] if first_passing < len(sizes) else None


def _lossless_sample_size(epsilon: float, level: float) -> int:
    """Return the smallest sample on which the binomial test passes if there are no losses."""
    return math.ceil(math.log(level) / math.log1p(-epsilon))
