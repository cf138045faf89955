"""The explanation of why a required gain in accuracy is not certified."""

from __future__ import annotations

import math
from collections.abc import Callable

from coe.cascade.certify import CERTIFICATION_SPLIT, FIRST_CANDIDATE_SHARE
from coe.cascade.counts import PairedCounts, class_losses, class_passes
from coe.cascade.evaluate import route
from coe.project.stages.not_certified import NotCertified
from coe.types import Cascade, Front
from coe.types.cascades import gain_line, points
from coe.types.seen import part_of_delta
from coe.types.tables import PredictionTable

GAIN_STEP = 0.001
"""Proposed gains are multiples of this."""
_STEPS_BELOW_BOUND = (0, 2, 8)
"""The gains that are tried, in steps below the bound. Each may take a search."""


def no_gain(
    front: Front, reference: Cascade, table: PredictionTable, would_pass: Callable[[float], bool]
) -> NotCertified:
    """Return the error for a gain that no cascade has certified.

    Args:
        front: The search for that gain.
        reference: The reference model alone, which carries the result of the test.
        table: The predictions.
        would_pass: Returns whether the next test would certify a smaller gain.
    """
    assert reference.certificate is not None
    assert reference.compared is not None
    comparison = reference.compared

    name = front.reference
    eligible = [point for point in front.points if point.missed is None]
    cascade = (front.candidates[0] if front.candidates else eligible[-1]).cascade
    sentences = [f"A gain of {points(-front.epsilon)} over {name} is not certified."]
    if cascade.members == (name,):
        sentences.append(f"No cascade is more accurate than {name}. Add models that make other mistakes than it does.")
        return NotCertified(" ".join([*sentences, _allow_a_loss(name)]), cascade)

    sample = table.split(CERTIFICATION_SPLIT)
    answers = route(cascade, sample).answer
    counts = PairedCounts.from_answers(answers, sample, name, "excess")
    accuracy = sample.mean(answers == sample.labels)
    sentences.append(
        f"The most promising cascade, {cascade.in_words}, has an accuracy of {accuracy:.1%} "
        f"({name}: {comparison.reference_accuracy:.1%}) on {len(sample):,} held-out rows."
    )

    next_level = FIRST_CANDIDATE_SHARE * front.delta * part_of_delta(len(reference.certificate.looks.questions) + 1)
    losses = class_losses(answers, sample, name, front.max_class_loss)
    if failed := [f"'{loss.name}'" for loss in losses if not class_passes(loss, next_level)]:
        sentences.append(f"Its recall of class {', '.join(failed[:3])} does not support `each_class`.")

    if comparison.new_groups:
        sentences.append(f"About {comparison.new_groups:,} more held-out groups would probably be enough.")
    elif comparison.new_labels:
        sentences.append(f"About {comparison.new_labels:,} more held-out rows would probably be enough.")

    # The bound is tightest near the limit that it is tuned for.
    likely_limit = counts.rate / 2
    bound = -counts.with_limits(counts.best_strata_limits(likely_limit)).upper_bound(next_level, likely_limit)
    most_steps = min(math.floor(bound / GAIN_STEP), math.ceil(round(-front.epsilon / GAIN_STEP, 6)) - 1)
    gains = (round((most_steps - below) * GAIN_STEP, 6) for below in _STEPS_BELOW_BOUND if below < most_steps)
    gain = next(filter(would_pass, gains), None)
    if gain is None:
        sentences += ["These rows certify no gain.", _allow_a_loss(name)]
    else:
        sentences.append(f"These rows certify {points(gain)}: write `{gain_line(gain, name)}`.")
    return NotCertified(" ".join(sentences), cascade)


def _allow_a_loss(reference: str) -> str:
    return f"To serve the cheapest cascade that is about as accurate, write `accuracy: within 1% of {reference}`."
