"""Conversion of Arrow arrays to cells. It never fails, since a column that no model reads must not stop a command."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from coe.io.data.table import Cells
from coe.types import BoolArray

SPARK_VECTOR = ["type", "size", "indices", "values"]
"""The fields of a vector of Spark ML."""
_CONVERSION_ERRORS = (ValueError, OverflowError, KeyError, NotImplementedError)


@dataclass(frozen=True, repr=False)
class InvalidCell:
    """A value that Python cannot represent, such as a date after the year 9999. No model accepts it."""

    reason: str

    def __repr__(self) -> str:
        return f"an unreadable value ({self.reason})"


def is_arrow_column(values: object) -> bool:
    """Return whether a column is an Arrow array, without importing pyarrow."""
    return hasattr(values, "null_count")


def plain_layout(column: Any) -> Any:
    """Return the same values without dictionary encoding or views, which many of Arrow's functions do not accept."""
    import pyarrow as arrow

    plain = plain_type(column.type)
    if plain == column.type:
        return column
    if arrow.types.is_dictionary(column.type):
        return plain_layout(column.dictionary).take(column.indices)
    return column.cast(plain)


def plain_type(arrow_type: Any) -> Any:
    """Return the type of `plain_layout`'s result."""
    import pyarrow as arrow

    if arrow.types.is_dictionary(arrow_type):
        return plain_type(arrow_type.value_type)
    if arrow.types.is_string_view(arrow_type):
        return arrow.large_string()
    if arrow.types.is_binary_view(arrow_type):
        return arrow.large_binary()
    return arrow_type


def find_nulls_in_arrow(column: Any) -> BoolArray:
    """Return for each value whether it is null or NaN."""
    import pyarrow as arrow

    has_nan = column.type in (arrow.float32(), arrow.float64())
    return np.asarray(column.is_null(nan_is_null=has_nan).to_numpy(zero_copy_only=False))


def find_empty_in_arrow(column: Any) -> BoolArray:
    """Return for each value whether it is null, NaN or an empty text."""
    import pyarrow as arrow
    from pyarrow import compute

    if column.type not in (arrow.string(), arrow.large_string()):
        return find_nulls_in_arrow(column)
    return np.asarray(compute.equal(column, "").fill_null(True).to_numpy(zero_copy_only=False))


def arrow_column(column: Any) -> Cells:
    """Return numbers as an array, lists of equal length as an array of rows, and other values as Python objects."""
    try:
        return _convert(column)
    except _CONVERSION_ERRORS:
        return [_convert_cell(column.slice(row, 1)) for row in range(len(column))]


def _convert_cell(cell: Any) -> Any:
    try:
        return _convert(cell)[0]
    except _CONVERSION_ERRORS as error:
        return InvalidCell(str(error).partition("\n")[0])


def _convert(column: Any) -> Cells:
    from pyarrow import compute, types

    arrow_type = column.type
    if types.is_timestamp(arrow_type):
        return _convert_times(column)
    if types.is_struct(arrow_type) and {field.name for field in arrow_type} == set(SPARK_VECTOR):
        return [None if vector is None else _dense(vector) for vector in column.to_pylist()]
    if types.is_binary(arrow_type) or types.is_large_binary(arrow_type):
        return [None if value is None else _decode_text(value) for value in column.to_pylist()]

    is_complete = len(column) > 0 and column.null_count == 0
    if is_complete and (types.is_integer(arrow_type) or types.is_floating(arrow_type)):
        return np.asarray(column.to_numpy())

    is_list = types.is_list(arrow_type) or types.is_large_list(arrow_type) or types.is_fixed_size_list(arrow_type)
    if is_complete and is_list and types.is_floating(arrow_type.value_type):
        lengths = np.unique(compute.list_value_length(column).to_numpy())
        if len(lengths) == 1:
            return np.asarray(column.flatten().to_numpy(zero_copy_only=False)).reshape(len(column), lengths[0])
    return list(column.to_pylist())


def _convert_times(column: Any) -> Cells:
    import pyarrow as arrow

    times: Cells = np.asarray(column.to_numpy(zero_copy_only=False))
    if column.type.tz is None:
        return times
    try:
        return list(column.cast(arrow.timestamp("us", column.type.tz)).to_pylist())
    except arrow.ArrowInvalid:  # they have nanoseconds, which is reported if a model reads them
        return times


def _decode_text(value: bytes) -> str | bytes:
    """Return the text in a binary value, as which Impala and Hive store strings, or else the bytes."""
    try:
        return value if b"\0" in value else value.decode()
    except UnicodeDecodeError:
        return value


def _dense(vector: dict[str, Any]) -> list[float]:
    """Return the numbers of a vector of Spark ML, whose type is 0 if it is sparse."""
    if vector["type"] != 0:
        return list(vector["values"])
    values = dict(zip(vector["indices"], vector["values"], strict=True))
    return [values.get(index, 0.0) for index in range(vector["size"])]
