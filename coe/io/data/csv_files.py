"""The header of a CSV file, and a reader for files that are not rectangular, such as price lists."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.io.data.csv_parser import detect_dialect, parse_csv
from coe.io.data.data_file import DataFile
from coe.io.data.parts import reject_malformed

MAX_COMPARED = 1000
"""Rows with which the first line is compared."""


def csv_records(path: Path) -> Iterator[tuple[int, list[str]]]:
    """Yield the header and then each row, whatever its length, with the line at which it ends."""
    file = DataFile.local(path)
    chunks = parse_csv(file, detect_dialect(file), reject_malformed, is_ragged=True)
    records = (record for chunk in chunks for record in zip(chunk.lines, chunk.rows, strict=True))

    line, cells = next(records, (1, []))
    header = [name.strip() for name in cells]
    check_unique_names(f"{path}:{line}", header)
    yield line, header
    yield from records


def check_header(where: str, header: Sequence[str], rows: Sequence[Sequence[str]], separator: str) -> None:
    """Raise `InvalidInput` unless the first line of a table names its columns.

    Args:
        where: The place of the line.
        header: Its cells.
        rows: The first rows below it.
        separator: The file's separator, for the remedy.
    """
    repeated = [name for name, count in Counter(header).items() if name and count > 1]
    if repeated and all(map(_is_number, repeated)):
        raise InvalidInput(_without_header(where, [header, *rows], separator))

    check_unique_names(where, header)
    if rows:
        _refuse_unnamed(where, header)
        if _is_a_row(header, rows):
            raise InvalidInput(_without_header(where, [header, *rows], separator))


def check_unique_names(where: str, header: Sequence[str]) -> None:
    """Raise `InvalidInput` if two columns have the same name."""
    if twice := [name for name, count in Counter(header).items() if name and count > 1]:
        raise InvalidInput(Problem(where, "every column needs a unique name", f"'{twice[0]}' more than once"))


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


def _without_header(where: str, rows: Sequence[Sequence[str]], separator: str) -> Problem:
    """The problem of a file without names, with a line that it needs. The column with fewest values, of several the last, may
    hold the labels."""
    different = [len(set(cells)) for cells in zip(*rows, strict=True)]
    likeliest = min(reversed(range(len(different))), key=lambda n: (different[n] < 2, different[n]))
    names = separator.join("label" if n == likeliest else f"f{n + 1}" for n in range(len(different)))
    found = ",".join(rows[0][:5]) + (", …" if len(rows[0]) > 5 else "")
    return Problem(where, "needs a header line", found, f"add one before the first row, such as {names}")


def _refuse_unnamed(where: str, header: Sequence[str]) -> None:
    """Raise `InvalidInput` for several columns without a name; a single one is the index that pandas saves."""
    unnamed = [str(n) for n, name in enumerate(header, start=1) if not name]
    if len(unnamed) > 1 and len(unnamed) == len(header) - 1:
        remedy = "remove the lines above the header"
        raise InvalidInput(Problem(where, "must be the header, but looks like a title", "".join(header), remedy))
    if len(unnamed) > 1:
        raise InvalidInput(Problem(where, f"must name every column, but columns {', '.join(unnamed)} have no name"))


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True
