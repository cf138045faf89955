"""The rows of a data file: features and labels as the file has them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.groups import group_ids
from coe.io.data.label_column import few, no_such_column
from coe.io.data.table import Cells
from coe.types import FloatArray, IntArray
from coe.types.notes import Note
from coe.types.pool import Column


@dataclass(frozen=True)
class Rows:
    """The rows of one file.

    x: (n, *shape) float32, (n, 1) texts, files of pictures, or records of these `columns`.
    y: (n,) class index, or `UNLABELLED`.
    classes: names in the order of y, or None where the file does not say.
    items, splits: (n,) as the file has them, or None.
    label: the column of the labels.    features: the columns that x was made from; empty where the file has no columns.
    unread: other columns, which no model reads.    set_aside: column -> what it was taken for instead of a feature.
    group: the column of the groups.    groups: (n,) their ids, or None.
    possible_ids: the cells of columns that may hold groups that nobody has named.
    other_columns: all columns that are no features.    has_images: x holds images, as files or as pixels.
    notes: warnings about files that were left out, and about features that are suddenly empty.
    image_paths: the image files that a table names.    labels: all labels, if the classes are sets of them.
    times: (n,) the times in a named column, or None.    sorted_by: otherwise, a column of dates that is in order.
    logged: (n, columns) the cells of a model's logged outputs, or None.
    """

    x: NDArray[Any]
    y: IntArray
    classes: tuple[str, ...] | None
    items: NDArray[np.str_] | None = None
    splits: NDArray[np.str_] | None = None
    label: str = ""
    features: tuple[str, ...] = ()
    columns: tuple[Column, ...] = ()
    unread: tuple[str, ...] = ()
    set_aside: Mapping[str, str] = field(default_factory=dict)
    group: str = ""
    groups: NDArray[np.str_] | None = None
    possible_ids: Mapping[str, Cells] = field(default_factory=dict)
    other_columns: tuple[str, ...] = ()
    has_images: bool = False
    notes: tuple[Note, ...] = ()
    image_paths: tuple[Path, ...] = ()
    labels: tuple[str, ...] = ()
    times: FloatArray | None = None
    sorted_by: str = ""
    logged: NDArray[Any] | None = None


def groups_of(
    path: Path, columns: Mapping[str, Cells], group: str | None, cell: Callable[[str, int], str], *, is_training: bool
) -> NDArray[np.str_] | None:
    """(n,) the ids in the column `group`; None where none is named."""
    if group is None:
        return None
    if group not in columns and is_training:
        rule = f"needs the column '{group}', so that groups that a model was trained on can be excluded"
        remedy = "add it; or, if no group is in both files, remove this file from `trained_on`"
        raise InvalidInput(Problem(str(path), rule, few(columns), remedy))
    if group not in columns:
        raise InvalidInput(no_such_column(path, columns, group, "groups"))
    return group_ids(columns[group], partial(cell, group))
