"""The reader of a table's parts, which `coe check` uses to load a table and `coe score` to stream it."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate

from coe.errors import InvalidInput, Problem
from coe.io.data.label_column import few
from coe.io.data.parts import Part, RawBlock
from coe.io.data.table import EmptyTable, Table, concatenate_cells
from coe.io.data.table_folders import Listing, PartFile
from coe.types.notes import Note

BLOCK_ROWS = 65_536
BLOCK_BYTES = 32 * 2**20
MAX_CHANCE = 1e-4
"""Missing values that are less likely than this to be chance are taken for a fault in the table."""


@dataclass(frozen=True)
class OpenPart:
    """A part of a table with the values of its partition."""

    part: Part
    listed: PartFile

    @property
    def columns(self) -> tuple[str, ...]:
        """The columns of the file, and then those of the partition."""
        return tuple(dict.fromkeys((*self.part.columns, *self.listed.partition)))

    def blocks(self, names: Sequence[str], max_rows: int = BLOCK_ROWS) -> Iterator[RawBlock]:
        """Yield all rows with these columns. Those that the part lacks have missing values."""
        present = set(self.part.columns)
        stored = [name for name in dict.fromkeys(names) if name in present]
        constants = {name: self.listed.partition.get(name) for name in names if name not in present}
        block_rows = max(1, min(max_rows, int(BLOCK_BYTES / max(1.0, self.part.row_bytes))))
        for block in self.part.blocks(stored, block_rows):
            yield block.with_constants(constants)


class TableReader:
    """The parts of a table, inspected but not loaded.

    Args:
        name: The table's file or folder, for messages.
        listing: Its files.
        skip_malformed: Whether malformed lines are skipped and counted, instead of rejected.

    Attributes:
        parts: The parts that have rows.
        n_rows: The number of rows.
        columns: The columns of all parts.
        problems: For each column that must not be used, the reason.

    Raises:
        InvalidInput: A part is invalid, or the table has no rows.
    """

    def __init__(self, name: str, listing: Listing, *, skip_malformed: bool = False) -> None:
        self.name = name
        self._left_out = listing.left_out
        self._opened = list(self._open_parts(listing, skip_malformed))
        self.parts = [opened for opened in self._opened if opened.part.n_rows]
        self.n_rows = sum(opened.part.n_rows for opened in self.parts)
        self.n_malformed = sum(opened.part.n_malformed for opened in self._opened)

        if self.n_malformed > self.n_rows:
            example = next(self.malformed_lines())
            rule = f"has {self.n_malformed:,} malformed lines and only {self.n_rows:,} rows. For example: {example}"
            raise InvalidInput(Problem(name, rule))
        if not self.n_rows:
            remedy = f"these files are not in a supported format: {few(self._left_out)}" if self._left_out else ""
            raise EmptyTable(Problem(name, "has no rows", remedy=remedy))

        self.columns = tuple(dict.fromkeys(column for opened in self.parts for column in opened.columns))
        self.problems = self._find_problems()

    @property
    def is_csv(self) -> bool:
        """Whether all cells are texts."""
        return self.parts[0].part.is_csv

    @property
    def notes(self) -> tuple[Note, ...]:
        """The warnings about files and rows that are not in the table."""
        notes = []
        if self._left_out:
            text = f"Left out of {self.name}, as they are not parts of the table: {', '.join(self._left_out)}."
            notes.append(Note("files_left_out", text))

        n_blank_rows = sum(opened.part.n_blank_rows for opened in self._opened)
        if n_blank_rows:
            text = f"Rows of {self.name} that are left out because all their cells are empty: {n_blank_rows:,}."
            notes.append(Note("empty_rows", text))
        return tuple(notes)

    def malformed_lines(self) -> Iterator[Problem]:
        """Read the parts with malformed lines again, and yield the problem of each such line."""
        for opened in self._opened:
            if opened.part.n_malformed:
                yield from opened.part.malformed_lines()

    def load(self) -> Table:
        """Return all rows and columns."""
        tables = [block.to_table() for opened in self.parts for block in opened.blocks(self.columns)]
        return self.concatenate(tables, self.columns)

    def concatenate(self, tables: Sequence[Table], names: Sequence[str]) -> Table:
        """Return these columns of converted blocks as one table, which carries the reader's problems and notes."""
        starts = [0, *accumulate(map(len, tables))]
        places = [table.place for table in tables]

        def place(row: int) -> str:
            index = bisect_right(starts, row) - 1
            return places[index](row - starts[index])

        columns = {name: concatenate_cells([table.columns[name] for table in tables]) for name in names}
        return Table(columns, place, self.is_csv, self.parts[0].part.class_names, self.problems, self.notes)

    def _open_parts(self, listing: Listing, skip_malformed: bool) -> Iterator[OpenPart]:
        for listed in listing.parts:
            try:
                yield OpenPart(listed.format.open(listed.file, skip_malformed), listed)
            except EmptyTable:  # Spark also writes parts without rows
                if listed.file.path == self.name:
                    raise

    def _find_problems(self) -> dict[str, Problem]:
        """Return the problems of columns that a part lacks or cannot provide.

        Raises:
            InvalidInput: A part has no column in common with the first.
        """
        first = self.parts[0].part
        problems: dict[str, Problem] = {}
        for opened in self.parts:
            part = opened.part
            if not part.omits_empty_columns and set(part.columns).isdisjoint(first.columns):
                rule = f"must have the same columns as the other parts: {few(first.columns)}"
                remedy = 'Spark writes the header with .option("header", True), Snowflake with HEADER = TRUE'
                raise InvalidInput(Problem(part.path, rule, few(part.columns), remedy if part.is_csv else ""))
            problems = {**part.problems, **problems}

        names_by_part = [set(opened.columns) for opened in self.parts]
        for name in self.columns:
            having = [opened for opened, names in zip(self.parts, names_by_part, strict=True) if name in names]
            lacking = [opened for opened, names in zip(self.parts, names_by_part, strict=True) if name not in names]
            if lacking and lacking[0].part.omits_empty_columns:
                lacking = _unlikely_to_be_empty(name, lacking, having)
            if lacking:
                problems[name] = _missing_column_problem(name, lacking, having[0])
        return problems


def _unlikely_to_be_empty(name: str, lacking: Sequence[OpenPart], having: Sequence[OpenPart]) -> list[OpenPart]:
    """Return the parts that have too many rows to omit a column only because all its values are missing."""
    n_rows = sum(opened.part.n_rows for opened in having)
    n_values = sum(opened.part.count_values(name) or opened.part.n_rows for opened in having)
    missing_share = (n_rows - n_values + 1) / (n_rows + 2)
    return [opened for opened in lacking if len(lacking) * missing_share**opened.part.n_rows < MAX_CHANCE]


def _missing_column_problem(name: str, lacking: Sequence[OpenPart], having: OpenPart) -> Problem:
    rule = f"must have the same columns as the other parts, but lacks '{name}', which {having.part.path} has"
    remedy = "add or rename the column, or move the file out of the table"
    if len(lacking) > 1:
        remedy += f". These parts also lack it: {few([opened.part.path for opened in lacking[1:]])}"
    return Problem(lacking[0].part.path, rule, few(lacking[0].columns), remedy)
