"""The result of a job: one Parquet or CSV file, written under a hidden name and renamed when it is complete."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

import numpy as np
import pyarrow as arrow
from pyarrow import compute, csv, fs, parquet

from coe.cascade.evaluate import route
from coe.data.records import as_list
from coe.data.table import Table
from coe.errors import InvalidInput, Problem
from coe.scoring.source import Block, Source, file_system, reaching_storage, stamp
from coe.scoring.store import Known
from coe.types import Cascade, FloatArray, IntArray

FORMATS = ("parquet", "csv")
PART, SUCCESS = "part-00000.parquet", "_SUCCESS"
COLUMNS = ("row", "answer", "confidence", "tier", "error")


@dataclass(frozen=True)
class Answers:
    """The results for the rows of one block. A row without an answer has a negative `answer`, and an entry in `errors`."""

    answer: IntArray
    confidence: FloatArray
    tier: IntArray
    errors: dict[int, str]
    """By position in the block."""


def answers_of(cascade: Cascade, known: Known, *, prefers_reference: bool) -> Answers:
    """The cascade's results. prefers_reference: rows that the last model has seen, such as those of samples, get its answer."""
    routing, last = route(cascade, known), cascade.members[-1]
    answer, tier, confidence = routing.answer, routing.tier, np.full(len(known), np.nan)
    if prefers_reference:
        seen = known[last].is_known
        answer, tier = np.where(seen, known[last].answers, answer), np.where(seen, len(cascade.tiers) - 1, tier)
    for number in range(len(cascade.tiers)):
        rows = np.flatnonzero((tier == number) & (answer >= 0))
        soft = [(own.probs, own.answers) for name in cascade.voters(number) if (own := known[name]).probs is not None]
        if soft:
            votes = sum((answers[rows] >= 0).astype(np.float64) for _, answers in soft)
            total = sum(probs[rows, answer[rows]] for probs, _ in soft)
            confidence[rows] = np.divide(total, votes, out=np.full(len(rows), np.nan), where=np.greater(votes, 0))
    silent = f"{last} gave no answer that is one of the classes"
    errors = {row: known[last].errors.get(known.rows[row], silent) for row in np.flatnonzero(answer < 0).tolist()}
    return Answers(answer, confidence, tier, errors)


class Output:
    """The place of a job's result: a ``.parquet`` or ``.csv`` file, or a folder for one Parquet part and ``_SUCCESS``."""

    def __init__(self, place: str) -> None:
        self.name = place
        self._system, root = file_system(place)
        self._root = PurePosixPath(root)
        self._is_folder = self._root.suffix.lower()[1:] not in FORMATS
        self.path = str(self._root / PART if self._is_folder else self._root)

    @property
    def stamp(self) -> str:
        """The path, size and modification time of the result; empty where there is none."""
        own = stamp(self._system, self.path)
        return own and f"{self.path} {own}"

    def check(self, source: Source, *, overwrite: bool) -> None:
        """Raise `InvalidInput` where writing here would replace anything unasked, or mix the result with other files."""
        if self._root.is_relative_to(source.path if source.is_remote else source.path.resolve()):
            raise InvalidInput(Problem("--out", "must be outside the table", self.name, "name another place"))
        with reaching_storage(self.name):
            kind = self._system.get_file_info(str(self._root)).type
            inside = (
                self._system.get_file_info(fs.FileSelector(str(self._root))) if kind == fs.FileType.Directory else []
            )
        if (
            self._is_folder
            and kind != fs.FileType.Directory
            and self._root.suffix[1:].isalpha()
            and self.name[-1] != "/"
        ):
            remedy = "end a file's name with .parquet or .csv, or a folder's with /"
            raise InvalidInput(Problem("--out", "has an unknown format", self.name, remedy))
        others = [each for each in inside if each.base_name not in (PART, SUCCESS) and each.base_name[0] != "."]
        if others or kind == (fs.FileType.File if self._is_folder else fs.FileType.Directory):
            raise InvalidInput(Problem("--out", "holds other files", self.name, "name a new folder or file"))
        if self.stamp and not overwrite:
            raise InvalidInput(Problem("--out", "exists", self.name, "name another place, or add --overwrite"))

    def write(self, tables: Iterable[Any]) -> None:
        """Write Arrow tables of one schema. Readers see the previous result or the whole new one."""
        final = PurePosixPath(self.path)
        hidden, is_csv = str(final.with_name(f".{final.name}.unfinished")), final.suffix.lower() == ".csv"
        try:
            with reaching_storage(self.name):
                self._system.create_dir(str(final.parent))
                with self._system.open_output_stream(hidden, compression=None) as file:
                    _write(file, map(_for_spreadsheets, tables) if is_csv else iter(tables), is_csv)
                self._system.move(hidden, self.path)
                if self._is_folder:
                    self._system.open_output_stream(str(self._root / SUCCESS)).close()
        finally:
            with suppress(OSError):
                self._system.delete_file(hidden)


def result_table(block: Block, ids: Sequence[tuple[str, Any]], answers: Answers, classes: Sequence[str]) -> Any:
    """The result for a block. ids: the columns to copy, each with its Arrow type, or None for text."""
    failed = answers.answer < 0
    errors = np.full(len(failed), -1)
    errors[list(answers.errors)] = np.arange(len(answers.errors))
    columns = {f"input_{name}" if name in COLUMNS else name: _copied(block, name, kind) for name, kind in ids}
    own = (
        block.rows,
        arrow.array(classes).take(arrow.array(answers.answer, mask=failed)),
        arrow.array(answers.confidence.astype(np.float32), from_pandas=True),
        arrow.array((answers.tier + 1).astype(np.int8), mask=failed),
        _texts(answers.errors.values()).take(arrow.array(errors, mask=~failed)),
    )
    return arrow.table({COLUMNS[0]: own[0], **columns, **dict(zip(COLUMNS[1:], own[1:], strict=True))})


def _copied(block: Block, name: str, kind: Any) -> Any:
    if not isinstance(block.data, Table):
        return block.data[name].cast(kind or arrow.string())
    return _texts(as_list(block.data.columns[name][block.offset : block.offset + len(block.rows)]))


def _texts(values: Iterable[object]) -> Any:
    """An Arrow array of strings. A file's name may have characters that UTF-8 cannot encode."""
    return arrow.array([None if v is None else str(v).encode(errors="replace") for v in values], arrow.string())


def _write(file: Any, tables: Iterator[Any], is_csv: bool) -> None:
    first = next(tables)
    options = {"use_dictionary": ["answer", "tier", "error"]}
    with (
        csv.CSVWriter(file, first.schema) if is_csv else parquet.ParquetWriter(file, first.schema, **options) as writer
    ):
        writer.write_table(first)
        for table in tables:
            writer.write_table(table)


def _for_spreadsheets(table: Any) -> Any:
    """The table with an apostrophe before each text that a spreadsheet would run as a formula. Numbers stay as they are."""

    def quoted(column: Any) -> Any:
        if column.type not in (arrow.string(), arrow.large_string()):
            return column
        is_number = compute.match_substring_regex(column, r"^[-+]\d+(\.\d+)?$")
        return compute.if_else(is_number, column, compute.replace_substring_regex(column, r"^([-=+@\t\r])", r"'\1"))

    return arrow.table(list(map(quoted, table.columns)), names=table.column_names)
