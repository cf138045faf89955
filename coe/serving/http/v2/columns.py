"""Rows of a table in the Open Inference Protocol: a tensor for each column, as KServe's and MLServer's clients send a DataFrame.

Each has the shape [rows] or [rows, 1]. Values may be null in JSON; MLServer writes columns of texts with gaps as `pd_json`, where
each value is encoded once more.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.records import RecordReader
from coe.io.data.tensor_bytes import DTYPES
from coe.members.column_tensors import DATATYPES, ENCODED
from coe.serving.http.protocol import check_count, parsed_json, record_item, refused, shown
from coe.serving.http.v2 import binary as v2_binary


def column_tensors(records: RecordReader) -> list[dict[str, Any]]:
    """The inputs for the model's metadata."""
    return [
        {"name": column.name, "datatype": DATATYPES.get(column.type, "BYTES"), "shape": [-1, 1]}
        for column in records.columns
    ]


def rows_of(
    tensors: list[dict[str, Any]], binary: bytes, is_framed: bool, records: RecordReader, max_items: int
) -> list[np.ndarray]:
    """An array (1,) with a record for each row. The keys of the tensors and of their parameters have been checked.

    Raises `InvalidInput` naming the field of the first mistake, `TooLarge` for more than `max_items` rows.
    """
    parts = _parts(tensors, binary, is_framed)
    columns: dict[str, list[Any]] = {}
    for number, (tensor, part) in enumerate(zip(tensors, parts, strict=True)):
        where, name = f"inputs[{number}]", tensor["name"]
        if not isinstance(name, str) or name in columns:
            raise refused(f"{where}.name", "must be a unique column name", shown(name))
        rows = _rows(f"{where}.shape", tensor["shape"], max_items)
        columns[name] = _values(where, tensor, part, rows)
        if rows != len(next(iter(columns.values()))):
            raise refused(f"{where}.shape", "must have as many rows as the first column", shown(tensor["shape"]))
    names = list(columns)
    rows_found = zip(*columns.values(), strict=True)
    return [record_item("inputs", dict(zip(names, cells, strict=True)), records) for cells in rows_found]


def _parts(tensors: list[dict[str, Any]], binary: bytes, is_framed: bool) -> Iterator[bytes | None]:
    """The bytes of each tensor, one after the other; None for those with `data`."""
    at = 0
    for number, tensor in enumerate(tensors):
        size = (tensor.get("parameters") or {}).get("binary_data_size")
        if size is None:
            yield None
            continue
        field = f"inputs[{number}].parameters.binary_data_size"
        if not is_framed:
            raise refused(field, f"needs the header {v2_binary.HEADER}")
        if type(size) is not int or not 0 <= size <= len(binary) - at:
            raise refused(field, f"must not exceed the remaining {len(binary) - at} bytes", shown(size))
        yield binary[at : at + size]
        at += size
    if at != len(binary):
        raise refused("body", "must end where its tensors end", f"{len(binary) - at} extra bytes")


def _rows(where: str, shape: Any, max_items: int) -> int:
    is_column = isinstance(shape, list) and len(shape) in (1, 2) and all(type(n) is int for n in shape)
    if not is_column or shape[0] < 1 or shape[1:] not in ([], [1]):
        raise refused(where, "must be [rows, 1] with at least one row", shown(shape))
    check_count(where, shape[0], max_items)
    return int(shape[0])


def _values(where: str, tensor: dict[str, Any], part: bytes | None, rows: int) -> list[Any]:
    """The cells of a column as Python's own values."""
    datatype = tensor["datatype"]
    if datatype != "BYTES" and datatype not in DTYPES:
        raise refused(f"{where}.datatype", f"must be one of BYTES, {', '.join(DTYPES)}", shown(datatype))
    if part is not None:
        if datatype == "BYTES":
            data: Any = v2_binary.texts(where, part)
        else:
            data = v2_binary.numbers(where, part, datatype, rows).tolist()
    else:
        data = tensor.get("data")
        data = data.tolist() if isinstance(data, np.ndarray) else data
    if not isinstance(data, list) or len(data) != rows:
        found = f"{len(data)} values" if isinstance(data, list) else type(data).__name__
        raise refused(f"{where}.data", f"must contain a value for each of {rows} rows", found)
    cells = [cell[0] if isinstance(cell, list) and len(cell) == 1 else cell for cell in data]
    if (tensor.get("parameters") or {}).get("content_type") != ENCODED:
        return cells
    try:
        return [parsed_json(cell) for cell in cells]
    except InvalidInput, TypeError:
        raise InvalidInput(Problem(f"{where}.data", f"must contain JSON strings, as declared by {ENCODED}")) from None
