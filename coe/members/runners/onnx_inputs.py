"""The inputs of an ONNX graph: one for the whole batch, or one for each column of a table, as skl2onnx exports them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.records import cells_of
from coe.members.base import Batch
from coe.members.features import NUMBERS, Cells, Features, text_reader
from coe.members.runners.onnx_layout import Layout, agrees, layout_for
from coe.members.runners.onnx_pixels import PixelFormat
from coe.types import Member, Pool
from coe.types.pool import Column

DTYPES: dict[str, Any] = {
    "tensor(float)": np.float32,
    "tensor(float16)": np.float16,
    "tensor(double)": np.float64,
    "tensor(int64)": np.int64,
    "tensor(int32)": np.int32,
    "tensor(int8)": np.int8,
    "tensor(uint8)": np.uint8,
    "tensor(bool)": np.bool_,
    "tensor(string)": np.str_,
}


class GraphInputs:
    """The inputs of a graph; `InvalidInput` where the pool's items do not fit them.

    Batch axes must be free, or of length one. Numbers that an input's type cannot represent are refused, not rounded.
    """

    def __init__(self, inputs: Sequence[Any], pool: Pool, where: str, member: Member) -> None:
        self._where = where
        self._pool = pool
        self._member = member
        self._inputs = tuple(inputs)
        self._dtypes = [self._dtype(found) for found in inputs]
        self.names: tuple[str, ...] = ()
        """Names of the columns, for a graph with an input for each."""
        self._features: Features | None = None
        self._readers: list[Callable[[Cells], NDArray[Any]]] = []
        self._layout: Layout = np.asarray
        self._pixels = PixelFormat(member.options, pool, where)
        self._is_row_by_row = any(list(found.shape or ())[:1] == [1] for found in inputs)
        if not inputs:
            raise self._invalid("the graph must have an input for the batch")
        if len(inputs) == 1 and not pool.is_record:
            self._check_batch()
            return
        names = [found.name for found in inputs] if len(inputs) > 1 else [str(n) for n in range(len(pool.columns))]
        self._features = Features(names, pool, where)
        self.names = self._features.names
        for_each = len(names) // len(inputs)  # the only input of a graph takes all columns
        if len(inputs) == 1 and not agrees(list(inputs[0].shape or (0, ""))[-1], for_each):
            rule = f"input '{inputs[0].name}' must take the {for_each} columns of the data"
            raise self._invalid(rule, str(inputs[0].shape))
        columns = self._features.columns or (None,) * len(names)
        self._readers = [
            self._reader(inputs[number // for_each], self._dtypes[number // for_each], column)
            for number, column in enumerate(columns)
        ]

    @property
    def item_shape(self) -> tuple[int, ...]:
        """The shape in which a graph with one input receives an item."""
        return tuple(self._layout(np.zeros((1, *self._pool.input_shape))).shape[1:])

    @property
    def takes_integers(self) -> bool:
        """Whether the first input has an integer type."""
        return bool(np.issubdtype(self._dtypes[0], np.integer))

    def of(self, batch: Batch) -> dict[str, NDArray[Any]]:
        """The arrays for a batch by the names of the inputs."""
        if self._features is None:
            items = self._pixels.convert(np.asarray(batch), self._layout)
            return {self._inputs[0].name: self._converted(items, self._dtypes[0])}
        return self._of_cells(self._features.cells(batch))

    def run(self, session: Any, outputs: Sequence[Any], arrays: dict[str, NDArray[Any]]) -> list[Any]:
        """The outputs for these inputs; one row at a time where the graph was exported with a batch size of 1."""
        if not self._is_row_by_row:
            return list(session.run(outputs, arrays))
        rows = range(len(next(iter(arrays.values()))))
        results = [session.run(outputs, {name: array[n : n + 1] for name, array in arrays.items()}) for n in rows]
        return [
            [each[0] for each in parts]
            if isinstance(parts[0], list)
            else np.concatenate(list(map(np.atleast_1d, parts)))
            for parts in zip(*results, strict=True)
        ]

    def of_frame(self, frame: Any) -> dict[str, NDArray[Any]]:
        """The same for rows of the data as pandas reads them."""
        if self._features is None:
            return {
                self._inputs[0].name: self._layout(frame.to_numpy(object if self._pool.is_text else self._dtypes[0]))
            }
        if not (columns := self._features.columns):
            return self._of_cells(frame.to_numpy(np.float64).T.tolist())
        whole = frame.astype({column.name: "Int64" for column in columns if column.type == "int64"})
        return self._of_cells([cells_of(whole[column.name]) for column in columns])

    def _of_cells(self, cells: Sequence[Cells]) -> dict[str, NDArray[Any]]:
        arrays = [read(own) for read, own in zip(self._readers, cells, strict=True)]
        if len(self._inputs) == 1:
            return {self._inputs[0].name: np.concatenate(arrays, axis=1)}
        return {found.name: array for found, array in zip(self._inputs, arrays, strict=True)}

    def _dtype(self, found: Any) -> Any:
        """NumPy's type of an input that takes batches of any size."""
        if found.type not in DTYPES:
            raise self._invalid(f"input '{found.name}' must have one of the types {', '.join(DTYPES)}", found.type)
        shape = list(found.shape or ())
        if shape and not agrees(shape[0], 1):
            remedy = "export it with a dynamic batch axis"
            raise self._invalid(f"input '{found.name}' must take batches of any size", str(shape), remedy)
        return DTYPES[found.type]

    def _check_batch(self) -> None:
        """Raise where the only input does not take the pool's items."""
        (found,), expected = self._inputs, self._pool.input_shape
        shape = list(found.shape or ())
        if not shape or (layout := layout_for(shape[1:], self._pool)) is None:
            rule = f"input '{found.name}' must have the shape {['batch', *expected]}, the pool's input_shape"
            raise self._invalid(rule, str(shape))
        self._layout = layout
        if (self._dtypes[0] is np.str_) != self._pool.is_text:
            rule = f"input '{found.name}' is {found.type}, but the pool's items are {self._pool.input_dtype}"
            raise self._invalid(rule, remedy="both must be text, or both numeric")

    def _reader(self, found: Any, dtype: Any, column: Column | None) -> Callable[[Cells], NDArray[Any]]:
        """A function from a column's cells to the array of its input."""
        shape = (-1, 1)[: len(found.shape or (0, 0))]
        if dtype is np.str_:
            texts = text_reader(
                column, self._member.options, self._where, f"{{{{onnx: {self._member.weights}, {{}}}}}}"
            )
            return lambda cells: np.array(list(map(str, texts(cells))), dtype=object).reshape(shape)
        if column is not None and column.type not in NUMBERS:
            rule = f"input '{found.name}' takes numbers, but the column contains text"
            raise self._invalid(rule, column.type, "provide this column as it was in training")
        is_float = np.issubdtype(dtype, np.floating)
        if column is not None and column.has_gaps and not is_float:
            rule = f"input '{found.name}' takes {found.type}, which cannot represent missing values"
            raise self._invalid(rule, "missing values in the data", "export it with FloatTensorType for this column")
        own = np.float64 if is_float else None
        return lambda cells: self._converted(np.array(cells, dtype=own), dtype).reshape(shape)

    def _converted(self, items: NDArray[Any], dtype: Any) -> NDArray[Any]:
        """Items in an input's own type."""
        if dtype is np.str_:
            if items.dtype.kind != "U":
                raise self._invalid("the graph takes text", str(items.dtype))
            return items.astype(object)
        if items.dtype.kind not in "fiub":
            raise self._invalid("the graph takes numbers", str(items.dtype))
        if not np.issubdtype(dtype, np.floating) and items.dtype != dtype:
            lowest, highest = (0, 1) if dtype is np.bool_ else (np.iinfo(dtype).min, np.iinfo(dtype).max)
            bad = ~np.isfinite(items) | (items != np.floor(items)) | (items < lowest) | (items > highest)
            if bad.any():
                raise self._invalid(f"the graph takes integers in {lowest}..{highest}", str(items[bad][0]))
        return np.ascontiguousarray(items, dtype=dtype)

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(self._where, rule, found, remedy))
