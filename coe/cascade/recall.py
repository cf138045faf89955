"""The rows and answers that count toward the recall of a class, or of a label if the classes are sets of labels."""

from __future__ import annotations

from collections.abc import Collection

import numpy as np

from coe.types import BoolArray, IntArray
from coe.types.label_sets import label_sets, recall_names
from coe.types.tables import PredictionTable


def label_indicators(table: PredictionTable, answers: IntArray, rows: IntArray | None = None) -> BoolArray:
    """Return the labels of answers to some rows (by default, all) of a multi-label table, of shape (rows, labels)."""
    sets = label_sets(table.classes)
    assert sets is not None

    selected = slice(None) if rows is None else rows
    probs = None if table.probs is None or table.top is not None else table.probs[selected]
    indicators = sets.indicators(answers, table.answers[selected], probs)
    if table.true_sets is None:
        return indicators

    is_correct = answers == table.labels[selected]
    return np.where(is_correct[:, np.newaxis], table.true_sets[selected], indicators)


def includes(table: PredictionTable, answers: IntArray, name: str) -> BoolArray:
    """Return whether each answer to a table's items is a given class, or has a given label."""
    index = recall_names(table.classes).index(name)
    if label_sets(table.classes) is None:
        return np.asarray(answers == index)
    return label_indicators(table, answers)[:, index]


def count_rows(table: PredictionTable, answers: IntArray) -> IntArray:
    """Return the number of rows whose class or label the answers recall, for each of `recall_names`."""
    if label_sets(table.classes) is None:
        return np.bincount(table.labels[answers == table.labels], minlength=len(table.classes))
    return np.asarray((label_indicators(table, answers) & label_indicators(table, table.labels)).sum(axis=0))


def names_with_rows(table: PredictionTable) -> list[str]:
    """Return the classes or labels that occur in a table."""
    names = recall_names(table.classes)
    return [names[index] for index in np.flatnonzero(count_rows(table, table.labels))]


def rarest_of_each_row(table: PredictionTable, names: Collection[str]) -> IntArray:
    """Assign each row to its class, or to the rarest of some labels that it has.

    Returns:
        An index of `recall_names` for each row, or their number for a row with none of those labels.
    """
    sets = label_sets(table.classes)
    if sets is None:
        return table.labels

    indicators = label_indicators(table, table.labels) & np.isin(sets.labels, list(names))
    rarest = np.where(indicators, indicators.sum(axis=0), np.inf).argmin(axis=1)
    return np.where(indicators.any(axis=1), rarest, len(sets.labels))
