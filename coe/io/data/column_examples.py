"""Example values for a table's columns that may be published, because they identify no row."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median_low
from typing import Any

from numpy.typing import NDArray

from coe.io.data.records import NoCell, as_dicts, cell_reader
from coe.types.pool import Column

INSPECTED_ROWS = 1000
MIN_SHARED_ROWS = 20
"""A value that so many of the inspected rows share is a category. Some models reject unknown categories."""


def with_public_examples(
    columns: Sequence[Column], records: NDArray[Any], *, keeps_categories: bool
) -> tuple[Column, ...]:
    """Return the columns with synthetic examples. With `keeps_categories`, an example that many rows share stays."""
    rows = as_dicts(records[:INSPECTED_ROWS])

    public = []
    for column in columns:
        cells = [row[column.name] for row in rows if row[column.name] is not None]
        is_kept = column.example is None or (keeps_categories and cells.count(column.example) >= MIN_SHARED_ROWS)
        public.append(column if is_kept else column.model_copy(update={"example": _synthetic_example(column, cells)}))
    return tuple(public)


def _synthetic_example(column: Column, cells: Sequence[Any]) -> Any:
    """Return a fixed value of the column's type. A number is the median, rounded to one significant digit."""
    read = cell_reader(column)
    if column.type in ("int64", "float64"):
        try:
            return read(float(f"{median_low(cells or [0]):.0e}"))
        except NoCell:  # rounded beyond the type's range
            return read(0)

    if column.type == "bool":
        return False
    if column.type == "str":
        return None if column.has_gaps else "word"
    if column.type.endswith("UTC]"):
        return read("2024-03-01T00:00:00+00:00")

    # Models parse a date that is text themselves, so it keeps the length and the zone of the column's format.
    is_extended = column.type == "date" and str(column.example)[4:5] == "-"
    return _midnight_like(str(column.example)) if is_extended else read("2024-03-01")


def _midnight_like(moment: str) -> str:
    time = moment[len("2024-03-01") :]
    zone_start = next((index for index, character in enumerate(time) if character in "+-Z"), len(time))
    zeros = "".join("0" if character.isdigit() else character for character in time[:zone_start])
    return f"2024-03-01{zeros}{time[zone_start:]}"
