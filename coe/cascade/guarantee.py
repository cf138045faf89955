"""The accuracy guarantee, and the hypothesis test of one cascade against it.

A guarantee bounds the overall risk, and optionally the loss of recall on some classes. A cascade passes if every one
of these tests passes at the full level. A false certificate then requires the test of a violated bound to pass, which
has a probability of at most that level. This is an intersection-union test (Berger 1982), so recall targets take
nothing from the confidence of the overall bound.

`coe.cascade.counts` has the individual tests.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from coe.cascade.counts import PairedCounts, can_measure_recall, class_losses, class_passes, reference_answers
from coe.cascade.evaluate import collapsed_class
from coe.types import Cascade, Claim, Front, IntArray
from coe.types.cascades import ClassLoss
from coe.types.tables import PredictionTable


@dataclass(frozen=True)
class Outcome:
    """The outcome of testing one cascade against a guarantee.

    Attributes:
        counts: The losses and gains on the whole sample.
        classes: The losses and gains on each class that has a recall target.
        level: The significance level of the test.
        passed: Whether every null hypothesis was rejected.
        has_collapsed_recall: Whether the cascade has less than half of the reference model's recall on some class.
            This does not affect `passed`.
    """

    counts: PairedCounts
    classes: tuple[ClassLoss, ...]
    level: float
    passed: bool
    has_collapsed_recall: bool = False


@dataclass(frozen=True)
class Guarantee:
    """The bounds that a cascade must meet against the reference model.

    Attributes:
        reference: The name of the reference model.
        epsilon: The largest allowed risk.
        claim: The risk that `epsilon` bounds.
        class_limits: The largest allowed drop in recall, by class.
        strata_limits: The largest allowed risk in each stratum of a rebalanced sample.
    """

    reference: str
    epsilon: float
    claim: Claim
    class_limits: Mapping[str, float] = field(default_factory=dict)
    strata_limits: tuple[float, ...] = ()

    @classmethod
    def from_front(cls, front: Front) -> Guarantee:
        """Return the guarantee that a front was searched for."""
        if front.is_for_budget:
            return cls(front.reference, 0.0, "error", front.max_class_loss or {})
        return cls(front.reference, front.epsilon, front.claim, front.max_class_loss or {}, front.strata_limits)

    def test(self, answer: IntArray, sample: PredictionTable, level: float) -> Outcome:
        """Test a cascade's answers, of shape (items,), against every bound at the given level."""
        counts, classes = self.count_losses(answer, sample)

        # Intersection-union test: all tests must pass, so each runs at the full level.
        passed = counts.passes(self.epsilon, level) and all(class_passes(loss, level) for loss in classes)

        has_collapsed_recall = False
        if can_measure_recall(self.claim, sample, self.reference):
            has_collapsed_recall = collapsed_class(answer, sample, self.reference) is not None

        return Outcome(counts, classes, level, passed, has_collapsed_recall)

    def reference_outcome(self, sample: PredictionTable, level: float) -> Outcome:
        """Return the outcome for the reference model itself, which has no risk and passes without a test."""
        counts, classes = self.count_losses(reference_answers(sample, self.reference), sample)
        return Outcome(counts, classes, level, passed=True)

    def count_losses(self, answer: IntArray, sample: PredictionTable) -> tuple[PairedCounts, tuple[ClassLoss, ...]]:
        """Count the losses and gains of a cascade's answers, overall and on each class that has a recall target."""
        counts = PairedCounts.from_answers(answer, sample, self.reference, self.claim, self.strata_limits)
        classes = class_losses(answer, sample, self.reference, self.class_limits)
        return counts, classes


def attempt_fingerprint(cascades: Sequence[Cascade], sample: PredictionTable, guarantee: Guarantee) -> str:
    """Return a short hash that identifies a certification attempt in `Looks`.

    Two attempts are identical if they test the same cascades against the same guarantee on the same data.
    """
    members = [member for cascade in cascades for member in cascade.members]
    distinct_members = list(dict.fromkeys((*members, guarantee.reference)))

    lines = [sample.fingerprint(distinct_members), guarantee.reference, repr(guarantee.epsilon), guarantee.claim]
    lines += [cascade.tiers_fingerprint() for cascade in cascades]
    lines += [f"{name} {epsilon!r}" for name, epsilon in guarantee.class_limits.items()]
    lines += [repr(limit) for limit in guarantee.strata_limits]

    return hashlib.sha256("\n".join(lines).encode()).hexdigest()[:16]
