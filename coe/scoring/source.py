"""The table that a job scores, streamed block by block from a disk or a bucket by the readers of `coe.io.data`."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePath, PurePosixPath
from typing import Any

import numpy as np
from pyarrow import fs

from coe.errors import InvalidInput, Problem, Stale
from coe.io.data import images
from coe.io.data.arrays import read_arrays
from coe.io.data.data_file import DataFile
from coe.io.data.parts import MalformedLine, Part, RawBlock
from coe.io.data.table import Cells, Table
from coe.io.data.table_files import is_table, list_file, list_table
from coe.io.data.table_folders import Listing, PartFile, files_below, is_marker, is_visible, select_parts, walk
from coe.io.data.table_formats import Format, ending_of
from coe.io.data.table_reader import BLOCK_ROWS, OpenPart, TableReader
from coe.scoring.file_systems import bucket_file, file_stamp, open_file_system, wrap_storage_errors
from coe.types import IntArray

IMAGE_COLUMN = "file"
"""The only column of a folder of images, which holds their relative paths."""


@dataclass(frozen=True)
class Block:
    """Consecutive rows of one of the table's files."""

    rows: IntArray
    """Their positions in the whole table."""
    raw: RawBlock
    origin: OpenPart

    def take(self, indices: IntArray, columns: Sequence[str] | None = None) -> Table:
        """Convert the rows at these ascending positions in the block, with these columns or else with all."""
        if columns is None:
            return self.raw.to_table(indices)
        return replace(self.raw, columns={name: self.raw.columns[name] for name in columns}).to_table(indices)


class TableSource:
    """A table in a file, a folder of parts, a folder of images, or a bucket.

    Args:
        location: Its path or URI.
        skip_malformed: Whether malformed lines of CSV and JSON Lines are skipped, instead of rejected.

    Attributes:
        reader: The table's parts and columns.
        rows: The number of rows.
        row_bytes: The uncompressed size of a row; 0 if the table is not Parquet.

    Raises:
        InvalidInput: The location holds no table.
        Unavailable: The bucket cannot be read.
    """

    def __init__(self, location: str | Path, *, skip_malformed: bool = False) -> None:
        self.name = str(location)
        self.is_remote = "://" in self.name
        self._file_system, root = open_file_system(self.name)
        self.path = Path(root if self.is_remote else location)

        listing = self._list_bucket(root) if self.is_remote else _list_local_files(self.path)
        self._stamps = {part.file.path: file_stamp(self._file_system, part.file.path) for part in listing.parts}
        try:
            self.reader = TableReader(str(self.path), listing, skip_malformed=skip_malformed)
        except MalformedLine as error:
            problem = error.problems[0]
            remedy = "add --skip-malformed to leave out such lines"
            if problem.remedy:
                remedy = f"{problem.remedy} (or {remedy})"
            raise InvalidInput(replace(problem, remedy=remedy)) from None

        self.rows = self.reader.n_rows
        self.row_bytes = max(opened.part.row_bytes for opened in self.reader.parts)

    def fingerprint(self) -> str:
        """Return a digest of the content. Objects in a bucket and images count by size and modification time."""
        digest = hashlib.sha256()
        for opened in self.reader.parts:
            path = opened.part.path
            partition = opened.listed.partition
            if self.is_remote or Path(path).is_dir():
                digest.update(f"{path} {self._stamps[path]} {partition}".encode())
            else:
                with open(path, "rb") as file:
                    digest.update(hashlib.file_digest(file, "sha256").digest() + str(partition).encode())
        return digest.hexdigest()

    def blocks(self, columns: Sequence[str] | None = None, max_rows: int = BLOCK_ROWS) -> Iterator[Block]:
        """Yield all rows in order, with these columns; by default with all.

        Raises:
            Stale: A file has changed since the table was opened.
        """
        start = 0
        for opened in self.reader.parts:
            path = opened.part.path
            stop = start + opened.part.n_rows
            self._check_unchanged(path)
            try:
                for raw in opened.blocks(self.reader.columns if columns is None else columns, max_rows):
                    if start + raw.n_rows > stop:
                        raise _changed_error(path)
                    yield Block(np.arange(start, start + raw.n_rows), raw, opened)
                    start += raw.n_rows
            except InvalidInput:
                self._check_unchanged(path)  # which explains why a file that was valid no longer is
                raise

            self._check_unchanged(path)
            if start != stop:
                raise _changed_error(path)

    def sample(
        self,
        rows: IntArray,
        columns: Sequence[str] | None = None,
        *,
        other_columns: Sequence[str] = (),
        on_block: Callable[[Block], None] | None = None,
    ) -> Table:
        """Return the rows at these positions, in this order.

        Args:
            rows: The positions.
            columns: The columns to convert; by default all.
            other_columns: Further columns that `on_block` needs.
            on_block: A function that gets every block of the table.
        """
        names = self.reader.columns if columns is None else columns
        ascending = np.sort(rows)
        tables = []
        for block in self.blocks((*names, *other_columns)):
            low, high = np.searchsorted(ascending, [block.rows[0], block.rows[-1] + 1])
            if high > low:
                tables.append(_copy_table(block.take(ascending[low:high] - block.rows[0], names)))
            if on_block is not None:
                on_block(block)

        return rows_of(self.reader.concatenate(tables, names), np.searchsorted(ascending, rows))

    def _list_bucket(self, root: str) -> Listing:
        with wrap_storage_errors(self.name):
            if self._file_system.get_file_info(root).is_file:
                return list_file(bucket_file(self._file_system, root))
            entries = self._file_system.get_file_info(fs.FileSelector(root, recursive=True))

        paths: list[PurePath] = sorted(
            PurePosixPath(entry.path).relative_to(root) for entry in entries if entry.is_file
        )
        files = {path: bucket_file(self._file_system, str(root / path)) for path in paths if is_visible(path)}
        return select_parts(self.name, paths, files, prefers_parquet=True)

    def _check_unchanged(self, path: str) -> None:
        if file_stamp(self._file_system, path) != self._stamps[path]:
            raise _changed_error(path) from None


class _LoadedPart(Part):
    """A table that is already in memory."""

    def __init__(self, path: str, table: Table) -> None:
        self.path = path
        self.n_rows = len(table)
        self.columns = tuple(table.columns)
        self._table = table

    def blocks(self, names: Sequence[str], max_rows: int) -> Iterator[RawBlock]:
        for start in range(0, self.n_rows, max_rows):
            table = rows_of(self._table, np.arange(start, min(self.n_rows, start + max_rows)))
            yield RawBlock({name: table.columns[name] for name in names}, len(table), table.place)


def rows_of(table: Table, indices: IntArray) -> Table:
    """Return the rows of a table at these positions."""
    positions = indices.tolist()
    columns: dict[str, Cells] = {
        name: cells[indices] if isinstance(cells, np.ndarray) else [cells[row] for row in positions]
        for name, cells in table.columns.items()
    }
    return replace(table, columns=columns, place=lambda row: table.place(positions[row]))


def _copy_table(table: Table) -> Table:
    """Return a copy of a few rows that does not keep their block in memory."""
    columns = {
        name: np.copy(cells) if isinstance(cells, np.ndarray) else cells for name, cells in table.columns.items()
    }
    places = [table.place(row) for row in range(len(table))]
    return replace(table, columns=columns, place=places.__getitem__)


def _changed_error(path: str) -> Stale:
    return Stale(Problem(path, "changed while it was being scored", remedy="run the command again"))


def _list_local_files(path: Path) -> Listing:
    """Return the files of a table. A folder of images counts as one file."""
    left_out: tuple[str, ...] = ()
    if path.is_dir() and not is_table(path):
        table = _list_images(path)
        names = set(table.columns[IMAGE_COLUMN])
        left_out = tuple(
            str(other) for other, _ in walk(path) if other.as_posix() not in names and not is_marker(other)
        )
    elif path.exists() and ending_of(path) == "npz":
        table = _read_arrays(path)
    else:
        return list_table(path)

    def open_part(file: DataFile, _skip_malformed: bool) -> Any:
        return _LoadedPart(file.path, table)

    return Listing((PartFile(DataFile.local(path), Format("arrays", open_part), {}, {}),), left_out)


def _list_images(folder: Path) -> Table:
    files = [file for file in files_below(folder) if file.name.lower().endswith(images.ENDINGS)]
    names = [file.relative_to(folder).as_posix() for file in files]
    return Table({IMAGE_COLUMN: names}, lambda row: str(files[row]))


def _read_arrays(path: Path) -> Table:
    arrays = read_arrays(path, True, None, needs_labels=False, ignores_labels=True)
    is_text = arrays.x.dtype.kind == "U"
    columns: dict[str, Cells] = {"x": arrays.x[:, 0].tolist() if is_text else arrays.x}
    if arrays.items is not None:
        columns["item"] = arrays.items.tolist()
    return Table(columns, lambda row: f"{path}: x[{row}]")
