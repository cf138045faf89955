"""Answers in the type of the labels, for `Project.predict`. Everywhere else, a class is its name."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from coe.io.data.records import TRUTHS
from coe.types import Pool

LabelType = Literal["str", "index"] | None
"""The value of `data.label_type`."""

_INTEGER = re.compile(r"0|-?[1-9]\d{0,17}")


def label_type_of(y: NDArray[Any] | None, classes: Sequence[str]) -> LabelType:
    """Return what must be recorded of labels in memory, because their class names do not show it."""
    if y is None:
        return None
    if y.ndim > 1:  # one-hot
        return "index" if classes else None

    labels = set(y.tolist())
    if all(isinstance(label, str) for label in labels):
        names = [label.strip() for label in labels]
        return None if _inferred_values(names) == names else "str"
    return "index" if classes and labels <= set(range(len(classes))) else None


def to_labels(names: NDArray[Any], pool: Pool, label_type: LabelType) -> NDArray[Any]:
    """Convert class names to labels. An array with None, where all models abstained, has the type `object`."""
    if pool.labels:
        rows = [[None if name is None else int(label in json.loads(name)) for label in pool.labels] for name in names]
        return np.array(rows, dtype=object if None in names else np.int64).reshape(len(names), len(pool.labels))

    values = {"str": pool.classes, "index": range(len(pool.classes)), None: _inferred_values(pool.classes)}[label_type]
    by_name = dict(zip(pool.classes, values, strict=True))

    is_object = None in names or isinstance(values[0], str)
    return np.array([by_name.get(name) for name in names], dtype=object if is_object else type(values[0]))


def _inferred_values(names: Sequence[str]) -> Sequence[Any]:
    if all(_INTEGER.fullmatch(name) for name in names):
        return [int(name) for name in names]
    if all(name in TRUTHS for name in names):
        return [TRUTHS[name] for name in names]
    return names
