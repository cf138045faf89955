"""Rows of a table as tensors of the Open Inference Protocol, one for each column, as MLServer's clients send a DataFrame."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.io.data.tensor_bytes import DTYPES
from coe.members.base import Batch
from coe.members.features import Features
from coe.types import Pool
from coe.types.pool import Column

DATATYPES = {"int64": "INT64", "float64": "FP64", "bool": "BOOL"}
"""Type of a column -> its datatype; others are texts."""
ENCODED = "pd_json"
"""MLServer's content type for a column whose values are texts of JSON."""
TABLE = {"content_type": "pd"}
"""The parameters of a request whose inputs are the columns of one DataFrame."""


def datatype_of(column: Column) -> str:
    """The datatype of a column; whole numbers with gaps are fractional, as in pandas."""
    return "FP64" if column.type == "int64" and column.has_gaps else DATATYPES.get(column.type, "BYTES")


class ColumnTensors:
    """The columns that a model takes. `InvalidInput` where the data lack one, or hold texts in place of numbers."""

    def __init__(self, described: Sequence[Mapping[str, Any]], pool: Pool, where: str) -> None:
        """described: the model's inputs by its endpoint; empty where that does not say them, and then it gets all columns."""
        names = [found["name"] for found in described] or [column.name for column in pool.columns]
        self._features = Features(names, pool, where)
        stated = [found["datatype"] for found in described]
        self._datatypes = stated or [datatype_of(column) for column in self._features.columns]
        for name, datatype, column in zip(names, self._datatypes, self._features.columns, strict=True):
            if datatype != "BYTES" and (datatype not in DTYPES or column.type not in DATATYPES):
                raise InvalidInput(
                    Problem(
                        where, f"input '{name}' takes {datatype}, which does not match the column's type", column.type
                    )
                )
        self._names = names

    def tensors(self, batch: Batch) -> list[dict[str, Any]]:
        """An input for each column. Gaps are null."""
        columns = zip(self._names, self._datatypes, self._features.columns, self._features.cells(batch), strict=True)
        return [_tensor(name, datatype, column, cells) for name, datatype, column, cells in columns]


def _tensor(name: str, datatype: str, column: Column, cells: Sequence[Any]) -> dict[str, Any]:
    tensor = {"name": name, "datatype": datatype, "shape": [len(cells), 1], "data": list(cells)}
    if datatype != "BYTES" and (None not in cells or datatype.startswith("FP")):
        return tensor
    if None in cells:  # only so a gap is one, and not a text
        return {
            **tensor,
            "datatype": "BYTES",
            "parameters": {"content_type": ENCODED},
            "data": list(map(json.dumps, cells)),
        }
    kind = "datetime" if column.type.startswith("datetime") else "str"
    return {
        **tensor,
        "parameters": {"content_type": kind},
        "data": [c if isinstance(c, str) else str(c) for c in cells],
    }
