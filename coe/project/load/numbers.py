"""Reads a column of numbers as dashboards and spreadsheets format them: ``1,234.5``, ``1.234,5`` or ``1.2 K req/s``."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.numbers import decimal_separators, is_ambiguous, readings
from coe.project.load.units import Unit, parse_unit
from coe.types import FloatArray

MISSING = {"", "-", "—", "null", "undefined", "none", "nan", "na", "n/a", "#n/a", "no data"}

_CELL = re.compile(
    r"(?P<number>[+-]?(?:\d{1,3}(?:[ '’\u00a0\u202f]\d{3})+(?:[.,]\d+)?|[\d.,]*\d\.?)(?:[eE][+-]?\d+)?)\s*"
    r"(?:(?P<multiple>Mil|Bil|[kKMB])(?=\s|$|req|ops|rps|qps))?\s*(?P<unit>.*)"
)
_MULTIPLES = {None: 1.0, "k": 1e3, "K": 1e3, "M": 1e6, "Mil": 1e6, "B": 1e9, "Bil": 1e9}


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

    numbers = {index: match["number"] for index, match in matches.items()}
    decimal = decimal or _decimal_separator(numbers, where, if_ambiguous)

    values = np.full(len(cells), np.nan)
    for index, match in matches.items():
        value = readings(numbers[index]).get(decimal, math.nan) * _MULTIPLES[match["multiple"]]
        if not 0 <= value < math.inf:
            rule = f"must be a number of at least 0, with '{decimal}' as its decimal separator"
            raise InvalidInput(Problem(where(index), rule, f"'{cells[index].strip()}'"))
        values[index] = value

    return Numbers(values, _common_unit(matches, values, where))


def _decimal_separator(numbers: dict[int, str], where: Callable[[int], str], if_ambiguous: str | None) -> str:
    """Infer the decimal separator from the first number that shows it."""
    if shown := next(decimal_separators(numbers.values()), None):
        return shown

    undecided = next((index for index, number in numbers.items() if is_ambiguous(number)), None)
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
