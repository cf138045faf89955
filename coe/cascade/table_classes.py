"""`each_class: auto` for a table: limits on the share of a rare class that the first tier answers otherwise.

A row's class is the reference model's answer. The rows of a class in the certification sample are a random sample of
that class, and their number sets its limit, as in a project. The binomial test is conservative for them, since they
are drawn without replacement. A threshold must pass every test, so the classes need no share of delta.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.special import bdtr

from coe.cascade.rare_classes import MIN_DIFFERING_ROWS, limit_for_rows, rare_names, rows_for_limit
from coe.cascade.recall import includes
from coe.types import BoolArray, IntArray
from coe.types.tables import Outputs, PredictionTable

_PLANNED_LIMIT = 0.15
"""The limit for which the certification sample is sized."""
_MAX_SAMPLED_SHARE = 0.25
"""The share of a table beyond which no rare class enlarges the certification sample."""


@dataclass(frozen=True)
class RareClass:
    """A rare class in some random rows.

    Attributes:
        name: The class, or the label of a multi-label model.
        is_member: Whether the reference model gives each row this class.
        is_missed: Whether it does, and the first tier's answer does not.
    """

    name: str
    is_member: BoolArray
    is_missed: BoolArray

    @property
    def rows(self) -> int:
        return int(self.is_member.sum())

    def expected_rows(self, sample_rows: int) -> int:
        """Return the rows of this class in another random sample."""
        return round(sample_rows * float(self.is_member.mean()))


def labeled_by_last_model(votes: Outputs, models: Sequence[str], classes: tuple[str, ...]) -> PredictionTable:
    """Return a table whose labels are the last model's answers. It must have answered every row."""
    labels = votes.answers[:, -1].astype(np.int64)
    items = np.arange(len(labels)).astype(np.str_)
    splits = np.full(len(labels), "certification")
    return PredictionTable(tuple(models), classes, items, labels, splits, votes.answers, votes.probs)


def rare_classes(votes: Outputs, answers: IntArray, classes: tuple[str, ...]) -> list[RareClass]:
    """Find the rare classes in random rows, given the votes of a tier and the reference, and the tier's answers."""
    is_answered = votes.answers[:, -1] >= 0
    if not is_answered.any():
        return []

    models = list(map(str, range(votes.answers.shape[1])))
    table = labeled_by_last_model(votes.rows(is_answered), models, classes)

    def has_class(given: IntArray, name: str) -> BoolArray:
        mask = np.zeros(len(answers), dtype=np.bool_)
        mask[is_answered] = includes(table, given, name)
        return mask

    members = {name: has_class(table.labels, name) for name in rare_names(table)}
    return [RareClass(name, mask, mask & ~has_class(answers[is_answered], name)) for name, mask in members.items()]


def max_missed_rows(class_rows: int, delta: float) -> float:
    """Return the most missed rows with which a class passes; infinity if the sample has too few for a limit."""
    limit = limit_for_rows(class_rows, delta)
    if limit is None:
        return math.inf

    p_values = bdtr(np.arange(class_rows + 1), class_rows, limit)
    return int(np.searchsorted(p_values, delta, side="right")) - 1


def min_sample_rows(rare: Sequence[RareClass], table_rows: int, delta: float) -> int:
    """Return the size of a certification sample that can protect the rare classes of a pilot sample.

    A class with very few rows there may only seem rare, and would take much of the table.
    """
    shares = [float(each.is_member.mean()) for each in rare if each.rows >= MIN_DIFFERING_ROWS]
    if not shares:
        return 1

    return math.ceil(min(rows_for_limit(_PLANNED_LIMIT, delta) / min(shares), _MAX_SAMPLED_SHARE * table_rows))
