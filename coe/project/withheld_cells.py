"""Finds the values of withheld rows in a model's files: the categories of an encoder, or rows in a plain array."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.io.data.dataset import DataSet
from coe.io.data.records import as_dicts
from coe.members.captures import MIN_TABLE_ROWS, MIN_VALUE_LENGTH, KnownRows
from coe.members.features import NUMBERS
from coe.members.file_texts import texts_in_file
from coe.members.pickle_contents import PickleContents

SEARCHED_TEXTS = 100
"""The most frequent texts of a column, which are searched for in a file whose format is unknown."""


class WithheldCells:
    """The values of some rows. Fewer than `MIN_TABLE_ROWS` of them do not count, such as the days of the week."""

    def __init__(self, rows: DataSet) -> None:
        self._rows = rows

    def in_contents(self, contents: PickleContents) -> Iterator[str]:
        """Describe the values among a file's strings and arrays, without quoting any."""
        yield from _describe({column: contents.texts.intersection(cells) for column, cells in self._texts.items()})

        count = max(map(self._numbers.count_in, contents.arrays), default=0)
        if count >= MIN_TABLE_ROWS:
            yield f"an array with {count:,} rows of the data"

    def in_file(self, path: Path) -> Iterator[str]:
        """Describe the texts among a file's bytes, likewise."""
        found: dict[str, set[str]] = {column: set() for column in self._texts}
        for text in texts_in_file(path, MIN_VALUE_LENGTH) if found else ():
            for column, cells in self._texts.items():
                found[column].update(cell for cell in cells[:SEARCHED_TEXTS] if cell in text)
        yield from _describe(found)

    @cached_property
    def _texts(self) -> dict[str, list[str]]:
        """The distinct texts of each column that has enough of them, the most frequent first."""
        rows = self._rows
        columns = {column.name: self._cells(column.name) for column in rows.columns if column.type == "str"}
        if rows.is_text:
            columns = {rows.features[0] if rows.features else "text": rows.x[:, 0].tolist()}

        distinct = {name: _by_frequency(cells) for name, cells in columns.items()}
        return {name: texts for name, texts in distinct.items() if len(texts) >= MIN_TABLE_ROWS}

    @cached_property
    def _numbers(self) -> KnownRows:
        rows = self._rows
        columns = [self._cells(column.name) for column in rows.columns if column.type in NUMBERS]

        x: NDArray[Any] = np.array(columns, dtype=np.float32).T if rows.columns else rows.x
        return KnownRows(x if x.dtype.kind in "fiub" else np.empty(0))

    @cached_property
    def _records(self) -> list[dict[str, Any]]:
        return as_dicts(self._rows.x)

    def _cells(self, column: str) -> list[Any]:
        return [record[column] for record in self._records]


def _by_frequency(cells: Iterable[str | None]) -> list[str]:
    counts = Counter(cell for cell in cells if cell is not None and len(cell) >= MIN_VALUE_LENGTH)
    return [cell for cell, _ in counts.most_common()]


def _describe(found: dict[str, set[str]]) -> Iterator[str]:
    for column, texts in found.items():
        if len(texts) >= MIN_TABLE_ROWS:
            yield f"{len(texts):,} texts of the column `{column}`"
