"""The table that a job scores, read block by block.

Parquet is streamed, from disk or from a bucket. Any other format is read one file at a time, by the readers of `coe.data`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import Any

import numpy as np
import pyarrow as arrow
from pyarrow import compute, fs, parquet

from coe.data import images
from coe.data.arrays import read_arrays
from coe.data.arrow_tables import arrow_column
from coe.data.labels import spelled
from coe.data.records import PLACEHOLDERS, is_gap
from coe.data.table import Cells, EmptyTable, Table
from coe.data.table_files import (
    FORMATS,
    concatenated,
    ending_of,
    files_below,
    is_table,
    partitions,
    parts_of,
    read_table,
    refuse_transaction_log,
    with_partition,
)
from coe.errors import InvalidInput, Problem, Stale, Unavailable
from coe.storage.files import read_text
from coe.types import IntArray

BLOCK_ROWS, BLOCK_BYTES = 65_536, 32 * 2**20
IMAGE_COLUMN = "file"
"""The column of a folder of images: their paths within it."""


@dataclass(frozen=True)
class Block:
    """Consecutive rows of the table: in Arrow's form, or as cells."""

    rows: IntArray
    """Their positions in the whole table."""
    data: Any
    part: str
    offset: int
    """The position of the first row in its file."""

    def take(self, at: IntArray) -> Table:
        """The cells of the rows at these ascending positions in the block."""
        if isinstance(self.data, Table):
            return rows_of(self.data, self.offset + at)
        is_run = len(at) > 0 and at[-1] - at[0] == len(at) - 1
        data = self.data.slice(at[0], len(at)) if is_run else self.data.take(at)
        columns = {name: arrow_column(data[name]) for name in data.column_names}
        return Table(columns, lambda row: f"{self.part}: row {self.offset + at[row] + 1}")

    def missing(self) -> Iterator[tuple[str, set[str]]]:
        """The columns that have missing values, each with the texts that stand for one."""
        if not isinstance(self.data, Table):
            for name, column in zip(self.data.column_names, self.data.columns, strict=True):
                has_nan = arrow.types.is_floating(column.type) and compute.any(compute.is_nan(column)).as_py()
                yield from [(name, set())] if column.null_count or has_nan else []
            return
        for name, cells in self.take(np.arange(len(self.rows))).columns.items():
            if self.data.is_csv:
                yield from [(name, texts)] if (texts := set(cells) & PLACEHOLDERS) else []
            elif (cells != cells).any() if isinstance(cells, np.ndarray) else any(map(is_gap, cells)):
                yield name, set()


@dataclass(frozen=True)
class _Part:
    path: str
    keys: Mapping[str, Any]
    """The values of its partition."""
    stamp: str
    rows: int = 0
    row_bytes: float = 0.0
    schema: Any = None
    """None for another format than Parquet."""


class Source:
    """A table in a file, a folder of parts, a folder of images, or a bucket of Parquet parts."""

    def __init__(self, place: str | Path) -> None:
        """Raises `InvalidInput` where it is no table, and `Unavailable` where a bucket cannot be read."""
        self.name = str(place)
        self.is_remote = "://" in self.name
        self.system, root = file_system(self.name)
        self.path = Path(root if self.is_remote else place)
        self._last: tuple[str, Table] | None = None
        listed = self._in_bucket(root) if self.is_remote else self._on_disk()
        parts = (self._described(_Part(path, keys, stamp(self.system, path))) for path, keys in listed.items())
        self._parts = [part for part in parts if part.rows]
        if not self._parts:
            raise InvalidInput(Problem(self.name, "has no rows"))
        self.rows = sum(part.rows for part in self._parts)
        self.row_bytes = max(part.row_bytes for part in self._parts)
        """The uncompressed size of a row; 0 for another format than Parquet."""

    def fingerprint(self) -> str:
        """A digest of the content. An object in a bucket and an image count by their size and modification time."""
        found = hashlib.sha256()
        for part in self._parts:
            if self.is_remote or Path(part.path).is_dir():
                found.update(f"{part.path} {part.stamp} {part.keys}".encode())
            else:
                with open(part.path, "rb") as file:
                    found.update(hashlib.file_digest(file, "sha256").digest() + str(part.keys).encode())
        return found.hexdigest()

    def blocks(self, names: Sequence[str] | None = None, max_rows: int = BLOCK_ROWS) -> Iterator[Block]:
        """All rows in order, with at least these columns; by default with all. Raises `Stale` where a file has changed."""
        start = 0
        for part in self._parts:
            self._check_unchanged(part)
            offset, size = 0, max(1, min(max_rows, int(BLOCK_BYTES / max(1.0, part.row_bytes))))
            for data, count in self._pieces(part, names, size):
                yield Block(np.arange(start, start + count), data, part.path, offset)
                start, offset = start + count, offset + count
            self._check_unchanged(part)

    def sample(self, rows: IntArray) -> tuple[Table, dict[str, set[str]]]:
        """The rows at these positions, in this order; and `Block.missing` for the whole table."""
        ascending, tables, missing = np.sort(rows), list[Table](), dict[str, set[str]]()
        for block in self.blocks():
            low, high = np.searchsorted(ascending, [block.rows[0], block.rows[-1] + 1])
            tables += [_detached(block.take(ascending[low:high] - block.rows[0]))] if high > low else []
            for name, texts in block.missing():
                missing.setdefault(name, set()).update(texts)
        places = [table.place(row) for table in tables for row in range(len(table))]
        names = dict.fromkeys(name for table in tables for name in table.columns)
        columns = {name: concatenated([t.columns.get(name, [None] * len(t)) for t in tables]) for name in names}
        whole = Table(columns, places.__getitem__, tables[0].is_csv)
        return rows_of(whole, np.searchsorted(ascending, rows)), missing

    def arrow_type(self, name: str) -> Any:
        """The type that holds a column of all Parquet parts; None where only a string does, and for other formats."""
        if self._parts[0].schema is not None and all(isinstance(part.keys.get(name), int) for part in self._parts):
            return arrow.int64()
        fields = [
            arrow.schema([field.with_name(name)])
            for part in self._parts
            for field in part.schema or ()
            if spelled(field.name) == name
        ]
        try:
            kind = arrow.unify_schemas(fields, promote_options="permissive").field(0).type if fields else None
        except arrow.ArrowException:
            return None
        return kind.value_type if kind is not None and arrow.types.is_dictionary(kind) else kind

    def _on_disk(self) -> dict[str, Mapping[str, Any]]:
        if not self.path.exists():
            read_text(self.path)  # raises the error for a missing file
        if self.path.is_dir() and is_table(self.path):
            return {str(part): keys for part, keys in parts_of(self.path).items()}
        if not self.path.is_dir() and ending_of(self.path) not in (*FORMATS, "npz"):
            remedy = f"use one of {', '.join(f'.{name}' for name in (*FORMATS, 'npz'))}, or a folder of images"
            raise InvalidInput(Problem(self.name, "has an unknown format", f"'.{ending_of(self.path)}'", remedy))
        return {str(self.path): {}}

    def _in_bucket(self, root: str) -> dict[str, Mapping[str, Any]]:
        with reaching_storage(self.name):
            if self.system.get_file_info(root).is_file:
                listed = [PurePosixPath()] if root.lower().endswith(".parquet") else []
            else:
                found = self.system.get_file_info(fs.FileSelector(root, recursive=True))
                every = sorted(PurePosixPath(each.path).relative_to(root) for each in found if each.is_file)
                refuse_transaction_log(self.name, lambda marker: any(each.is_relative_to(marker) for each in every))
                listed = [
                    each
                    for each in every
                    if each.suffix.lower() == ".parquet"
                    and not any(name.startswith(("_", ".")) and "=" not in name for name in each.parts)
                ]
        if not listed:
            raise InvalidInput(Problem(self.name, "has no .parquet file", remedy="download a table in another format"))
        return {str(root / each): keys for each, keys in zip(listed, partitions(listed), strict=True)}

    def _described(self, part: _Part) -> _Part:
        if not part.path.lower().endswith(".parquet") or (not self.is_remote and Path(part.path).is_dir()):
            with suppress(EmptyTable):
                return replace(part, rows=len(self._cells(part)))
            return part
        with self._parquet(part) as file:
            facts = file.metadata
            size = sum(facts.row_group(number).total_byte_size for number in range(facts.num_row_groups))
            return replace(part, rows=facts.num_rows, row_bytes=size / max(1, facts.num_rows), schema=file.schema_arrow)

    def _pieces(self, part: _Part, names: Sequence[str] | None, size: int) -> Iterator[tuple[Any, int]]:
        """The data and the length of each block of a part. A column that the part lacks has missing values."""
        if part.schema is None:
            table = self._cells(part)
            lacking = {name: [None] * part.rows for name in names or () if name not in table.columns}
            table = replace(table, columns=table.columns | lacking)
            yield from ((table, min(size, part.rows - start)) for start in range(0, part.rows, size))
            return
        own = [name for name in part.schema.names if names is None or spelled(name) in names]
        added = [name for name in (part.keys if names is None else names) if name not in map(spelled, own)]
        with self._parquet(part) as file:
            for batch in file.iter_batches(size, columns=own, use_threads=False):
                columns = dict(zip(map(spelled, batch.schema.names), batch.columns, strict=True))
                columns |= {name: arrow.repeat(part.keys.get(name), batch.num_rows) for name in added}
                yield from [(arrow.table(columns), batch.num_rows)] if batch.num_rows else []

    @contextmanager
    def _parquet(self, part: _Part) -> Iterator[Any]:
        try:
            with reaching_storage(part.path), self.system.open_input_file(part.path) as file:
                yield parquet.ParquetFile(file, buffer_size=2**20, pre_buffer=False)
        except arrow.ArrowException as error:
            raise InvalidInput(Problem(part.path, "cannot be read as Parquet", str(error).split("\n")[0])) from None

    def _cells(self, part: _Part) -> Table:
        """The whole of a part. The last one stays in memory, since most such tables are one file."""
        if self._last is None or self._last[0] != part.path:
            self._last = None
            self._last = part.path, with_partition(_table_in(Path(part.path)), part.keys)
        return self._last[1]

    def _check_unchanged(self, part: _Part) -> None:
        if stamp(self.system, part.path) != part.stamp:
            raise Stale(Problem(part.path, "changed while it was being scored", remedy="run the command again"))


def file_system(place: str) -> tuple[Any, str]:
    """The Arrow file system of a path or URI, and the path in it."""
    if "://" not in place:
        return fs.LocalFileSystem(), str(Path(place).resolve())
    try:
        system, path = fs.FileSystem.from_uri(place)
    except (OSError, arrow.ArrowException) as error:
        raise Unavailable(f"{place} cannot be opened: {error}") from None
    return system, path.rstrip("/")


@contextmanager
def reaching_storage(place: str) -> Iterator[None]:
    """A block in which errors of a disk or a bucket name the place."""
    try:
        yield
    except OSError as error:
        raise Unavailable(f"{place}: {error}") from None


def stamp(system: Any, path: str) -> str:
    """The size and modification time of a file; empty where there is none."""
    with reaching_storage(path):
        found = system.get_file_info(path)
    return f"{found.size} {found.mtime_ns}" if found.is_file else ""


def rows_of(table: Table, at: IntArray) -> Table:
    """The rows of a table at these positions."""
    positions = at.tolist()
    columns: dict[str, Cells] = {
        name: cells[at] if isinstance(cells, np.ndarray) else [cells[row] for row in positions]
        for name, cells in table.columns.items()
    }
    return replace(table, columns=columns, place=lambda row: table.place(positions[row]))


def _detached(table: Table) -> Table:
    """A copy of a few rows that does not keep their block in memory."""
    columns = {
        name: np.copy(cells) if isinstance(cells, np.ndarray) else cells for name, cells in table.columns.items()
    }
    return replace(table, columns=columns, place=[table.place(row) for row in range(len(table))].__getitem__)


def _table_in(path: Path) -> Table:
    if path.is_dir():
        files = [file for file in files_below(path) if file.name.lower().endswith(images.ENDINGS)]
        names = [file.relative_to(path).as_posix() for file in files]
        return Table({IMAGE_COLUMN: names}, lambda row: str(files[row]))
    if ending_of(path) != "npz":
        return read_table(path)
    rows = read_arrays(path, True, None, needs_labels=False)
    columns: dict[str, Cells] = {"x": rows.x[:, 0].tolist() if rows.x.dtype.kind == "U" else rows.x}
    return Table(
        columns | ({} if rows.items is None else {"item": rows.items.tolist()}), lambda row: f"{path}: x[{row}]"
    )
