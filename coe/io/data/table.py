"""A table as its file has it: named columns of cells, whatever the format."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import spelled
from coe.io.data.records import NoCell, as_list
from coe.types.notes import Note

Cells = Sequence[Any] | NDArray[Any]
Place = Callable[[int], str]
"""A function from the number of a row to its place in the file, for messages."""


@dataclass(frozen=True)
class Table:
    """The columns of a file, or of a folder of parts."""

    columns: dict[str, Cells]
    place: Place
    is_csv: bool = False
    """True where all cells are texts, whose types are inferred as pandas does for CSV."""
    class_names: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Column -> the names of its classes, for each `ClassLabel` of Hugging Face's `datasets`."""
    problems: Mapping[str, Problem] = field(default_factory=dict)
    """For each column that must not be used, the reason, such as a part that lacks it."""
    notes: tuple[Note, ...] = ()
    """Warnings about the files and rows that were left out."""

    def __len__(self) -> int:
        return len(next(iter(self.columns.values()), ()))

    def check_columns(self, names: Iterable[str | None]) -> None:
        """Raise `InvalidInput` if one of these columns must not be used. Problems of other columns do not matter."""
        for name in names:
            if name is not None and name in self.problems:
                raise InvalidInput(self.problems[name])


class EmptyTable(InvalidInput):
    """A file has no rows. Among the parts of a folder that is no mistake."""


def normalize_names(names: Sequence[str]) -> list[str]:
    """Return column names in one spelling, without spaces or byte order marks, unless two would become equal."""
    normalized = [spelled(name) for name in names]
    return normalized if len(set(normalized)) == len(set(names)) else list(names)


def plainly_named[C](columns: dict[str, C]) -> dict[str, C]:
    """Return the same columns under their normalized names."""
    return dict(zip(normalize_names(list(columns)), columns.values(), strict=True))


def cell_place(place: Place, column: str, row: int) -> str:
    """The place of a cell, for messages."""
    return f"{place(row)}: {column}"


def concatenate_cells(pieces: Sequence[Cells]) -> Cells:
    """Return the cells of all pieces of a column."""
    if len(pieces) == 1:
        return pieces[0]

    arrays = [piece for piece in pieces if isinstance(piece, np.ndarray)]
    if len(arrays) == len(pieces) and len({(array.shape[1:], array.dtype.kind == "M") for array in arrays}) == 1:
        return np.concatenate(arrays)

    cells: list[Any] = []
    for piece in pieces:
        try:
            cells += as_list(piece)
        except NoCell:  # times with nanoseconds, which matter only if a model reads them
            cells += list(piece)
    return cells
