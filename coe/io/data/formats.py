"""The rows of a data file or folder: which column holds the labels, and which the features.

`read_rows` gives them as the file has them. Tables are read by `coe.io.data.table_files`, and `coe.io.data.dataset`
decides which rows count, and in which split.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.arrays import read_arrays
from coe.io.data.cells import (
    classes_of,
    features_of,
    holds_texts,
    numbers_of,
    some_classes_of,
    stacked,
    stacked_integers,
    with_gaps,
)
from coe.io.data.class_label import with_names, with_unlabelled
from coe.io.data.empty_columns import empty_column_warnings
from coe.io.data.groups import names_entity
from coe.io.data.image_folders import format_warnings
from coe.io.data.image_rows import column_images, column_paths, folder_rows
from coe.io.data.item_column import ModelInputs, item_column
from coe.io.data.label_column import CERTAIN, few, label_column, likeliest, no_such_column
from coe.io.data.label_lists import with_label_sets
from coe.io.data.labels import spelled
from coe.io.data.one_hot import with_one_label
from coe.io.data.records import column_name, records
from coe.io.data.rows import Rows, groups_of
from coe.io.data.table import Cells, Table, cell_place
from coe.io.data.table_files import is_table, read_table
from coe.io.data.table_formats import FORMATS, ending_of
from coe.io.data.time_order import holds_dates, row_times, sorted_time_column
from coe.io.storage.files import read_text
from coe.types import FloatArray
from coe.types.pool import Column
from coe.types.tables import SPLITS

PANDAS_INDEX = ("", "unnamed: 0", "__index_level_0__")
"""pandas' names for the index that it saves with a table."""
ITEM_IDS = ("item", "item_id", "id", "index", *PANDAS_INDEX)
"""Columns that may number the rows. The first one in a file is no feature, and an index of pandas never is."""
_PHRASE = re.compile(r"[^\W\d_]{2,},? +[^\W\d_]{2,}")


def read_rows(
    path: Path,
    label: str | None = None,
    like: Rows | None = None,
    read_by: Sequence[Sequence[str]] = (),
    *,
    as_files: bool = False,
    group: str | None = None,
    needs_labels: bool = True,
    inputs: ModelInputs | None = None,
    time: str | None = None,
) -> Rows:
    """The rows of a file or folder of any known format. `label` names the column of the labels.

    read_by: the columns that each model was trained on, where all models know them; others are left out.
    as_files: pictures stay files, even if all have one size.
    group: the column of the groups, or their array in an NPZ file. It is a feature only where `read_by` has it.
    needs_labels: if False, rows without a label get `UNLABELLED`, and only a column with a plain name is taken for the labels.
    inputs: what else is known about the models' inputs.
    time: the column of the rows' times. It is a feature only if a model may read it.

    With `like`, only the features of those rows are read, in their order, and labels may be missing.
    Raises `InvalidInput` that names file, row and column, and `Unavailable` where a format needs a package that is missing.
    """
    group = None if group is None else spelled(group)
    inputs = inputs or ModelInputs()
    as_files = as_files or (like is not None and like.x.dtype.kind == "O")
    time = None if time is None else spelled(time)
    if time is not None and path.exists() and not is_table(path):
        remedy = "use a table, such as a CSV file, or remove `time`"
        raise InvalidInput(Problem(str(path), f"is not a table, so it has no time column '{time}'", remedy=remedy))
    if inputs.logged and like is None and path.exists() and not is_table(path):
        remedy = "use a table, such as a CSV file, or remove `answers`"
        raise InvalidInput(Problem(str(path), "is not a table, so it has no column of answers", remedy=remedy))

    if is_table(path):
        table = read_table(path)
        table.check_columns([group])
        groups = groups_of(path, table.columns, group, partial(cell_place, table.place), is_training=like is not None)
        if like is None:
            label = None if label is None else spelled(label)
            times = _times(path, table, time)
            readable = table if read_by or inputs.may_read_time else _without_dates(table, time)
            readable, logged = _split_off_log(path, readable, inputs.logged)
            rows = rows_from_columns(
                path, readable, label, read_by, group, inputs, as_files=as_files, needs_labels=needs_labels
            )
            rows = _with_class_names(path, table, rows, needs_labels)
            notes = [*table.notes, *empty_column_warnings(table, rows.features)]
            if rows.has_images:
                rows = replace(rows, image_paths=column_paths(path, table, rows.features[0], inputs.folder))
                notes += format_warnings(file.name for file in rows.image_paths)
            rows = replace(
                rows,
                notes=tuple(notes),
                other_columns=tuple(name for name in table.columns if name not in rows.features),
                times=times,
                logged=logged,
                sorted_by="" if time else sorted_time_column(table.columns),
            )
        else:
            rows = _from_columns_like(path, table, like, inputs)
        rows = replace(rows, groups=groups)
    elif path.is_dir():
        if group is not None:
            remedy = "list the images in a table, with columns for their paths, labels and groups"
            raise InvalidInput(Problem(str(path), f"is a folder, so it has no group column '{group}'", remedy=remedy))
        rows = folder_rows(path, as_files, needs_labels)
    elif (ending := ending_of(path)) == "npz":
        return read_arrays(
            path,
            like is None,
            group,
            needs_labels,
            has_sets=inputs.labels is not None,
            keeps_integers=inputs.keeps_integers,
        )
    else:
        read_text(path) if not path.exists() else None  # raises the error for a missing file
        known = ", ".join(f".{name}" for name in (*FORMATS, "npz"))
        remedy = f"supported: {known}, a folder with the parts of a table, or a folder with one subfolder of images per class"
        raise InvalidInput(Problem(str(path), "is not in a supported data format", f"'.{ending}'", remedy))
    if like is not None and like.x.dtype.kind == "f" and rows.has_images and rows.x.dtype.kind == "O":
        rule = "must contain images of the same size as those in the data, and few enough to compare pixel by pixel"
        raise InvalidInput(Problem(str(path), rule, remedy="or remove them from the data yourself"))
    return rows


def _times(path: Path, table: Table, column: str | None) -> FloatArray | None:
    if column is None:
        return None
    if column not in table.columns:
        raise InvalidInput(no_such_column(path, table.columns, column, "times"))

    table.check_columns([column])
    return row_times(table.columns[column], partial(cell_place, table.place, column))


def _without_dates(table: Table, column: str | None) -> Table:
    """Remove a time column of dates, which models without column names cannot read. They may read numbers."""
    if column is None or not holds_dates(table.columns[column]):
        return table
    return replace(table, columns={name: cells for name, cells in table.columns.items() if name != column})


def _split_off_log(path: Path, table: Table, names: Sequence[str]) -> tuple[Table, NDArray[Any] | None]:
    """Return a table without the columns of logged outputs, and their cells."""
    if not names:
        return table, None
    for name in names:
        if name not in table.columns:
            raise InvalidInput(no_such_column(path, table.columns, name, "logged answers"))
    if table.columns.keys() <= set(names):
        raise InvalidInput(Problem(str(path), "needs the inputs beside the logged answers", few(table.columns)))
    table.check_columns(names)

    cells = np.stack([np.fromiter(table.columns[name], dtype=object) for name in names], axis=1)
    return replace(table, columns={name: own for name, own in table.columns.items() if name not in names}), cells


def proposed_label(path: Path) -> str:
    """The column of a table that most likely holds the labels, even where others may."""
    table = read_table(path)
    columns = with_one_label(table.columns, None, partial(cell_place, table.place))
    try:
        return label_column(path, columns, [name for name in columns if holds_texts(columns[name])], ITEM_IDS)
    except InvalidInput:
        return likeliest(columns)


def _with_class_names(path: Path, table: Table, rows: Rows, needs_labels: bool) -> Rows:
    """The rows with what a `ClassLabel` says about their labels; see `coe.io.data.class_label`."""
    if rows.labels or not rows.classes or not (names := table.class_names.get(rows.label)):
        return rows
    y, classes = with_unlabelled(
        rows.y, rows.classes, names, partial(cell_place, table.place, rows.label), needs_labels
    )
    if rows.has_images or path.is_dir() or ending_of(path) != "parquet":
        y, classes = with_names(y, classes, names)
    return replace(rows, y=y, classes=classes)


def _from_columns_like(path: Path, table: Table, like: Rows, inputs: ModelInputs) -> Rows:
    """The features of `like`; a row that its columns cannot hold is equal to none of its rows."""
    columns = table.columns
    lacking = [name for name in like.features if name not in columns]
    if lacking or not like.features:
        rule = (
            f"must have the same columns as the data, but is missing {', '.join(lacking)}"
            if lacking
            else "must have the same format as the data"
        )
        raise InvalidInput(Problem(str(path), rule, f"the columns {few(columns)}"))
    table.check_columns(like.features)
    own = {name: columns[name] for name in like.features}
    x: NDArray[Any]
    if like.has_images:
        x = column_images(path, table, like.features[0], inputs.folder, as_files=like.x.dtype.kind == "O")
    elif like.columns:
        x = records(like.columns, own)
    elif like.x.dtype.kind == "O":
        x = np.array([str(cell) for cell in own[like.features[0]]], dtype=object)[:, None]
    elif like.x.dtype.kind == "i" and (integers := stacked_integers(own.values())) is not None:
        x = integers
    else:
        arrays = [numbers_of(cells) for cells in own.values()]
        x = stacked([with_gaps(c) if a is None else a for a, c in zip(arrays, own.values(), strict=True)])
    return Rows(x, np.zeros(len(x), dtype=np.int64), None, features=like.features, has_images=like.has_images)


def rows_from_columns(
    path: Path,
    table: Table,
    label: str | None,
    read_by: Sequence[Sequence[str]],
    group: str | None,
    inputs: ModelInputs,
    *,
    as_files: bool,
    needs_labels: bool,
) -> Rows:
    """Labels, ids, splits and features, each from its columns."""
    columns, place = table.columns, table.place
    for name in [name for name in (*inputs.text, inputs.image) if name and name not in columns]:
        raise InvalidInput(no_such_column(path, columns, name, "images" if name == inputs.image else "texts"))
    wanted = {name for names in read_by for name in names}
    labels: tuple[str, ...] = ()
    if inputs.labels is not None:
        ignored = {*ITEM_IDS, "split", *(name.lower() for name in (*wanted, group or "") if name not in inputs.text)}
        columns, label, labels = with_label_sets(table, label, inputs.labels, ignored)
    elif needs_labels or label:
        columns = with_one_label(columns, label, partial(cell_place, place))
    alike = {column_name(name) for name in wanted - columns.keys()}
    read = [name for name in columns if (name in wanted or column_name(name) in alike) and name != label]
    named = {name.strip().lower(): name for name in columns if name not in read and name != group}
    if label is not None and label == group:
        remedy = "use a column of ids, such as patient ids"
        raise InvalidInput(
            Problem(str(path), "cannot use the label column as the group column", f"'{group}' for both", remedy)
        )
    if label is None and not needs_labels:
        label = next((named[name] for name in CERTAIN if name in named), None)
    elif label is None and read and len(rest := columns.keys() - {*read, group}) == 1:
        (label,) = rest
    elif label is None:
        texts = [name for name in named.values() if holds_texts(columns[name])]
        label = label_column(path, {name: columns[name] for name in named.values()}, texts, ITEM_IDS)
    elif label not in columns:
        raise InvalidInput(no_such_column(path, columns, label))
    table.check_columns([label] if needs_labels else [])
    cells = [None] * len(next(iter(columns.values()))) if label is None else columns[label]
    if inputs.labels is not None and label is not None and not labels:  # no row has a label
        cells = [None] * len(cells)
    y, classes = (classes_of if needs_labels else some_classes_of)(cells, partial(cell_place, place, label or ""))
    ids = next((named[name] for name in ITEM_IDS if name in named and named[name] != label), None)
    split = named.get("split")
    table.check_columns([split])
    unknown = next((row for row, name in enumerate(columns[split]) if name not in SPLITS), None) if split else None
    if split and unknown is not None:
        rule, remedy = (
            f"must be one of {', '.join(SPLITS)}",
            "or remove the column, and the splits are drawn automatically",
        )
        raise InvalidInput(Problem(cell_place(place, split, unknown), rule, f"'{columns[split][unknown]}'", remedy))
    index = [named[name] for name in PANDAS_INDEX if name in named]
    roles = {ids: "row ids", split: "splits"}
    roles.update(dict.fromkeys(index, "row index"))
    beside = tuple(name for name in columns if name not in (label, *roles))
    own = tuple(name for name in beside if name != group or name in read)
    if ids is not None and not read and _is_content(columns[ids], [columns[name] for name in own]):
        if own:
            rule = (
                f"has text in the column '{ids}', whose name marks it as row ids; without it, most rows are identical"
            )
            remedy = "rename the column if the models read it, or else remove it"
            raise InvalidInput(Problem(str(path), rule, f"{columns[ids][0]!r:.80}", remedy))
        del roles[ids]
        own, ids = (ids,), None
    features = tuple(name for name in read if name != label) or own
    if not features:
        raise InvalidInput(
            Problem(str(path), "needs at least one column besides the labels", f"the columns {few(columns)}")
        )
    item, has_images = item_column(path, {name: columns[name] for name in features}, inputs)
    features = features if item is None else (item,)
    table.check_columns(features)
    items = None if ids is None else np.array([str(cell) for cell in columns[ids]], dtype=np.str_)
    # by all columns, so that naming the groups does not change the form of requests
    is_plain = all(list(map(column_name, names)) == list(map(column_name, beside)) for names in read_by)
    is_plain = is_plain and not inputs.by_name
    typed: tuple[Column, ...] = ()
    if has_images:
        x = column_images(path, table, features[0], inputs.folder, as_files=as_files)
    elif (
        inputs.keeps_integers
        and is_plain
        and (integers := stacked_integers(map(columns.__getitem__, features))) is not None
    ):
        x = integers
    else:
        chosen = {name: columns[name] for name in features}
        x, typed = features_of(path, chosen, place, is_csv=table.is_csv, is_plain=is_plain)
    return Rows(
        x=x,
        y=y,
        classes=classes,
        items=items if items is not None and len(np.unique(items)) == len(items) else None,
        splits=None if split is None else np.array([str(cell) for cell in columns[split]], dtype=np.str_),
        label=label or "",
        features=features,
        columns=typed,
        unread=tuple(name for name in own if name not in features),
        set_aside={name: role for name, role in roles.items() if name is not None and name != label},
        group=group or "",
        other_columns=tuple(name for name in table.columns if name not in features),
        has_images=has_images,
        labels=labels,
        possible_ids={
            name: columns[name]
            for name in (*own, *([ids] if ids and ids.lower() not in ("index", *PANDAS_INDEX) else []))
            if name not in features or (not read and names_entity(name))  # nobody knows whether the models use it
        },
    )


def _is_content(ids: Cells, others: Sequence[Cells]) -> bool:
    """True for a column that is named like row ids, but holds the texts by which rows differ, such as `item` in a shop's data."""
    if 2 * sum(isinstance(cell, str) and _PHRASE.search(cell) is not None for cell in ids) <= len(ids):
        return False
    return 2 * len({str(row) for row in zip(*others, strict=True)}) < len(set(map(str, ids)))
