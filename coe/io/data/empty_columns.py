"""Detection of columns that are suddenly empty, as after a failed join or a renamed key."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from coe.io.data.parts import find_empty
from coe.io.data.table import Place, Table
from coe.io.data.table_reader import MAX_CHANCE
from coe.types import BoolArray
from coe.types.notes import Note

MIN_RUN_ROWS = 10
"""Fewer consecutive empty cells are never reported."""


class EmptyCells:
    """The empty cells of one column, which is added block by block."""

    def __init__(self, name: str) -> None:
        self._n_empty = 0
        self._name = name
        self._n_rows = 0
        self._open_run = (0, "")
        self._longest_run = (0, "")

    def add(self, is_empty: BoolArray, place: Place) -> None:
        """Take the next rows into account."""
        self._n_rows += len(is_empty)
        self._n_empty += int(is_empty.sum())

        edges = np.flatnonzero(np.diff(is_empty, prepend=False, append=False))
        starts = edges[::2]
        lengths = edges[1::2] - starts
        previous_length, previous_place = self._open_run
        self._open_run = (0, "")
        if not len(starts):
            return

        def run_at(index: int) -> tuple[int, str]:
            if starts[index] == 0 and previous_length:
                return previous_length + int(lengths[index]), previous_place
            return int(lengths[index]), place(int(starts[index]))

        candidates = (self._longest_run, run_at(0), run_at(int(lengths.argmax())))
        self._longest_run = max(candidates, key=lambda run: run[0])
        if is_empty[-1]:
            self._open_run = run_at(-1)

    def warning(self) -> str | None:
        """Return a warning if the column is empty, or has more consecutive empty cells than chance explains."""
        length, place = self._longest_run
        if length and length == self._n_rows:
            return f"The column '{self._name}' is empty in all rows."

        empty_share = (self._n_empty - length + 1) / (self._n_rows - length + 2)
        if length < MIN_RUN_ROWS or self._n_rows * empty_share**length >= MAX_CHANCE:
            return None

        other_share = (self._n_empty - length) / (self._n_rows - length)
        return (
            f"The column '{self._name}' is empty in {length:,} consecutive rows from {place}, "
            f"but in only {other_share:.1%} of the other rows."
        )


def empty_column_warnings(table: Table, names: Iterable[str]) -> list[Note]:
    """Return the warnings about these columns of a loaded table."""
    warnings = []
    for name in names:
        cells = EmptyCells(name)
        cells.add(find_empty(table.columns[name], is_csv=table.is_csv), table.place)
        if warning := cells.warning():
            warnings.append(Note("empty_cells", warning))
    return warnings
