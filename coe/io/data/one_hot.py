"""Labels as an indicator for each class, of which every row has a single 1: columns `label_a` and `label_b`, a row of an
array, or an object such as spaCy's `"cats": {"a": 1.0, "b": 0.0}`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.cells import SEVERAL_LABELS

STEMS = ("label", "labels", "target")
"""Names before the classes' own where none is given. `class_1` may be a feature, such as that of a cabin."""
OBJECTS = ("cats", *STEMS)
"""Names of columns that hold an object with all indicators."""
_TRUTHS = {"0": 0, "1": 1, "0.0": 0, "1.0": 1, "False": 0, "True": 1}

Cells = Sequence[Any] | NDArray[Any]


def with_one_label(columns: dict[str, Cells], label: str | None, cell: Callable[[str, int], str]) -> dict[str, Cells]:
    """The columns, with one that names the class in place of those that have one indicator each; others unchanged.

    cell: gives the place of a column's row. Raises `InvalidInput` for a row with no class, or several.
    """
    wanted = OBJECTS if label is None else (label,)
    for name in [name for name in columns if name in wanted and _are_indicators(columns[name])][:1]:
        own_names = [[key for key, one in each.items() if one] for each in columns[name]]
        for row, names in enumerate(own_names):
            _check_single(names, name, row, cell)
        others = {key: cells for key, cells in columns.items() if key != name}
        return {**others, label or "label": [names[0] for names in own_names]}
    for stem in STEMS if label is None else (label,):
        pattern = re.compile(rf"{re.escape(stem)}[ _.:=-]+(.+)", re.IGNORECASE)
        own = {name: found[1] for name in columns if (found := pattern.fullmatch(name))}
        if len(own) < 2 or stem.lower() in map(str.lower, columns):
            continue
        ones = _indicators({name: columns[name] for name in own})
        if ones is None:
            continue
        if (wrong := np.flatnonzero(ones.sum(axis=1) != 1)).size:
            row = int(wrong[0])
            _check_single([name for name, one in zip(own, ones[row], strict=True) if one], next(iter(own)), row, cell)
        names = list(own.values())
        others = {name: cells for name, cells in columns.items() if name not in own}
        return {**others, stem: [names[number] for number in ones.argmax(axis=1).tolist()]}
    return columns


def _check_single(found: Sequence[str], column: str, row: int, cell: Callable[[str, int], str]) -> None:
    """Raise `InvalidInput` for a row with no label, or several."""
    if len(found) != 1:
        there = ", ".join(found) or "none"
        raise InvalidInput(Problem(cell(column, row), "every row needs exactly one label", there, SEVERAL_LABELS))


def _are_indicators(cells: Cells) -> bool:
    """True for objects that say of classes whether a row is of them; of one that is not named it is not."""
    if isinstance(cells, np.ndarray) or not all(isinstance(cell, dict) for cell in cells):
        return False
    return {type(value) in (int, float, bool) and value in (0, 1) for cell in cells for value in cell.values()} == {
        True
    }


def as_indices(y: NDArray[Any]) -> NDArray[Any]:
    """(n,) class indices from an array (n, classes) with a single 1 in every row, or (n, 1); others unchanged."""
    if y.ndim != 2:
        return y
    if y.shape[1] == 1:
        return y[:, 0]
    is_one_hot = y.dtype.kind in "biuf" and np.isin(y, (0, 1)).all() and (y.sum(axis=1) == 1).all()
    return y.argmax(axis=1) if is_one_hot else y


def _indicators(columns: Mapping[str, Cells]) -> NDArray[np.int64] | None:
    """(rows, columns) of 0 and 1; None where a cell is something else."""
    read = [[_TRUTHS.get(str(cell).strip()) for cell in cells] for cells in columns.values()]
    return None if any(None in cells for cells in read) else np.array(read, dtype=np.int64).T
