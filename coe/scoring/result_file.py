"""The place of a job's result: a Parquet or CSV file, or a folder of Parquet parts with ``_SUCCESS``.

Every file is completed on a disk before the previous result is touched. It is then renamed or uploaded, which replaces
one file atomically. Several parts cannot be replaced at once, so ``_SUCCESS`` is absent while they are swapped.
"""

from __future__ import annotations

import fcntl
import hashlib
import logging
import os
import re
import tempfile
import uuid
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain
from pathlib import Path, PurePosixPath
from typing import Any

import pyarrow as arrow
from filelock import FileLock, Timeout
from pyarrow import csv, fs, parquet

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.storage.permissions import private_folder
from coe.scoring.file_systems import file_stamp, open_file_system, upload_file, wrap_storage_errors
from coe.scoring.id_columns import IdColumn, escape_formulas, has_text_form, to_text
from coe.scoring.results import COLUMNS
from coe.scoring.source import TableSource

logger = logging.getLogger(__name__)

FORMATS = ("parquet", "csv")
SUCCESS_FILE = "_SUCCESS"
SKIPPED_FILE = "_skipped_lines.txt"
PART_ROWS = 2_000_000
PART_BYTES = 2**28
"""A part ends with the block in which it reaches `PART_ROWS` or this size."""
_DRAFT_SUFFIX = ".unfinished"
_PART_NAME = re.compile(r"part-\d{5}\.parquet")


class ResultFile:
    """A ``.parquet`` or ``.csv`` file for the result of scoring a table, or a folder for its parts.

    Args:
        location: The path or URI of the result.
        source: The table.
        escapes_formulas: Whether texts in a CSV file that look like formulas get an apostrophe.
        in_parts: Whether a large result in a folder is split into several files.

    Attributes:
        path: The file, or the first part.
        skipped_path: The file that lists the table's malformed lines, if it has any.
        escapes_formulas: Whether the result is a CSV file whose formulas get an apostrophe.
    """

    def __init__(
        self, location: str, source: TableSource, *, escapes_formulas: bool = True, in_parts: bool = False
    ) -> None:
        self.name = location
        self._source = source
        self._file_system, root = open_file_system(location)
        self._root = PurePosixPath(root)
        self._is_on_disk = isinstance(self._file_system, fs.LocalFileSystem)
        self._is_folder = self._root.suffix.lower()[1:] not in FORMATS
        self._is_csv = self._root.suffix.lower() == ".csv"
        self._folder = self._root if self._is_folder else self._root.parent
        self._in_parts = in_parts
        self._accepted_stamp = ""

        self.path = self._part_path(0)
        self.skipped_path = str(self._root / SKIPPED_FILE) if self._is_folder else f"{root}{SKIPPED_FILE}"
        self.escapes_formulas = escapes_formulas and self._is_csv

    @property
    def stamp(self) -> str:
        """The path, size and modification time of each file of the result; empty if it does not exist."""
        stamps = {path: file_stamp(self._file_system, path) for path in self._existing_parts()}
        return " ".join(f"{path} {stamp}" for path, stamp in stamps.items() if stamp)

    def check_place(self) -> None:
        """Raise an error if no result can be written here. An existing result is left to `check_writable`.

        Raises:
            InvalidInput: The place is inside the table, or has an unknown format.
            Unavailable: A test file cannot be written there.
        """
        source = self._source
        if self._root.is_relative_to(source.path if source.is_remote else source.path.resolve()):
            raise InvalidInput(Problem("--out", "must be outside the table", self.name, "name another place"))

        file_type = self._file_type(self._root)
        looks_like_file = self._root.suffix[1:].isalpha() and not self.name.partition("?")[0].endswith("/")
        if self._is_folder and file_type != fs.FileType.Directory and looks_like_file:
            remedy = "end a file's name with .parquet or .csv, or a folder's with /"
            raise InvalidInput(Problem("--out", "has an unknown format", self.name, remedy))

        if self._in_parts and not self._is_folder:
            remedy = "name a folder with --out, or remove --parts"
            raise InvalidInput(Problem("--parts", "needs a folder as the output", self.name, remedy))

        if not self.stamp:
            self._check_no_other_files()
            self._write_test_file()

    def check_writable(self, *, overwrite: bool) -> None:
        """Raise an error if the result would replace another without consent, or cannot replace it."""
        self._accepted_stamp = self.stamp
        if not self._accepted_stamp:
            return

        self._check_no_other_files()
        if not overwrite:
            raise InvalidInput(Problem("--out", "exists", self.name, "name another place, or add --overwrite"))
        self._write_test_file()

    def check_schema(self, id_columns: Sequence[IdColumn]) -> None:
        """Raise `InvalidInput` if the result's format cannot hold one of these columns."""
        for column in id_columns:
            try:
                table = self._prepare(arrow.table({column.name: arrow.nulls(1, column.arrow_type)}))
                with self._open_writer(arrow.BufferOutputStream(), table.schema) as writer:
                    writer.write_table(table)
            except arrow.ArrowException:
                rule = f"cannot hold the column '{column.name}'"
                remedy = "name other columns to copy with --id"
                raise InvalidInput(Problem(self.name, rule, str(column.arrow_type), remedy)) from None

    def check_unchanged(self) -> None:
        """Raise `InvalidInput` if another process has written a result here since `check_writable`."""
        if self.stamp not in ("", self._accepted_stamp):
            rule = "was written by another process during this job"
            raise InvalidInput(Problem("--out", rule, self.name, "name another place, or add --overwrite"))

    @contextmanager
    def lock(self, folder: Path) -> Iterator[None]:
        """Hold a lock on the result in this folder, or raise `Unavailable` if another job holds it."""
        name = hashlib.sha256(os.fsencode(self._root)).hexdigest()[:16]
        with ExitStack() as stack:
            try:
                stack.enter_context(FileLock(private_folder(folder) / name, blocking=False))
            except Timeout:
                raise Unavailable(f"{self.name} is the output of a running job; name another place") from None
            yield

    def write(self, tables: Iterable[Any]) -> None:
        """Write Arrow tables of one schema. The previous result stays until the new one is complete."""
        with wrap_storage_errors(self.name), self._lock_folder(), self._draft_folder() as drafts:
            self.check_unchanged()
            with wrap_storage_errors(self.name if self._is_on_disk else f"{drafts} (set TMPDIR to use another disk)"):
                parts = self._write_parts(map(self._prepare, tables), drafts)
                others = self._write_skipped_lines(drafts)

            self.check_unchanged()  # a bucket has no lock
            self._publish(parts, others, drafts)
        self._accepted_stamp = self.stamp

    @contextmanager
    def _draft_folder(self) -> Iterator[PurePosixPath]:
        """Provide the local folder in which the files are written, and delete those that are not published."""
        if self._is_on_disk:
            try:
                yield self._folder
            finally:
                self._discard(self._drafts_in_place())
        else:
            with tempfile.TemporaryDirectory(prefix="coe-result-") as folder:
                yield PurePosixPath(folder)

    def _write_parts(self, tables: Iterator[Any], drafts: PurePosixPath) -> list[str]:
        """Write the drafts of the file or the parts, and return their final paths."""
        paths = []
        for index, first in enumerate(tables):  # the inner loop takes the other tables of the part
            path = self._part_path(index)
            paths.append(path)

            n_rows = 0
            with arrow.OSFile(_draft_path(drafts, path), "wb") as file, self._open_writer(file, first.schema) as writer:
                for table in chain([first], tables):
                    writer.write_table(table)
                    n_rows += len(table)
                    if self._in_parts and (n_rows >= PART_ROWS or file.tell() >= PART_BYTES):
                        break
        return paths

    def _write_skipped_lines(self, drafts: PurePosixPath) -> list[str]:
        """Write the draft of the list of malformed lines, if there are any, and return its final path."""
        if not self._source.reader.n_malformed:
            return []

        with open(_draft_path(drafts, self.skipped_path), "wb") as file:
            for problem in self._source.reader.malformed_lines():
                file.write(f"{Problem(problem.where, problem.rule, problem.found)}\n".encode(errors="replace"))
        return [self.skipped_path]

    def _publish(self, parts: list[str], others: list[str], drafts: PurePosixPath) -> None:
        """Replace the previous result with the drafts of these files."""
        paths = [*parts, *others]
        previous_parts = self._existing_parts() if self.stamp else []
        success_path = str(self._root / SUCCESS_FILE)

        # A bucket renames by copying, so hidden names are used only if several uploads must replace a result.
        uploads_drafts = not self._is_on_disk and bool(previous_parts) and len(parts) > 1
        try:
            if uploads_drafts:
                for path in paths:
                    upload_file(self._file_system, _draft_path(drafts, path), _draft_path(self._folder, path))

            if len(parts) > 1 or len(previous_parts) > 1:
                self._delete(success_path)

            for path in paths:
                if self._is_on_disk or uploads_drafts:
                    self._file_system.move(_draft_path(self._folder, path), path)
                else:
                    upload_file(self._file_system, _draft_path(drafts, path), path)
        except BaseException:
            if uploads_drafts:
                self._discard(_draft_path(self._folder, path) for path in paths)
            elif not previous_parts:
                self._discard(paths)
            raise

        for path in sorted({*previous_parts, self.skipped_path}.difference(paths)):
            self._delete(path)
        if self._is_folder:
            self._file_system.open_output_stream(success_path).close()

    def _delete(self, path: str) -> None:
        if self._file_type(PurePosixPath(path)) != fs.FileType.NotFound:
            self._file_system.delete_file(path)

    def _discard(self, paths: Iterable[str]) -> None:
        """Delete the files of an unfinished result, and report those that remain."""
        for path in paths:
            try:
                self._delete(path)
            except (OSError, Unavailable) as error:
                logger.warning("%s belongs to an unfinished result, and could not be deleted: %s", path, error)

    def _drafts_in_place(self) -> list[str]:
        """Return the possible paths of this result's drafts on a disk, including those that a killed job has left."""
        if self._is_folder:
            return [str(path) for path in Path(self._root).glob(f".*{_DRAFT_SUFFIX}")]
        return [_draft_path(self._folder, path) for path in (self.path, self.skipped_path)]

    def _open_writer(self, file: Any, schema: Any) -> Any:
        if self._is_csv:
            return csv.CSVWriter(file, schema)
        return parquet.ParquetWriter(file, schema, use_dictionary=["answer", "tier", "error"])

    def _prepare(self, table: Any) -> Any:
        """Return a table with the values that the result's format can hold."""
        if not self._is_csv:
            return table

        columns = [column if has_text_form(column.type) else to_text(column) for column in table.columns]
        if self.escapes_formulas:
            columns = [escape_formulas(column) for column in columns]
        return arrow.table(columns, names=table.column_names)

    @contextmanager
    def _lock_folder(self) -> Iterator[None]:
        """Create the folder on a disk, and wait until no job of another project writes to it."""
        with ExitStack() as stack:
            if self._is_on_disk:
                self._file_system.create_dir(str(self._folder))
                with suppress(OSError):  # some network file systems have no such locks
                    descriptor = os.open(self._folder, os.O_RDONLY)
                    stack.callback(os.close, descriptor)
                    fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield

    def _write_test_file(self) -> None:
        """Write and delete a hidden file in the result's folder, or on a disk in its nearest parent that exists."""
        folder = self._folder
        while self._is_on_disk and not os.path.lexists(folder):
            folder = folder.parent

        path = str(folder / f".coe-write-test-{uuid.uuid4().hex}")
        try:
            with self._file_system.open_output_stream(path) as file:
                file.write(b"test")
        except OSError as error:
            raise Unavailable(f"{self.name} cannot be written: {error}; name another place with --out") from None

        with suppress(OSError):  # a new result needs no permission to delete
            self._file_system.delete_file(path)

    def _check_no_other_files(self) -> None:
        wrong_type = fs.FileType.File if self._is_folder else fs.FileType.Directory
        names = {name for name in self._list_folder() if not name.startswith(".")} - {SUCCESS_FILE, SKIPPED_FILE}
        if self._file_type(self._root) == wrong_type or not all(map(self._is_result_part, names)):
            raise InvalidInput(Problem("--out", "holds other files", self.name, "name a new folder or file"))

    def _is_result_part(self, name: str) -> bool:
        """Return whether a file in the folder is a part of a job's result, and not of a table with similar names."""
        path = str(self._root / name)
        if path == self.path or not _PART_NAME.fullmatch(name):
            return path == self.path

        try:
            with self._file_system.open_input_file(path) as file:
                return set(COLUMNS) <= set(parquet.read_schema(file).names)
        except OSError, arrow.ArrowException:
            return False

    def _existing_parts(self) -> list[str]:
        if not self._is_folder:
            return [self.path]
        return [str(self._root / name) for name in sorted(self._list_folder()) if _PART_NAME.fullmatch(name)]

    def _list_folder(self) -> list[str]:
        if not self._is_folder or self._file_type(self._root) != fs.FileType.Directory:
            return []
        with wrap_storage_errors(self.name):
            return [entry.base_name for entry in self._file_system.get_file_info(fs.FileSelector(str(self._root)))]

    def _file_type(self, path: PurePosixPath) -> Any:
        with wrap_storage_errors(self.name):
            return self._file_system.get_file_info(str(path)).type

    def _part_path(self, index: int) -> str:
        return str(self._root / f"part-{index:05}.parquet" if self._is_folder else self._root)


def _draft_path(folder: PurePosixPath, final_path: str) -> str:
    """Return a path in a folder under a hidden name, which readers of Parquet folders ignore."""
    return str(folder / f".{PurePosixPath(final_path).name}{_DRAFT_SUFFIX}")
