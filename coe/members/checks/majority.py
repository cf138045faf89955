"""Models that are no more accurate than always answering with the most frequent class, and the likely causes."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from coe.members.checks.class_order import line_with
from coe.types import IntArray, Member, Pool
from coe.types.tables import PredictionTable

INFORMED = 0.1
"""The share of the way from chance to 100% from which a balanced accuracy shows that a model tells classes apart."""


def no_better_than_majority(
    table: PredictionTable, pool: Pool, has_zeros: bool, limits_recall: bool = False
) -> Iterator[str]:
    """Yield a warning for each such model.

    Args:
        table: The labeled predictions.
        pool: The models.
        has_zeros: Whether the data have zeros, which a sparse matrix would have left out.
        limits_recall: Whether recall is already guaranteed.
    """
    shares = np.bincount(table.labels, table.weights) / table.weights.sum()
    majority, present = int(shares.argmax()), np.flatnonzero(shares)
    for name, answers in zip(table.members, table.answers.T, strict=True):
        voted = answers >= 0  # a model that abstains is judged by the answers that it gives
        right = answers == table.labels
        weights = table.weights[voted]
        if len(present) < 2 or weights @ right[voted] > weights @ (table.labels[voted] == majority):
            continue
        balanced = float(np.mean([right[table.labels == label].mean() for label in present]))
        causes = list(_causes(pool.member(name), table, answers, has_zeros))
        if balanced >= 1 / len(present) + INFORMED * (1 - 1 / len(present)):
            cause = f"a low decision threshold or class weights, since its balanced accuracy is {balanced:.0%}"
            remedy = " (if that is intended, guarantee recall, too: `each_class: within 5 points`)"
            causes.append(cause if limits_recall else cause + remedy)
        else:
            causes.append("columns, units or preprocessing that differ from training")
        yield (
            f"{name} has an accuracy of {table.mean(right):.1%}, no better than always answering '{table.classes[majority]}' "
            f"({shares[majority]:.1%}). Likely causes: {'; '.join(causes)}."
        )


def _causes(member: Member, table: PredictionTable, answers: IntArray, has_zeros: bool) -> Iterator[str]:
    """The causes that fit this model and these labels, each with its remedy."""
    is_numbered = all(map(str.isdecimal, table.classes))
    if is_numbered and table.classes[table.labels.min()] == "1" and "classes" not in member.options:
        yield "labels that start at 1, while the model's classes start at 0 (save the data with the training labels, y - 1)"
    if member.runner == "xgboost" and has_zeros and "gaps" not in member.options:
        yield f"training on a sparse matrix, where a zero is a missing value (write `{line_with(member, 'gaps', '0')}`)"
    if len(np.unique(answers)) == 1 and answers[0] >= 0:
        yield "a model that has learned nothing, since it gives every row the same answer"
