"""Reads a table of query IDs and their true labels."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.io.data.label_lists import labels_in
from coe.io.data.labels import folded, listed, spelled
from coe.io.data.records import is_gap
from coe.io.data.table import Table
from coe.io.data.table_files import read_table
from coe.types import Pool
from coe.types.label_sets import set_name
from coe.utils.escapes import escape_controls, unescape_cell

ID_COLUMNS = ("id", "query_id", "item")
LABEL_COLUMNS = ("label", "labels")


def read_labels(path: Path, classes: Sequence[str]) -> dict[str, int]:
    """Return the class index for each query ID as it is written. Rows with an empty label are left out.

    Raises:
        InvalidInput: A column is missing, a label is not a class, or an ID has two different labels.
    """
    index_of = _spellings(classes)
    names = _read(path, lambda cell, where: _match(_text_of(cell), classes, index_of, where))
    return {query_id: index_of[name] for query_id, name in names.items()}


def read_class_names(path: Path, pool: Pool) -> dict[str, str]:
    """Return the name of the true class or set for each query ID. `[]` is the empty set. See `read_labels`."""
    if not pool.labels:
        return {query_id: pool.classes[index] for query_id, index in read_labels(path, pool.classes).items()}

    outputs = (member.label_outputs.names for member in pool.members if member.label_outputs is not None)
    known = list(dict.fromkeys(name for names in outputs for name in names))
    index_of = _spellings(known)

    def name_of_set(cell: object, where: str) -> str:
        names = {_match(name, known, index_of, where) for name in labels_in(cell, where)}
        return set_name(label for label in pool.labels if label in names)

    return _read(path, name_of_set)


def possible_ids(cell: str) -> set[str]:
    """Return the IDs that a cell may mean. A person may have added spaces, and `--differing` escapes."""
    return {cell, unescape_cell(cell), spelled(cell), unescape_cell(spelled(cell))}


def by_possible_id(names: Mapping[str, str]) -> dict[str, str]:
    """Return labels under every ID that their cells may mean. The closest spelling decides."""
    loose = {query_id: name for cell, name in names.items() for query_id in possible_ids(cell)}
    return loose | dict(names) | {unescape_cell(cell): name for cell, name in names.items()}


def _read(path: Path, name_of: Callable[[object, str], str]) -> dict[str, str]:
    """Return a name for each query ID with a label. `name_of` gets the label's cell and its location."""
    table = read_table(path)
    id_column = _find_column(path, table, ID_COLUMNS)
    label_column = _find_column(path, table, LABEL_COLUMNS)
    table.check_columns([id_column, label_column])

    labels: dict[str, str] = {}
    for row, (id_cell, label_cell) in enumerate(
        zip(table.columns[id_column], table.columns[label_column], strict=True)
    ):
        text = _text_of(label_cell)
        if not text:
            continue

        query_id = id_cell if isinstance(id_cell, str) else _text_of(id_cell)
        if not query_id:
            raise InvalidInput(Problem(table.place(row), "has a label, but no ID", text, "fill in the query's ID"))

        name = name_of(label_cell, table.place(row))
        if labels.setdefault(query_id, name) != name:
            rule = f"gives the ID {query_id} a second label, after '{labels[query_id]}'"
            raise InvalidInput(Problem(table.place(row), rule, text, "keep one of the two rows"))

    return labels


def _match(text: str, names: Sequence[str], index_of: Mapping[str, int], where: str) -> str:
    """Return the class that a label names, also in the escaped spelling that `coe report` prints."""
    unescaped = unescape_cell(text)
    for spelling in (text, unescaped, folded(text), folded(unescaped)):
        if spelling in index_of:
            return names[index_of[spelling]]

    remedy = did_you_mean(text, names) or "leave it empty if it is unknown"
    raise InvalidInput(Problem(where, f"label must be one of {listed(names)}", text, remedy))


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
    index_of |= {escape_controls(name): index for index, name in enumerate(classes)}
    return index_of | {name: index for index, name in enumerate(classes)}


def _text_of(cell: object) -> str:
    """Return a cell's text, or an empty string for a missing value. Words such as `None` may be classes."""
    return "" if not isinstance(cell, str | list) and is_gap(cell) else spelled(cell)
