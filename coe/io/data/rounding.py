"""Columns whose different numbers become equal where models read them as float32, which keeps seven digits.

Most columns lose nothing that matters: a price is as good with seven digits, and 0.1 + 0.2 is 0.3. But dates such as 20240131,
seconds since 1970 and numbers of customers spend their digits on a part that all rows share, or need every digit.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem

WHOLE_BELOW = 2**24
"""float32 holds every whole number up to here."""
_NOISE = 1e-9
"""Relative difference of numbers that only calculation has made different."""
_STEPS = 2**23
"""Whole numbers matter to the last digit where float32 tells fewer of them apart between the smallest and the largest: the digits
go to a part that all share."""
_FEW_STEPS = 2**8
"""The same for fractions, whose last digits are seldom more than chance."""
_MAX_LOST = 0.05
"""Share of a column's different whole numbers that may be lost by chance."""


def joined(x: NDArray[Any]) -> dict[int, tuple[float, float]]:
    """Number of each column of x (rows, columns) in which different numbers become one, where that can matter -> two of them."""
    if x.dtype.kind not in "iuf" or x.dtype.itemsize < 4 or x.dtype == np.float32 or len(x) < 2:
        return {}
    low, high = x.min(axis=0).astype(np.float64), x.max(axis=0).astype(np.float64)
    largest = np.maximum(np.abs(low), np.abs(high))
    usable = (low < high) & (largest < np.finfo(np.float32).max)  # others are refused elsewhere
    steps = (np.where(usable, high, 1) - np.where(usable, low, 0)) / np.spacing(
        np.where(usable, largest, 1).astype(np.float32)
    )
    near = np.flatnonzero(usable & ((largest >= WHOLE_BELOW) | (steps < _FEW_STEPS)))
    found = {int(column): _pair(x[:, column], float(largest[column]), float(steps[column])) for column in near}
    return {column: pair for column, pair in found.items() if pair is not None}


def _pair(column: NDArray[Any], largest: float, steps: float) -> tuple[float, float] | None:
    """Two numbers of a column that become one; None where that cannot matter. steps: float32 tells so many apart in its range."""
    different = np.sort(column)
    different = different[np.append(True, different[1:] != different[:-1])]
    rounded = different.astype(np.float32)
    first = np.flatnonzero(np.append(True, rounded[1:] != rounded[:-1]))
    last = np.append(first[1:], len(different)) - 1
    spans = (different[last] - different[first]).astype(np.float64)
    widest = int(spans.argmax())
    if spans[widest] >= 1:
        matters = steps < _STEPS or len(first) < (1 - _MAX_LOST) * len(different)
    else:
        matters = spans[widest] > _NOISE * largest and steps < _FEW_STEPS and 2 * len(first) < len(different)
    return (different[first[widest]].item(), different[first[widest] + 1].item()) if matters else None


def refuse_joined(where: str, columns: Mapping[str, NDArray[Any]]) -> None:
    """Raise `InvalidInput` for columns in which different numbers would become one.

    columns: name -> (rows,) numbers, or (rows, ...) where each row has several.
    """
    problems = []
    for name, column in columns.items():
        x = column.reshape(len(column), -1)
        for number, pair in joined(x).items():
            at = ", ".join(map(str, np.unravel_index(number, column.shape[1:]))) if column.ndim > 1 else ""
            place = f"{name}[:, {at}]" if at else name
            rule = "has distinct numbers that become equal in float32, which the models receive (about seven digits)"
            found = " and ".join(f"{value:.17g}" if isinstance(value, float) else str(value) for value in pair)
            remedy = f"{_remedy(place, x[:, [number]])}; or remove the column if no model reads it"
            problems.append(Problem(f"{where}: {place}", rule, found, remedy))
    if problems:
        raise InvalidInput(problems)


def _remedy(name: str, column: NDArray[Any]) -> str:
    """The first change that keeps the numbers of a column (rows, 1) apart: a difference, or two columns."""
    also = "both in training and in requests"
    low, high = float(column.min()), float(column.max())
    unit = 10 ** max(0, math.floor(math.log10(high - low)))
    start = math.floor(low / unit) * unit
    if not joined(column - np.asarray(start, dtype=column.dtype)):
        return f"subtract {start} from it, {also}"
    part = 10 ** math.ceil(math.log10(max(abs(low), abs(high))) / 2)
    if not joined(column // part) and not joined(column % part):
        return f"split it into two columns, {name} // {part} and {name} % {part}, {also}"
    return f"save it in a larger unit, {also}"
