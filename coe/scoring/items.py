"""Conversion of a table's rows to the items that models get. A row that cannot be converted gets an error instead."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from coe.data.cells import checked_texts, numbers_of, stacked
from coe.data.image_rows import column_images, file_in, start_of
from coe.data.records import PLACEHOLDERS, TRUTHS, is_gap, number, records
from coe.data.table import Cells, Place, Table, cell_place
from coe.errors import InvalidInput, Problem, Unavailable
from coe.scoring.source import Source, rows_of
from coe.types import IntArray, Pool

T = TypeVar("T")


@dataclass(frozen=True)
class Items:
    """Rows of the table in the form that models get."""

    rows: IntArray
    """The positions in the table of the rows in `x`."""
    x: NDArray[Any]
    errors: dict[int, str]
    """The position of each row that could not be converted -> the reason."""

    def __len__(self) -> int:
        return len(self.rows) + len(self.errors)

    @classmethod
    def joined(cls, pieces: list[Items]) -> Items:
        """The rows of all pieces."""
        if len(pieces) == 1:
            return pieces[0]
        errors = {row: error for piece in pieces for row, error in piece.errors.items()}
        return cls(np.concatenate([p.rows for p in pieces]), np.concatenate([p.x for p in pieces]), errors)


@dataclass(frozen=True)
class Layout:
    """The columns that make up an item, and its type."""

    pool: Pool
    features: tuple[str, ...]
    path: Path
    """The file beside which paths of images start. They may also start at `folder`, the project's."""
    folder: Path
    allows_nan: bool = False
    """True where a missing value among plain numbers is left to the models."""

    @property
    def has_images(self) -> bool:
        """True where an item is an image."""
        return self.pool.is_picture or self.pool.is_pixels

    def items(self, rows: IntArray, table: Table) -> Items:
        """The items of a table whose rows have these positions."""

        def converted(at: slice) -> NDArray[Any]:
            is_whole = at.stop - at.start == len(rows)
            return self._converted(table if is_whole else rows_of(table, np.arange(at.start, at.stop)))

        empty = np.empty((0, *self.pool.input_shape), np.float32 if self.pool.input_dtype == "float32" else object)
        pieces = [
            Items(rows[:0], empty, {int(rows[at.start]): str(x)})
            if isinstance(x, Exception)
            else Items(rows[at], x, {})
            for at, x in isolating(converted, slice(0, len(rows)), InvalidInput)
        ]
        return Items.joined(pieces or [Items(rows, empty, {})])

    def files_fingerprint(self, source: Source) -> str:
        """A digest of the sizes and modification times of the image files that the table names."""
        found = hashlib.sha256()
        for block in source.blocks(self.features) if self.has_images else ():
            for cell in block.take(np.arange(len(block.rows))).columns[self.features[0]]:
                if isinstance(name := file_in(cell), str):
                    with suppress(OSError, ValueError):
                        state = (start_of(name, self.path, self.folder) / name).stat()
                        found.update(f"{name} {state.st_size} {state.st_mtime_ns}".encode())
        return found.hexdigest()

    def _converted(self, table: Table) -> NDArray[Any]:
        pool, first = self.pool, self.features[0]
        if pool.is_record:
            cells = {c.name: table.columns[name] for c, name in zip(pool.columns, self.features, strict=True)}
            return records(pool.columns, cells, partial(cell_place, table.place))
        if pool.is_text:
            return checked_texts(table.columns[first], partial(cell_place, table.place, first))
        if self.has_images:
            x = column_images(self.path, table, first, self.folder, as_files=pool.is_picture)
        else:
            x = stacked([_numbers(table.columns[n], partial(cell_place, table.place, n)) for n in self.features])
        if x.shape != (len(table), *pool.input_shape):
            rule = f"must have the shape {list(pool.input_shape)}"
            raise InvalidInput(Problem(table.place(0), rule, str(list(x.shape[1:]))))
        if not self.has_images and (bad := np.isinf(x) if self.allows_nan else ~np.isfinite(x)).any():
            row, column, *_ = np.argwhere(bad)[0]
            name = self.features[column if len(self.features) > 1 else 0]
            raise InvalidInput(Problem(cell_place(table.place, name, row), "must be a finite number", str(x[bad][0])))
        return x


def isolating(work: Callable[[slice], T], at: slice, kind: type[Exception]) -> Iterator[tuple[slice, T | Exception]]:
    """The result for these rows. After an error of this kind they are halved, until the rows that fail stand alone."""
    if at.stop == at.start:
        return
    try:
        result: T | Exception = work(at)
    except Unavailable:
        raise
    except kind as error:
        result = error.with_traceback(None)  # which holds the tensors of the failed call
    if not isinstance(result, Exception) or at.stop - at.start == 1:
        yield at, result
        return
    middle = (at.start + at.stop) // 2
    yield from isolating(work, slice(at.start, middle), kind)
    yield from isolating(work, slice(middle, at.stop), kind)


def _numbers(cells: Cells, place: Place) -> NDArray[Any]:
    """A column as numbers or lists of numbers, with NaN for missing values."""
    if (array := numbers_of(cells)) is not None and array.dtype.kind in "fiub":
        return array
    values = []
    for row, cell in enumerate(cells):
        is_missing = is_gap(cell) or (isinstance(cell, str) and cell in PLACEHOLDERS)
        values.append(np.nan if is_missing else TRUTHS.get(str(cell), number(cell)))
        if values[-1] is None:
            raise InvalidInput(Problem(place(row), "must be a number", f"{cell!r:.80}"))
    return np.array(values, dtype=np.float64)
