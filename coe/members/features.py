"""The features of a batch one by one, for models that know them by name: their cells, column by column.

Rows of a table have them under the names of its columns, and rows of numbers in the model's own order.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import in_yaml, listed
from coe.io.data.records import GAPS, as_dicts, columns_called
from coe.members.base import Batch
from coe.types import Pool
from coe.types.pool import Column

Cells = Sequence[Any]
"""Cells of a column: numbers, truth values, texts, and None for a gap."""
NUMBERS = ("int64", "float64", "bool")
"""Types of columns whose cells are numbers."""
_UNNAMED = re.compile(r"(Column_|f)?\d+")
"""The names that LightGBM, XGBoost and CatBoost give to the features of an array."""


class Features:
    """The features of a model, found in the pool's items; `InvalidInput` where these do not have them."""

    def __init__(self, names: Sequence[str], pool: Pool, where: str) -> None:
        columns = pool.columns
        is_unnamed = not named(names) and not set(names) <= {column.name for column in columns}
        self.names = () if is_unnamed else tuple(names)
        """In the model's order; empty where it was trained on an array, and has none."""
        if self.names and pool.is_record:
            columns = columns_called(self.names, columns, where)
        given = len(columns) or int(np.prod(pool.input_shape))
        if len(names) != given or pool.is_text:
            found = "texts" if pool.is_text else f"{given} columns"
            remedy = f"keep only the labels and the columns that the model was trained on: {listed(self.names)}"
            rule = f"takes {len(names)} features, which does not match the data"
            raise InvalidInput(Problem(where, rule, found, remedy if self.names else ""))
        self.columns: tuple[Column, ...] = columns
        """The column of each feature; empty where items are rows of numbers, which have no gaps."""

    def cells(self, batch: Batch) -> list[Cells]:
        """The cells of each feature."""
        if not self.columns:
            numbers: NDArray[Any] = np.asarray(batch).reshape(len(batch), -1).T
            return list(numbers.tolist())
        rows = as_dicts(batch)
        return [[row[column.name] for row in rows] for column in self.columns]


def named(names: Sequence[str]) -> tuple[str, ...]:
    """The names of features, or nothing where they are those that a library gives to the features of an array."""
    return () if all(map(_UNNAMED.fullmatch, names)) else tuple(names)


def text_reader(
    column: Column | None, options: Mapping[str, Any], where: str, line: str
) -> Callable[[Cells], list[Any]]:
    """A function from a column's cells to the texts of `fillna(gaps).astype(str)`, for a model that does not tell its categories.

    Truth values stay such. line: the member's line in `coe.yaml`, with a place for options. Raises `InvalidInput` where the
    options `gaps` and `leading_zeros` have to say how the column was spelled in training, and do not.
    """
    if column is None:
        return lambda cells: [str(int(cell)) if cell.is_integer() else str(cell) for cell in cells]
    gaps, has_zeros = options.get("gaps"), options.get("leading_zeros")
    given = "" if gaps is None else f"gaps: {in_yaml([str(gaps)])[1:-1]}, "
    example = "gaps: missing"
    if isinstance(gaps, Mapping):  # a placeholder for each column
        given = f"gaps: {json.dumps(gaps)}, "
        example = f"gaps: {json.dumps({**gaps, column.name: 'missing'})}"
        gaps = gaps.get(column.name)
    if column.has_gaps and gaps is None:
        rule = (
            f"was trained with a placeholder for missing values in '{column.name}', but its file does not record which"
        )
        remedy = (
            f'add the placeholder to the model\'s entry, for example after fillna("missing"): {line.format(example)}'
        )
        raise InvalidInput(Problem(where, rule, remedy=remedy))
    if column.digits and not isinstance(has_zeros, bool):
        rule = f"its file does not record whether the numbers in '{column.name}' had leading zeros in training"
        remedy = (
            f"if the column was read with dtype=str, write {line.format(given + 'leading_zeros: true')}; otherwise "
            "write false"
        )
        raise InvalidInput(Problem(where, rule, remedy=remedy))
    spell: Callable[[Any], str] = str
    if column.digits and has_zeros:
        spell = f"{{:0{column.digits}d}}".format
    elif column.type == "int64" and column.has_gaps and _is_read_as_float(column, str(gaps)):
        spell = "{:.1f}".format
    return lambda cells: [
        str(gaps) if cell is None else cell if isinstance(cell, bool) else spell(cell) for cell in cells
    ]


def _is_read_as_float(column: Column, placeholder: str) -> bool:
    """Return whether an integer column with missing values had values such as 3.0 in training.

    It had not if an integer replaced the missing values, or if pandas read it as text because of a marker such as "?".
    """
    is_text = placeholder in column.gaps and placeholder not in GAPS
    return not is_text and not re.fullmatch(r"-?\d+", placeholder)
