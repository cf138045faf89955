"""What spreadsheets do to a table that is opened and saved again: local number formats, titles and totals."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from itertools import islice

from coe.io.data.csv_parser import SEPARATORS, detect_dialect, parse_csv
from coe.io.data.data_file import DataFile
from coe.io.data.numbers import decimal_separators, readings
from coe.io.data.parts import reject_malformed

MAX_LINES_ABOVE = 20
"""The most lines that may precede the header."""
SAMPLE_ROWS = 2000
"""The rows from which a file's decimal separator is inferred."""

_DOLLAR = re.compile(r"^([-−]?)\$\s*|\s*\$$")
_TOTAL = re.compile(r"((grand |sub-?)?totals?( .*)?|sum|summe|gesamt(summe|ergebnis)?)\s*:?", re.IGNORECASE)


@lru_cache(maxsize=4096)
def plain(name: str) -> str:
    """Reduce a column's name to lowercase letters and digits, so that ``UsageType`` equals ``usage_type``."""
    return re.sub(r"[\W_]", "", name.lower())


def is_total(cells: Sequence[str]) -> bool:
    """Return whether a row is labeled as the total of other rows."""
    label = next(filter(None, map(str.strip, cells)), "")
    return _TOTAL.fullmatch(label) is not None


def decimal_separator(rows: Iterable[Sequence[str]]) -> str | None:
    """Return the decimal separator of a table, or None if its numbers show neither or both."""
    shown = set(decimal_separators({_DOLLAR.sub(r"\1", cell.strip()) for cells in rows for cell in cells}))
    return shown.pop() if len(shown) == 1 else None


def parse_number(cell: str, decimal: str | None) -> float:
    """Parse a number such as ``1,234.5``, ``1.234,5`` or ``$0.53``.

    Args:
        cell: The text.
        decimal: The table's decimal separator, if it is known. It decides between two readings, as of ``1,006``.

    Raises:
        ValueError: The text is not a number, or is ambiguous. The message is the rule that it breaks.
    """
    if decimal != ",":
        try:
            return float(cell)
        except ValueError:
            pass

    values = readings(_DOLLAR.sub(r"\1", cell.strip()))
    if not values:
        raise ValueError("must be a number")
    if len(values) > 1 and decimal is None and "," in cell:
        raise ValueError("must use a decimal point, because its comma could also separate thousands")
    return values[decimal] if decimal in values else next(iter(values.values()))


def spreadsheet_records(file: DataFile, header_score: Callable[[set[str]], int]) -> Iterator[tuple[int, list[str]]]:
    """Yield the header of a CSV file and then each row, with the line at which it ends.

    Args:
        file: The file, which may have titles above its header.
        header_score: Rates the `plain` names in a line. The first line with the highest score is the header.
    """
    dialect = detect_dialect(file)
    with file.open_text() as text:
        lines = list(islice(text, dialect.n_lines_above, MAX_LINES_ABOVE))

    scores = [header_score(set(map(plain, re.split(f"[{SEPARATORS}]", line)))) for line in lines]
    if n_titles := scores.index(max(scores)) if scores else 0:
        separator = max(SEPARATORS, key=lines[n_titles].count)
        dialect = replace(dialect, separator=separator, n_lines_above=dialect.n_lines_above + n_titles)

    for chunk in parse_csv(file, dialect, reject_malformed, is_ragged=True):
        yield from zip(chunk.lines, chunk.rows, strict=True)
