"""The shares of escalations, classes and confidences on the certification rows, with which live traffic is compared.

Only the first tier is profiled. Every query passes it, so its shares do not depend on overload, on `tighten` or on
shadow mode. The rows are a finite sample, so each share has confidence bounds, which all hold together with
probability `1 - PROFILE_DELTA`. `coe.ledger.report.sums.shift` tests the live shares against these bounds.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import numpy as np

from coe.cascade.decide import decide
from coe.cascade.evaluate import tier_outputs
from coe.types import BoolArray, Cascade, FloatArray, IntArray, Probabilities, Tier
from coe.types.shift import AnswerProfile, ExpectedShare, Signal
from coe.types.tables import Outputs, PredictionTable

PROFILE_DELTA = 0.025
MAX_CLASS_SIGNALS = 20
"""More classes than this are joined into ranges. These do not depend on the rows, which would bias the bounds."""
CONFIDENCE_QUANTILES = (0.05, 0.25, 0.5, 0.75)
CONFIDENCE_NOISE = 0.002
"""The difference in a probability that other hardware may cause. It matters if many rows have the same confidence."""
_DIGITS = 5


def answer_profile(cascade: Cascade, sample: PredictionTable) -> AnswerProfile:
    """Return the profile of a cascade on its certification rows."""
    tier = cascade.tiers[0]
    outputs = tier_outputs(cascade, 0, sample)
    decision = decide(tier, outputs)

    raw_probs = sample.outputs(tier.members).probs
    voters = 0 if raw_probs is None else _awaited_voters(tier, outputs)
    confidence = np.ones(len(sample)) if raw_probs is None else confidences(raw_probs, voters)

    signals = [*_class_signals(len(sample.classes)), *_confidence_signals(confidence[decision.accepted])]
    if not tier.always_answers:
        signals.insert(0, Signal(kind="escalation"))

    def occurs(offset: float) -> list[BoolArray]:
        return occurrences(signals, decision.answer, decision.accepted, confidence + offset)

    delta = PROFILE_DELTA / (2 * len(signals))
    shares = []
    for signal, surely, seen, possibly in zip(
        signals, occurs(CONFIDENCE_NOISE), occurs(0.0), occurs(-CONFIDENCE_NOISE), strict=True
    ):
        share = round(float(np.average(seen, weights=sample.weights)), _DIGITS)
        low = round(1 - _upper_bound(~surely, sample, delta), _DIGITS)
        shares.append(ExpectedShare(**dict(signal), share=share, low=low, high=_upper_bound(possibly, sample, delta)))

    return AnswerProfile(rows=len(sample), confidence_voters=voters, shares=tuple(shares))


def confidences(probs: Probabilities, voters: int) -> FloatArray:
    """Return the mean top probability of the first voters, or 1 without any. `probs` is (items, voters, classes)."""
    if not voters:
        return np.ones(len(probs))

    mean: FloatArray = probs[:, :voters].max(axis=2).mean(axis=1, dtype=np.float64)
    return mean


def occurrences(
    signals: Sequence[Signal], answers: IntArray, is_accepted: BoolArray, confidence: FloatArray
) -> list[BoolArray]:
    """Return, for each signal, whether it occurs in each of the first tier's decisions."""
    masks: list[BoolArray] = []
    for signal in signals:
        if signal.kind == "escalation":
            masks.append(~is_accepted)
        elif signal.kind == "class":
            first, last = signal.classes
            masks.append(is_accepted & (first <= answers) & (answers <= last))
        else:
            masks.append(is_accepted & (confidence < signal.below))
    return masks


def _awaited_voters(tier: Tier, outputs: Outputs) -> int:
    """Return how many of the first models have voted whenever the tier answers.

    A router does not wait for a vote that cannot matter. Which votes it then has depends on their timing.
    """
    members = len(tier.members)
    if members == 1:
        return 1

    columns = np.arange(members)
    for column in columns:
        decision = decide(tier, outputs.without(columns == column))
        if (decision.accepted & decision.settled).any():
            return 1 if tier.dispatch == "staged" else 0
    return members


def _class_signals(classes: int) -> Iterator[Signal]:
    for indices in np.array_split(np.arange(classes), min(classes, MAX_CLASS_SIGNALS)):
        yield Signal(kind="class", classes=(int(indices[0]), int(indices[-1])))


def _confidence_signals(confidence: FloatArray) -> Iterator[Signal]:
    """Yield a signal for some quantiles. There are none for models that give only labels."""
    if not len(confidence) or (confidence == 1).all():
        return

    # Below this limit, the signal of a model whose probabilities are nearly always 1 can still rise.
    highest = 1 - 2 * CONFIDENCE_NOISE
    for below in np.unique(np.quantile(confidence, CONFIDENCE_QUANTILES).clip(0, highest).round(3)):
        yield Signal(kind="confidence", below=float(below))


def _upper_bound(mask: BoolArray, sample: PredictionTable, delta: float) -> float:
    """Return the Clopper-Pearson bound at the effective sample size (Korn and Graubard 1998), rounded up."""
    from scipy.special import betaincinv  # Routers import this module, and do without SciPy.

    share = float(np.average(mask, weights=sample.weights))
    rows = _effective_rows(mask, share, sample)
    if share >= 1:
        return 1.0

    bound = float(betaincinv(share * rows + 1, (1 - share) * rows, 1 - delta))
    return min(1.0, math.ceil(bound * 10**_DIGITS) / 10**_DIGITS)


def _effective_rows(mask: BoolArray, share: float, sample: PredictionTable) -> float:
    """Return the number of independent rows that would estimate a share as well as these weighted or dependent ones."""
    weights = sample.weights / sample.weights.sum()
    rows = 1 / float((weights**2).sum())

    for clusters in (sample.groups, sample.blocks):
        if clusters is None:
            continue

        _, cluster_of_row = np.unique(clusters, return_inverse=True)
        residuals = np.bincount(cluster_of_row, weights * (mask - share))
        count = len(residuals)
        if count < 2:
            continue

        # If no row or every row has the signal, the rows say nothing on how alike those of a cluster are.
        variance = float((residuals**2).sum()) * count / (count - 1)
        if mask.all() or not mask.any():
            rows = min(rows, count)
        elif variance:
            rows = min(rows, share * (1 - share) / variance)

    return rows
