"""Labelled data: the rows that count, and their division among search, certificate and test.

    data = read_data("letters.csv", trained_on=["train.csv"])
    print(data.found)
    # letters.csv: 18,000 rows of 16 numbers, 26 classes in column 'label'
    # 1,021 duplicates excluded: each distinct row counts once
    # 12,431 rows excluded: a model was trained on them
    # 4,548 rows remain: 1,361 calibration, 2,291 certification, 896 test

Rows that a model was trained on give a false certificate: the model has memorised their answers, but not those of future
requests. Leave them out of the data, or name their files with `trained_on`.

The splits. Search chooses among thousands of cascades on `calibration`, the certificate tests the few best on `certification`,
and nothing is decided on `test`. A row's split depends on its content and the seed alone, so that no row changes its split when
others are added, removed or sorted. Where rows come in groups, such as the visits of a patient, it depends on the group instead.
Rows with a time are split by it (`coe.io.data.time_order`).
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.class_label import UNLABELLED
from coe.io.data.formats import read_rows
from coe.io.data.groups import RepeatedId, is_category, repeated_id, repeated_number
from coe.io.data.item_column import ModelInputs
from coe.io.data.labels import alike, folded, spelled
from coe.io.data.rounding import joined
from coe.io.data.rows import Rows
from coe.io.data.time_order import first_times_of_groups, splits_by_time, time_blocks
from coe.types import BoolArray, FloatArray, IntArray
from coe.types.notes import Note, with_code
from coe.types.pool import Column
from coe.types.tables import SPLITS, CountedOnce, Sample, describe_divided_group

SHARES = {"calibration": 0.3, "certification": 0.5, "test": 0.2}
"""Share of each split. The certificate gets most: the search picks cascades for looking good, and they have to pass again.

On 2,000 letters, 12 draws each, the certified cascade cost 34% of its reference with these shares, 36% with 20:60 or 40:40,
and 44% with 50:30.
"""


MAX_SHOWN = 6


@dataclass(frozen=True)
class DataSummary:
    """Counts of rows, classes, copies and splits in a data set; `str()` gives them in words."""

    name: str
    rows: int
    item: str
    """A description of one item."""
    classes: int
    label: str
    """The column of the labels; empty where the format has none."""
    splits: dict[str, int]
    """Number of rows that count, by split."""
    copies: int = 0
    """Rows left out because their content occurs before."""
    disputed: int = 0
    """Contents whose copies had different labels."""
    trained_on: int = 0
    """Rows left out because a model was trained on them."""
    alike: tuple[str, ...] = ()
    """Classes that differ from another one only in upper case and spaces."""
    single: tuple[str, ...] = ()
    """Classes with one row alone, as a misspelt label has."""
    unread: tuple[str, ...] = ()
    """Columns that no model reads."""
    set_aside: tuple[str, ...] = ()
    """Other columns that are no features, each with what it was taken for."""
    group: str = ""
    """The column of the groups; empty where rows are taken for independent."""
    groups: int = 0
    """Number of groups among the rows that count."""
    repeated_ids: tuple[RepeatedId, ...] = ()
    """Columns that look as if they held groups, where none are named."""
    unlabelled: int = 0
    """Rows left out because a file of Hugging Face gives them the label -1."""
    minus_one: int = 0
    """Rows of a class -1 beside a class 0, in a file that does not say whether it means unlabelled."""
    other_columns: tuple[str, ...] = ()
    """All columns that are no features, with that of the labels."""
    has_images: bool = False
    path: Path | None = field(default=None, compare=False)
    """The file or folder that was read."""
    image_paths: tuple[Path, ...] = field(default=(), compare=False, repr=False)
    """The image files that a table names."""
    notes: tuple[Note, ...] = ()
    """Warnings about files that were left out, and about features that are suddenly empty."""
    labels: tuple[str, ...] = ()
    """All labels, if rows have any number of them. The classes are then their sets."""
    time: str = ""
    """The column of times by which the rows are split; empty if they are split at random."""
    sorted_by: str = ""
    """Otherwise, a column of dates by which they are sorted."""

    @property
    def headline(self) -> str:
        """The file with its rows, items and labels, in one line."""
        column = f" in column '{self.label}'" if self.label else ""
        labels = f"{self.classes} classes{column}" if self.classes else "without labels"
        if self.labels:
            labels = f"{len(self.labels)} labels in {self.classes:,} distinct sets"
        return f"{self.name}: {self.rows:,} rows of {self.item}, {labels}"

    def warnings(self) -> list[Note]:
        """Return the lines that may point to a mistake in the data, or in how it was read."""
        lines = list(with_code("from_earlier_release", self.notes))
        if self.set_aside:
            lines.append(Note("columns_not_features", f"not features: {', '.join(self.set_aside)}"))
        if self.single:
            lines.append(Note("single_row_classes", f"classes with only one row: {_first_names(self.single)}"))

        if self.disputed:
            text = f"duplicates have conflicting labels for {self.disputed:,} of the rows"
            lines.append(Note("conflicting_labels", f"{text}: the most frequent label is used"))
        return lines

    def __str__(self) -> str:
        lines = [self.headline, *self.warnings()]
        if self.alike:
            lines.append(f"counted as different classes: {_first_names(self.alike)}")
        if self.minus_one:
            lines.append(
                f"label -1 counts as a class ({self.minus_one:,} rows); if it means unlabeled, remove these rows"
            )
        if self.unread:
            lines.append(f"columns that no model reads: {', '.join(self.unread)}")
        if self.unlabelled:
            lines.append(f"{self.unlabelled:,} rows excluded: their label is -1, which means unlabeled in this file")
        if self.trained_on:
            whom = "them or their group" if self.group else "them"
            lines.append(f"{self.trained_on:,} rows excluded: a model was trained on {whom}")
        if self.copies:
            lines.append(
                f"{self.copies:,} duplicates excluded: each distinct row counts once{' per group' if self.group else ''}"
            )
        if self.group:
            lines.append(f"{self.groups:,} groups in column '{self.group}', each in one split")
        if self.time:
            lines.append(f"split by the times in column '{self.time}': the latest rows certify")
        parts = ", ".join(f"{count:,} {name}" for name, count in self.splits.items())
        left = sum(self.splits.values())
        return "\n".join([*lines, f"{left:,} rows remain: {parts}" if left < self.rows else parts])


def _first_names(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_SHOWN} more" if len(names) > MAX_SHOWN else ""
    return f"{', '.join(names[:MAX_SHOWN])}{more}"


@dataclass(frozen=True)
class DataSet:
    """Labeled items, each assigned to a split.

    Attributes:
        x: The inputs: numbers of shape (n, *input_shape), or texts, image files or table records of shape (n, 1).
        y: The class index of each item, of shape (n,).
        items: The unique id of each item, of shape (n,).
        splits: The split of each item, of shape (n,): ``train``, ``calibration``, ``certification`` or ``test``.
        classes: The class names that `y` indexes, or None if the file does not name them.
        sample: ``"distinct"`` if duplicates count once, or ``"traffic"`` if the rows are a sample of real requests.
        found: A printable summary of what `read_data` read and excluded, or None.
        features: The names of the numeric features in `x`, in order. Empty if they have no names.
        columns: The columns of the table records in `x`. Empty for other inputs.
        groups: The group of each item, such as a patient id, of shape (n,). None if the items are independent.
        blocks: The block in time of each certification item and -1 for the others, of shape (n,). None without times.
        logged: The cells of the reference model's logged outputs, of shape (n, columns), or None.
        duplicates: The number of dropped duplicates by item id, if nobody has said whether they count.

    Examples:
        >>> data = coe.read_data("points.csv")
        >>> data.x.shape, data.classes
        ((3000, 8), ('inside', 'outside'))
    """

    x: NDArray[Any]
    y: IntArray
    items: NDArray[np.str_]
    splits: NDArray[np.str_]
    classes: tuple[str, ...] | None = None
    sample: Sample = "distinct"
    found: DataSummary | None = None
    features: tuple[str, ...] = ()
    columns: tuple[Column, ...] = ()
    groups: NDArray[np.str_] | None = None
    blocks: IntArray | None = None
    logged: NDArray[Any] | None = None
    duplicates: Mapping[str, int] | None = field(default=None, compare=False, repr=False)

    def __len__(self) -> int:
        return len(self.items)

    @property
    def is_text(self) -> bool:
        """Whether every item is a single text."""
        return self.x.dtype.kind in "UO" and not self.columns and not self.is_picture

    @property
    def is_picture(self) -> bool:
        """Whether every item is an image file."""
        return not self.columns and self.x.size > 0 and isinstance(self.x.flat[0], bytes)

    def rows(self, which: BoolArray | IntArray) -> DataSet:
        """Select items.

        Args:
            which: A boolean mask, or an array of positions.

        Returns:
            A data set with the selected items.
        """
        groups = None if self.groups is None else self.groups[which]
        return replace(
            self,
            x=self.x[which],
            y=self.y[which],
            items=self.items[which],
            splits=self.splits[which],
            groups=groups,
            blocks=None if self.blocks is None else self.blocks[which],
            logged=None if self.logged is None else self.logged[which],
        )

    def split(self, name: str) -> DataSet:
        """Select the items of one split.

        Args:
            name: The name of the split, such as ``"calibration"``.

        Returns:
            A data set with the items of that split.

        Raises:
            InvalidInput: If the split is empty.
        """
        mask = self.splits == name
        if not mask.any():
            there = ", ".join(sorted(set(self.splits.tolist()))) or "none"
            raise InvalidInput(Problem("data", f"the split '{name}' has no items", remedy=f"available splits: {there}"))
        return self.rows(mask)

    def distinct(self) -> DataSet:
        """Remove duplicates, following the rules of `CountedOnce`.

        Returns:
            A data set with each distinct input once. A ``"traffic"`` sample is returned unchanged.
        """
        if self.sample == "traffic":
            return self
        once = _counted_once(content_hashes(self.x), self)
        return replace(self.rows(once.rows), y=once.labels, splits=once.splits)

    def in_classes(self, classes: tuple[str, ...]) -> DataSet:
        """Re-encode the labels as indices into a list of classes.

        Labels are matched by name. The labels 0, 1, … may also stand for positions in `classes`.

        Args:
            classes: The class names, in the desired order.

        Returns:
            A data set whose `y` indexes `classes`.

        Raises:
            InvalidInput: If a label matches no class.
        """
        if self.classes == classes:
            return self
        names, known = self.classes, {spelled(name): number for number, name in enumerate(classes)}
        if names is None or (not set(names) <= set(known) and all(name.isdecimal() for name in names)):
            number = np.arange(int(self.y.max()) + 1) if names is None else np.array([int(name) for name in names])
            if number.max() >= len(classes):
                rule = f"labels must be in 0..{len(classes) - 1}: the pool has {len(classes)} classes"
                raise InvalidInput(Problem("data: labels", rule, str(number.max())))
        else:
            unknown = [name for name in names if name not in known]
            if unknown:
                rule = f"must be among the pool's classes: {', '.join(classes[:8])}{'…' if len(classes) > 8 else ''}"
                raise InvalidInput(Problem("data: labels", rule, ", ".join(f"'{name}'" for name in unknown[:8])))
            number = np.array([known[name] for name in names])
        return replace(self, y=number[self.y], classes=classes)


def read_data(
    path: str | Path,
    *,
    label: str | None = None,
    sample: Sample | None = None,
    trained_on: Sequence[str | Path] = (),
    seed: int = 0,
    read_by: Sequence[Sequence[str]] = (),
    as_files: bool = False,
    group: str | None = None,
    needs_labels: bool = True,
    inputs: ModelInputs | None = None,
    time: str | None = None,
) -> DataSet:
    """Read labeled data from a file or folder, and assign each row to a split.

    Args:
        path: A CSV, Parquet, JSON, Excel or NPZ (`x`, `y`) file, a folder with the parts of a table, or a folder with
            one subfolder of images per class.
        label: The label column. Needed only if it cannot be inferred.
        sample: With ``"distinct"``, duplicate rows count once. Use ``"traffic"`` for a sample of real requests:
            duplicates then count, and each is assigned to a split independently. By default they count once, and
            `coe.certify` raises an error if they could change its verdict.
        trained_on: Files with rows that a model was trained on. These rows are excluded from the data, because they
            would invalidate the certificate.
        seed: The seed for the splits. It is not used if the file has a `split` column or a `splits` array.
        read_by: For each model, the columns that it was trained on, if these are known for all models. Other columns,
            such as customer ids, are excluded.
        as_files: Whether to keep images as files, which each model decodes. Otherwise, images of equal size become
            arrays of shape (3, height, width) with values in 0..1.
        group: The column or array that identifies related rows, such as `patient_id`. Each group is assigned to a
            single split, and certificates then apply to new groups. Groups that occur in `trained_on` are excluded.
        needs_labels: If False, labels may be missing, and unlabeled rows have -1 in `y`.
        inputs: Further information about the models' inputs, such as the name of the text column.
        time: The column of each row's date or time. The latest rows then certify, in consecutive blocks.

    Returns:
        A `DataSet`. Print its `found` attribute for a summary.

    Raises:
        InvalidInput: If the data is invalid. The message names the file, row and column.
        Unavailable: If the format needs a package that is not installed.

    Examples:
        >>> print(coe.read_data("points.csv").found)
        points.csv: 3,000 rows of 8 numbers, 2 classes in column 'label'
        873 calibration, 1,469 certification, 658 test
    """
    is_sample_stated = sample is not None
    sample = sample or "distinct"

    path = Path(path)
    rows = read_rows(
        path,
        label,
        read_by=read_by,
        as_files=as_files,
        group=group,
        needs_labels=needs_labels,
        inputs=inputs,
        time=time,
    )
    content = content_hashes(rows.x)
    given = rows.splits is not None
    splits = rows.splits if rows.splits is not None else np.full(len(content), "test")
    items = np.arange(1, len(content) + 1).astype(np.str_) if rows.items is None else rows.items
    data = DataSet(
        rows.x,
        rows.y,
        items,
        splits,
        rows.classes,
        sample,
        features=rows.features,
        columns=rows.columns,
        groups=rows.groups,
        logged=rows.logged,
    )
    training = [read_rows(Path(other), label, like=rows, group=group, inputs=inputs) for other in trained_on]
    is_labelled = rows.y != UNLABELLED
    counts = is_labelled | (not needs_labels)
    known = counts & (_known(rows.x, content, training, sample) | _in_known_group(rows, training))
    kept = np.flatnonzero(counts & ~known)
    data = data.rows(kept)
    if data.groups is not None and (divided := describe_divided_group(data.groups, data.splits)):
        remedy = "remove the splits from the file, and they are drawn by group"
        raise InvalidInput(Problem(f"{path}: {rows.group}", "each group must be in a single split", divided, remedy))
    copies = disputed = 0
    if sample == "distinct":
        once = _counted_once(content[kept], data)
        copies, disputed = len(kept) - len(once.rows), once.disputed
        if copies and not is_sample_stated:
            data = replace(data, duplicates=count_duplicates(content[kept], data.items, once.rows))
        data, kept = replace(data.rows(once.rows), y=once.labels, splits=once.splits), kept[once.rows]
    if not len(data):
        remedy = f"hold out {'whole groups' if group else 'labeled rows'} from training"
        raise InvalidInput(Problem(str(path), "has no held-out rows: a model was trained on every row", remedy=remedy))
    if rows.times is not None:
        times = first_times_of_groups(rows.times[kept], data.groups)
        splits = data.splits if given else splits_by_time(times)
        data = replace(data, splits=splits, blocks=time_blocks(times, splits, f"{path}: {time}"))
    elif not given:
        data = replace(data, splits=drawn_splits(content[kept], seed, groups=data.groups))
    by_class = dict(zip(rows.classes or (), np.bincount(rows.y[is_labelled]).tolist(), strict=False))
    found = DataSummary(
        name=path.name,
        rows=len(rows.x),
        item=_described(rows),
        classes=len(rows.classes) if rows.classes else int(rows.y.max()) + 1,
        label=rows.label,
        splits={name: int(count) for name in SPLITS if (count := (data.splits == name).sum())},
        copies=copies,
        disputed=disputed,
        trained_on=int(known.sum()),
        alike=alike(rows.classes or ()),
        unread=rows.unread,
        single=tuple(name for name, count in by_class.items() if count == 1 and not rows.labels),
        set_aside=tuple(f"{name or '(no name)'} ({role})" for name, role in rows.set_aside.items()),
        group=rows.group,
        groups=0 if data.groups is None else len(np.unique(data.groups)),
        repeated_ids=() if group else _repeated_ids(rows, kept, data),
        unlabelled=int((~counts).sum()),
        minus_one=by_class.get("-1", 0) if "0" in by_class and "-2" not in by_class else 0,
        other_columns=rows.other_columns,
        has_images=rows.has_images,
        path=path,
        image_paths=rows.image_paths,
        notes=rows.notes,
        labels=rows.labels,
        time=time or "",
        sorted_by="" if given or rows.sorted_by == rows.group else rows.sorted_by,
    )
    return replace(data, found=found)


def _repeated_ids(rows: Rows, kept: IntArray, data: DataSet) -> tuple[RepeatedId, ...]:
    """Return the columns that look as if they held groups, among the `kept` rows that make up `data`."""
    features = {*rows.features, *(column.name for column in rows.columns)}
    possible = {
        name: cells for name, cells in rows.possible_ids.items() if not is_category(name, is_feature=name in features)
    }

    found = [repeated_id(name, cells, kept, np.maximum(data.y, 0)) for name, cells in possible.items()]
    if not any(found) and len(rows.features) > 1:
        found = [repeated_number(name, cells, kept, data.x) for name, cells in possible.items() if name in rows.unread]
    return tuple(filter(None, found))


def positions_of(items: NDArray[np.str_], data: DataSet) -> IntArray:
    """Return the position of each of these ids in a data set that has all of them."""
    order = np.argsort(data.items)
    return order[np.searchsorted(data.items, items, sorter=order)]


def count_duplicates(content: NDArray[np.str_], items: NDArray[np.str_], kept: IntArray) -> dict[str, int]:
    """Return the number of dropped rows that repeat each kept one, by its item id. Those without any are left out."""
    dropped = Counter(np.delete(content, kept).tolist())
    item_of = dict(zip(content[kept].tolist(), items[kept].tolist(), strict=True))
    return {item_of[key]: count for key, count in dropped.items() if key in item_of}


def _counted_once(content: NDArray[np.str_], data: DataSet) -> CountedOnce:
    """Each distinct content once. A copy without a label takes that of another copy."""
    y = data.y
    if (y == UNLABELLED).any():
        place = np.unique(content, return_inverse=True)[1]
        known = np.full(len(y), UNLABELLED)
        np.maximum.at(known, place, y)
        y = np.where(y == UNLABELLED, known[place], y)
    once = CountedOnce.of(content, y - UNLABELLED, data.splits, data.groups)
    return replace(once, labels=once.labels + UNLABELLED)


def drawn_splits(
    content: NDArray[np.str_], seed: int, shares: dict[str, float] = SHARES, *, groups: NDArray[np.str_] | None = None
) -> NDArray[np.str_]:
    """(items,) split names, drawn by content and seed alone; copies of one content are drawn one by one.

    With `groups` (items,) they are drawn by group and seed alone.
    """
    edges = np.cumsum(list(shares.values()))[:-1]
    draws = uniform_draws(content, seed, groups=groups)
    result: NDArray[np.str_] = np.array(list(shares))[np.searchsorted(edges, draws, side="right")]
    return result


def uniform_draws(content: NDArray[np.str_], seed: int, *, groups: NDArray[np.str_] | None = None) -> FloatArray:
    """Return the numbers between 0 and 1 from which `drawn_splits` chooses."""
    if groups is not None:
        ids, place = np.unique(groups, return_inverse=True)
        return uniform_draws(ids, seed)[place]

    keys = zip(content.tolist(), _copy_numbers(content).tolist(), strict=True)
    draws = [hashlib.blake2b(f"{seed} {key} {copy}".encode(), digest_size=8).digest() for key, copy in keys]
    return np.frombuffer(b"".join(draws), dtype=np.uint64) / 2.0**64


def content_hashes(x: ArrayLike) -> NDArray[np.str_]:
    """(items,): a hash of each item in the form that members get, so that copies are found whatever their ids and types.

    Texts that differ only in upper case, spaces or Unicode's forms of one letter are copies, too: they are no new evidence.
    Records are copies where all cells are equal. Numbers of which float32 would keep too little count in full.
    """
    items = np.asarray(x)
    if items.dtype.kind in "fiub":
        flat = items.reshape(len(items), -1)
        rows = flat.astype(np.float32) + np.float32(0)  # -0 is 0
        contents = [row.tobytes() for row in rows]
        if in_full := list(joined(flat)):
            contents = [row + more.tobytes() for row, more in zip(contents, flat[:, in_full], strict=True)]
    else:
        contents = [
            b"\0".join(cell if isinstance(cell, bytes) else folded(cell).encode() for cell in row)
            for row in items.reshape(len(items), -1).tolist()
        ]
    return np.array([hashlib.blake2b(content, digest_size=8).hexdigest() for content in contents], dtype=np.str_)


def _known(x: NDArray[Any], content: NDArray[np.str_], trained_on: Sequence[Rows], sample: Sample) -> BoolArray:
    """(items,): True for rows that a model was trained on.

    In a sample of traffic a new request may equal an old one, so there each training row removes only one row of its content.
    """
    trained = [content_hashes(rows.x) for rows in trained_on]
    if not trained:
        return np.zeros(len(content), dtype=bool)

    # The hash of a large integer depends on the other rows, so all rows must be hashed together.
    arrays = [x, *(rows.x for rows in trained_on)]
    if x.dtype.kind in "iu" and x.dtype.itemsize >= 4 and all(array.shape[1:] == x.shape[1:] for array in arrays):
        is_exact = all(array.dtype.kind in "iu" for array in arrays)
        together = np.concatenate(arrays, dtype=np.int64 if is_exact else np.float32, casting="unsafe")
        content, *trained = np.split(content_hashes(together), np.cumsum([len(array) for array in arrays[:-1]]))

    if sample == "distinct":
        return np.isin(content, np.concatenate(trained))
    result = np.zeros(len(content), dtype=bool)
    copy = _copy_numbers(content)
    for one in trained:  # several models may have been trained on the same rows
        names, counts = np.unique(one, return_counts=True)
        at = np.minimum(np.searchsorted(names, content), len(names) - 1)
        result |= (names[at] == content) & (copy < counts[at])
    return result


def _in_known_group(rows: Rows, trained_on: Sequence[Rows]) -> BoolArray:
    """(items,): True for rows of a group that a model was trained on."""
    trained = [other.groups for other in trained_on if other.groups is not None]
    if rows.groups is None or not trained:
        return np.zeros(len(rows.x), dtype=bool)
    return np.isin(rows.groups, np.concatenate(trained))


def _copy_numbers(content: NDArray[np.str_]) -> IntArray:
    """(items,): number of earlier rows with the same content."""
    order = np.argsort(content, kind="stable")
    new = np.append(True, content[order][1:] != content[order][:-1])
    start = np.maximum.accumulate(np.where(new, np.arange(len(content)), 0))
    result = np.empty(len(content), dtype=np.int64)
    result[order] = np.arange(len(content)) - start
    return result


def _described(rows: Rows) -> str:
    """The shape of one item, in words."""
    if rows.columns:
        return f"{len(rows.columns)} columns" if len(rows.columns) > 1 else "one column"
    if rows.x.dtype.kind in "UO":
        return "one image" if isinstance(rows.x.flat[0], bytes) else "one text"
    shape = rows.x.shape[1:]
    return f"{shape[0]} numbers" if len(shape) == 1 else f"{' x '.join(map(str, shape))} numbers"
