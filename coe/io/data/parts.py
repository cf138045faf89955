"""The interface of a table's files in all formats: a part is inspected when it is opened, and then read in blocks."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import repeat
from operator import eq, is_, ne
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.arrow_columns import arrow_column, find_empty_in_arrow, find_nulls_in_arrow, is_arrow_column
from coe.io.data.records import GAPS, PLACEHOLDERS
from coe.io.data.table import Cells, Place, Table
from coe.types import BoolArray, IntArray

MAX_BLOCK_CHARS = 2**22
"""The amount of text after which a block of CSV or JSON ends."""
_EMPTY_IN_CSV = GAPS | {"\\N"}
"""The missing values of pandas, and that of Hive and Snowflake."""

OnMalformed = Callable[[Problem], None]
"""A function that gets the problem of each malformed line. Unless it raises an error, the line is skipped."""


class MalformedLine(InvalidInput):
    """A line of a CSV or JSON Lines file is not a row of its table."""


def reject_malformed(problem: Problem) -> None:
    """Raise `MalformedLine`."""
    raise MalformedLine(problem) from None


def ignore_malformed(_problem: Problem) -> None:
    """Skip a malformed line that has been counted before."""


@dataclass(frozen=True)
class RawBlock:
    """Consecutive rows of one part, with their values as the file has them."""

    columns: Mapping[str, Any]
    """Lists, NumPy arrays or Arrow arrays."""
    n_rows: int
    place: Place
    is_csv: bool = False
    decimal_commas: frozenset[str] = frozenset()
    """The columns whose numbers have decimal commas."""

    def to_table(self, indices: IntArray | None = None) -> Table:
        """Convert the rows at these ascending positions, by default all, to the cells that models read."""
        positions = range(self.n_rows) if indices is None else indices
        columns: dict[str, Cells] = {}
        for name, values in self.columns.items():
            selected = values if indices is None else _take(values, indices)
            if is_arrow_column(selected):
                selected = arrow_column(selected)
            elif name in self.decimal_commas:
                selected = [cell.replace(",", ".") for cell in selected]
            columns[name] = selected

        place = self.place  # the table must not keep the block's values alive
        return Table(columns, lambda row: place(int(positions[row])), self.is_csv)

    def with_constants(self, constants: Mapping[str, Any]) -> RawBlock:
        """Return the block with further columns, each of which has one value in all rows."""
        columns = dict(self.columns)
        for name, value in constants.items():
            text = "" if value is None else str(value)
            columns[name] = [text if self.is_csv else value] * self.n_rows
        return replace(self, columns=columns)

    def placeholders(self, name: str) -> set[str]:
        """Return the texts in a column of a CSV file that may stand for missing values."""
        return set(PLACEHOLDERS.intersection(self.columns[name])) if self.is_csv else set()

    def has_nulls(self, name: str) -> bool:
        """Return whether a column has a null or NaN."""
        values = self.columns[name]
        return bool((find_nulls_in_arrow(values) if is_arrow_column(values) else _find_nulls(values)).any())

    def is_empty(self, name: str) -> BoolArray:
        """Return `find_empty` for a column."""
        values = self.columns[name]
        return find_empty_in_arrow(values) if is_arrow_column(values) else find_empty(values, is_csv=self.is_csv)


class Part(ABC):
    """One file of a table. Opening it raises `EmptyTable` if it has no rows, and `InvalidInput` if it is invalid.

    Attributes:
        path: The file's path, for messages.
        n_rows: The number of rows.
        columns: The names of its columns.
        problems: For each column that must not be used, the reason.
        n_malformed: The number of malformed lines that are skipped.
        n_blank_rows: The number of rows that are skipped because all their cells are empty.
        is_csv: Whether all cells are texts.
        omits_empty_columns: Whether a column without values may be absent, as in JSON.
        row_bytes: The uncompressed size of a row of Parquet; 0 for other formats.
        class_names: See `Table`.
    """

    path: str
    n_rows: int
    columns: tuple[str, ...]
    problems: Mapping[str, Problem] = {}
    n_malformed = 0
    n_blank_rows = 0
    is_csv = False
    omits_empty_columns = False
    row_bytes = 0.0
    class_names: Mapping[str, Sequence[str]] = {}

    @abstractmethod
    def blocks(self, names: Sequence[str], max_rows: int) -> Iterator[RawBlock]:
        """Yield all rows in order, with these of the part's columns."""

    def count_values(self, name: str) -> int:
        """Return the number of rows that mention a column. Only formats that omit empty columns have fewer than all."""
        return self.n_rows if name in self.columns else 0

    def malformed_lines(self) -> Iterator[Problem]:
        """Read the file again, and yield the problem of each malformed line."""
        return iter(())


@dataclass(frozen=True)
class Records:
    """The rows that were parsed from a chunk of text."""

    rows: list[Any]
    lines: Sequence[int]
    """The line at which each row ends."""
    n_chars: int = 0
    n_blank_rows: int = 0


def join_records(
    chunks: Iterable[Records], getters: Mapping[str, Callable[[Any], Any]], max_rows: int
) -> Iterator[tuple[dict[str, list[Any]], list[int]]]:
    """Yield the columns and line numbers of blocks of at most `max_rows` rows.

    Args:
        chunks: The rows of a file.
        getters: For each column, a function that returns its cell in a row.
        max_rows: The size of a block, unless `MAX_BLOCK_CHARS` is reached first.
    """
    columns: dict[str, list[Any]] = {name: [] for name in getters}
    lines: list[int] = []
    n_chars = 0
    for chunk in chunks:
        n_chars += chunk.n_chars
        start = 0
        while start < len(chunk.rows):
            span = slice(start, start + max_rows - len(lines))
            rows = chunk.rows[span]
            for name, getter in getters.items():
                columns[name] += map(getter, rows)
            lines += chunk.lines[span]
            start = span.stop

            if len(lines) == max_rows or n_chars >= MAX_BLOCK_CHARS:
                yield columns, lines
                columns = {name: [] for name in getters}
                lines = []
                n_chars = 0

    if lines:
        yield columns, lines


def collect_malformed(read: Callable[[OnMalformed], Iterable[Records]]) -> Iterator[Problem]:
    """Yield the problems that a reader reports, without keeping more than those of one chunk."""
    problems: list[Problem] = []
    for _ in read(problems.append):
        yield from problems
        problems.clear()
    yield from problems


def line_place(path: str, lines: Sequence[int]) -> Place:
    """Return the places of rows that end at these lines of a file."""
    return lambda row: f"{path}:{lines[row]}"


def row_place(path: str, first_row: int) -> Place:
    """Return the places of consecutive rows of a file that has no lines."""
    return lambda row: f"{path}: row {first_row + row + 1}"


def find_empty(cells: Cells, *, is_csv: bool) -> BoolArray:
    """Return for each cell whether it is null, NaN or an empty text, or stands for a missing value in CSV."""
    if isinstance(cells, np.ndarray):
        return _find_nulls(cells)
    if is_csv:
        return np.fromiter(map(_EMPTY_IN_CSV.__contains__, cells), np.bool_, len(cells))
    return _find_nulls(cells) | np.fromiter(map(eq, cells, repeat("")), np.bool_, len(cells))


def _find_nulls(cells: Cells) -> BoolArray:
    if isinstance(cells, np.ndarray):
        is_nan: BoolArray = (cells != cells).reshape(len(cells), -1).any(axis=1)
        return is_nan

    is_none = np.fromiter(map(is_, cells, repeat(None)), np.bool_, len(cells))
    return is_none | np.fromiter(map(ne, cells, cells, strict=True), np.bool_, len(cells))


def _take(values: Any, indices: IntArray) -> Any:
    if len(indices) and indices[-1] - indices[0] == len(indices) - 1:
        return values[int(indices[0]) : int(indices[-1]) + 1]
    if is_arrow_column(values):
        return values.take(indices)
    if isinstance(values, np.ndarray):
        return values[indices]
    return [values[row] for row in indices.tolist()]
