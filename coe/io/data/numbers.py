"""Numbers as spreadsheets and dashboards format them: ``1,234.5``, ``1.234,5`` or ``1 234,5``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

_SPACES = re.compile(r"(?<=\d)[ '’\u00a0\u202f](?=\d{3}(?!\d))")
_FORMS = {
    ".": re.compile(r"[+-]?([1-9]\d{0,2}(,\d{2,3})*,\d{3}|\d+|(?=\.\d))(\.\d*)?([eE][+-]?\d+)?"),
    ",": re.compile(r"[+-]?([1-9]\d{0,2}(\.\d{3})+|\d+|(?=,\d))(,\d+)?([eE][+-]?\d+)?"),
}
_THOUSANDS_SEPARATOR = {".": ",", ",": "."}


def readings(cell: str) -> dict[str, float]:
    """Return a cell's value under each decimal separator that fits it. ``1,006`` has two readings, and a text none."""
    text = _SPACES.sub("", cell.strip().replace("−", "-"))
    return {
        decimal: float(text.replace(_THOUSANDS_SEPARATOR[decimal], "").replace(",", "."))
        for decimal, form in _FORMS.items()
        if form.fullmatch(text)
    }


def decimal_separators(cells: Iterable[str]) -> Iterator[str]:
    """Yield the decimal separator of each cell that has only one reading."""
    for values in map(readings, cells):
        if len(values) == 1:
            yield from values


def is_ambiguous(cell: str) -> bool:
    """Return whether a cell's value depends on the decimal separator."""
    return len(set(readings(cell).values())) > 1
