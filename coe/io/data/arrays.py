"""Labelled data as the arrays of an NPZ file."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.cells import classes_of
from coe.io.data.class_label import UNLABELLED
from coe.io.data.label_lists import indicated_sets, listed_sets
from coe.io.data.labels import listed, one_each, spelled
from coe.io.data.one_hot import as_indices
from coe.io.data.rounding import refuse_joined
from coe.io.data.rows import Rows, groups_of
from coe.io.storage.files import read_npz
from coe.types.tables import SPLITS

ARRAYS = ("x", "y", "items", "splits", "classes")


def read_arrays(
    path: Path,
    is_data: bool,
    group: str | None,
    needs_labels: bool,
    *,
    has_sets: bool = False,
    keeps_integers: bool = False,
    ignores_labels: bool = False,
) -> Rows:
    """An NPZ file with x and y, and optionally items, splits, classes, and the array of the groups.

    With `has_sets`, y may have lists as texts, or an indicator column for each label, which `classes` names.
    """
    arrays = read_npz(path)
    is_labelled = is_data and not ignores_labels and (needs_labels or "y" in arrays)
    lacking = [name for name in (("x", "y") if is_labelled else ("x",)) if name not in arrays]
    if lacking:
        there = ", ".join(sorted(arrays)) or "none"
        remedy = "the file needs x and y, and may have items, splits and classes"
        raise InvalidInput(
            Problem(str(path), f"is missing the arrays {', '.join(lacking)}", f"the arrays {there}", remedy)
        )
    x = arrays["x"]
    x = x[:, None] if x.dtype.kind == "U" and x.ndim == 1 else x
    if group in ("x", "y") or (group in arrays and arrays[group].shape != x.shape[:1]):
        rule = "must be a separate array with one group id per item of x"
        raise InvalidInput(Problem(f"{path}: {group}", rule, f"shape {arrays[group].shape}"))
    groups = groups_of(path, arrays, group, lambda name, row: f"{path}: {name}[{row}]", is_training=not is_data)
    others = {name: array for name, array in arrays.items() if name not in (*ARRAYS, group)}
    labels: tuple[str, ...] = ()
    if is_labelled and has_sets and arrays["y"].ndim == 2:
        labels, arrays["y"] = _label_sets(path, arrays["y"], arrays.pop("classes", None))
    elif is_labelled and has_sets and arrays["y"].dtype.kind == "U" and "classes" not in arrays:
        labels, sets = listed_sets(arrays["y"].tolist(), lambda row: f"{path}: y[{row}]")
        arrays["y"] = np.array(sets)
    elif is_labelled:
        arrays["y"] = as_indices(arrays["y"])
    if is_labelled and arrays["y"].dtype.kind == "f" and (arrays["y"] % 1 == 0).all():
        arrays["y"] = arrays["y"].astype(np.int64)
    if not is_labelled:
        kept: dict[str, Any] = {name: arrays[name] for name in ("items", "splits") if is_data and name in arrays}
        arrays = {"y": np.zeros(x.shape[:1], dtype=np.int64), **kept}
    problems = list(_array_problems(str(path), x, arrays))
    if problems:
        raise InvalidInput(problems)
    if x.dtype.kind != "U" and not (keeps_integers and x.dtype.kind in "iu"):
        refuse_joined(str(path), {"x": x})
        x = x.astype(np.float32)
    y, classes = arrays["y"], None
    if "classes" in arrays:
        y, classes = one_each(y.astype(np.int64), arrays["classes"].tolist())
    elif y.dtype.kind in "bU" or _are_signs(y):
        y, classes = classes_of(y, lambda row: f"{path}: y[{row}]")
    return Rows(
        x,
        y.astype(np.int64) if is_labelled else np.full(len(x), UNLABELLED),
        classes,
        arrays["items"].astype(np.str_) if "items" in arrays else None,
        arrays["splits"].astype(np.str_) if "splits" in arrays else None,
        "y" if is_labelled else "",
        set_aside=dict.fromkeys(others, "not read"),
        group=group or "",
        groups=groups,
        possible_ids={name: array for name, array in others.items() if array.shape == y.shape},
        labels=labels,
    )


def _label_sets(path: Path, y: NDArray[Any], names: NDArray[Any] | None) -> tuple[tuple[str, ...], NDArray[np.str_]]:
    """Return the label of each indicator column, and the name of each row's set."""
    labels = tuple(map(spelled, range(y.shape[1]) if names is None else names.ravel().tolist()))
    if len(labels) != y.shape[1] or len(set(labels)) < len(labels):
        rule = f"must have a different name for each of the {y.shape[1]} columns of y"
        raise InvalidInput(Problem(f"{path}: classes", rule, listed(labels)))

    indicators = {label: y[:, column].tolist() for column, label in enumerate(labels)}
    return labels, np.array(indicated_sets(indicators, lambda label, row: f"{path}: y[{row}, {labels.index(label)}]"))


def _are_signs(y: NDArray[Any]) -> bool:
    """True for the labels -1 and 1, which are two classes and no indices."""
    return set(y.tolist()) == {-1, 1}


def _array_problems(path: str, x: NDArray[Any], arrays: dict[str, NDArray[Any]]) -> Iterable[Problem]:
    """Reasons why the arrays are no valid data, with the row where possible."""
    if x.dtype.kind not in "fiubU":
        yield Problem(f"{path}: x", "must contain numbers, or text with NumPy's str dtype", str(x.dtype))
        return
    if x.ndim < 2 or x.size == 0:
        yield Problem(f"{path}: x", "must have shape (items, …) with at least one item", str(x.shape))
        return
    for name in ("y", "items", "splits"):
        if name in arrays and arrays[name].shape != (len(x),):
            rule = f"must have shape ({len(x)},), one entry per item of x"
            yield Problem(f"{path}: {name}", rule, str(arrays[name].shape))
            return
    y = arrays["y"]
    if y.dtype.kind not in "biuU":
        yield Problem(f"{path}: y", "must contain class indices (integers) or class names", str(y.dtype))
    elif y.dtype.kind in "iu" and (y < 0).any() and ("classes" in arrays or not _are_signs(y)):
        remedy = "remove unlabeled rows; if these numbers are class names, save y.astype(str)"
        yield Problem(f"{path}: y", "class indices must not be negative", str(y.min()), remedy)
    elif "classes" in arrays and (
        y.dtype.kind == "U" or arrays["classes"].ndim != 1 or y.max() >= len(arrays["classes"])
    ):
        rule = "must have one name for each class index in y"
        yield Problem(f"{path}: classes", rule, f"shape {arrays['classes'].shape}, and {y.max()} in y")
    if "items" in arrays:
        names, counts = np.unique(arrays["items"], return_counts=True)
        if (counts > 1).any():
            yield Problem(f"{path}: items", "every item id must be unique", f"'{names[counts > 1][0]}' more than once")
    if "splits" in arrays and (unknown := sorted(set(arrays["splits"].astype(np.str_).tolist()) - set(SPLITS))):
        yield Problem(f"{path}: splits", f"must be one of {', '.join(SPLITS)}", ", ".join(unknown))
    with np.errstate(over="ignore"):
        bad = np.zeros(len(x), dtype=bool) if x.dtype.kind == "U" else ~np.isfinite(x.astype(np.float32))
    if bad.any():
        row = int(bad.reshape(len(x), -1).any(axis=1).argmax())
        found = f"one in item '{arrays['items'][row]}'" if "items" in arrays else f"one in x[{row}]"
        yield Problem(f"{path}: x", "must not contain NaN or infinity", found)
