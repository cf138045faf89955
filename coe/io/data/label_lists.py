"""Rows with any number of labels: a column of lists or of separated names, or one indicator column per label."""

from __future__ import annotations

import ast
import json
import re
import warnings
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.cells import holds_texts
from coe.io.data.class_label import key_of_lists
from coe.io.data.labels import spelled
from coe.io.data.table import Cells, Table, cell_place
from coe.types.label_sets import set_name

LIST_COLUMNS = ("labels", "label", "target", "targets", "tags", "cats", "categories")
_SEPARATOR = re.compile(r"[,;|]")
_ELEMENT = re.compile(r"""("(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\d+)(\s+(?=['"\d]))?""")
_TRUTHS = {"0": False, "0.0": False, "0,0": False, "false": False, "1": True, "1.0": True, "1,0": True, "true": True}
_UNLABELED = ("", "-1", "-1.0", "nan", "none")

CellPlace = Callable[[str, int], str]


def with_label_sets(
    table: Table, label: str | None, known: Collection[str], ignored: Collection[str]
) -> tuple[dict[str, Cells], str | None, tuple[str, ...]]:
    """Replace the columns of the labels with one that names each row's set.

    Args:
        table: The table.
        label: The column of lists, or the prefix of the indicator columns, if the user names it.
        known: Labels that the project names. They identify indicator columns among numeric features.
        ignored: Lowercase names of columns that are neither labels nor features.

    Returns:
        The columns, the name of the new column or None without labels, and the labels. These are in the order of the
            indicator columns, or else in that of `listed_sets`.
    """
    columns = table.columns
    place = partial(cell_place, table.place)
    by_lowercase = {name.strip().lower(): name for name in columns}
    column = label or next((by_lowercase[name] for name in LIST_COLUMNS if name in by_lowercase), None)

    if column is not None and column in columns:
        class_labels = table.class_names.get(key_of_lists(column), ())
        labels, names_by_row = listed_sets(columns[column], partial(place, column), class_labels)
        return {**columns, column: names_by_row}, column, labels

    indicators = indicator_columns(columns, label, known, ignored)
    if not indicators:
        return columns, label, ()

    labels = tuple(indicators.values())
    column_of = {label: name for name, label in indicators.items()}
    by_label = {label: columns[name] for label, name in column_of.items()}
    names_by_row = indicated_sets(by_label, lambda label, row: place(column_of[label], row))

    others = {name: cells for name, cells in columns.items() if name not in indicators}
    return {**others, label or "labels": names_by_row}, label or "labels", labels


def listed_sets(
    cells: Cells, place: Callable[[int], str], class_labels: Sequence[str] = ()
) -> tuple[tuple[str, ...], list[str]]:
    """Return the labels of a column of lists, and the name of each row's set.

    Args:
        cells: The lists.
        place: Gives the location of a row.
        class_labels: The name of each index, if the file's metadata has them. They are then the labels. Otherwise the
            labels are sorted, as by scikit-learn's `MultiLabelBinarizer`.
    """
    sets = [labels_in(cell, place(row)) for row, cell in enumerate(cells)]
    names = {name for members in sets for name in members}
    labels = tuple(sorted(names, key=lambda name: (int(name) if name.isdecimal() else -1, name)))

    if class_labels and all(name.isdecimal() and int(name) < len(class_labels) for name in names):
        sets = [{class_labels[int(name)] for name in members} for members in sets]
        labels = tuple(class_labels)
    return labels, [set_name(sorted(members)) for members in sets]


def indicated_sets(indicators: Mapping[str, Cells], place: CellPlace) -> list[str]:
    """Return the name of each row's set, given a column of 0 and 1 for each label.

    Raises:
        InvalidInput: A cell is neither.
    """
    labels = np.array(sorted(indicators), dtype=object)
    present = np.column_stack([_truths(indicators[label], label, place) for label in labels])
    return [set_name(labels[row]) for row in present]


def labels_in(cell: Any, where: str) -> set[str]:
    """Return the labels in a cell. An empty cell has none.

    Raises:
        InvalidInput: The cell holds something other than names or integers.
    """
    if isinstance(cell, str) and cell.strip()[:1] + cell.strip()[-1:] in ("[]", "()", "{}"):
        cell = _parse_printed(cell.strip())

    if isinstance(cell, str):
        cell = _SEPARATOR.split(cell)
    elif isinstance(cell, Mapping):
        cell = [name for name, value in cell.items() if _truth(value, where)]
    elif not isinstance(cell, list | tuple | set | np.ndarray):
        cell = [] if cell is None else [cell]

    if any(isinstance(name, list | tuple | set | dict) for name in cell):
        raise InvalidInput(Problem(where, "labels must be names or integers", f"{cell!r:.80}"))
    return {spelled(name) for name in cell} - {"", "nan"}


def _parse_printed(text: str) -> object:
    """Parse a collection as JSON, Python or NumPy prints it. Otherwise return the text in its brackets."""
    with suppress(ValueError, RecursionError):
        return json.loads(text)

    # NumPy separates the elements with spaces.
    with_commas = _ELEMENT.sub(lambda match: match[1] + ("," if match[2] else ""), text)
    errors = (ValueError, SyntaxError, TypeError, RecursionError, MemoryError)  # the last two are for deep nesting
    with suppress(*errors), warnings.catch_warnings(action="ignore"):
        return ast.literal_eval(with_commas)
    return text[1:-1]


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
    """Return whether a column is meant to be an indicator. Its other cells are then reported as errors."""
    texts = {str(cell).strip().lower() for cell in cells}
    return not texts.isdisjoint(_TRUTHS) and texts <= {*_TRUTHS, *_UNLABELED}


def _truths(cells: Cells, column: str, place: CellPlace) -> list[bool]:
    return [_truth(cell, place(column, row)) for row, cell in enumerate(cells)]


def _truth(value: object, where: str) -> bool:
    truth = _TRUTHS.get(str(value).strip().lower())
    if truth is None:
        raise InvalidInput(Problem(where, "a label indicator must be 0 or 1", repr(value), "correct or remove the row"))
    return truth
