"""Held-out rows in memory: collected from arrays, DataFrames or a DataLoader, and written as a data file."""

from __future__ import annotations

import os
import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from inspect import Signature
from pathlib import Path
from typing import Any, get_args

import numpy as np
import orjson
from numpy.typing import NDArray

from coe.io.data.groups import group_names
from coe.io.data.images import as_png
from coe.io.data.input_tensors import flat_dtype, join_tensors, split_tensors, tensor_location
from coe.io.data.labels import spelled
from coe.io.data.records import is_gap
from coe.io.data.saving import as_table_file
from coe.project.objects.batches import FORMS, BatchReader, Several, as_array, invalid_data
from coe.types.pool import InputTensor, IntegerDtype

MAX_GIB = 4
"""The most inputs that are read from a loader, which may be endless."""
MIN_INDEX_ROWS = 20
"""From this many rows on, integers that are all different are no labels."""


@dataclass(frozen=True)
class Examples:
    """Inputs with optional labels.

    Attributes:
        x: An array, a pandas DataFrame, or a list of texts or Pillow images.
        y: The labels, or None.
        classes: The names of the classes that integer labels stand for; empty if they have none.
        tensors: The tensors that the rows of `x` consist of, if the models take several.
    """

    x: Any
    y: NDArray[Any] | None = None
    classes: tuple[str, ...] = ()
    tensors: tuple[InputTensor, ...] = ()

    @property
    def inputs(self) -> Any:
        """All inputs in the form that the user gave: `x`, or its tensors in a dict or a tuple."""
        return split_tensors(self.x, self.tensors) if self.tensors else self.x

    def take(self, rows: Sequence[int]) -> Any:
        """Return some of the inputs, in the form of `inputs`."""
        if self.tensors:
            return split_tensors(self.x[list(rows)], self.tensors)
        if isinstance(self.x, list):
            return [self.x[row] for row in rows]
        return getattr(self.x, "iloc", self.x)[list(rows)]

    @property
    def integer_dtype(self) -> str | None:
        """The value of `data.dtype` that keeps integer arrays as they are; None for other inputs."""
        if self.tensors or not isinstance(self.x, np.ndarray) or self.x.dtype.kind not in "iu":
            return None
        return _integer_dtype(self.x)


def collect_examples(data: Any, classes: Sequence[Any] | None, signatures: Iterable[Signature] = ()) -> Examples:
    """Read the argument `data` of `Project.create`, for torch modules with these signatures.

    Raises:
        InvalidInput: It has an unknown form, no rows, or inputs of different shapes.
    """
    reader = BatchReader(signatures)
    inputs, labels = zip(*_read_batches(data, reader), strict=True)

    x, tensors = _join(inputs) if isinstance(inputs[0], Several) else (_concatenate(inputs), ())
    y = None if labels[0] is None else np.concatenate(labels)
    if y is not None and len(y) != len(x):
        raise invalid_data("must have one label per input", f"{len(x):,} inputs and {len(y):,} labels")
    if y is not None and y.shape[1:] == (1,):
        y = y[:, 0]

    if y is not None and reader.label_position is not None:
        _check_are_labels(y, reader.label_position)
    if reader.unread_keys:
        keys = ", ".join(sorted(reader.unread_keys))
        warnings.warn(f"data: {keys} is left out, because no module has a parameter of that name.", stacklevel=4)

    if classes is None:
        classes = _classes_of_dataset(data)
    return Examples(x, y, tuple(map(spelled, classes)), tensors)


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


def _read_batches(data: Any, reader: BatchReader) -> list[tuple[Any, NDArray[Any] | None]]:
    """Return the inputs and labels of each batch."""
    parts = []
    size_bytes = 0
    rows = 0
    for batch in _batches(data, reader):
        inputs, labels = reader.split(batch)
        inputs = _as_tensors(inputs) if isinstance(inputs, Several) else _as_inputs(inputs)
        parts.append((inputs, None if labels is None else np.atleast_1d(as_array(labels))))

        arrays = inputs.values if isinstance(inputs, Several) else (inputs,)
        rows += len(arrays[0])
        size_bytes += sum(getattr(array, "nbytes", 0) for array in arrays)
        if size_bytes > MAX_GIB * 2**30:
            raise invalid_data(f"must have at most {MAX_GIB} GiB of inputs", remedy="a few thousand rows are enough")

    if not rows:
        raise invalid_data("has no rows", remedy=FORMS)
    return parts


def _batches(data: Any, reader: BatchReader) -> Iterable[Any]:
    """Return the data as batches, in the forms that `BatchReader` takes."""
    if isinstance(data, tuple) or hasattr(data, "shape"):
        return [data]
    if isinstance(data, Mapping) and not any(map(_is_data_set, data.values())):
        return [data]
    if isinstance(data, list) and data and (isinstance(data[0], str) or _is_image(data[0])):
        return [(data,)]

    if _is_data_set(data):
        rows = data if isinstance(data, Iterable) else map(data.__getitem__, range(len(data)))
        return map(reader.as_batch, rows)
    if isinstance(data, str | os.PathLike | Mapping) or not isinstance(data, Iterable):
        raise invalid_data("must be rows in memory", type(data).__name__, FORMS)
    return data


def _is_data_set(data: Any) -> bool:
    return any(base.__name__ == "Dataset" for base in type(data).__mro__)


def _check_are_labels(y: NDArray[Any], position: int) -> None:
    """Raise `InvalidInput` if the field that was taken for the labels is an index or another input."""
    is_index = y.ndim == 1 and y.dtype.kind != "f" and len(set(y.tolist())) == len(y) >= MIN_INDEX_ROWS
    if is_index or (y.ndim > 1 and not np.isin(y, (0, 1)).all()):
        found = "a different value in every row" if is_index else f"an array of shape {y.shape}"
        remedy = "return (inputs, labels), with several inputs as ((first, second), labels)"
        raise invalid_data(f"must have the labels directly after the inputs, in batch[{position}]", found, remedy)


def _as_tensors(inputs: Several) -> Several:
    arrays = tuple(map(as_array, inputs.values))

    names = [name or f"input {position + 1}" for position, name in enumerate(inputs.names)]
    for name, array in zip(names, arrays, strict=True):
        if array.dtype.kind not in "fiub" or not array.ndim:
            remedy = f"leave out {name}, or pass only the raw input and build the tensors in `preprocess`"
            raise invalid_data(
                f"has several inputs ({', '.join(names)}), so {name} must be an array of numbers", "", remedy
            )

    if len({len(array) for array in arrays}) > 1:
        found = ", ".join(f"{len(array):,} in {name}" for name, array in zip(names, arrays, strict=True))
        raise invalid_data("must have the same number of rows in each input", found)
    return Several(inputs.names, arrays)


def _join(batches: Sequence[Several]) -> tuple[NDArray[Any], tuple[InputTensor, ...]]:
    """Return the flat rows of batches with several inputs, and their tensors."""
    names = batches[0].names
    if any(not isinstance(batch, Several) or batch.names != names for batch in batches):
        raise invalid_data("must have the same inputs in every batch")

    arrays = [_concatenate(parts) for parts in zip(*(batch.values for batch in batches), strict=True)]
    layout = tuple(
        InputTensor.model_validate({"name": name, "shape": array.shape[1:], "dtype": _tensor_dtype(array)})
        for name, array in zip(names, arrays, strict=True)
    )

    for position, array in enumerate(arrays):
        if not (is_finite := np.isfinite(array).reshape(len(array), -1).all(axis=1)).all():
            where = tensor_location("inputs", layout, position)
            raise invalid_data(f"{where} must not contain NaN or infinity", f"one in row {is_finite.argmin()}")
    return join_tensors("data: inputs", arrays, layout, flat_dtype(layout)), layout


def _tensor_dtype(array: NDArray[Any]) -> str:
    return {"f": "float32", "b": "bool"}.get(array.dtype.kind) or _integer_dtype(array)


def _integer_dtype(array: NDArray[Any]) -> str:
    return array.dtype.name if array.dtype.name in get_args(IntegerDtype) else "int64"


def _as_inputs(x: Any) -> Any:
    x = x.to_pandas() if hasattr(x, "to_pandas") else x
    if hasattr(x, "columns"):
        return x

    first = next(iter(x), None)
    if isinstance(first, str) or _is_image(first):
        return list(x)

    array = as_array(x)
    if array.dtype.kind not in "fiub" or (array.ndim < 2 and array.size):
        rule = "must have inputs that are arrays of one shape, texts, Pillow images or the rows of a DataFrame"
        raise invalid_data(rule, f"{array.dtype} of shape {array.shape}", FORMS)
    return array


def _concatenate(parts: Sequence[Any]) -> Any:
    if isinstance(parts[0], list):
        return [item for part in parts for item in part]
    if hasattr(parts[0], "iloc"):
        import pandas

        return pandas.concat(parts)

    if len(shapes := {part.shape[1:] for part in parts}) > 1:
        found = " and ".join(map(str, sorted(shapes)[:2]))
        raise invalid_data(
            "must have inputs of one shape", found, "pad them, or pass texts and tokenize in `preprocess`"
        )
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
        raise invalid_data("must have one label per row of a table or image", f"labels of shape {y.shape}")

    labels = y.tolist()
    if missing := [row for row, label in enumerate(labels) if is_gap(label)]:
        raise invalid_data("must have a label for every row", f"none in row {missing[0]}", "remove the unlabeled rows")

    by_index = dict(enumerate(classes))
    names = [by_index.get(label, spelled(label)) for label in labels]
    if classes and (unknown := set(names) - set(classes)):
        raise invalid_data("must have only labels that `classes` lists", min(unknown))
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
