"""CSV files as people save them: plain or compressed, separated by commas, semicolons or tabs, with empty rows at the end."""

from __future__ import annotations

import csv
import io
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Literal

from coe.data.table import EmptyTable
from coe.errors import InvalidInput, Problem
from coe.storage.files import read_text

SEPARATORS = ",;\t|"
MAX_COMPARED = 1000
"""Rows with which the first line is compared."""
_ESCAPED_CELL = re.compile(r'"(?:[^"\\]|\\.)*+"', re.DOTALL)
_EXCELS_LINE = re.compile(r"\"?sep=([^\r\n\"])\"?[,;\t]*\r?", re.IGNORECASE)


def read_csv(path: Path) -> tuple[list[str], list[list[str]], list[int]]:
    """Header, rows and the line where each row ends. Every row is as long as the header."""
    return header_and_rows(path, list(csv_records(path)))


def header_and_rows(path: Path, records: list[tuple[int, list[str]]]) -> tuple[list[str], list[list[str]], list[int]]:
    """The same from the cells of each line, with its number."""
    header = [name.strip() for name in records[0][1]] if records else []
    _refuse_repeated(path, header)
    if len(records) < 2:
        found = "one line" if header else "an empty file"
        raise EmptyTable(Problem(str(path), "needs a header line and at least one row", found))
    for line, cells in records:
        if len(cells) != len(header):
            remedy = "remove the lines above the header" if len(header) == 1 else ""
            rule = f"must have {len(header)} cells, like line {records[0][0]}"
            raise InvalidInput(Problem(f"{path}:{line}", rule, str(len(cells)), remedy))
    rows, lines = [cells for _, cells in records[1:]], [line for line, _ in records[1:]]
    if "" in header:
        header, rows = _without_empty_columns(header, rows)
        _refuse_unnamed(f"{path}:{records[0][0]}", header)
    if _is_a_row(header, rows):
        raise InvalidInput(_without_header(path, [header, *rows]))
    return header, rows, lines


def _is_a_row(header: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    """True where the first line does not name the columns, but is like those below: numbers above numbers, and texts that occur
    there again. Names that count, as 0, 1, 2 or 2023, 2024, are names."""
    numbers = [name for name in header if _is_number(name)]
    if not numbers or (len(numbers) > 1 and _is_counting(numbers)):
        return False
    for cells, name in zip(zip(*rows[:MAX_COMPARED], strict=True), header, strict=True):
        if _is_number(name) != _is_number(next(filter(None, cells), "")):
            return False
        if not _is_number(name) and name not in map(str.strip, cells) and len(set(cells)) < len(cells):
            return False
    return len(numbers) < len(header) or any("." in name for name in numbers) or len(numbers) > len(set(numbers))


def _is_counting(numbers: Sequence[str]) -> bool:
    return all(name.isdecimal() for name in numbers) and all(int(b) - int(a) == 1 for a, b in pairwise(numbers))


def _without_header(path: Path, rows: Sequence[Sequence[str]]) -> Problem:
    """The problem of a file without names, with a line that it needs. The column with fewest values, of several the last, may
    hold the labels."""
    different = [len(set(cells)) for cells in zip(*rows, strict=True)]
    likeliest = min(reversed(range(len(different))), key=lambda n: (different[n] < 2, different[n]))
    first = "," if path.suffix.lower() == ".xlsx" else read_text(path).partition("\n")[0]
    names = max(SEPARATORS, key=first.count).join(
        "label" if n == likeliest else f"f{n + 1}" for n in range(len(different))
    )
    found = ",".join(rows[0][:5]) + (", …" if len(rows[0]) > 5 else "")
    return Problem(f"{path}:1", "needs a header line", found, f"add one before the first row, such as {names}")


def _without_empty_columns(header: list[str], rows: list[list[str]]) -> tuple[list[str], list[list[str]]]:
    """The table without columns that have neither name nor content, as spreadsheets leave them beside it."""
    kept = [n for n, name in enumerate(header) if name or any(cells[n].strip() for cells in rows)]
    if len(kept) == len(header):
        return header, rows
    return [header[n] for n in kept], [[cells[n] for n in kept] for cells in rows]


def _refuse_unnamed(where: str, header: list[str]) -> None:
    """Raise `InvalidInput` for several columns without a name; a single one is the index that pandas saves."""
    unnamed = [str(n) for n, name in enumerate(header, start=1) if not name]
    if len(unnamed) > 1 and len(unnamed) == len(header) - 1:
        remedy = "remove the lines above the header"
        raise InvalidInput(Problem(where, "must be the header, but looks like a title", "".join(header), remedy))
    if len(unnamed) > 1:
        raise InvalidInput(Problem(where, f"must name every column, but columns {', '.join(unnamed)} have no name"))


def _refuse_repeated(path: Path, header: list[str]) -> None:
    if twice := [name for name, count in Counter(header).items() if name and count > 1]:
        raise InvalidInput(Problem(f"{path}:1", "every column needs a unique name", f"'{twice[0]}' more than once"))


def csv_text(path: Path) -> str:
    """A file's text. Quotation marks that are escaped with a backslash, as Spark does, are doubled if only that makes a table."""
    text = read_text(path)
    csv.field_size_limit(max(csv.field_size_limit(), len(text)))  # Python's own limit is 131,072 characters a cell
    if '\\"' not in text or _is_rectangular(text):
        return text

    def doubled(cell: re.Match[str]) -> str:
        return re.sub(r'\\(["\\])', lambda escaped: '""' if escaped[1] == '"' else "\\", cell[0])

    standard = _ESCAPED_CELL.sub(doubled, text)
    return standard if _is_rectangular(standard) else text


def _is_rectangular(text: str) -> bool:
    delimiter = max(SEPARATORS, key=text.partition("\n")[0].count)
    with suppress(csv.Error):
        rows = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, strict=True)
        return len({len(cells) for cells in rows if cells}) == 1
    return False


def csv_records(path: Path) -> Iterator[tuple[int, list[str]]]:
    """The header, with the line where it ends, then each row, whatever its length. Two columns of one name are refused.

    Columns are separated by the most frequent of comma, semicolon, tab and bar in the first line, or as Excel's own line above it
    says. Rows of empty cells, as spreadsheets leave them below a table, are skipped.
    """
    text = csv_text(path)
    first, _, rest = text.partition("\n")
    stated = _EXCELS_LINE.fullmatch(first)
    skipped = stated is not None
    if stated is not None:
        text, first = rest, rest.partition("\n")[0]
    delimiter = stated[1] if stated else max(SEPARATORS, key=first.count)
    is_plain = delimiter == "\t" and _has_plain_quotes(text)
    quoting: Literal[0, 3] = csv.QUOTE_NONE if is_plain else csv.QUOTE_MINIMAL
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, quoting=quoting, strict=True)
    ended = 0  # the last line of the last complete row
    try:
        header = [name.strip() for name in next(reader, [])]
        twice = [name for name in header if name and header.count(name) > 1]
        if twice and all(map(_is_number, twice)):
            raise InvalidInput(_without_header(path, [header, *(r for r in reader if len(r) == len(header))]))
        _refuse_repeated(path, header)
        ended = reader.line_num
        yield 1 + skipped, header
        for cells in reader:
            ended = reader.line_num
            if any(map(str.strip, cells)):
                yield ended + skipped, cells
    except csv.Error as error:
        remedy = "is a quotation mark missing?"
        if reader.line_num > ended + 1:
            remedy += f" The row that starts here continues to line {reader.line_num + skipped}"
        raise InvalidInput(Problem(f"{path}:{ended + 1 + skipped}", "is not valid CSV", str(error), remedy)) from None


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def _has_plain_quotes(text: str) -> bool:
    """True where quotation marks are letters like others, as in many files of texts with tabs: each line is a whole row, and one
    has a mark without its second one, which would swallow the rows below."""
    tabs = text.partition("\n")[0].count("\t")
    lines = [line for line in text.split("\n") if line.strip()]
    return any(line.count('"') % 2 for line in lines) and all(line.count("\t") == tabs for line in lines)
