"""Store prediction tables as NPZ files: one array for each field, and a JSON header. Nothing is pickled."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from coe.errors import InvalidInput, Problem, check_version
from coe.io.storage.atomic import write_atomically
from coe.io.storage.parsing import read_text
from coe.io.storage.validation import format_value, wrong_kind_error
from coe.types.tables import PredictionTable

Arrays = dict[str, np.ndarray[Any, Any]]

PREDICTIONS_KIND = "coe-predictions"

_REQUIRED_ARRAYS = ("items", "labels", "splits", "answers")
_OPTIONAL_ARRAYS = ("probs", "top", "tokens", "content", "groups", "true_sets", "blocks")
_DTYPE_RULES = {
    "labels": ("iu", "must contain class indices (integers)"),
    "answers": ("iu", "must contain class indices (integers)"),
    "probs": ("f", "must contain probabilities (floating-point numbers)"),
    "top": ("iu", "must contain class indices (integers)"),
    "tokens": ("iu", "must contain token counts (integers)"),
}
"""For each numeric array, the allowed values of `dtype.kind` and the rule in words."""
_ZIP_SIGNATURE = b"PK\x03\x04"


def write_predictions(path: str | Path, table: PredictionTable) -> None:
    """Write a prediction table as a compressed NPZ file."""
    header: dict[str, Any] = {
        "kind": PREDICTIONS_KIND,
        "version": 1,
        "members": table.members,
        "classes": table.classes,
        "sources": table.sources,
        "sample": table.sample,
    }
    if table.prevalence:
        header["prevalence"] = dict(table.prevalence)
    if table.caps:
        header["caps"] = table.caps

    arrays: dict[str, Any] = {"header": np.array(json.dumps(header))}
    for name in (*_REQUIRED_ARRAYS, *_OPTIONAL_ARRAYS):
        if (array := getattr(table, name)) is not None:
            arrays[name] = array

    write_atomically(path, lambda file: np.savez_compressed(file, **arrays))


def read_predictions(path: str | Path) -> PredictionTable:
    """Read a prediction table.

    Raises:
        InvalidInput: If the file is not a valid prediction table.
    """
    arrays = read_npz(path)
    header = _parse_header(path, arrays)
    if problems := list(_array_problems(path, arrays)):
        raise InvalidInput(problems)

    try:
        return _build_table(header, arrays)
    except InvalidInput as error:
        problems = [
            Problem(f"{path}: {problem.where}", problem.rule, problem.found, problem.remedy)
            for problem in error.problems
        ]
        raise InvalidInput(problems) from None


def read_npz(path: str | Path) -> Arrays:
    """Read every array of an NPZ file. Pickled arrays are rejected."""
    path = Path(path)
    if not path.is_file():
        read_text(path)  # raises the error that suggests a similar file name

    try:
        with path.open("rb") as file:
            if file.read(len(_ZIP_SIGNATURE)) != _ZIP_SIGNATURE:
                raise InvalidInput(Problem(str(path), "is not an NPZ file", remedy="check the file extension"))

            file.seek(0)
            with np.load(file, allow_pickle=False) as archive:
                return {name: archive[name] for name in archive.files}
    except InvalidInput:
        raise
    except Exception as error:  # NumPy, zipfile and zlib raise a different error for each kind of damage
        remedy = "pickled arrays are not read" if "allow_pickle" in str(error) else "check that the file is complete"
        raise InvalidInput(Problem(str(path), "is not a readable NPZ file", str(error), remedy)) from None


def _build_table(header: dict[str, Any], arrays: Arrays) -> PredictionTable:
    def optional(name: str, dtype: DTypeLike) -> np.ndarray[Any, Any] | None:
        return arrays[name].astype(dtype) if name in arrays else None

    table = PredictionTable(
        members=tuple(header["members"]),
        classes=tuple(header["classes"]),
        items=arrays["items"].astype(np.str_),
        labels=arrays["labels"].astype(np.int64),
        splits=arrays["splits"].astype(np.str_),
        answers=arrays["answers"].astype(np.int64),
        probs=optional("probs", np.float32),
        sources=dict(header.get("sources", {})),
        top=optional("top", np.int32),
        tokens=optional("tokens", np.int32),
        content=optional("content", np.str_),
        sample=header.get("sample", "traffic"),
        prevalence=dict(header.get("prevalence", {})),
        groups=optional("groups", np.str_),
        true_sets=optional("true_sets", np.bool_),
        blocks=optional("blocks", np.int64),
        caps=tuple(header.get("caps", ())),
    )

    # Releases that wrote no `sample` did not remove duplicate items.
    return table if "sample" in header else table.distinct()


def _parse_header(path: str | Path, arrays: Arrays) -> dict[str, Any]:
    try:
        header = json.loads(str(arrays["header"]))
    except KeyError, json.JSONDecodeError:
        header = None

    kind = header.get("kind") if isinstance(header, dict) else None
    if kind != PREDICTIONS_KIND:
        raise wrong_kind_error(path, kind, f"{PREDICTIONS_KIND} (.npz)")

    version = header.get("version")
    check_version(str(path), version)
    if version != 1:
        raise InvalidInput(Problem(f"{path}: header.version", "must be 1", format_value(version)))

    for key in ("members", "classes"):
        names = header.get(key)
        if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
            raise InvalidInput(Problem(f"{path}: header.{key}", "must be a list of names", format_value(names)))
    return dict(header)


def _array_problems(path: str | Path, arrays: Arrays) -> Iterator[Problem]:
    """Yield the problems with arrays that are missing or have the wrong type."""
    if missing := [name for name in _REQUIRED_ARRAYS if name not in arrays]:
        yield Problem(str(path), f"is missing the arrays {', '.join(missing)}", remedy="create them with coe.predict")

    for name, (dtype_kinds, rule) in _DTYPE_RULES.items():
        if name in arrays and arrays[name].dtype.kind not in dtype_kinds:
            yield Problem(f"{path}: {name}", rule, str(arrays[name].dtype))
