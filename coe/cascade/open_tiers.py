"""Tiers whose models and rule are chosen, scored on a sample at every threshold that the search considers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

import numpy as np

from coe.cascade.counts import reference_answers
from coe.cascade.evaluate import loss_mask
from coe.cascade.forecast import event_probabilities
from coe.cascade.prepared import PreparedSample
from coe.cascade.rules import Rule, Scored, rule_of
from coe.types import BoolArray, Claim, FloatArray, IntArray, Tier
from coe.types.tables import Outputs

COARSE_THRESHOLDS = 60
"""The steps of a tier while lineups are compared, and of a path without `Space.fine_thresholds`."""
FINE_THRESHOLDS = 200
_GATE_FOLDS = 5
_UNSEEN_LOSSES = 1.0
"""The confident errors of one model to expect in a sample that shows none (Laplace's rule of succession)."""
_UNSEEN_DISAGREEMENTS = 0.25
"""The same without labels. A student's confidence is trained on the very answers that it is compared with."""
_SHARED_LOSS_FACTOR = 0.25
"""The assumed share of those errors that another model of the tier repeats."""


class GateLearner(Protocol):
    """Fits a deferral rule to a tier's outputs and to whether its answers agree with the reference model."""

    def fit(self, outputs: Outputs, agrees: BoolArray) -> Rule:
        """Return the rule."""

    def fit_and_store(self, outputs: Outputs, agrees: BoolArray) -> str:
        """Make the rule available to `coe.cascade.rules.rule`, and return its name."""


@dataclass(frozen=True, eq=False)
class OpenTier:
    """A tier that can be loosened in steps. At step 0 it accepts nothing, and at step k it has the k-th threshold.

    Attributes:
        tier: The tier, with a placeholder for the threshold.
        thresholds: The thresholds, in descending order. A last one of 0 accepts every item.
        accepted_from: The first step that accepts each item, or one more than the last step.
        cost: The cost of calling the tier for each item.
        is_loss: Whether its answer to each item counts against the guarantee.
        loss: The forecast probability of that.
        gain: The forecast probability that its answer offsets a loss.
        needs_gate: Whether the scores are those of a learned gate that has only been cross-validated.
    """

    tier: Tier
    thresholds: FloatArray
    accepted_from: IntArray
    cost: FloatArray
    is_loss: BoolArray
    loss: FloatArray
    gain: FloatArray
    needs_gate: bool

    def at_step(self, step: int) -> Tier:
        """Return the tier at a step above 0."""
        threshold = float(self.thresholds[step - 1])
        return self.tier.model_copy(update={"threshold": threshold}) if threshold else Tier(members=self.tier.members)


class TierScorer:
    """Scores tiers on a sample, for one claim."""

    def __init__(self, prepared: PreparedSample, claim: Claim, max_thresholds: int = COARSE_THRESHOLDS) -> None:
        self._prepared = prepared
        self._max_thresholds = max_thresholds
        self._sample = prepared.sample
        self._claim = claim
        self._reference_answers = reference_answers(prepared.sample, prepared.reference)

        weights = np.ones(len(self._sample)) if self._sample.weights is None else self._sample.weights
        self.weights: FloatArray = weights / weights.sum()

    def score(self, members: tuple[str, ...], rule: str) -> OpenTier:
        """Score a tier. With the rule `both`, all of its models must agree."""
        tier = Tier(members=members, rule=rule, threshold=1.0, quorum=len(members) if rule == "both" else None)
        scored = rule_of(tier)(self._sample.outputs(members))
        return self._open_tier(tier, scored.answer, _acceptable_scores(scored))

    def with_cross_validated_gate(self, open_tier: OpenTier, gates: GateLearner) -> OpenTier:
        """Score each item with a gate that was fitted on the other folds."""
        tier = open_tier.tier
        outputs = self._sample.outputs(tier.members)

        scores = np.zeros(len(self._sample))
        for fold in range(_GATE_FOLDS):
            is_held_out = np.arange(len(scores)) % _GATE_FOLDS == fold
            gate = gates.fit(outputs.rows(~is_held_out), ~open_tier.is_loss[~is_held_out])
            scores[is_held_out] = _acceptable_scores(gate(outputs.rows(is_held_out)))
        return self._open_tier(tier, rule_of(tier)(outputs).answer, scores, needs_gate=True)

    def with_stored_gate(self, open_tier: OpenTier, gates: GateLearner) -> OpenTier:
        """Score the items with the gate that will be served, which is fitted on all of them."""
        members = open_tier.tier.members
        return self.score(members, gates.fit_and_store(self._sample.outputs(members), ~open_tier.is_loss))

    def _open_tier(self, tier: Tier, answers: IntArray, scores: FloatArray, *, needs_gate: bool = False) -> OpenTier:
        sample = self._sample
        row_weights = len(sample) * self.weights

        is_loss = answers != self._reference_answers
        if self._claim != "disagreement":
            is_loss = loss_mask(answers, self._reference_answers, sample.labels)

        gain = np.zeros(len(sample))
        if self._claim == "excess":
            gain = event_probabilities(scores, loss_mask(self._reference_answers, answers, sample.labels), row_weights)

        thresholds = _spaced_thresholds(scores, self._max_thresholds)
        if len(tier.members) == 1 and (answers >= 0).all():
            thresholds = np.append(thresholds, 0.0)

        unseen = _UNSEEN_DISAGREEMENTS if self._claim == "disagreement" else _UNSEEN_LOSSES
        unseen_rate = unseen * _SHARED_LOSS_FACTOR ** (len(tier.members) - 1) / len(sample)
        call_costs = self._prepared.cost[:, sample.columns(tier.members)]
        return OpenTier(
            tier=tier,
            thresholds=thresholds,
            accepted_from=1 + np.searchsorted(-thresholds, -scores),
            cost=call_costs.sum(axis=1) - self._prepared.costs.saved_in(tier),
            is_loss=is_loss,
            loss=event_probabilities(scores, is_loss, row_weights) + unseen_rate,
            gain=gain,
            needs_gate=needs_gate,
        )


def _acceptable_scores(scored: Scored) -> FloatArray:
    return np.where(scored.certain & (scored.answer >= 0), scored.score, 0.0).astype(np.float64)


def _spaced_thresholds(scores: FloatArray, max_count: int) -> FloatArray:
    """Return descending thresholds midway between scores. They are closer together the fewer items escalate."""
    values, counts = np.unique(scores, return_counts=True)
    midpoints = (values[:-1] + values[1:]) / 2
    escalated_shares = np.cumsum(counts)[:-1] / len(scores)

    indices = np.unique(np.searchsorted(escalated_shares, np.linspace(0, 1, max_count, endpoint=False) ** 2))
    return np.asarray(midpoints[indices[indices < len(midpoints)]][::-1])
