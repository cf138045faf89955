"""Reads a column of numbers as dashboards and spreadsheets format them: ``1,234.5``, ``1.234,5`` or ``1.2 K req/s``."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.project.load.units import Unit, parse_unit
from coe.types import FloatArray

MISSING = {"", "-", "—", "null", "undefined", "none", "nan", "na", "n/a", "#n/a", "no data"}

_CELL = re.compile(
    r"(?P<number>[+-]?(?:\d{1,3}(?:[ '’\u00a0\u202f]\d{3})+(?:[.,]\d+)?|[\d.,]*\d\.?)(?:[eE][+-]?\d+)?)\s*"
    r"(?:(?P<multiple>Mil|Bil|[kKMB])(?=\s|$|req|ops|rps|qps))?\s*(?P<unit>.*)"
)
_MULTIPLES = {None: 1.0, "k": 1e3, "K": 1e3, "M": 1e6, "Mil": 1e6, "B": 1e9, "Bil": 1e9}
_GROUPING = re.compile(r"[ '’\u00a0\u202f]")
_MAY_BE_GROUPED = {mark: re.compile(rf"[1-9]\d{{0,2}}(\{mark}\d{{3}})+") for mark in ".,"}


class Numbers(NamedTuple):
    """A column's values, with NaN for missing ones, and the unit that its cells name."""

    values: FloatArray
    unit: Unit | None


def is_number(cell: str) -> bool:
    """Return whether a cell starts with a number that is followed by nothing but a unit."""
    match = _CELL.fullmatch(cell.strip())
    return match is not None and (not match["unit"] or re.fullmatch(r"[A-Za-z%µ/ ]+", match["unit"]) is not None)


def parse_numbers(
    cells: Sequence[str], where: Callable[[int], str], *, decimal: str | None = None, if_ambiguous: str | None = None
) -> Numbers:
    """Parse a column of requests or request rates.

    Args:
        cells: The column.
        where: Returns the file, line and column of the cell with an index.
        decimal: The decimal separator. By default it is inferred from the whole column.
        if_ambiguous: The remedy for numbers such as 1,234 if they must be refused. By default, the comma separates
            thousands.

    Raises:
        InvalidInput: A cell is not a number of requests, the units differ, or the decimal separator is ambiguous.
    """
    matches = {}
    for index, cell in enumerate(cells):
        text = cell.strip()
        if text.lower() in MISSING:
            continue

        match = _CELL.fullmatch(text)
        if match is None:
            raise InvalidInput(Problem(where(index), "must be a number", f"'{text}'", "correct it, or leave it empty"))
        matches[index] = match

    numbers = {index: _GROUPING.sub("", match["number"]) for index, match in matches.items()}
    decimal = decimal or _decimal_separator(numbers, where, if_ambiguous)

    values = np.full(len(cells), np.nan)
    for index, match in matches.items():
        value = _to_float(numbers[index], decimal) * _MULTIPLES[match["multiple"]]
        if not 0 <= value < math.inf:
            rule = f"must be a number of at least 0, with '{decimal}' as its decimal separator"
            raise InvalidInput(Problem(where(index), rule, f"'{cells[index].strip()}'"))
        values[index] = value

    return Numbers(values, _common_unit(matches, values, where))


def _to_float(number: str, decimal: str) -> float:
    """Convert a number with optional thousands separators. The result is NaN if they are misplaced."""
    thousands = "," if decimal == "." else "."
    whole, mark, fraction = number.partition(decimal)
    if thousands in whole and not re.fullmatch(rf"\+?\d{{1,3}}(\{thousands}\d{{2,3}})*\{thousands}\d{{3}}", whole):
        return math.nan

    try:
        return float(f"{whole.replace(thousands, '')}{mark and '.'}{fraction}")
    except ValueError:
        return math.nan


def _decimal_separator(numbers: dict[int, str], where: Callable[[int], str], if_ambiguous: str | None) -> str:
    """Infer the decimal separator from the first number that shows it."""
    undecided = None
    for index, number in numbers.items():
        marks = [character for character in number if character in ".,"]
        if len(set(marks)) == 2:
            return marks[-1]
        if len(marks) > 1:
            return "," if marks[0] == "." else "."
        if marks and not _MAY_BE_GROUPED[marks[0]].fullmatch(number):
            return marks[0]
        if marks and undecided is None:
            undecided = index

    # All separators are followed by three digits, as in 1,234 or 1.234.
    if undecided is None or if_ambiguous is None:
        return "."

    rule = "could have a decimal separator or a thousands separator"
    raise InvalidInput(Problem(where(undecided), rule, f"'{numbers[undecided]}'", if_ambiguous))


def _common_unit(matches: dict[int, re.Match[str]], values: FloatArray, where: Callable[[int], str]) -> Unit | None:
    """Return the unit that all cells with a value above 0 name, or None if none does."""
    first_by_text: dict[str, int] = {}
    for index, match in matches.items():
        if match["unit"] or values[index]:
            first_by_text.setdefault(match["unit"], index)

    units: list[Unit | None] = []
    for text, index in first_by_text.items():
        cell = f"'{matches[index][0]}'"
        unit = parse_unit(text) if text else None
        if text and unit is None:
            rule = "must be a number of requests, or a rate such as 1.2K req/s"
            raise InvalidInput(Problem(where(index), rule, cell, "export the unformatted data of the request rate"))
        if units and unit != units[0]:
            raise InvalidInput(Problem(where(index), "must have the same unit as the cells above it", cell))
        units.append(unit)
    return units[0] if units else None
