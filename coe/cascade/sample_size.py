"""Sample size calculations that explain why nothing could be certified.

`group_shortfall` and `scarce_classes` run before any test, and detect samples that are too small even for a cascade
without losses. `additional_labels` and `additional_groups` run after a failed test.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from coe.cascade.counts import PairedCounts, class_counts, required_labels, rows_enough
from coe.cascade.guarantee import Guarantee, Outcome
from coe.cascade.recall import includes
from coe.types import Front, Looks
from coe.types.cascades import FewGroups, ScarceClass
from coe.types.seen import part_of_delta
from coe.types.tables import PredictionTable


class _Requirement(NamedTuple):
    """The factor by which the number of groups must grow for one bound: that of a class, or else the overall one."""

    multiple: float
    epsilon: float
    class_name: str | None


def group_shortfall(front: Front, lossless: Outcome, predictions: PredictionTable, level: float) -> FewGroups | None:
    """Compute how many groups a cascade without any loss would need, if the certification split has too few.

    Args:
        front: The search result.
        lossless: The outcome of a cascade that always answers like the reference model.
        predictions: The prediction table with all its splits.
        level: The significance level of the test.

    Returns:
        None if the rows are not grouped, there are enough groups, nothing is cheaper than the reference model, or
        the front requires a gain.
    """
    groups = lossless.counts.groups
    points = (*front.candidates, *front.path)
    if groups is None or front.epsilon < 0 or not (points or front.singles[0].cost_per_1k < front.alone.cost_per_1k):
        return None

    requirements = [_Requirement(lossless.counts.required_multiple(front.epsilon, level), front.epsilon, None)]
    for loss in lossless.classes:
        if loss.items:
            multiple = class_counts(loss).required_multiple(loss.epsilon, level)
            requirements.append(_Requirement(multiple, loss.epsilon, loss.name))
    hardest = max(requirements, key=lambda requirement: requirement.multiple)

    # If gains offset losses, a cascade that beat the reference model in the search may pass with fewer groups.
    slack = 0.0
    if front.claim == "excess":
        accuracy_lead = max((point.stats.accuracy - front.alone.stats.accuracy for point in points), default=0.0)
        slack = max(accuracy_lead, 0.0) / hardest.epsilon

    if math.isinf(hardest.multiple) or hardest.multiple <= 1 + slack:
        return None

    return FewGroups(
        epsilon=hardest.epsilon,
        of_class=hardest.class_name,
        groups=groups.number,
        enough=math.ceil(hardest.multiple * groups.number),
        in_data=math.ceil(hardest.multiple * predictions.group_count),
        mean_rows=lossless.counts.items / groups.number,
        max_rows=groups.max_rows,
    )


def scarce_classes(
    guarantee: Guarantee, predictions: PredictionTable, sample: PredictionTable, level: float
) -> tuple[ScarceClass, ...]:
    """Return the classes with too few rows to certify their recall target even without losses, rarest first.

    Args:
        guarantee: The guarantee with the recall targets.
        predictions: The prediction table with all its splits.
        sample: Its certification split.
        level: The significance level of the test.
    """
    scarce = []
    for name, epsilon in guarantee.class_limits.items():
        required_rows = rows_enough(epsilon, level)
        sample_rows = int(includes(sample, sample.labels, name).sum())
        if sample_rows >= required_rows:
            continue

        # Only a share of the rows that the user adds will end up in the certification split.
        total_rows = int(includes(predictions, predictions.labels, name).sum())
        held_out_share = sample_rows / total_rows if sample_rows else len(sample) / len(predictions)
        required_total = max(math.ceil(required_rows / held_out_share), required_rows)
        scarce.append(
            ScarceClass(name=name, epsilon=epsilon, rows=sample_rows, enough=required_rows, in_data=required_total)
        )

    return tuple(sorted(scarce, key=lambda scarce_class: scarce_class.rows))


def additional_labels(failed: Outcome, guarantee: Guarantee, delta: float, looks: Looks) -> int | None:
    """Estimate how many more labels the next attempt needs, at the observed loss rates and class frequencies.

    Args:
        failed: The outcome of the failed test.
        guarantee: The guarantee that was tested.
        delta: The error probability that all attempts share. The next one gets less of it than this one.
        looks: The attempts so far, including the failed one.

    Returns:
        The number of labels, or None if more labels would not help.
    """
    next_level = delta * part_of_delta(len(looks.questions) + 1)
    items = failed.counts.items

    required = required_labels(failed.counts, guarantee.epsilon, next_level)
    if required is None:
        return None

    for loss in failed.classes:
        class_rows = required_labels(class_counts(loss), loss.epsilon, next_level)
        if class_rows is None:
            return None
        required = max(required, math.ceil(class_rows * items / loss.items))

    return max(required - items, 1)


def additional_groups(counts: PairedCounts, labels: int | None) -> int | None:
    """Convert a number of labels to groups of the observed mean size, or return None if the rows are not grouped."""
    if labels is None or counts.groups is None:
        return None
    return math.ceil(labels * counts.groups.number / counts.items)
