"""Reads a table of query IDs and their true labels."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from coe.data.labels import folded, listed, spelled
from coe.data.records import is_gap
from coe.data.table import Table
from coe.data.table_files import read_table
from coe.errors import InvalidInput, Problem, did_you_mean

ID_COLUMNS = ("id", "query_id", "item")
LABEL_COLUMNS = ("label",)


def read_labels(path: Path, classes: Sequence[str]) -> dict[str, int]:
    """Return the class index for each query ID. Rows with an empty label are left out.

    Raises:
        InvalidInput: A column is missing, a label is not a class, or an ID has two different labels.
    """
    table = read_table(path)
    id_column = _find_column(path, table, ID_COLUMNS)
    label_column = _find_column(path, table, LABEL_COLUMNS)
    table.check_columns([id_column, label_column])

    index_of = _spellings(classes)
    labels: dict[str, int] = {}
    for row, (id_cell, label_cell) in enumerate(
        zip(table.columns[id_column], table.columns[label_column], strict=True)
    ):
        name = _text_of(label_cell)
        if not name:
            continue

        query_id = _text_of(id_cell)
        if not query_id:
            raise InvalidInput(Problem(table.place(row), "has a label, but no ID", name, "fill in the query's ID"))

        index = index_of.get(name, index_of.get(folded(name)))
        if index is None:
            remedy = did_you_mean(name, classes) or "leave it empty if it is unknown"
            raise InvalidInput(Problem(table.place(row), f"label must be one of {listed(classes)}", name, remedy))
        if labels.setdefault(query_id, index) != index:
            rule = f"gives the ID {query_id} a second label, after '{classes[labels[query_id]]}'"
            raise InvalidInput(Problem(table.place(row), rule, name, "keep one of the two rows"))

    return labels


def _find_column(path: Path, table: Table, names: Sequence[str]) -> str:
    by_name = {folded(column): column for column in table.columns}
    for name in names:
        if name in by_name:
            return by_name[name]

    remedy = "name the columns in the first row: id,label"
    raise InvalidInput(Problem(str(path), f"needs a column '{names[0]}'", listed(list(table.columns)), remedy))


def _spellings(classes: Sequence[str]) -> dict[str, int]:
    """Return the index of each class name, and of its other spellings that fit no second class."""
    index_of: dict[str, int] = {}
    if len(set(map(folded, classes))) == len(classes):
        index_of |= {folded(name): index for index, name in enumerate(classes)}

    # pandas writes an integer column with missing values as 1.0.
    index_of |= {f"{name}.0": index for index, name in enumerate(classes) if name.lstrip("-").isdecimal()}
    return index_of | {name: index for index, name in enumerate(classes)}


def _text_of(cell: object) -> str:
    """Return a cell's text, or an empty string for a missing value. Words such as `None` may be classes."""
    return "" if not isinstance(cell, str) and is_gap(cell) else spelled(cell)
