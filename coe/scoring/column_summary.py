"""The properties of an input column that a sample of its rows would miss."""

from __future__ import annotations

import re
from typing import Any

import numpy as np
import pyarrow as arrow

from coe.io.data.arrow_columns import is_arrow_column
from coe.io.data.empty_columns import EmptyCells
from coe.io.data.parts import RawBlock
from coe.io.data.records import GAPS
from coe.types.pool import Column

_FRACTION = re.compile(r"^ *[-+]?\d*[.,]\d*[1-9]\d*([eE][-+]?\d+)? *$", re.MULTILINE)


class ColumnSummary:
    """The missing values and fractions in a column of the whole table, which is added block by block."""

    def __init__(self, name: str) -> None:
        self.empty_cells = EmptyCells(name)
        self._name = name
        self._placeholders: set[str] = set()
        self._has_nulls = False
        self._has_fractions = False

    def add(self, block: RawBlock) -> None:
        """Take the next rows into account."""
        placeholders = block.placeholders(self._name)
        self._placeholders |= placeholders

        is_complete = block.is_csv and not placeholders
        is_empty = np.zeros(block.n_rows, dtype=np.bool_) if is_complete else block.is_empty(self._name)
        self.empty_cells.add(is_empty, block.place)

        self._has_nulls = self._has_nulls or (bool(is_empty.any()) and block.has_nulls(self._name))
        self._has_fractions = self._has_fractions or _has_fractions(block, self._name)

    def allow_missing_values(self, column: Column) -> Column:
        """Return a column that was inferred from a sample, with the missing values of the whole table."""
        placeholders = self._placeholders
        if not placeholders and not self._has_nulls:
            return column

        if placeholders and column.type not in ("int64", "float64"):
            placeholders = placeholders & GAPS  # outside of numbers, the other placeholders may be real values
            if not placeholders:
                return column
        return column.model_copy(update={"has_gaps": True, "gaps": tuple(sorted({*column.gaps, *placeholders}))})

    def allow_fractions(self, column: Column) -> Column:
        """Return a column that was inferred from a sample, as floats if its integers turn into fractions elsewhere."""
        if column.type == "int64" and self._has_fractions:
            return column.model_copy(update={"type": "float64", "digits": 0})
        return column


def _has_fractions(block: RawBlock, name: str) -> bool:
    values: Any = block.columns[name]
    if is_arrow_column(values):
        return bool(arrow.types.is_floating(values.type) or (arrow.types.is_decimal(values.type) and values.type.scale))
    if isinstance(values, np.ndarray):
        return bool(values.dtype.kind == "f")

    if block.is_csv:
        text = "\n".join(values)
        separator = "," if name in block.decimal_commas else "."
        return separator in text and _FRACTION.search(text) is not None
    return float in set(map(type, values)) and any(type(value) is float and value % 1 > 0 for value in values)
