"""The columns that a job copies from its table to its output, with their values unchanged."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable
from pathlib import PurePath
from typing import Any

import numpy as np
import pyarrow as arrow
from pyarrow import compute

from coe.io.data.arrow_columns import is_arrow_column
from coe.scoring.source import Block, TableSource

FILE_COLUMN = "_file"
"""A name for `--id` that gives the path of each row's file within the table."""
_MAX_EXACT_INTEGERS = {"float": 2**24, "double": 2**53, "int64": 2**63 - 1}


class IdColumn:
    """A column that is copied to the output. Its type is known once every block of the table has been added.

    Attributes:
        name: Its name in the table.
        n_formulas: The number of its values that `escape_formulas` changes.
    """

    def __init__(self, source: TableSource, name: str, *, as_string: bool = False) -> None:
        self.name = name
        self.n_formulas = 0
        self._as_string = as_string
        self._root = source.path
        self._is_file_name = name == FILE_COLUMN and name not in source.reader.columns
        self._types: list[Any] = []
        self._largest_integer = 0

    @property
    def arrow_type(self) -> Any:
        """The type that holds all values exactly: their common type if there is one, and otherwise text."""
        if self._as_string:
            return arrow.string()

        schemas = [arrow.schema([(self.name, value_type)]) for value_type in self._types]
        try:
            common = arrow.unify_schemas(schemas, promote_options="permissive").field(0).type
        except arrow.ArrowException:
            return arrow.string()

        is_lossy = len(self._types) > 1 and self._largest_integer > _MAX_EXACT_INTEGERS.get(str(common), math.inf)
        return arrow.string() if is_lossy or arrow.types.is_null(common) else common

    @property
    def is_text(self) -> bool:
        """Whether the values are written as strings."""
        return _is_text(self.arrow_type)

    def add(self, block: Block) -> None:
        """Take the next rows into account."""
        values = self._read(block)
        if values.type not in self._types:
            self._types.append(values.type)

        if arrow.types.is_integer(values.type) and values.null_count < len(values):
            bounds = compute.min_max(values).as_py()
            self._largest_integer = max(self._largest_integer, bounds["max"], -bounds["min"])
        elif _is_text(values.type):
            self.n_formulas += compute.sum(is_formula(values), min_count=0).as_py()

    def values(self, block: Block) -> Any:
        """Return the column's values in a block, as an array of `arrow_type`."""
        values = self._read(block)
        arrow_type = self.arrow_type
        if values.type == arrow_type:
            return values
        return to_text(values).cast(arrow_type) if _is_text(arrow_type) else values.cast(arrow_type)

    def _read(self, block: Block) -> Any:
        part = block.origin.part
        if self._is_file_name:
            path = PurePath(part.path)
            name = path.name if path == self._root else path.relative_to(self._root).as_posix()
            return string_array([name]).take(np.zeros(len(block.rows), dtype=np.int32))

        partition = block.origin.listed.partition_texts
        if self.name in partition and self.name not in part.columns:
            return arrow.repeat(_partition_value(partition[self.name], is_csv=part.is_csv), len(block.rows))

        values = block.raw.columns[self.name]
        return values if is_arrow_column(values) else _from_python(values)


def string_array(values: Iterable[object]) -> Any:
    """Return values as an Arrow array of strings. Characters that UTF-8 cannot encode are replaced."""
    texts = [None if value is None else _format_value(value).encode(errors="replace") for value in values]
    return arrow.array(texts, arrow.string())


def to_text(values: Any) -> Any:
    """Return an array as strings: nested values as JSON, and bytes that are not text in hexadecimal."""
    if _is_text(values.type):
        return values
    return values.cast(arrow.string()) if has_text_form(values.type) else string_array(values.to_pylist())


def has_text_form(arrow_type: Any) -> bool:
    """Return whether Arrow can write values of a type as text."""
    types = arrow.types
    is_number = types.is_integer(arrow_type) or types.is_floating(arrow_type) or types.is_decimal(arrow_type)
    is_time = types.is_temporal(arrow_type) and not types.is_interval(arrow_type)
    return bool(is_number or is_time or _is_text(arrow_type) or types.is_boolean(arrow_type))


def is_formula(texts: Any) -> Any:
    """Return for each text whether a spreadsheet would run it as a formula. Numbers are not formulas."""
    is_number = compute.match_substring_regex(texts, r"^[-+]\d+(\.\d+)?$")
    return compute.and_not(compute.match_substring_regex(texts, r"^[-=+@\t\r]"), is_number)


def escape_formulas(values: Any) -> Any:
    """Return an array with an apostrophe before each text that a spreadsheet would run as a formula."""
    if not _is_text(values.type):
        return values
    return compute.if_else(is_formula(values), compute.utf8_replace_slice(values, 0, 0, "'"), values)


def _is_text(arrow_type: Any) -> bool:
    return arrow_type in (arrow.string(), arrow.large_string())


def _partition_value(text: str | None, *, is_csv: bool) -> Any:
    """Return a partition's value as an integer if that is written in the same way, and otherwise as text."""
    if text is None:
        return arrow.scalar(None)

    is_integer = text.removeprefix("-").isdecimal() and str(int(text)) == text and abs(int(text)) < 2**63
    return arrow.scalar(int(text)) if is_integer and not is_csv else string_array([text])[0]


def _from_python(values: list[Any]) -> Any:
    """Return the values of CSV or JSON as integers if they all are, and otherwise as text."""
    types = set(map(type, values)) - {type(None)}
    if types <= {int} or types == {str}:
        try:
            return arrow.array(values)
        except OverflowError, UnicodeEncodeError, arrow.ArrowInvalid:
            pass
    return string_array(values)


def _format_value(value: object) -> str:
    if isinstance(value, list | tuple | dict):
        return json.dumps(value, ensure_ascii=False, default=_format_value)
    if not isinstance(value, bytes):
        return str(value)

    text = value.decode(errors="surrogateescape")
    return text if text.isprintable() else value.hex()
