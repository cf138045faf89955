"""Tables whose cells are texts: CSV files, and Excel workbooks, which are read like the CSV file of their sheet."""

from __future__ import annotations

import io
import re
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime, time
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Any

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data.cells import DECIMAL_COMMA, numbers_of
from coe.io.data.csv_files import MAX_COMPARED, check_header
from coe.io.data.csv_parser import SEPARATORS, detect_dialect, double_escaped_quotes, parse_csv
from coe.io.data.data_file import DataFile
from coe.io.data.parts import (
    OnMalformed,
    Part,
    RawBlock,
    Records,
    collect_malformed,
    ignore_malformed,
    join_records,
    line_place,
    reject_malformed,
)
from coe.io.data.records import PLACEHOLDERS
from coe.io.data.table import EmptyTable, normalize_names

_THOUSANDS = re.compile(r"[-+]?\d{1,3}(,\d{3})+")


class TextPart(Part):
    """A table whose first row names the columns, and whose cells are all texts.

    Args:
        path: The file's path.
        read: Gets a function for malformed lines, and yields the header and the rows, all of the same length.
        separator: The character between cells.
        skip_malformed: Whether malformed lines are counted instead of rejected.
    """

    is_csv = True

    def __init__(
        self, path: str, read: Callable[[OnMalformed], Iterable[Records]], separator: str, *, skip_malformed: bool
    ) -> None:
        self.path = path
        self._read = read
        self._separator = separator

        first = next((chunk for chunk in read(ignore_malformed) if chunk.rows), None)
        if first is None:
            raise EmptyTable(Problem(path, "needs a header line and at least one row", "an empty file"))
        header = [name.strip() for name in first.rows[0]]

        scan = _Scan(header)
        for chunk in self._rows(self._count_malformed if skip_malformed else reject_malformed):
            scan.add(chunk)
        self.n_rows = scan.n_rows
        self.n_blank_rows = scan.n_blank_rows

        # Spreadsheets leave columns without a name or content beside a table.
        kept = [index for index in range(len(header)) if index not in scan.blank_columns]
        self._header = [header[index] for index in kept]
        first_rows = [[cells[index] for index in kept] for cells in scan.first_rows]
        check_header(f"{path}:{first.lines[0]}", self._header, first_rows, separator)
        if not self.n_rows and not self.n_malformed:
            raise EmptyTable(Problem(path, "needs a header line and at least one row", "one line"))

        self._indices = dict(zip(normalize_names(self._header), kept, strict=True))
        self.columns = tuple(self._indices)
        with_commas = scan.decimal_commas()
        self._decimal_commas = [name for name, index in self._indices.items() if index in with_commas]
        if self._decimal_commas:
            self.problems = self._find_decimal_points()

    def blocks(self, names: Sequence[str], max_rows: int) -> Iterator[RawBlock]:
        getters = {name: itemgetter(self._indices[name]) for name in names}
        for columns, lines in join_records(self._rows(ignore_malformed), getters, max_rows):
            yield RawBlock(columns, len(lines), line_place(self.path, lines), True, frozenset(self._decimal_commas))

    def malformed_lines(self) -> Iterator[Problem]:
        return collect_malformed(self._read)

    def read_rows(self) -> tuple[list[str], list[list[str]], list[int]]:
        """Return the header in the file's spelling, all rows, and the line at which each row ends."""
        rows = []
        lines: list[int] = []
        for chunk in self._rows(ignore_malformed):
            rows += [[cells[index] for index in self._indices.values()] for cells in chunk.rows]
            lines += chunk.lines
        return self._header, rows, lines

    def _rows(self, on_malformed: OnMalformed) -> Iterator[Records]:
        """Yield the chunks without the header."""
        chunks = iter(self._read(on_malformed))
        for chunk in chunks:
            if chunk.rows:
                yield replace(chunk, rows=chunk.rows[1:], lines=chunk.lines[1:])
                break
        yield from chunks

    def _count_malformed(self, _problem: Problem) -> None:
        self.n_malformed += 1

    def _find_decimal_points(self) -> dict[str, Problem]:
        """Return the problems of a file with decimal commas whose other numbers have points, perhaps for thousands."""
        numeric = {name for name in self.columns if name not in self._decimal_commas}
        problems: dict[str, Problem] = {}
        for block in self.blocks([name for name in self.columns if name in numeric], MAX_COMPARED):
            numeric = {name for name in numeric if numbers_of(block.columns[name]) is not None}
            for name in numeric - problems.keys():
                cells = block.columns[name]
                row = next((row for row, cell in enumerate(cells) if "." in cell), None)
                if row is not None:
                    rule = f"numbers must not contain points, because {self._decimal_commas[0]} uses decimal commas"
                    remedy = "save them without thousands separators"
                    problems[name] = Problem(f"{block.place(row)}: {name}", rule, f"'{cells[row]}'", remedy)

        with_points = {name: problems[name] for name in self.columns if name in numeric and name in problems}
        if with_points and self._separator == ",":  # the commas are the unusual ones, as in a quoted list of numbers
            return dict.fromkeys(self._decimal_commas, next(iter(with_points.values())))
        return with_points


class _Scan:
    """The properties of a table of texts that depend on all of its rows."""

    def __init__(self, header: Sequence[str]) -> None:
        self.n_rows = 0
        self.n_blank_rows = 0
        self.first_rows: list[list[str]] = []
        self.blank_columns = {index for index, name in enumerate(header) if not name}
        self._without_points = set(range(len(header)))
        self._with_commas: set[int] = set()
        self._with_decimal_commas: set[int] = set()

    def add(self, chunk: Records) -> None:
        """Take the next rows into account."""
        self.n_rows += len(chunk.rows)
        self.n_blank_rows += chunk.n_blank_rows
        self.first_rows += chunk.rows[: MAX_COMPARED - len(self.first_rows)]
        self.blank_columns -= {index for index in self.blank_columns if any(row[index].strip() for row in chunk.rows)}

        for index in list(self._without_points):
            cells = list(map(itemgetter(index), chunk.rows))
            if "".join(cells).isdecimal():
                continue

            values = set(cells) - PLACEHOLDERS
            if not all(map(DECIMAL_COMMA.fullmatch, values)):
                self._without_points.remove(index)
            elif with_commas := [value for value in values if "," in value]:
                self._with_commas.add(index)
                if not all(map(_THOUSANDS.fullmatch, with_commas)):
                    self._with_decimal_commas.add(index)

    def decimal_commas(self) -> set[int]:
        """Return the columns of numbers with decimal commas. There are none if every comma may separate thousands."""
        is_certain = not self._with_decimal_commas.isdisjoint(self._without_points)
        return self._with_commas & self._without_points if is_certain else set()


def open_csv(file: DataFile, *, skip_malformed: bool = False) -> TextPart:
    """Open a CSV file."""
    dialect = detect_dialect(file)
    return TextPart(file.path, partial(parse_csv, file, dialect), dialect.separator, skip_malformed=skip_malformed)


def read_csv(path: Path) -> tuple[list[str], list[list[str]], list[int]]:
    """Return the header of a CSV file, its rows, and the line at which each row ends."""
    return open_csv(DataFile.local(path)).read_rows()


def csv_frame(file: DataFile, is_text: bool) -> Any:
    """Return a CSV file as pandas reads it. With `is_text`, words such as NA are not missing values."""
    import pandas

    dialect = detect_dialect(file)
    with file.open_text() as lines:
        is_escaped = dialect.quoting == "backslash"
        text = "".join(double_escaped_quotes(lines, dialect.separator)) if is_escaped else lines.read()

    separator = max(SEPARATORS, key=lambda one: len(pandas.read_csv(io.StringIO(text), sep=one, nrows=0).columns))
    return pandas.read_csv(io.StringIO(text), sep=separator, low_memory=False, keep_default_na=not is_text)


def open_excel(file: DataFile) -> TextPart:
    """Open a workbook with one sheet that is not empty. Formulas have the values that were saved with them."""
    try:
        import openpyxl
    except ImportError:
        raise Unavailable(f"{file.path}: reading Excel needs openpyxl: pip install openpyxl") from None

    try:
        with warnings.catch_warnings(action="ignore"), file.open() as stream:  # about styles
            book = openpyxl.load_workbook(io.BytesIO(stream.read()), read_only=True, data_only=True)
            sheets = {sheet.title: rows for sheet in book.worksheets if (rows := list(_filled_rows(sheet)))}
    except Exception as error:  # zipfile, XML parsers and openpyxl raise many kinds
        raise InvalidInput(Problem(file.path, "cannot be read as an Excel workbook", str(error))) from None
    if len(sheets) > 1:
        remedy = "save the sheet with the labeled rows as a separate file"
        raise InvalidInput(Problem(file.path, "must have exactly one non-empty sheet", ", ".join(sheets), remedy))

    rows = next(iter(sheets.values()), [])
    width = max((len(cells) for _, cells in rows), default=0)
    records = Records([cells + [""] * (width - len(cells)) for _, cells in rows], [line for line, _ in rows])
    return TextPart(file.path, lambda _: [records], ",", skip_malformed=False)


def excel_frame(file: DataFile, is_text: bool) -> Any:
    """Return a workbook's sheet as pandas reads it."""
    import pandas

    with file.open() as stream:
        sheets = pandas.read_excel(stream, sheet_name=None, keep_default_na=not is_text).values()
    return max(sheets, key=len).dropna(how="all")


def _filled_rows(sheet: Any) -> Iterator[tuple[int, list[str]]]:
    sheet.reset_dimensions()  # some programs state a wrong size
    for line, values in enumerate(sheet.iter_rows(values_only=True), start=1):
        if any(map(str.strip, cells := list(map(_as_text, values)))):
            yield line, cells


def _as_text(value: object) -> str:
    if isinstance(value, datetime):
        return value.date().isoformat() if value.time() == time() else value.isoformat()
    return "" if value is None else str(value)
