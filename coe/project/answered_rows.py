"""The file format of queries with the reference model's answers, which the history and the rounds use."""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterable
from dataclasses import fields
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.rounds import OWN_ROWS_S, AnsweredRows
from coe.errors import InvalidInput, NewerVersion, Problem, check_version
from coe.ledger.input_sample import content_of
from coe.ledger.sums_file import replace_file
from coe.project.store_entries import HELD_OUT_FILE, TRAINING_FILE

_VERSION = 2
_COLUMNS = tuple(field.name for field in fields(AnsweredRows) if field.name != "x")


def write_answered_rows(path: Path, rows: AnsweredRows, **extra: Any) -> None:
    """Write rows and further arrays to a private file, which needs no pickle."""
    arrays = {name: getattr(rows, name) for name in _COLUMNS}
    if rows.x.dtype.hasobject:
        contents = [content_of(row) for row in rows.x]
        is_text = any(isinstance(cell, str) for cell in rows.x[:1, 0])
        arrays["texts" if is_text else "files"] = np.frombuffer(b"".join(contents), dtype=np.uint8)
        arrays["sizes"] = np.array([len(content) for content in contents], dtype=np.int64)
    else:
        arrays["x"] = rows.x

    content = io.BytesIO()
    np.savez(content, version=_VERSION, **arrays, **extra)
    replace_file(path, content.getvalue())


def read_answered_rows(path: Path) -> tuple[AnsweredRows, dict[str, Any]]:
    """Return the rows and the further arrays of `write_answered_rows`.

    Raises:
        InvalidInput: The file is missing, damaged, or of a newer release.
    """
    try:
        with path.open("rb") as file, np.load(file) as stored:
            arrays = dict(stored)
        check_version(str(path), int(arrays.pop("version")), _VERSION)

        x = _pop_inputs(arrays)
        return AnsweredRows(x, **{name: arrays.pop(name) for name in _COLUMNS}), arrays
    except OSError, ValueError, KeyError, EOFError, NotImplementedError, RuntimeError, zipfile.BadZipFile:
        is_round = path.name in (TRAINING_FILE, HELD_OUT_FILE)
        remedy = "restore it, or name other rows in `data`" if is_round else "remove it"
        raise InvalidInput(Problem(str(path), "cannot be read as answered queries", remedy=remedy)) from None


def delete_answered_rows(path: Path, until_s: float) -> None:
    """Delete a file's live queries up to a time, or the whole file if it is damaged."""
    try:
        rows, extra = read_answered_rows(path)
    except NewerVersion:
        raise
    except InvalidInput:
        path.unlink()
    else:
        write_answered_rows(path, rows.rows((rows.at_s > until_s) | (rows.at_s == OWN_ROWS_S)), **extra)


def _pop_inputs(arrays: dict[str, Any]) -> NDArray[Any]:
    if "x" in arrays:
        return np.asarray(arrays.pop("x"))

    is_text = "texts" in arrays
    joined = arrays.pop("texts" if is_text else "files").tobytes()
    contents = (joined[start:end] for start, end in pairwise([0, *accumulate(arrays.pop("sizes").tolist())]))
    return as_cells(contents, is_text=is_text)


def as_cells(contents: Iterable[bytes], *, is_text: bool) -> NDArray[Any]:
    """Return texts, records or image files as inputs of shape (rows, 1)."""
    return np.array([content.decode() if is_text else content for content in contents], dtype=object).reshape(-1, 1)
