"""Rows with any number of labels: a column of lists or of separated names, or one indicator column per label."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

import numpy as np

from coe.data.cells import holds_texts
from coe.data.labels import spelled
from coe.data.table import Cells
from coe.errors import InvalidInput, Problem
from coe.types.label_sets import set_name

LIST_COLUMNS = ("labels", "label", "target", "targets", "tags", "cats", "categories")
_SEPARATOR = re.compile(r"[,;|]")
_TRUTHS = {"0": False, "0.0": False, "0,0": False, "false": False, "1": True, "1.0": True, "1,0": True, "true": True}

CellPlace = Callable[[str, int], str]


def with_label_sets(
    columns: dict[str, Cells], label: str | None, known: Collection[str], ignored: Collection[str], place: CellPlace
) -> tuple[dict[str, Cells], str | None, tuple[str, ...]]:
    """Replace the columns of the labels with one that names each row's set.

    Args:
        columns: The table.
        label: The column of lists, or the prefix of the indicator columns, if the user names it.
        known: Labels that the project names. They identify indicator columns among numeric features.
        ignored: Lowercase names of columns that are neither labels nor features.
        place: Gives the location of a column's row.

    Returns:
        The columns, the name of the new column or None without labels, and the labels. These are in the order of the
            indicator columns, or else sorted, as by scikit-learn's `MultiLabelBinarizer`.
    """
    by_lowercase = {name.strip().lower(): name for name in columns}
    column = label or next((by_lowercase[name] for name in LIST_COLUMNS if name in by_lowercase), None)

    if column is not None and column in columns:
        sets = [labels_in(cell, place(column, row)) for row, cell in enumerate(columns[column])]
        names = {name for members in sets for name in members}
        labels = tuple(sorted(names, key=lambda name: (int(name) if name.isdecimal() else -1, name)))
        return {**columns, column: [set_name(sorted(members)) for members in sets]}, column, labels

    indicators = indicator_columns(columns, label, known, ignored)
    if not indicators:
        return columns, label, ()

    labels = tuple(indicators.values())
    present = np.column_stack([_truths(columns[name], name, place) for name in indicators])
    names_by_row = [set_name(sorted(labels[number] for number in np.flatnonzero(row))) for row in present]
    others = {name: cells for name, cells in columns.items() if name not in indicators}
    return {**others, label or "labels": names_by_row}, label or "labels", labels


def labels_in(cell: Any, where: str) -> set[str]:
    """Return the labels in a cell. An empty cell has none.

    Raises:
        InvalidInput: The cell holds something other than names or integers.
    """
    if isinstance(cell, str) and cell.strip().startswith(("[", "(", "{")):
        with suppress(ValueError, SyntaxError, TypeError):  # NumPy prints its arrays without commas
            cell = ast.literal_eval(re.sub(r"(?<=['\"])\s+(?=['\"])|(?<=\d)\s+(?=\d)", ", ", cell.strip()))
        if isinstance(cell, str):
            cell = cell.strip()[1:-1]

    if isinstance(cell, str):
        cell = _SEPARATOR.split(cell)
    elif isinstance(cell, Mapping):
        cell = [name for name, value in cell.items() if _truth(value, where)]
    elif not isinstance(cell, list | tuple | set | np.ndarray):
        cell = [] if cell is None else [cell]

    if any(isinstance(name, list | dict) for name in cell):
        raise InvalidInput(Problem(where, "labels must be names or integers", f"{cell!r:.80}"))
    return {spelled(name) for name in cell} - {"", "nan"}


def indicator_columns(
    columns: Mapping[str, Cells], prefix: str | None, known: Collection[str], ignored: Collection[str]
) -> dict[str, str]:
    """Return the label of each indicator column. See `with_label_sets` for the arguments."""
    pattern = re.compile(rf"(?:{re.escape(prefix) if prefix else 'labels?|target'})[ _.:=-]+(.+)", re.IGNORECASE)
    prefixed = {name: match[1] for name in columns if (match := pattern.fullmatch(name))}
    if prefix or len(prefixed) > 1:
        return prefixed

    # Beside texts, every column of 0 and 1 is a label. Beside numbers, it may be a feature.
    candidates = [name for name in columns if name in known or name.strip().lower() not in ignored]
    binary = [name for name in candidates if name in known or _is_binary(columns[name])]
    rest = [name for name in candidates if name not in binary]
    if rest and all(holds_texts(columns[name]) for name in rest):
        return {name: name for name in binary}
    return {name: name for name in binary if name in known}


def _is_binary(cells: Cells) -> bool:
    return all(str(cell).strip().lower() in _TRUTHS for cell in cells)


def _truths(cells: Cells, column: str, place: CellPlace) -> list[bool]:
    return [_truth(cell, place(column, row)) for row, cell in enumerate(cells)]


def _truth(value: object, where: str) -> bool:
    truth = _TRUTHS.get(str(value).strip().lower())
    if truth is None:
        raise InvalidInput(Problem(where, "a label indicator must be 0 or 1", repr(value), "correct or remove the row"))
    return truth
