"""A table as its file has it: named columns of cells, whatever the format."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from numpy.typing import NDArray

from coe.data.labels import spelled
from coe.errors import InvalidInput

Cells = Sequence[Any] | NDArray[Any]
C = TypeVar("C")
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

    def __len__(self) -> int:
        return len(next(iter(self.columns.values()), ()))


class EmptyTable(InvalidInput):
    """A file has no rows. Among the parts of a folder that is no mistake."""


def plainly_named(columns: dict[str, C]) -> dict[str, C]:
    """The same columns under names in one spelling: the first may begin with the byte-order mark of an earlier file."""
    plain = {spelled(name): cells for name, cells in columns.items()}
    return plain if len(plain) == len(columns) else columns


def cell_place(place: Place, column: str, row: int) -> str:
    """The place of a cell, for messages."""
    return f"{place(row)}: {column}"
