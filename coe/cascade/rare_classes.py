"""Rare classes, of which a cascade can lose much without missing its overall guarantee.

`automatic_limits` resolves `each_class: auto`. `recall_losses` finds the losses that no limit covers, because a class
has too few rows or the user has turned limits off.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache

import numpy as np

from coe.cascade.counts import class_losses, class_passes, rows_enough
from coe.cascade.evaluate import recall_by_class
from coe.cascade.recall import count_rows, label_indicators
from coe.types import IntArray
from coe.types.cascades import ClassFound
from coe.types.label_sets import label_sets, recall_names
from coe.types.recall_losses import RecallLoss
from coe.types.seen import part_of_delta
from coe.types.tables import PredictionTable

RARE_SHARE = 0.5
"""A class is rare below this fraction of the share that it would have in balanced data."""
MIN_DIFFERING_ROWS = 4
"""A smaller difference from a model may be chance."""
MATERIAL_LOSS = 0.1
"""The share of a model's correct rows of a rare class from which their loss is reported."""
LIMITS = (0.05, 0.1, 0.15, 0.2, 0.3)
"""The limits on the loss of recall that are proposed."""
_SPARE_FACTOR = 2
"""A proposed limit has this multiple of the fewest rows that certify it, so that a cascade may lose a row or two."""


def rare_names(sample: PredictionTable) -> list[str]:
    """Return the classes or labels that have rows, and are rare in production."""
    if label_sets(sample.classes) is None:
        shares = np.bincount(sample.labels, sample.weights) / len(sample)
        balanced_share = 1 / int(np.count_nonzero(shares))
    else:
        shares = label_indicators(sample, sample.labels).mean(axis=0)
        balanced_share = 0.5

    names = recall_names(sample.classes)
    return [names[index] for index in np.flatnonzero((shares > 0) & (shares < RARE_SHARE * balanced_share))]


def likely_current_model(unit_cost: Mapping[str, float]) -> str:
    """Return the model that a user who names no reference probably runs today: the most expensive one.

    The most accurate one can be a poor guess, because a threshold or class weights trade accuracy for recall.
    """
    return max(unit_cost, key=unit_cost.__getitem__)


def recall_losses(
    answers: IntArray,
    sample: PredictionTable,
    reference: str,
    *,
    current_model: str | None = None,
    limited: Collection[str] = (),
    delta: float = 0.05,
) -> tuple[RecallLoss, ...]:
    """Return the rare classes of which some answers find materially less than a model does, the worst first.

    Args:
        answers: A cascade's answers, of shape (items,).
        sample: The predictions for the same items.
        reference: The reference model.
        current_model: The model that the user runs today, if that may be another one. It is compared first.
        limited: The classes with a limit against the reference model. The user has accepted their losses.
        delta: The error probability of the certificate, for proposing limits.
    """
    rare = rare_names(sample)
    for model in dict.fromkeys((current_model or reference, reference)):
        watched = [name for name in rare if model != reference or name not in limited]
        recalls = [recall for recall in recall_by_class(answers, sample, model) if recall.name in watched]
        material = list(filter(_is_material, recalls))
        if material:
            # Beside a material loss, a class that vanishes is unlikely to be chance, however few rows it has.
            vanished = [recall for recall in recalls if recall.by_reference > recall.found == 0]
            reported = dict.fromkeys((*material, *vanished))
            return tuple(_with_remedy(recall, answers, sample, model, delta) for recall in reported)
    return ()


def automatic_limits(sample: PredictionTable, delta: float) -> dict[str, float]:
    """Return the tightest limit that each rare class has enough rows for. Only the sample's labels are read."""
    limits = {name: _tightest_limit(sample, name, delta) for name in rare_names(sample)}
    return {name: limit for name, limit in limits.items() if limit is not None}


def limit_for_rows(rows: float, delta: float) -> float | None:
    """Return the tightest limit for a class with this many certification rows, or None if they are too few."""
    return next((limit for limit in LIMITS if rows >= rows_for_limit(limit, delta)), None)


@cache
def rows_for_limit(limit: float, delta: float) -> int:
    """Return the certification rows of a class from which a limit is proposed."""
    return _SPARE_FACTOR * rows_enough(limit, delta * part_of_delta(1))


def _is_material(recall: ClassFound) -> bool:
    return recall.by_reference - recall.found >= max(MIN_DIFFERING_ROWS, MATERIAL_LOSS * recall.by_reference)


def _with_remedy(
    recall: ClassFound, answers: IntArray, sample: PredictionTable, model: str, delta: float
) -> RecallLoss:
    limit = _tightest_limit(sample, recall.name, delta)

    # If the model's own recall is low, even a large part of it is only a few points.
    if limit is not None and class_passes(class_losses(answers, sample, model, {recall.name: limit})[0], delta):
        half_of_loss = float(f"{(recall.by_reference - recall.found) / recall.rows / 2:.1g}")
        has_rows = _independent_rows(sample, recall.name) >= rows_for_limit(half_of_loss, delta)
        limit = half_of_loss if has_rows else None

    return RecallLoss(
        name=recall.name, model=model, rows=recall.rows, found=recall.found, by_model=recall.by_reference, limit=limit
    )


def _tightest_limit(sample: PredictionTable, name: str, delta: float) -> float | None:
    return limit_for_rows(_independent_rows(sample, name), delta)


def _independent_rows(sample: PredictionTable, name: str) -> float:
    """Return the rows of a class. If rows are grouped, those of the largest group count as one."""
    index = recall_names(sample.classes).index(name)
    rows = int(count_rows(sample, sample.labels)[index])
    if sample.groups is None:
        return rows
    return rows / sample.max_group_rows([index] if label_sets(sample.classes) is None else None)
