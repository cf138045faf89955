"""Tables that pyarrow reads: Parquet, and Arrow's own files (Feather, and the parts that `datasets` saves)."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import IO, Any

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data.arrow_columns import plain_layout
from coe.io.data.class_label import class_label_names
from coe.io.data.data_file import DataFile
from coe.io.data.parts import Part, RawBlock, row_place
from coe.io.data.table import EmptyTable, normalize_names
from coe.io.storage.compression import open_decompressed

ARROW_FILE_MAGIC = b"ARROW1"


class _TypedPart(Part):
    """A file with an Arrow schema."""

    format_name: str

    def __init__(self, file: DataFile) -> None:
        self.path = file.path
        self._file = file
        with self._open() as stream:
            schema = self._inspect(stream)
        if not self.n_rows:
            raise EmptyTable(Problem(self.path, "has no rows"))

        names = normalize_names(schema.names)
        self._fields = dict(zip(names, schema, strict=True))
        self.columns = tuple(self._fields)
        self.class_names = class_label_names(schema.metadata)

        repeated = [name for name in names if names.count(name) > 1] if len(names) > len(self.columns) else []
        rule = "every column needs a unique name"
        self.problems = {name: Problem(self.path, rule, f"'{name}' more than once") for name in repeated}

    def blocks(self, names: Sequence[str], max_rows: int) -> Iterator[RawBlock]:
        stored_names = {name: self._fields[name].name for name in names}
        offset = 0
        with self._open() as stream:
            for batch in self._batches(stream, list(stored_names.values()), max_rows):
                stored = dict(zip(batch.schema.names, batch.columns, strict=True))
                columns = {name: plain_layout(stored[stored_name]) for name, stored_name in stored_names.items()}
                if batch.num_rows:
                    yield RawBlock(columns, batch.num_rows, row_place(self.path, offset))
                offset += batch.num_rows

    @abstractmethod
    def _inspect(self, stream: IO[bytes]) -> Any:
        """Set `n_rows`, and return the schema."""

    @abstractmethod
    def _batches(self, stream: IO[bytes], names: list[str], max_rows: int) -> Iterator[Any]:
        """Yield record batches with at least these columns."""

    @contextmanager
    def _open(self) -> Iterator[IO[bytes]]:
        try:
            import pyarrow as arrow
        except ImportError:
            raise Unavailable(f"{self.path}: reading {self.format_name} needs pyarrow: pip install pyarrow") from None

        try:
            with self._file.open() as file, open_decompressed(file) as content:
                yield content
        except (arrow.ArrowException, OSError, ValueError) as error:
            reason = str(error).partition("\n")[0]
            raise InvalidInput(Problem(self.path, f"cannot be read as {self.format_name}", reason)) from None


class ParquetPart(_TypedPart):
    """A Parquet file, of which only the requested columns are read."""

    format_name = "Parquet"

    def _inspect(self, stream: IO[bytes]) -> Any:
        from pyarrow import parquet

        file = parquet.ParquetFile(stream)
        metadata = file.metadata
        groups = [metadata.row_group(index) for index in range(metadata.num_row_groups)]
        self.n_rows = sum(group.num_rows for group in groups)  # some writers leave the file's total at 0
        self.row_bytes = sum(group.total_byte_size for group in groups) / max(1, self.n_rows)
        return file.schema_arrow

    def _batches(self, stream: IO[bytes], names: list[str], max_rows: int) -> Iterator[Any]:
        from pyarrow import parquet

        file = parquet.ParquetFile(stream, buffer_size=2**20, pre_buffer=False)
        yield from file.iter_batches(max_rows, columns=names, use_threads=False)


class ArrowPart(_TypedPart):
    """An Arrow IPC file or stream."""

    format_name = "Arrow"

    def _inspect(self, stream: IO[bytes]) -> Any:
        schema, batches = self._open_reader(stream)
        self.n_rows = sum(batch.num_rows for batch in batches)
        return schema

    def _batches(self, stream: IO[bytes], names: list[str], max_rows: int) -> Iterator[Any]:  # noqa: ARG002
        _, batches = self._open_reader(stream)
        for batch in batches:
            for start in range(0, batch.num_rows, max_rows):
                yield batch.slice(start, max_rows)

    def _open_reader(self, stream: IO[bytes]) -> tuple[Any, Iterator[Any]]:
        from pyarrow import ipc

        options = ipc.IpcReadOptions(use_threads=False)
        if self._file.read_head(len(ARROW_FILE_MAGIC)) == ARROW_FILE_MAGIC:
            reader = ipc.open_file(stream, options=options)
            return reader.schema, map(reader.get_batch, range(reader.num_record_batches))

        reader = ipc.open_stream(stream, options=options)
        return reader.schema, iter(reader)


def parquet_frame(file: DataFile, _is_text: bool) -> Any:
    """Return a Parquet file as pandas reads it."""
    import pandas
    import pyarrow as arrow

    return pandas.read_parquet(arrow.BufferReader(file.read_bytes()))


def arrow_frame(file: DataFile, _is_text: bool) -> Any:
    """Return an Arrow file as pandas reads it."""
    from pyarrow import ipc

    content = file.read_bytes()
    open_reader = ipc.open_file if content.startswith(ARROW_FILE_MAGIC) else ipc.open_stream
    return open_reader(content).read_all().to_pandas()
