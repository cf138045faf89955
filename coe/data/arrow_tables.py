"""Tables that pyarrow reads: Parquet, and Arrow's own files (Feather, and the parts that `datasets` saves)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from coe.data.class_label import class_label_names
from coe.data.table import Cells, EmptyTable, Table
from coe.errors import InvalidInput, Problem, Unavailable

SPARK_VECTOR = ["type", "size", "indices", "values"]
"""The fields of a vector of Spark ML."""


def arrow_table(path: Path) -> Table:
    """The table in a Parquet or Arrow file."""
    kind = "Arrow" if _is_arrow(path) else "Parquet"
    try:
        table = _read(path)
        columns = {name: arrow_column(column) for name, column in zip(table.column_names, table.columns, strict=True)}
    except ImportError:
        raise Unavailable(f"{path}: reading {kind} needs pyarrow: pip install pyarrow") from None
    except Exception as error:  # pyarrow raises many kinds
        raise InvalidInput(Problem(str(path), f"cannot be read as {kind}", str(error).split("\n")[0])) from None
    if not table.num_rows:
        raise EmptyTable(Problem(str(path), "has no rows"))
    return Table(columns, lambda row: f"{path}: row {row + 1}", class_names=class_label_names(table.schema.metadata))


def arrow_frame(path: Path, _is_text: bool) -> Any:
    """The same as pandas reads it."""
    import pandas

    return _read(path).to_pandas() if _is_arrow(path) else pandas.read_parquet(path)


def _is_arrow(path: Path) -> bool:
    return path.suffix.lower() in (".arrow", ".feather")


def _read(path: Path) -> Any:
    from pyarrow import ipc, parquet

    if not _is_arrow(path):
        return parquet.read_table(path, partitioning=None)
    content = path.read_bytes()
    return (ipc.open_file if content.startswith(b"ARROW1") else ipc.open_stream)(content).read_all()


def arrow_column(column: Any) -> Cells:
    """Numbers as an array, lists of equal length as an array of rows, other values as Python objects."""
    import pyarrow as arrow

    kind = column.type
    if arrow.types.is_dictionary(kind):  # pandas' categories
        column, kind = column.cast(kind.value_type), kind.value_type
    if arrow.types.is_timestamp(kind):
        in_utc = kind.tz is not None
        return (
            list(column.cast(arrow.timestamp("us", kind.tz)).to_pylist()) if in_utc else np.asarray(column.to_numpy())
        )
    if arrow.types.is_struct(kind) and {field.name for field in kind} == set(SPARK_VECTOR):
        return [None if vector is None else _dense(vector) for vector in column.to_pylist()]
    if column.null_count == 0 and (arrow.types.is_integer(kind) or arrow.types.is_floating(kind)):
        return np.asarray(column.to_numpy())
    if len(column) and column.null_count == 0 and (arrow.types.is_list(kind) or arrow.types.is_fixed_size_list(kind)):
        flat = column.combine_chunks().flatten()
        if arrow.types.is_floating(flat.type) and len(flat) % len(column) == 0:
            lengths = np.unique(arrow.compute.list_value_length(column).to_numpy())
            if len(lengths) == 1:
                return np.asarray(flat.to_numpy()).reshape(len(column), -1)
    return list(column.to_pylist())


def _dense(vector: dict[str, Any]) -> list[float]:
    """The numbers of a vector of Spark ML, whose type is 0 if it is sparse."""
    if vector["type"] != 0:
        return list(vector["values"])
    values = dict(zip(vector["indices"], vector["values"], strict=True))
    return [values.get(index, 0.0) for index in range(vector["size"])]
