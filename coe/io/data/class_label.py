"""Columns of the type `ClassLabel` in files that Hugging Face's `datasets` wrote.

Their cells are class indices, -1 where a row has no label. The classes get the names in the file's metadata. In a single Parquet
file without images they stay indices.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import listed, spelled
from coe.types import IntArray

UNLABELLED = -1


def class_label_names(metadata: Mapping[bytes, bytes] | None) -> dict[str, list[str]]:
    """Column -> the names of its classes, for each `ClassLabel` in the metadata of an Arrow schema."""
    try:
        features = json.loads((metadata or {})[b"huggingface"])["info"]["features"]
        features = {spelled(column): feature for column, feature in features.items()}
        features |= {key_of_lists(column): _item_feature(feature) for column, feature in features.items()}
        return {
            column: list(map(spelled, feature["names"]))
            for column, feature in features.items()
            if isinstance(feature, dict) and feature.get("_type") == "ClassLabel" and feature.get("names")
        }
    except KeyError, ValueError, TypeError, AttributeError:  # written by another library
        return {}


def key_of_lists(column: str) -> str:
    """Return the key of `class_label_names` for a column whose cells are lists of `ClassLabel`."""
    return f"{column}[]"


def _item_feature(feature: object) -> object:
    """Return the type of the items of a `Sequence` or a `List`, which older files write as a list of one type."""
    if isinstance(feature, list):
        return next(iter(feature), None)
    return feature.get("feature") if isinstance(feature, dict) else None


def with_names(y: IntArray, found: tuple[str, ...], names: Sequence[str]) -> tuple[IntArray, tuple[str, ...]]:
    """The result of `with_unlabelled` with all classes by name, in the file's order: a model that numbers them has that order.

    Names that are numbers themselves would be mistaken for indices, and are not used.
    """
    if not all(map(str.isdecimal, found)) or any(map(str.isdecimal, names)) or len(set(names)) < len(names):
        return y, found
    return np.array([*map(int, found), UNLABELLED], dtype=np.int64)[y], tuple(names)


def with_unlabelled(
    y: IntArray, found: tuple[str, ...], names: Sequence[str], cell: Callable[[int], str], needs_labels: bool = True
) -> tuple[IntArray, tuple[str, ...]]:
    """Class indices, `UNLABELLED` among them, and the remaining classes, from labels that were read as the classes `found`.

    Raises `InvalidInput` for an index without a name, and where labels are needed and no row has one.
    """
    if not all(text.removeprefix("-").isdecimal() for text in found):  # the column was rewritten since
        return y, found
    index = np.array([*map(int, found), UNLABELLED], dtype=np.int64)[y]
    for row in np.flatnonzero((index < UNLABELLED) | (index >= len(names)))[:1].tolist():
        rule = f"must be -1 or the index of one of the file's {len(names)} classes: {listed(names)}"
        raise InvalidInput(Problem(cell(row), rule, str(index[row]), "correct the label, or the column's ClassLabel"))
    is_labelled = index != UNLABELLED
    if needs_labels and not is_labelled.any():
        rule = "is -1 in every row, which means unlabeled in a Hugging Face data set"
        raise InvalidInput(Problem(cell(0), rule, remedy="use a labeled split, such as validation"))
    if is_labelled.all():
        return y, found
    present, index[is_labelled] = np.unique(index[is_labelled], return_inverse=True)
    return index, tuple(map(str, present.tolist()))
