"""Held-out rows in memory: collected from arrays, DataFrames or a DataLoader, and written as a data file."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

import numpy as np
import orjson
from numpy.typing import NDArray

from coe.data.groups import group_names
from coe.data.images import as_png
from coe.data.labels import spelled
from coe.data.records import is_gap
from coe.data.saving import as_table_file
from coe.errors import InvalidInput, Problem
from coe.types.pool import IntegerDtype

MAX_GIB = 4
"""The most inputs that are read from a loader, which may be endless."""
_FORMS = "pass (inputs, labels), or a DataLoader or Dataset of such pairs; read a file with pandas first"
_LABEL_KEYS = ("label", "labels", "target", "y")


@dataclass(frozen=True)
class Examples:
    """Inputs with optional labels.

    Attributes:
        x: An array, a pandas DataFrame, or a list of texts or Pillow images.
        y: The labels, or None.
        classes: The names of the classes that integer labels stand for; empty if they have none.
    """

    x: Any
    y: NDArray[Any] | None = None
    classes: tuple[str, ...] = ()

    def take(self, rows: Sequence[int]) -> Any:
        """Return some of the inputs, in the type of `x`."""
        if isinstance(self.x, list):
            return [self.x[row] for row in rows]
        return getattr(self.x, "iloc", self.x)[list(rows)]

    @property
    def integer_dtype(self) -> str | None:
        """The value of `data.dtype` that keeps integer arrays as they are; None for other inputs."""
        if not isinstance(self.x, np.ndarray) or self.x.dtype.kind not in "iu":
            return None
        return self.x.dtype.name if self.x.dtype.name in get_args(IntegerDtype) else "int64"


def collect_examples(data: Any, classes: Sequence[Any] | None) -> Examples:
    """Read the argument `data` of `Project.create`.

    Raises:
        InvalidInput: It has an unknown form, no rows, or inputs of different shapes.
    """
    parts = []
    size_bytes = 0
    for batch in _batches(data):
        parts.append(_split(batch))
        size_bytes += getattr(parts[-1][0], "nbytes", 0)
        if size_bytes > MAX_GIB * 2**30:
            raise _invalid(f"must have at most {MAX_GIB} GiB of inputs", remedy="a few thousand rows are enough")

    if not any(len(x) for x, _ in parts):
        raise _invalid("has no rows", remedy=_FORMS)

    inputs, labels = zip(*parts, strict=True)
    x = _concatenate(inputs)
    y = None if labels[0] is None else np.concatenate(labels)
    if y is not None and len(y) != len(x):
        raise _invalid("must have one label per input", f"{len(x):,} inputs and {len(y):,} labels")
    if y is not None and y.shape[1:] == (1,):
        y = y[:, 0]

    if classes is None:
        classes = _classes_of_dataset(data)
    return Examples(x, y, tuple(map(spelled, classes)))


def write_examples(examples: Examples, groups: Any, project: Path, stem: str) -> dict[str, Any]:
    """Write the rows to `stem` in a project, and return its key `data`. An item's ID is its position."""
    x = examples.x
    groups = None if groups is None else group_names(groups, len(x))
    (project / stem).parent.mkdir(mode=0o700, exist_ok=True)

    if hasattr(x, "iloc"):
        entry, content = as_table_file(x, _label_names(examples), None, stem, groups)
        (project / entry["file"]).write_bytes(content)
        return entry
    if _is_image(x[0]):
        return _write_images(examples, groups, project, stem)

    arrays: dict[str, Any] = {
        "x": np.asarray(x),
        "items": np.arange(len(x)),
        "groups": groups,
        **_label_arrays(examples),
    }
    np.savez(project / f"{stem}.npz", **{name: array for name, array in arrays.items() if array is not None})
    return {"file": f"{stem}.npz"} | ({} if groups is None else {"group": "groups"})


def _batches(data: Any) -> Iterable[Any]:
    """Return the data as batches, each of which is either inputs or a pair of inputs and labels."""
    if isinstance(data, tuple) or hasattr(data, "shape"):
        return [data]
    if isinstance(data, list) and data and (isinstance(data[0], str) or _is_image(data[0])):
        return [(data,)]

    if any(base.__name__ == "Dataset" for base in type(data).__mro__):
        rows = data if isinstance(data, Iterable) else map(data.__getitem__, range(len(data)))
        return (tuple([value] for value in _fields(row)) for row in rows)
    if isinstance(data, str | os.PathLike | Mapping) or not isinstance(data, Iterable):
        raise _invalid("must be rows in memory", type(data).__name__, _FORMS)
    return data


def _fields(batch: Any) -> Sequence[Any]:
    """Return the inputs of a batch or a row, followed by its labels if it has any."""
    if isinstance(batch, Mapping):
        inputs = [key for key in batch if key not in _LABEL_KEYS]
        if len(inputs) != 1:
            remedy = "pass the raw inputs, such as texts, and build these keys in `preprocess`"
            raise _invalid("must have one input beside the labels", ", ".join(map(str, inputs)), remedy)
        return [batch[key] for key in (*inputs, *_LABEL_KEYS) if key in batch]

    is_texts = isinstance(batch, list) and all(isinstance(value, str) for value in batch)
    return batch if isinstance(batch, tuple | list) and not is_texts else [batch]


def _split(batch: Any) -> tuple[Any, NDArray[Any] | None]:
    fields = _fields(batch)
    if len(fields) not in (1, 2) or not np.iterable(fields[0]):
        raise _invalid("must consist of inputs and labels", f"{len(fields)} values", _FORMS)

    has_labels = len(fields) == 2 and fields[1] is not None
    return _as_inputs(fields[0]), np.atleast_1d(_as_array(fields[1])) if has_labels else None


def _as_inputs(x: Any) -> Any:
    x = x.to_pandas() if hasattr(x, "to_pandas") else x
    if hasattr(x, "columns"):
        return x

    first = next(iter(x), None)
    if not isinstance(x, Mapping) and (isinstance(first, str) or _is_image(first)):
        return list(x)

    array = _as_array(x)
    if array.dtype.kind not in "fiub" or (array.ndim < 2 and array.size):
        rule = "must have inputs that are arrays of one shape, texts, Pillow images or the rows of a DataFrame"
        raise _invalid(rule, f"{array.dtype} of shape {array.shape}", _FORMS)
    return array


def _as_array(values: Any) -> NDArray[Any]:
    try:
        return np.array(values.detach().cpu().numpy() if hasattr(values, "detach") else values)
    except (TypeError, ValueError) as error:
        raise _invalid("must be convertible to an array", str(error)) from None


def _concatenate(parts: Sequence[Any]) -> Any:
    if isinstance(parts[0], list):
        return [item for part in parts for item in part]
    if hasattr(parts[0], "iloc"):
        import pandas

        return pandas.concat(parts)

    if len(shapes := {part.shape[1:] for part in parts}) > 1:
        found = " and ".join(map(str, sorted(shapes)[:2]))
        raise _invalid("must have inputs of one shape", found, "pad them, or pass texts and tokenize in `preprocess`")
    return np.concatenate(parts)


def _classes_of_dataset(data: Any) -> Sequence[Any]:
    """Return the `classes` of a torchvision data set, also inside a loader or a subset."""
    if hasattr(data, "shape"):  # a DataFrame's attributes are its columns
        return ()
    if hasattr(data, "dataset"):
        return _classes_of_dataset(data.dataset)
    return () if getattr(data, "target_transform", None) else getattr(data, "classes", ())


def _label_arrays(examples: Examples) -> dict[str, Any]:
    """Return the arrays `y` and `classes` of an NPZ file."""
    y, classes = examples.y, examples.classes
    if y is None:
        return {}
    if y.dtype.kind not in "OU":
        return {"y": y, "classes": np.array(classes) if classes else None}

    names = _label_names(examples)
    if not classes:
        return {"y": names}
    return {"y": np.array([classes.index(name) for name in names]), "classes": np.array(classes)}


def _label_names(examples: Examples) -> NDArray[Any]:
    y, classes = examples.y, examples.classes
    if y is None:
        return np.full(len(examples.x), None)
    if y.ndim > 1:
        raise _invalid("must have one label per row of a table or image", f"labels of shape {y.shape}")

    labels = y.tolist()
    if missing := [row for row, label in enumerate(labels) if is_gap(label)]:
        raise _invalid("must have a label for every row", f"none in row {missing[0]}", "remove the unlabeled rows")

    by_index = dict(enumerate(classes))
    names = [by_index.get(label, spelled(label)) for label in labels]
    if classes and (unknown := set(names) - set(classes)):
        raise _invalid("must have only labels that `classes` lists", min(unknown))
    return np.array(names)


def _write_images(examples: Examples, groups: NDArray[Any] | None, project: Path, stem: str) -> dict[str, Any]:
    """Write a PNG file for each image, and a table of them."""
    table = project / f"{stem}.jsonl"

    lines = []
    for row, (image, label) in enumerate(zip(examples.x, _label_names(examples).tolist(), strict=True)):
        record = {"item": row, "image": f"{row:06d}.png", "label": label}
        table.with_name(record["image"]).write_bytes(as_png(image.convert("RGB")))
        lines.append(orjson.dumps(record if groups is None else record | {"group": str(groups[row])}))

    table.write_bytes(b"\n".join([*lines, b""]))
    return {"file": f"{stem}.jsonl", "image": "image", "label": "label"} | (
        {} if groups is None else {"group": "group"}
    )


def _is_image(value: Any) -> bool:
    return hasattr(value, "getbands")


def _invalid(rule: str, found: str = "", remedy: str = "") -> InvalidInput:
    return InvalidInput(Problem("data", rule, found, remedy))
