"""A streaming parser for CSV files. It detects their separator and quoting, and can continue after malformed lines.

It uses Python's `csv` module in strict mode, because a lost row changes a certificate or a bill without any sign. A
replacement must neither take a row for a comment nor merge rows after a lone quotation mark, as the readers of DuckDB
and Arrow do. A legacy encoding is refused, since a wrong guess would change texts.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import islice
from operator import itemgetter
from typing import Any, Literal

from coe.errors import InvalidInput, Problem
from coe.io.data.data_file import DataFile, encoding_problem
from coe.io.data.parts import OnMalformed, Records, collect_malformed

SEPARATORS = ",;\t|"
MAX_ROW_CHARS = 2**25
"""The length after which a row that spans several lines is taken for a quotation mark that is never closed."""
_EXCEL_LINE = re.compile(r"\"?sep=([^\r\n\"])\"?[,;\t]*\r?\n?", re.IGNORECASE)
_BACKSLASH_ESCAPE = re.compile(r'\\(["\\])')


@dataclass(frozen=True)
class Dialect:
    """The way in which a CSV file is written."""

    separator: str
    n_lines_above: int = 0
    """The lines above the header: blank ones, and the one in which Excel states the separator."""
    quoting: Literal["standard", "backslash", "none"] = "standard"
    """Quotation marks in a cell are doubled, escaped with a backslash as in Spark, or ordinary characters."""

    def reader(self, lines: Iterable[str]) -> Any:
        """Return a `csv.reader` of lines, the first of which starts a row."""
        csv.field_size_limit(2**31 - 1)  # the default is 131,072 characters
        if self.quoting == "none":
            return csv.reader(lines, delimiter=self.separator, quoting=csv.QUOTE_NONE, strict=True)
        if self.quoting == "backslash":
            lines = double_escaped_quotes(lines, self.separator)
        return csv.reader(lines, delimiter=self.separator, strict=True)


def detect_dialect(file: DataFile) -> Dialect:
    """Return the dialect of a file, which may take several passes over it.

    The separator is the most frequent one in the header, or the one that Excel states above it. The quoting is the one
    with the fewest malformed lines.
    """
    standard = _detect_separator(file)
    has_escapes = False
    has_lone_quotes = False
    for lines in file.read_lines():
        text = "".join(lines)
        has_escapes = has_escapes or '\\"' in text
        if standard.separator == "\t" and not has_lone_quotes and '"' in text:
            has_lone_quotes = any(line.count('"') % 2 for line in lines)
    if not has_escapes and not has_lone_quotes:
        return standard

    best = standard
    n_malformed = _count_malformed(file, standard)
    if has_escapes and n_malformed:
        escaped = replace(standard, quoting="backslash")
        n_escaped = _count_malformed(file, escaped, limit=n_malformed)
        if not n_escaped:
            return escaped
        if n_escaped < n_malformed:
            best = escaped
            n_malformed = n_escaped

    # Texts with tabs often have no quoting. A lone mark would swallow the rows up to the next, even without an error.
    plain = replace(standard, quoting="none")
    limit = max(1, n_malformed)
    if has_lone_quotes and _count_malformed(file, plain, limit) < limit:
        return plain
    return best


def parse_csv(
    file: DataFile, dialect: Dialect, on_malformed: OnMalformed, *, is_ragged: bool = False
) -> Iterator[Records]:
    """Yield the header and the rows of a file, in chunks. Blank lines and rows of empty cells are left out.

    Args:
        file: The file.
        dialect: Its dialect.
        on_malformed: Gets the problem of each row that is invalid CSV or UTF-8, or differs from the header in length.
        is_ragged: Whether rows may have any length.

    Raises:
        InvalidInput: The header is malformed, or the file is not text.
    """
    parser = _Parser(file.path, dialect, on_malformed, is_ragged)
    n_to_skip = dialect.n_lines_above
    for lines in file.read_lines():
        yield parser.feed(lines[n_to_skip:], is_last=False)
        n_to_skip = max(0, n_to_skip - len(lines))
    yield parser.feed([], is_last=True)


def double_escaped_quotes(lines: Iterable[str], separator: str) -> Iterator[str]:
    """Yield the lines of a file with backslash escapes as standard CSV. The first line starts outside of quotes."""
    quoted_cell = re.compile(rf'(?<![^{re.escape(separator)}])"((?:[^"\\]|\\.|"")*+\\?)("?)', re.DOTALL)
    is_open = False

    def convert(cell: re.Match[str]) -> str:
        nonlocal is_open
        is_open = not cell[2]
        content = _BACKSLASH_ESCAPE.sub(lambda escape: '""' if escape[1] == '"' else "\\", cell[1])
        return f'"{content}{cell[2]}'

    for line in lines:
        yield quoted_cell.sub(convert, '"' + line)[1:] if is_open else quoted_cell.sub(convert, line)


@dataclass(frozen=True)
class _SyntaxError:
    """An error of `csv.reader`, with the line at which it was noticed."""

    message: str
    line: int

    @property
    def is_unfinished(self) -> bool:
        """Whether the lines ended inside a quoted cell."""
        return self.message == "unexpected end of data"


class _Parser:
    """Turns chunks of lines into rows. The lines of an unfinished row wait for the next chunk."""

    def __init__(self, path: str, dialect: Dialect, on_malformed: OnMalformed, is_ragged: bool) -> None:
        self._path = path
        self._dialect = dialect
        self._on_malformed = on_malformed
        self._is_ragged = is_ragged
        self._width = 0
        self._waiting: list[str] = []
        self._n_chars_needed = 0
        self._first_line = dialect.n_lines_above + 1

    def feed(self, new_lines: list[str], *, is_last: bool) -> Records:
        """Return the rows that these lines complete."""
        self._waiting += new_lines
        self._n_chars_needed -= sum(map(len, new_lines))
        if self._n_chars_needed > 0 and not is_last:
            return Records([], [])

        lines = self._waiting
        text = "".join(lines)
        is_valid_text = encoding_problem(self._path, text) is None

        rows: list[list[str]] = []
        row_ends: list[int] = []
        n_blank_rows = 0
        while lines:
            records, error = self._parse_until_error(lines)
            n_parsed = records.lines[-1] + 1 - self._first_line if records.rows else 0
            if not is_valid_text or not self._is_regular(records.rows):
                records = self._validate_rows(records, lines)

            rows += records.rows
            row_ends += records.lines
            n_blank_rows += records.n_blank_rows
            lines = lines[n_parsed:]
            self._first_line += n_parsed
            if error is None or (error.is_unfinished and not is_last and sum(map(len, lines)) < MAX_ROW_CHARS):
                break

            # Only the first line is dropped, since a stray quotation mark makes valid lines look like its cell.
            self._report_syntax_error(error)
            lines = lines[1:]
            self._first_line += 1

        self._waiting = lines
        self._n_chars_needed = sum(map(len, lines))  # a long row is parsed again only when its text has doubled
        return Records(rows, row_ends, len(text), n_blank_rows)

    def _parse_until_error(self, lines: list[str]) -> tuple[Records, _SyntaxError | None]:
        """Return the rows before the first syntax error, whatever their length, and that error."""
        reader = self._dialect.reader(lines)
        offset = self._first_line - 1
        rows = []
        row_ends = []
        try:
            for cells in reader:
                rows.append(cells)
                row_ends.append(offset + reader.line_num)
        except csv.Error as error:
            return Records(rows, row_ends), _SyntaxError(str(error), offset + reader.line_num)
        return Records(rows, row_ends), None

    def _is_regular(self, rows: list[list[str]]) -> bool:
        """Return whether all rows have the header's length and a first cell, which spares checking each of them."""
        is_rectangular = self._width > 0 and set(map(len, rows)) == {self._width}
        return is_rectangular and all(map(str.strip, map(itemgetter(0), rows)))

    def _validate_rows(self, records: Records, lines: list[str]) -> Records:
        """Return the valid rows that were parsed from these lines, and report the malformed ones."""
        rows = []
        row_ends = []
        n_blank_rows = 0
        start = self._first_line
        for cells, end in zip(records.rows, records.lines, strict=True):
            text = "".join(cells)
            if self._width and not text.strip():
                n_blank_rows += bool(lines[start - self._first_line].strip("\r\n "))
            elif problem := self._find_problem(cells, text, start):
                found = f"{problem.found} in the row that ends at line {end}" if end > start else problem.found
                self._report(replace(problem, found=found))
            else:
                self._width = self._width or len(cells)
                rows.append(cells)
                row_ends.append(end)
            start = end + 1
        return Records(rows, row_ends, n_blank_rows=n_blank_rows)

    def _find_problem(self, cells: list[str], text: str, line: int) -> Problem | None:
        if self._width and len(cells) != self._width and not self._is_ragged:
            rule = f"must have {self._width} cells, like line {self._dialect.n_lines_above + 1}"
            remedy = "remove the lines above the header" if self._width == 1 else ""
            return Problem(f"{self._path}:{line}", rule, str(len(cells)), remedy)
        return None if text.isascii() else encoding_problem(f"{self._path}:{line}", text)

    def _report_syntax_error(self, error: _SyntaxError) -> None:
        remedy = "is a quotation mark missing?"
        if error.line > self._first_line:
            remedy += f" The row that starts here continues to line {error.line}"
        self._report(Problem(f"{self._path}:{self._first_line}", "is not valid CSV", error.message, remedy))

    def _report(self, problem: Problem) -> None:
        if not self._width:
            raise InvalidInput(problem) from None  # the header cannot be skipped
        self._on_malformed(problem)


def _detect_separator(file: DataFile) -> Dialect:
    n_lines_above = 0
    with file.open_text() as text:
        line = text.readline()
        stated = _EXCEL_LINE.fullmatch(line)
        if stated:
            n_lines_above += 1
            line = text.readline()

        while line.isspace():
            n_lines_above += 1
            line = text.readline()
    return Dialect(stated[1] if stated else max(SEPARATORS, key=line.count), n_lines_above)


def _count_malformed(file: DataFile, dialect: Dialect, limit: int = 2**62) -> int:
    """Return the number of malformed rows in this dialect, or `limit` if there are more or the header is one."""
    problems = collect_malformed(lambda on_malformed: parse_csv(file, dialect, on_malformed))
    try:
        return sum(1 for _ in islice(problems, limit))
    except InvalidInput:
        return limit
