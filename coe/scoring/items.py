"""Conversion of a table's rows to the models' inputs. A row that cannot be converted gets an error instead."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import orjson
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data.cells import checked_texts, numbers_of, stacked, stacked_integers
from coe.io.data.image_rows import column_images, file_in, start_of
from coe.io.data.integers import as_integers, integer_rule
from coe.io.data.records import PLACEHOLDERS, TRUTHS, NoCell, is_gap, number, records
from coe.io.data.table import Cells, Place, Table, cell_place
from coe.members.token_limits import LengthGuard, too_long_problem
from coe.scoring.source import TableSource, rows_of
from coe.types import IntArray, Pool


@dataclass(frozen=True)
class Items:
    """Rows of the table, converted to the models' inputs."""

    rows: IntArray
    """The positions in the table of the rows in `x`."""
    x: NDArray[Any]
    errors: dict[int, str]
    """The reason why a row could not be converted, by its position in the table."""

    def __len__(self) -> int:
        return len(self.rows) + len(self.errors)

    def select(self, indices: IntArray | slice) -> Items:
        """Return some of the converted rows, without any errors."""
        return Items(self.rows[indices], self.x[indices], {})

    @classmethod
    def concatenate(cls, pieces: list[Items]) -> Items:
        """Return the rows and errors of all pieces."""
        if len(pieces) == 1:
            return pieces[0]

        rows = np.concatenate([piece.rows for piece in pieces])
        x = np.concatenate([piece.x for piece in pieces])
        errors = {row: error for piece in pieces for row, error in piece.errors.items()}
        return cls(rows, x, errors)


@dataclass(frozen=True)
class ItemSchema:
    """The columns that make up an item, and its type."""

    pool: Pool
    features: tuple[str, ...]
    path: Path
    """The table's file. Paths of images are relative to its parent, or to `folder`."""
    folder: Path
    """The project's folder."""
    allows_nan: bool = False
    """Whether a missing value among plain numbers is passed on to the models."""
    item_format: str = ""
    """The classes and input format as a sample shows them, in JSON. The ids of stored jobs depend on it."""

    @property
    def has_images(self) -> bool:
        """Whether an item is an image."""
        return self.pool.is_picture or self.pool.is_pixels

    def to_items(self, rows: IntArray, table: Table) -> Items:
        """Convert a part of the table, whose rows have these positions in the whole."""

        def convert(span: slice) -> NDArray[Any]:
            is_whole = span.stop - span.start == len(rows)
            return self._convert(table if is_whole else rows_of(table, np.arange(span.start, span.stop)))

        dtype = self.pool.input_dtype if self.pool.is_array else "object"
        empty = np.empty((0, *self.pool.input_shape), dtype)

        pieces = []
        for span, result in bisect_failures(convert, slice(0, len(rows)), InvalidInput):
            if isinstance(result, Exception):
                pieces.append(Items(rows[:0], empty, {int(rows[span.start]): str(result)}))
            else:
                pieces.append(self._reject_long_texts(Items(rows[span], result, {}), table, span.start))
        return Items.concatenate(pieces) if pieces else Items(rows, empty, {})

    def _reject_long_texts(self, items: Items, table: Table, start: int) -> Items:
        """Give an error to each item that a service would reject. They begin at row `start` of `table`."""
        if not self.pool.token_limits:
            return items

        too_long = LengthGuard(self.pool.token_limits, self.folder).too_long(list(items.x))
        errors = {
            int(items.rows[index]): str(too_long_problem(table.place(start + index), limit))
            for index, limit in too_long.items()
        }
        return replace(items.select(np.delete(np.arange(len(items)), list(too_long))), errors=errors)

    def files_fingerprint(self, source: TableSource) -> str:
        """Return a digest of the sizes and modification times of the image files that the table names."""
        digest = hashlib.sha256()
        if not self.has_images:
            return digest.hexdigest()

        for block in source.blocks(self.features):
            cells = block.take(np.arange(len(block.rows))).columns[self.features[0]]
            for name in map(file_in, cells):
                if isinstance(name, str):
                    with suppress(OSError, ValueError):
                        stat = (start_of(name, self.path, self.folder) / name).stat()
                        digest.update(f"{name} {stat.st_size} {stat.st_mtime_ns}".encode())
        return digest.hexdigest()

    def _convert(self, table: Table) -> NDArray[Any]:
        """Return the items of all rows, or raise `InvalidInput` if any row is invalid."""
        pool = self.pool
        first = self.features[0]
        place = partial(cell_place, table.place)

        if pool.is_record:
            cells = {column.name: table.columns[name] for column, name in zip(pool.columns, self.features, strict=True)}
            try:
                return records(pool.columns, cells, place)
            except NoCell as error:  # a time with nanoseconds
                raise InvalidInput(Problem(table.place(0), str(error))) from None
            except orjson.JSONEncodeError:
                raise InvalidInput(Problem(table.place(0), "must not contain an unpaired surrogate")) from None
        if pool.is_text:
            return checked_texts(table.columns[first], partial(place, first))

        if self.has_images:
            x = column_images(self.path, table, first, self.folder, as_files=pool.is_picture)
        elif pool.is_integer:
            x = self._integers(table)
        else:
            x = stacked([_parse_numbers(table.columns[name], partial(place, name)) for name in self.features])

        if x.shape != (len(table), *pool.input_shape):
            rule = f"must have the shape {list(pool.input_shape)}"
            raise InvalidInput(Problem(table.place(0), rule, str(list(x.shape[1:]))))
        if not self.has_images:
            self._check_finite(x, table)
        return x

    def _integers(self, table: Table) -> NDArray[Any]:
        wide = stacked_integers(table.columns[name] for name in self.features)
        x = None if wide is None else as_integers(wide, self.pool.input_dtype)
        if x is None:
            raise InvalidInput(Problem(table.place(0), integer_rule(self.pool.input_dtype)))
        return x

    def _check_finite(self, x: NDArray[Any], table: Table) -> None:
        is_invalid = np.isinf(x) if self.allows_nan else ~np.isfinite(x)
        if is_invalid.any():
            row, column, *_ = np.argwhere(is_invalid)[0]
            name = self.features[column if len(self.features) > 1 else 0]
            where = cell_place(table.place, name, row)
            raise InvalidInput(Problem(where, "must be a finite number", str(x[is_invalid][0])))


def bisect_failures[T](
    function: Callable[[slice], T], span: slice, error_type: type[Exception]
) -> Iterator[tuple[slice, T | Exception]]:
    """Call a function on a span of rows, halving the span after an error until each failing row stands alone.

    Errors of other types than `error_type`, and `Unavailable`, are raised.

    Yields:
        Spans in order, each with its result. A span with an error has one row.
    """
    if span.stop == span.start:
        return

    try:
        result: T | Exception = function(span)
    except Unavailable:
        raise
    except error_type as error:
        result = error.with_traceback(None)  # the traceback would keep the failed call's tensors alive

    if not isinstance(result, Exception) or span.stop - span.start == 1:
        yield span, result
        return

    middle = (span.start + span.stop) // 2
    yield from bisect_failures(function, slice(span.start, middle), error_type)
    yield from bisect_failures(function, slice(middle, span.stop), error_type)


def _parse_numbers(cells: Cells, place: Place) -> NDArray[Any]:
    """Return a column as numbers or lists of numbers, with NaN for missing values."""
    array = numbers_of(cells)
    if array is not None and array.dtype.kind in "fiub":
        return array

    values = []
    for row, cell in enumerate(cells):
        is_missing = is_gap(cell) or (isinstance(cell, str) and cell in PLACEHOLDERS)
        value = np.nan if is_missing else TRUTHS.get(str(cell), number(cell))
        if value is None:
            raise InvalidInput(Problem(place(row), "must be a number", f"{cell!r:.80}"))
        values.append(value)
    return np.array(values, dtype=np.float64)
