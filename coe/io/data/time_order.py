"""Rows in time order: their times, their splits and blocks, and the columns by which a table seems to be sorted."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.label_column import words
from coe.io.data.table import Cells
from coe.io.data.times import is_time, parse_times
from coe.types import FloatArray, IntArray

SHARES = {"test": 0.2, "calibration": 0.3, "certification": 0.5}
"""The splits from the earliest rows to the latest."""
BLOCKS = 10
"""The consecutive blocks of the certification rows. They are few, so that each outlasts most short-lived conditions."""
MIN_BLOCKS = 3
NO_BLOCK = -1

_MIN_SORTED_TIMES = 8
_INSPECTED_ROWS = 500
_TIME_WORDS = frozenset({"at", "created", "date", "datetime", "day", "epoch", "time", "timestamp", "ts"})
_MISSING = frozenset({"", "nan", "none", "nat", "na", "n/a", "<na>", "null"})
_NUMBER = re.compile(r"-?\d+([.,]\d+)?([eE][+-]?\d+)?")
_MONTH = re.compile(r"\d{4}-\d\d")


def row_times(cells: Cells, place: Callable[[int], str]) -> FloatArray:
    """Return a number for each row that grows with its time. Cells are dates, or numbers in any unit.

    Raises:
        InvalidInput: A cell is empty or is not a time.
    """
    texts = [str(cell).strip() for cell in cells]
    distinct = list(dict.fromkeys(texts))

    def where(index: int) -> str:
        return place(texts.index(distinct[index]))

    for index, text in enumerate(distinct):
        if text.lower() in _MISSING:
            remedy = "fill it in, or remove the row"
            raise InvalidInput(Problem(where(index), "every row needs a time", "a missing value", remedy))

    dates = [f"{text}-01" if _MONTH.fullmatch(text) else text for text in distinct]
    time_of = dict(zip(distinct, parse_times(dates, where, unit_s=1.0).tolist(), strict=True))
    return np.array([time_of[text] for text in texts])


def first_times_of_groups(times: FloatArray, groups: NDArray[np.str_] | None) -> FloatArray:
    """Give all rows of a group the time of its first one, so that no split or block divides it."""
    if groups is None:
        return times

    _, group_of_row = np.unique(groups, return_inverse=True)
    first_times = np.full(len(times), np.inf)
    np.minimum.at(first_times, group_of_row, times)
    return first_times[group_of_row]


def splits_by_time(times: FloatArray, shares: Mapping[str, float] = SHARES) -> NDArray[np.str_]:
    """Divide rows among splits, from the earliest to the latest. Rows with the same time stay together."""
    edges = np.cumsum(list(shares.values()))[:-1]
    splits: NDArray[np.str_] = np.array(list(shares))[np.searchsorted(edges, _ranks(times), side="right")]
    return splits


def time_blocks(times: FloatArray, splits: NDArray[np.str_], where: str) -> IntArray:
    """Return the block of each certification row, and `NO_BLOCK` for the other rows.

    Raises:
        InvalidInput: The certification rows are not the latest ones, or there are too few distinct times.
    """
    is_certified = splits == "certification"
    is_searched = splits == "calibration"
    blocks = np.full(len(times), NO_BLOCK)
    blocks[is_certified] = (BLOCKS * _ranks(times[is_certified])).astype(np.int64)

    if len(np.unique(blocks[is_certified])) < MIN_BLOCKS or not is_searched.any():
        rule = f"must divide the rows into an earlier period for the search, and {MIN_BLOCKS} or more later ones"
        remedy = "use finer times or rows from a longer period"
        raise InvalidInput(Problem(where, rule, f"{len(np.unique(times)):,} distinct times", remedy))
    if times[is_searched].max() > times[is_certified].min():
        rule = "must be later in the certification rows than in the calibration rows"
        raise InvalidInput(Problem(where, rule, remedy="remove the column of splits, and they are drawn by time"))
    return blocks


def sorted_time_column(columns: Mapping[str, Cells]) -> str:
    """Return the first column of dates by which the rows are sorted, in either direction. Empty if there is none."""
    return next((name for name, cells in columns.items() if _is_sorted_by(name, cells)), "")


def _is_sorted_by(name: str, cells: Cells) -> bool:
    if len(cells) < _MIN_SORTED_TIMES or not (holds_dates(cells) or _holds_numeric_times(name, cells)):
        return False

    texts = [str(cell) for cell in cells[:: max(1, len(cells) // _INSPECTED_ROWS)]]
    with suppress(InvalidInput):
        steps = np.diff(row_times([text for text in texts if text.strip().lower() not in _MISSING], str))
        return bool(np.count_nonzero(steps) + 1 >= _MIN_SORTED_TIMES and ((steps >= 0).all() or (steps <= 0).all()))
    return False


def holds_dates(cells: Cells) -> bool:
    """Return whether a column starts with a date that is not written as a number."""
    text = _first_text(cells)
    return not _NUMBER.fullmatch(text) and (is_time(text) or bool(_MONTH.fullmatch(text)))


def _holds_numeric_times(name: str, cells: Cells) -> bool:
    return bool(words(name) & _TIME_WORDS) and bool(_NUMBER.fullmatch(_first_text(cells)))


def _first_text(cells: Cells) -> str:
    return "" if isinstance(cells[0], bytes | dict | list | np.ndarray) else str(cells[0]).strip()


def _ranks(times: FloatArray) -> FloatArray:
    """Return the share of the rows before each one, counting half of those with the same time."""
    _, position, counts = np.unique(times, return_inverse=True, return_counts=True)
    ranks: FloatArray = (counts.cumsum() - counts / 2)[position] / max(1, len(times))
    return ranks
