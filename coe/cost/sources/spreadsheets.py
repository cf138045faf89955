"""What spreadsheets do to a table that is opened and saved again: local number formats, titles and totals."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache

MAX_LINES_ABOVE = 20
"""The most lines that may precede the header."""
SAMPLE_ROWS = 2000
"""The rows from which a file's decimal separator is inferred."""

_SPACES = re.compile(r"(?<=\d)[ '’\u00a0\u202f](?=\d{3}(?!\d))")
_WITH_DECIMAL = {
    ".": re.compile(r"[+-]?([1-9]\d{0,2}(,\d{3})+|\d*)(\.\d*)?([eE][+-]?\d+)?"),
    ",": re.compile(r"[+-]?([1-9]\d{0,2}(\.\d{3})+|\d+)(,\d+)?([eE][+-]?\d+)?"),
}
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
    shown = set()
    for cell in {cell for cells in rows for cell in cells}:
        separators = _possible_separators(_bare(cell))
        if len(separators) == 1:
            shown.update(separators)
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

    text = _bare(cell)
    separators = _possible_separators(text)
    if not separators:
        raise ValueError("must be a number")
    if len(separators) > 1 and decimal is None and "," in text:
        raise ValueError("must use a decimal point, because its comma could also separate thousands")

    separator = decimal if decimal in separators else separators[0]
    thousands = "," if separator == "." else "."
    return float(text.replace(thousands, "").replace(",", "."))


def _bare(cell: str) -> str:
    """Remove the dollar sign, and spaces between thousands."""
    text = _SPACES.sub("", cell.strip().replace("−", "-"))
    return re.sub(r"^(-?)\$\s*|\s*\$$", r"\1", text)


def _possible_separators(text: str) -> list[str]:
    if not re.match(r"[+-]?\.?\d", text):
        return []
    return [separator for separator, number in _WITH_DECIMAL.items() if number.fullmatch(text)]
