"""The error for an explicit cascade that fails certification, which explains the failure and suggests remedies."""

from __future__ import annotations

from collections.abc import Callable
from decimal import ROUND_CEILING, Context

from coe.cascade.certify import initial_levels
from coe.cascade.counts import PairedCounts, class_losses, class_passes
from coe.cascade.evaluate import collapsed_class, recall_by_class, route
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.errors import CannotCertify
from coe.types import Cascade, Front, IntArray
from coe.types.cascades import points
from coe.types.tables import PredictionTable

MAX_CLASSES = 3
"""The explanation names at most this many classes."""
LIMIT_STEP = 0.001
"""Proposed limits are multiples of this loss."""


class NotCertified(CannotCertify):
    """An explicit cascade does not meet the accuracy guarantee, or no cascade has the required gain.

    Attributes:
        cascade: The most accurate configuration, without a certificate.
    """

    def __init__(self, reason: str, cascade: Cascade) -> None:
        super().__init__(reason)
        self.cascade = cascade


def explain_failure(
    front: Front,
    reference: Cascade,
    sample: PredictionTable,
    rounding: Rounding = NO_ROUNDING,
    *,
    find_limit: Callable[[float], float | None],
    is_label_free: bool,
) -> str:
    """Explain why the most accurate configuration of an explicit cascade is not certified.

    Args:
        front: The configurations that were tested.
        reference: The reference model alone, which carries the result of the test.
        sample: The predictions for the certification rows.
        rounding: The models' outputs for them on GPUs.
        find_limit: Returns a limit of at least its argument at which the cascade would pass, if there is one.
        is_label_free: Whether the guarantee is `differs`.
    """
    certificate = reference.certificate
    comparison = reference.compared
    assert certificate is not None
    assert comparison is not None

    cascade = front.candidates[0].cascade
    answers = rounding.reliable_answers(cascade, sample)
    counts = PairedCounts.from_answers(answers, sample, front.reference, front.claim, front.strata_limits)
    level = initial_levels(front, certificate.tested_at)[0]
    bound = counts.upper_bound(level, front.epsilon)
    is_too_high = bound > front.epsilon  # otherwise the cascade fails on a class
    bound = _round_up(max(bound, 0.0))

    sentences = [f"{cascade.in_words} is not certified."]
    allows = "but the guarantee allows only" if is_too_high else "and the guarantee allows"
    confidence = f"with {100 * (1 - front.delta):.4g}% confidence, {allows}"
    if is_label_free:
        sentences.append(
            f"It differs from {front.reference} on {_percent(counts.rate)} of the rows, and on at most "
            f"{_percent(bound)} {confidence} {_percent(front.epsilon)}."
        )
    else:
        sentences.append(
            f"Its accuracy is {sample.mean(answers == sample.labels):.1%} ({front.reference}: "
            f"{comparison.reference_accuracy:.1%}), at most {points(bound)} lower {confidence} "
            f"{points(front.epsilon)}."
        )

    if changed := int((answers != route(cascade, sample).answer).sum()):
        gpus = " or ".join(rounding.gpus(cascade.members))
        sentences.append(f"That counts {changed:,} rows as wrong whose answer is another one on the {gpus}.")

    sentences += _failed_classes(answers, sample, front, level)[:MAX_CLASSES]

    if comparison.few_groups is not None:
        sentences.append(str(comparison.few_groups))
    elif comparison.new_groups:
        sentences.append(f"About {comparison.new_groups:,} more held-out groups would probably be enough.")
    elif comparison.new_labels:
        sentences.append(f"About {comparison.new_labels:,} more held-out rows would probably be enough.")

    # The bound is tuned to the current limit, so a test of another limit can pass slightly below it. A message that
    # proposed such a limit would contradict itself.
    limit = find_limit(bound)
    if is_too_high and limit is not None and limit > bound + LIMIT_STEP:
        sentences.append("The next test on the same rows is stricter, so it needs a limit above this bound.")

    sentences.append(_remedies(front.reference, limit, is_label_free))
    return " ".join(sentences)


def recall_not_certified(cascade: Cascade, front: Front, sample: PredictionTable) -> NotCertified:
    """Return the error for an explicit cascade with a budget, which only its limits on recall can fail."""
    failed = _failed_classes(route(cascade, sample).answer, sample, front, front.delta)[:MAX_CLASSES]
    remedy = _remedies(front.reference, None, is_label_free=False)
    return NotCertified(" ".join([f"{cascade.in_words} is not certified for `each_class`.", *failed, remedy]), cascade)


def _round_up(bound: float) -> float:
    """Round an upper bound up to the three significant digits that are printed."""
    return float(Context(prec=3, rounding=ROUND_CEILING).create_decimal(repr(float(bound))))


def _percent(share: float) -> str:
    return f"{100 * share:.3g}%"


def _failed_classes(answers: IntArray, sample: PredictionTable, front: Front, level: float) -> list[str]:
    """Return a sentence for each class whose recall fails its test at this significance level, or has collapsed."""
    reference = front.reference
    losses = class_losses(answers, sample, reference, front.max_class_loss)
    failed = {loss.name for loss in losses if not class_passes(loss, level)}

    collapsed = collapsed_class(answers, sample, reference)
    if collapsed is not None:
        failed.add(collapsed.name)

    return [
        f"Its recall of class '{recall.name}' is {recall.found / recall.rows:.0%} ({reference}: "
        f"{recall.by_reference / recall.rows:.0%}) on {recall.rows:,} rows, which does not support the guarantee for "
        "that class."
        for recall in recall_by_class(answers, sample, reference)
        if recall.name in failed
    ]


def _remedies(reference: str, certifiable_loss: float | None, is_label_free: bool) -> str:
    alternatives = "`answer_if` stricter, or remove `cascade` to let coe search for one."
    if certifiable_loss is None:
        return f"Make {alternatives}"

    loss = _percent(certifiable_loss)
    line = f"differs: at most {loss} from {reference}" if is_label_free else f"accuracy: within {loss} of {reference}"
    return f"Write `{line}` to accept the loss, or make {alternatives}"
