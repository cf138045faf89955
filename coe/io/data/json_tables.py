"""Tables in JSON: an object on each line, an array of objects, or the layouts of pandas' `to_json`."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from operator import methodcaller
from typing import Any

import numpy as np
import orjson

from coe.errors import InvalidInput, Problem
from coe.io.data.data_file import DataFile, encoding_problem
from coe.io.data.parts import (
    OnMalformed,
    Part,
    RawBlock,
    Records,
    collect_malformed,
    ignore_malformed,
    join_records,
    line_place,
    reject_malformed,
    row_place,
)
from coe.io.data.table import EmptyTable, normalize_names

MAX_CELLS_PER_KEY = 50
"""JSON lines with fewer of their table's keys than one in so many are no table."""
_DIGITS_TO_ZEROS = bytes.maketrans(b"123456789", b"0" * 9)
_LONG_NUMBER = b"0" * 19
_ONE_OBJECT = "must contain one JSON object"


class JsonPart(Part):
    """A table of JSON objects.

    Args:
        path: The file's path.
        read: Gets a function for malformed lines, and yields the objects.
        has_lines: Whether rows are found by their line, instead of their number.
        skip_malformed: Whether malformed lines are counted instead of rejected.
    """

    omits_empty_columns = True  # as Spark and BigQuery do

    def __init__(
        self, path: str, read: Callable[[OnMalformed], Iterable[Records]], *, has_lines: bool, skip_malformed: bool
    ) -> None:
        self.path = path
        self._read = read
        self._has_lines = has_lines

        self.n_rows = 0
        self._key_counts: Counter[str] = Counter()
        for chunk in read(self._count_malformed if skip_malformed else reject_malformed):
            self.n_rows += len(chunk.rows)
            self._key_counts.update(chain.from_iterable(chunk.rows))
        if not self.n_rows and not self.n_malformed:
            raise EmptyTable(Problem(path, "has no rows"))

        keys = list(self._key_counts)
        if len(keys) * self.n_rows > MAX_CELLS_PER_KEY * self._key_counts.total():
            rule = "must have mostly the same keys in every line"
            remedy = "use the table's column names as the keys of every line"
            raise InvalidInput(Problem(path, rule, f"{len(keys):,} different keys", remedy))

        self._keys = dict(zip(normalize_names(keys), keys, strict=True))
        self.columns = tuple(self._keys)

    def blocks(self, names: Sequence[str], max_rows: int) -> Iterator[RawBlock]:
        getters = {name: methodcaller("get", self._keys[name]) for name in names}
        for columns, lines in join_records(self._read(ignore_malformed), getters, max_rows):
            place = line_place(self.path, lines) if self._has_lines else row_place(self.path, lines[0])
            yield RawBlock(columns, len(lines), place)

    def count_values(self, name: str) -> int:
        return self._key_counts[self._keys[name]] if name in self._keys else 0

    def malformed_lines(self) -> Iterator[Problem]:
        return collect_malformed(self._read)

    def _count_malformed(self, _problem: Problem) -> None:
        self.n_malformed += 1


def open_json_lines(file: DataFile, *, skip_malformed: bool = False) -> JsonPart:
    """Open a file with an object on each line."""
    return JsonPart(file.path, partial(parse_json_lines, file), has_lines=True, skip_malformed=skip_malformed)


def open_json_document(file: DataFile) -> JsonPart:
    """Open a file that is one JSON value. Each pass over it loads the whole file."""
    return JsonPart(file.path, lambda _: [_parse_document(file)], has_lines=False, skip_malformed=False)


def json_lines_frame(file: DataFile, _is_text: bool) -> Any:
    """Return a JSON Lines file as a DataFrame."""
    return _to_frame([row for chunk in parse_json_lines(file, reject_malformed) for row in chunk.rows])


def json_document_frame(file: DataFile, _is_text: bool) -> Any:
    """Return a JSON document as a DataFrame."""
    return _to_frame(_parse_document(file).rows)


def parse_json_lines(file: DataFile, on_malformed: OnMalformed) -> Iterator[Records]:
    """Yield the objects of a file in chunks. Blank lines are left out."""
    first_line = 1
    for lines in file.read_lines(newline="\n"):
        text = "".join(lines)
        line_numbers: Sequence[int] = range(first_line, first_line + len(lines))
        first_line += len(lines)

        rows = _parse_regular(lines, text)
        if rows is None:
            numbered = zip(line_numbers, lines, strict=True)
            parsed = {number: _parse_line(f"{file.path}:{number}", line, on_malformed) for number, line in numbered}
            line_numbers = [number for number, row in parsed.items() if row is not None]
            rows = [parsed[number] for number in line_numbers]
        yield Records(rows, line_numbers, len(text))


def _parse_regular(lines: list[str], text: str) -> list[Any] | None:
    """Return the rows if every line is an object in strict JSON, or else None."""
    try:
        may_exceed_int64 = _LONG_NUMBER in text.encode().translate(_DIGITS_TO_ZEROS)
        rows = list(map(json.loads if may_exceed_int64 else orjson.loads, lines))  # orjson would round such an id
    except ValueError, RecursionError:
        return None
    return rows if set(map(type, rows)) == {dict} else None


def _parse_line(where: str, line: str, on_malformed: OnMalformed) -> dict[str, Any] | None:
    """Return the object on a line, or None if the line is blank or malformed."""
    if line.isspace():
        return None

    problem = encoding_problem(where, line)
    if problem is None:
        try:
            row = json.loads(line.rstrip("\n").removeprefix("\ufeff"))  # concatenated files keep their marks
        except (ValueError, RecursionError) as error:
            problem = Problem(where, _ONE_OBJECT, str(error))
        else:
            if isinstance(row, dict):
                return row
            problem = Problem(where, _ONE_OBJECT, type(row).__name__)

    on_malformed(problem)
    return None


def _parse_document(file: DataFile) -> Records:
    with file.open_text() as stream:
        text = stream.read()
    if problem := encoding_problem(file.path, text):
        raise InvalidInput(problem)

    try:
        rows = _of_document(json.loads(text)) if text.strip() else []
    except (ValueError, RecursionError) as error:
        raise InvalidInput(Problem(file.path, "must be a table in JSON, or JSON Lines", str(error))) from None

    for number, row in enumerate(rows):
        if not isinstance(row, dict):
            raise InvalidInput(Problem(row_place(file.path, 0)(number), _ONE_OBJECT, type(row).__name__))
    return Records(rows, range(len(rows)))


def _to_frame(rows: list[Any]) -> Any:
    import pandas

    frame = pandas.DataFrame(rows)
    return frame.where(frame.notna(), np.nan)


def _of_document(document: Any) -> list[Any]:
    """The rows of one JSON value. Raises `ValueError` for columns of different lengths."""
    if not isinstance(document, dict):
        return document if isinstance(document, list) else [document]
    parts = list(document.values())
    if isinstance(document.get("columns"), list) and _all(list, document.get("data")):  # orient="split"
        return [dict(zip(map(str, document["columns"]), row, strict=True)) for row in document["data"]]
    if len(arrays := [part for part in parts if _all(dict, part)]) == 1:  # {"data": [...]}
        return list(arrays[0])
    if _all(list, parts):
        return [dict(zip(document, row, strict=True)) for row in zip(*parts, strict=True)]
    if _all(dict, parts):
        inner = dict.fromkeys(key for part in parts for key in part)
        if all(map(str.isdecimal, document)) and not all(map(str.isdecimal, inner)):  # orient="index"
            return parts
        return [{name: column.get(key) for name, column in document.items()} for key in inner]
    return [document]


def _all(kind: type, values: Any) -> bool:
    return isinstance(values, list) and bool(values) and all(isinstance(value, kind) for value in values)
