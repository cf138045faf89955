"""Tables in JSON: an object on each line, an array of objects, or the layouts of pandas' `to_json`."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from coe.data.table import EmptyTable, Place, Table
from coe.errors import InvalidInput, Problem
from coe.storage.files import read_text

MAX_CELLS_PER_KEY = 50
"""JSON lines with fewer of their table's keys than one in so many are no table."""


def json_table(path: Path) -> Table:
    """The table in a file, whichever of these layouts it has."""
    rows, place = _rows(path)
    if not rows:
        raise EmptyTable(Problem(str(path), "has no rows"))
    for number, row in enumerate(rows):
        if not isinstance(row, dict):
            raise InvalidInput(Problem(place(number), "must contain one JSON object", type(row).__name__))
    names = dict.fromkeys(name for row in rows for name in row)  # Spark and BigQuery leave out the keys of gaps
    if len(names) * len(rows) > MAX_CELLS_PER_KEY * sum(map(len, rows)):
        found, remedy = f"{len(names):,} different keys", "use the table's column names as the keys of every line"
        raise InvalidInput(Problem(str(path), "must have mostly the same keys in every line", found, remedy))
    return Table({name: [row.get(name) for row in rows] for name in names}, place)


def json_frame(path: Path, _is_text: bool) -> Any:
    """The same as a DataFrame."""
    import pandas

    frame = pandas.DataFrame(_rows(path)[0])
    return frame.where(frame.notna(), np.nan)


def _rows(path: Path) -> tuple[list[Any], Place]:
    text = read_text(path)
    lines = [(number, line) for number, line in enumerate(text.split("\n"), start=1) if line.strip()]
    if ".json" in map(str.lower, path.suffixes) and lines and not _is_json_lines(lines):
        try:
            return _of_document(json.loads(text)), lambda row: f"{path}: row {row + 1}"
        except (ValueError, RecursionError) as error:
            raise InvalidInput(Problem(str(path), "must be a table in JSON, or JSON Lines", str(error))) from None
    rows = []
    for number, line in lines:
        try:
            rows.append(json.loads(line))
        except (ValueError, RecursionError) as error:
            raise InvalidInput(Problem(f"{path}:{number}", "must contain one JSON object", str(error))) from None
    return rows, lambda row: f"{path}:{lines[row][0]}"


def _is_json_lines(lines: list[tuple[int, str]]) -> bool:
    with suppress(ValueError, RecursionError):
        return len(lines) > 1 and isinstance(json.loads(lines[0][1]), dict)
    return False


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
