"""The rows of price lists and traces from other sources, with every malformed cell reported."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice
from pathlib import Path

from coe.cost.sources.spreadsheets import (
    SAMPLE_ROWS,
    decimal_separator,
    is_total,
    parse_number,
    plain,
    spreadsheet_records,
)
from coe.errors import InvalidInput, Problem, similar_names
from coe.io.data.csv_files import check_unique_names
from coe.io.data.data_file import DataFile


@dataclass(frozen=True)
class PriceRow:
    """One row: its cells by column, with methods that report malformed ones."""

    path: Path
    at: int
    cells: dict[str, str]
    problems: list[Problem]
    decimal: str | None = None
    """The file's decimal separator, if its numbers show it."""
    spellings: Mapping[str, str] = field(default_factory=dict)
    """The file's name of each column, by its `plain` name."""

    @property
    def where(self) -> str:
        """File and line."""
        return f"{self.path}:{self.at}"

    def text(self, column: str) -> str:
        """The cell without surrounding blanks; empty where the file lacks the column."""
        name = column if column in self.cells else self.spellings.get(plain(column), column)
        return self.cells.get(name, "").strip()

    def optional(self, column: str, least: float = 0.0, above: bool = False) -> float | None:
        """The number in a cell, None where it is empty. A wrong one is reported and None."""
        text = self.text(column)
        return self._number(column, text, least, above) if text else None

    def number(self, column: str, least: float = 0.0, above: bool = False) -> float:
        """The number in a cell that must have one; at least `least`, or above it. A wrong one is reported and NaN."""
        text = self.text(column)
        if not text:
            self.complain(column, "is missing")
            return math.nan
        found = self._number(column, text, least, above)
        return math.nan if found is None else found

    def whole(self, column: str, least: float = 0.0) -> float:
        """The whole number in a cell that must have one. A wrong one is reported and NaN."""
        value = self.number(column, least)
        if math.isfinite(value) and value != int(value):
            self.complain(column, "must be an integer", self.text(column))
            return math.nan
        return value

    def complain(self, column: str, rule: str, found: str = "", remedy: str = "") -> None:
        """Report something malformed."""
        self.problems.append(Problem(f"{self.where}: {column}", rule, found, remedy))

    def _number(self, column: str, text: str, least: float, above: bool) -> float | None:
        try:
            value = parse_number(text, self.decimal)
        except ValueError as error:
            remedy = "prices must be in US dollars" if any(c in text for c in "€£¥₹") or "EUR" in text.upper() else ""
            self.complain(column, str(error), f"'{text}'", remedy)
            return None
        if not math.isfinite(value):
            self.complain(column, "must be a finite number", text)
            return None
        if value < least or (above and value == least):
            self.complain(column, f"must be {'>' if above else '>='} {least:g}", text)
            return None
        return value


def rows(path: Path, required: Iterable[str], problems: list[Problem], what: str) -> Iterator[PriceRow]:
    """Yield the rows of a CSV file, without titles above the header, repeated headers and totals.

    Args:
        path: The file.
        required: The columns that it must have. Their case and punctuation may differ.
        problems: Receives the malformed rows and cells, and prices in another currency.
        what: The kind of file, for messages.

    Raises:
        InvalidInput: The file cannot be read as such a table.
    """
    required = list(required)
    wanted = set(map(plain, required))
    records = spreadsheet_records(DataFile.local(path), lambda names: len(wanted & names))

    header_line, written = next(records, (1, []))
    header = _with_required_spelling(written, required)
    _check_header(f"{path}:{header_line}", header, required, what)
    spellings = {plain(name): name for name in header}

    sample = list(islice(records, SAMPLE_ROWS))
    decimal = decimal_separator(cells for _, cells in sample)

    for line, cells in chain(sample, records):
        if cells == written or is_total(cells):
            continue
        if len(cells) != len(header):
            rule = f"must have {len(header)} cells, like the header"
            problems.append(Problem(f"{path}:{line}", rule, str(len(cells))))
            continue

        row = PriceRow(path, line, dict(zip(header, cells, strict=True)), problems, decimal, spellings)
        _check_currency(row)
        yield row


def _with_required_spelling(written: Sequence[str], required: Sequence[str]) -> list[str]:
    names = [name.strip() for name in written]
    missing = {plain(name): name for name in required if name not in names}
    return [name if name in required else missing.get(plain(name), name) for name in names]


def _check_header(where: str, header: list[str], required: list[str], what: str) -> None:
    check_unique_names(where, header)

    lacking = [name for name in required if name not in header]
    if lacking:
        near = {n: similar_names(n, header, cutoff=0.8) for n in lacking}
        hint = "; ".join(f"is '{found[0]}' meant to be '{name}'?" for name, found in near.items() if found)
        rule = f"is not {what}: it is missing the columns {', '.join(lacking)}"
        raise InvalidInput(Problem(where, rule, remedy=hint or f"its columns are: {', '.join(header)[:200]}"))


def _check_currency(line: PriceRow) -> None:
    for column in line.cells:
        if column.lower() == "currency" and line.text(column).upper() not in ("", "USD"):
            line.complain(
                column,
                "must be USD",
                f"'{line.text(column)}'",
                "convert the prices to US dollars at a documented exchange rate",
            )


def finite(*values: float | None) -> bool:
    """True where every value is present and finite."""
    return all(v is not None and math.isfinite(v) for v in values)
