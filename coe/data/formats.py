"""Files of labelled rows in common formats: CSV, Parquet, JSON Lines, NPZ, and folders of pictures.

`read_rows` gives features and labels as the file has them. `coe.data.dataset` decides which rows count, and in which split.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from coe.data.class_label import UNLABELLED, class_label_names, with_unlabelled
from coe.data.csv_files import read_csv
from coe.data.groups import group_ids, names_entity
from coe.data.images import files_by_class, image_files, read_files, read_pixels
from coe.data.label_column import CERTAIN, few, label_column, no_such_column
from coe.data.labels import one_each, spelled
from coe.data.one_hot import as_indices, with_one_label
from coe.data.records import PLACEHOLDERS, NoCell, column_name, column_of, records
from coe.data.rounding import joined, refuse_joined
from coe.errors import InvalidInput, Problem, Unavailable
from coe.storage.files import read_npz, read_text
from coe.types import IntArray
from coe.types.pool import Column
from coe.types.tables import SPLITS

PANDAS_INDEX = ("", "unnamed: 0", "__index_level_0__")
"""pandas' names for the index that it saves with a table."""
ITEM_IDS = ("item", "item_id", "id", "index", *PANDAS_INDEX)
"""Columns that may number the rows. The first one in a file is no feature, and an index of pandas never is."""
LONGEST_TEXT = 1_000_000
"""Models get texts in batches, in which each takes as much memory as the longest."""
CSV = ("csv", "tsv")
ARRAYS = ("x", "y", "items", "splits", "classes")
FEW = 0.02
"""Share of a column's cells below which those that are no numbers are taken for mistakes."""
MAX_CELLS_PER_KEY = 50
"""JSON lines with fewer of their table's keys than one in so many are no table."""
FEWEST_CODES = 5
"""Cells such as V27 from which a column of nearly all numbers holds codes, and no mistakes."""
_CODE = re.compile(r"[A-Z]+-?\d[\w.]*|\d+[A-Z]+")
WHOLE = re.compile(r"-?(0|[1-9]\d*)(\.0*)?")
"""A whole number as text, 3 or 3.0."""
_PHRASE = re.compile(r"[^\W\d_]{2,},? +[^\W\d_]{2,}")
_DECIMAL_COMMA = re.compile(r"[-+]?\d+(,\d+)?([eE][-+]?\d+)?")
_THOUSANDS = re.compile(r"[-+]?\d{1,3}(,\d{3})+")

Cells = Sequence[Any] | NDArray[Any]
C = TypeVar("C")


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


def is_table(path: Path) -> bool:
    """True for a file with named columns, by its ending."""
    return _ending(path) in TABLES


def _ending(path: Path) -> str:
    return path.name.lower().removesuffix(".gz").rpartition(".")[2]


def read_rows(
    path: Path,
    label: str | None = None,
    like: Rows | None = None,
    read_by: Sequence[Sequence[str]] = (),
    *,
    as_files: bool = False,
    group: str | None = None,
    needs_labels: bool = True,
) -> Rows:
    """The rows of a file or folder of any known format. `label` names the column of the labels.

    read_by: the columns that each model was trained on, where all models know them; others are left out.
    as_files: pictures stay files, even if all have one size.
    group: the column of the groups, or their array in an NPZ file. It is a feature only where `read_by` has it.
    needs_labels: if False, rows without a label get `UNLABELLED`, and only a column with a plain name is taken for the labels.

    With `like`, only the features of those rows are read, in their order, and labels may be missing.
    Raises `InvalidInput` that names file, row and column, and `Unavailable` where a format needs a package that is missing.
    """
    group = None if group is None else spelled(group)
    if path.is_dir():
        if group is not None:
            remedy = "save the images as the array x of an NPZ file, beside y and an array of their groups"
            raise InvalidInput(Problem(str(path), f"is a folder, and has no column '{group}' of groups", remedy=remedy))
        rows = _pictures(path, as_files or (like is not None and like.x.dtype.kind == "O"), needs_labels)
        if like is not None and like.x.dtype.kind == "f" and rows.x.dtype.kind == "O":
            rule = "must hold pictures of one size, as the data do, and not too many to compare their pixels"
            raise InvalidInput(Problem(str(path), rule, remedy="or take them out of the data yourself"))
        return rows
    ending = _ending(path)
    if ending == "npz":
        return _arrays(path, like is None, group, needs_labels)
    if ending not in TABLES:
        read_text(path) if not path.exists() else None  # raises the error for a missing file
        known = ", ".join(f".{name}" for name in (*TABLES, "npz"))
        remedy = f"known are {known}, and a folder with a folder of pictures for each class"
        raise InvalidInput(Problem(str(path), "is in no format that is read as data", f"'.{ending}'", remedy))
    columns, place = TABLES[ending](path)
    columns = plainly_named(columns)
    groups = _groups(path, columns, group, partial(_cell, place), is_training=like is not None)
    if like is not None:
        return replace(_from_columns_like(path, columns, like), groups=groups)
    label = None if label is None else spelled(label)
    rows = _from_columns(path, columns, place, label, read_by, group, is_csv=ending in CSV, needs_labels=needs_labels)
    if ending == "parquet" and rows.classes and (names := class_label_names(path).get(rows.label)):
        y, classes = with_unlabelled(rows.y, rows.classes, names, partial(_cell, place, rows.label), needs_labels)
        rows = replace(rows, y=y, classes=classes)
    return replace(rows, groups=groups)


def _groups(
    path: Path, columns: Mapping[str, Cells], group: str | None, cell: Callable[[str, int], str], *, is_training: bool
) -> NDArray[np.str_] | None:
    """(n,) the ids in the column `group`; None where none is named."""
    if group is None:
        return None
    if group not in columns and is_training:
        rule = f"needs the column '{group}', so that groups that a model was trained on are left out"
        remedy = "add it; or, if no group is in both files, take this one out of `trained_on`"
        raise InvalidInput(Problem(str(path), rule, few(columns), remedy))
    if group not in columns:
        raise InvalidInput(no_such_column(path, columns, group, "groups"))
    return group_ids(columns[group], partial(cell, group))


def plainly_named(columns: dict[str, C]) -> dict[str, C]:
    """The same columns under names in one spelling: the first may begin with the byte-order mark of an earlier file."""
    plain = {spelled(name): cells for name, cells in columns.items()}
    return plain if len(plain) == len(columns) else columns


# --- Tables -----------------------------------------------------------------------------------------------------------

Place = Callable[[int], str]
"""A function from the number of a row to its place in the file, for messages."""


def _csv(path: Path) -> tuple[dict[str, Cells], Place]:
    header, rows, lines = read_csv(path)
    columns: dict[str, Cells] = dict(zip(header, zip(*rows, strict=True), strict=True))

    def place(row: int) -> str:
        return f"{path}:{lines[row]}"

    return _with_decimal_points(columns, place), place


def _with_decimal_points(columns: dict[str, Cells], place: Place) -> dict[str, Cells]:
    """The same columns, with points in the numbers of a file with decimal commas, as spreadsheets of many countries save them.

    Where every comma may also be one between thousands, nothing is changed, and the numbers are refused later. Raises
    `InvalidInput` for other numbers with a point, which may stand between thousands.
    """
    with_commas = [name for name, cells in columns.items() if _has_commas(cells)]
    if all(_THOUSANDS.fullmatch(cell) for name in with_commas for cell in columns[name] if "," in cell):
        return columns
    for name, cells in columns.items():
        row = next((row for row, cell in enumerate(cells) if "." in cell), None)
        if row is not None and _numbers(cells) is not None:
            rule = f"numbers have no points where others have decimal commas, as those in {with_commas[0]}"
            remedy = "save them without separators between thousands"
            raise InvalidInput(Problem(_cell(place, name, row), rule, f"'{cells[row]}'", remedy))
    return columns | {name: [cell.replace(",", ".") for cell in columns[name]] for name in with_commas}


def _has_commas(cells: Cells) -> bool:
    """True for numbers with a comma in some of them, and perhaps gaps."""
    if not isinstance(cells[0], str) or not (cells[0] in PLACEHOLDERS or _DECIMAL_COMMA.fullmatch(cells[0])):
        return False
    found = {str(cell) for cell in cells if cell is not None} - PLACEHOLDERS
    return any("," in cell for cell in found) and all(_DECIMAL_COMMA.fullmatch(cell) for cell in found)


def _json_lines(path: Path) -> tuple[dict[str, Cells], Place]:
    rows: list[dict[str, Any]] = []
    lines: list[int] = []
    for number, text in enumerate(read_text(path).split("\n"), start=1):
        if not text.strip():
            continue
        try:
            row = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise InvalidInput(Problem(f"{path}:{number}", "must hold one JSON object", str(error))) from None
        if not isinstance(row, dict):
            raise InvalidInput(Problem(f"{path}:{number}", "must hold one JSON object", type(row).__name__))
        rows.append(row)
        lines.append(number)
    if not rows:
        raise InvalidInput(Problem(str(path), "holds no rows"))
    names = dict.fromkeys(name for row in rows for name in row)  # Spark and BigQuery leave out the keys of gaps
    if len(names) * len(rows) > MAX_CELLS_PER_KEY * sum(map(len, rows)):
        found, remedy = f"{len(names):,} different keys", "give each line the keys of the table's columns"
        raise InvalidInput(Problem(str(path), "must have about the same keys in every line", found, remedy))
    return {name: [row.get(name) for row in rows] for name in names}, lambda row: f"{path}:{lines[row]}"


def _parquet(path: Path) -> tuple[dict[str, Cells], Place]:
    try:
        from pyarrow import parquet
    except ImportError:
        raise Unavailable(f"{path}: reading Parquet needs pyarrow: pip install pyarrow") from None
    try:
        table = parquet.read_table(path)
        columns = {name: _arrow_column(column) for name, column in zip(table.column_names, table.columns, strict=True)}
    except Exception as error:  # pyarrow raises many kinds
        raise InvalidInput(Problem(str(path), "cannot be read as Parquet", str(error).split("\n")[0])) from None
    if not table.num_rows:
        raise InvalidInput(Problem(str(path), "holds no rows"))
    return columns, lambda row: f"{path}: row {row + 1}"


def _arrow_column(column: Any) -> Cells:
    """Numbers as an array, lists of equal length as an array of rows, other values as Python objects."""
    import pyarrow as arrow

    kind = column.type
    if arrow.types.is_dictionary(kind):  # pandas' categories
        column, kind = column.cast(kind.value_type), kind.value_type
    if arrow.types.is_timestamp(kind):
        in_utc = kind.tz is not None
        return (
            list(column.cast(arrow.timestamp("us", kind.tz)).to_pylist()) if in_utc else np.asarray(column.to_numpy())
        )
    if column.null_count == 0 and (arrow.types.is_integer(kind) or arrow.types.is_floating(kind)):
        return np.asarray(column.to_numpy())
    if column.null_count == 0 and (arrow.types.is_list(kind) or arrow.types.is_fixed_size_list(kind)):
        flat = column.combine_chunks().flatten()
        if arrow.types.is_floating(flat.type) and len(flat) % len(column) == 0:
            lengths = np.unique(arrow.compute.list_value_length(column).to_numpy())
            if len(lengths) == 1:
                return np.asarray(flat.to_numpy()).reshape(len(column), -1)
    return list(column.to_pylist())


TABLES: Mapping[str, Callable[[Path], tuple[dict[str, Cells], Place]]] = {
    "csv": _csv,
    "tsv": _csv,
    "parquet": _parquet,
    "jsonl": _json_lines,
    "ndjson": _json_lines,
}


def _from_columns_like(path: Path, columns: dict[str, Cells], like: Rows) -> Rows:
    """The features of `like`; a row that its columns cannot hold is equal to none of its rows."""
    lacking = [name for name in like.features if name not in columns]
    if lacking or not like.features:
        rule = (
            f"needs the columns of the data, and lacks {', '.join(lacking)}" if lacking else "must be as the data are"
        )
        raise InvalidInput(Problem(str(path), rule, f"the columns {few(columns)}"))
    own = {name: columns[name] for name in like.features}
    x: NDArray[Any]
    if like.columns:
        x = records(like.columns, own)
    elif like.x.dtype.kind == "O":
        x = np.array([str(cell) for cell in own[like.features[0]]], dtype=object)[:, None]
    else:
        arrays = [_numbers(cells) for cells in own.values()]
        x = _stacked([_with_gaps(c) if a is None else a for a, c in zip(arrays, own.values(), strict=True)])
    return Rows(x, np.zeros(len(x), dtype=np.int64), None, features=like.features)


def _from_columns(
    path: Path,
    columns: dict[str, Cells],
    place: Place,
    label: str | None,
    read_by: Sequence[Sequence[str]],
    group: str | None,
    *,
    is_csv: bool,
    needs_labels: bool,
) -> Rows:
    """Labels, ids, splits and features, each from its columns."""
    columns = with_one_label(columns, label, partial(_cell, place)) if needs_labels or label else columns
    wanted = {name for names in read_by for name in names}
    alike = {column_name(name) for name in wanted - columns.keys()}
    read = [name for name in columns if (name in wanted or column_name(name) in alike) and name != label]
    named = {name.strip().lower(): name for name in columns if name not in read and name != group}
    if label is not None and label == group:
        remedy = "name a column of ids, such as those of patients"
        raise InvalidInput(Problem(str(path), "cannot have its labels as groups", f"'{group}' for both", remedy))
    if label is None and not needs_labels:
        label = next((named[name] for name in CERTAIN if name in named), None)
    elif label is None and read and len(rest := columns.keys() - {*read, group}) == 1:
        (label,) = rest
    elif label is None:
        texts = [name for name in named.values() if _holds_texts(columns[name])]
        label = label_column(path, {name: columns[name] for name in named.values()}, texts, ITEM_IDS)
    elif label not in columns:
        raise InvalidInput(no_such_column(path, columns, label))
    cells = [None] * len(next(iter(columns.values()))) if label is None else columns[label]
    y, classes = (_classes if needs_labels else _some_classes)(cells, partial(_cell, place, label or ""))
    ids = next((named[name] for name in ITEM_IDS if name in named and named[name] != label), None)
    split = named.get("split")
    unknown = next((row for row, name in enumerate(columns[split]) if name not in SPLITS), None) if split else None
    if split and unknown is not None:
        rule, remedy = f"must be among {', '.join(SPLITS)}", "or leave the column out, and splits are drawn"
        raise InvalidInput(Problem(_cell(place, split, unknown), rule, f"'{columns[split][unknown]}'", remedy))
    index = [named[name] for name in PANDAS_INDEX if name in named]
    roles = {ids: "row ids", split: "splits"}
    roles.update(dict.fromkeys(index, "row index"))
    beside = tuple(name for name in columns if name not in (label, *roles))
    own = tuple(name for name in beside if name != group or name in read)
    if ids is not None and not read and _is_content(columns[ids], [columns[name] for name in own]):
        if own:
            rule = f"has texts in the column '{ids}', whose name is that of row ids; without it most rows are equal"
            remedy = "give it another name if the models read it, or else remove it"
            raise InvalidInput(Problem(str(path), rule, f"{columns[ids][0]!r:.80}", remedy))
        del roles[ids]
        own, ids = (ids,), None
    features = tuple(name for name in read if name != label) or own
    if not features:
        raise InvalidInput(Problem(str(path), "needs a column beside the labels", f"the columns {few(columns)}"))
    items = None if ids is None else np.array([str(cell) for cell in columns[ids]], dtype=np.str_)
    # by all columns, so that naming the groups does not change the form of requests
    is_plain = all(list(map(column_name, names)) == list(map(column_name, beside)) for names in read_by)
    x, typed = _features(path, {name: columns[name] for name in features}, place, is_csv=is_csv, is_plain=is_plain)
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


def _classes(cells: Cells, cell: Place) -> tuple[IntArray, tuple[str, ...]]:
    """Class indices and names: whole numbers in numerical order, other names in alphabetical order, like scikit-learn."""
    values = cells.tolist() if isinstance(cells, np.ndarray) else cells
    for row, value in enumerate(values):
        if isinstance(value, list) and len(value) != 1:
            raise InvalidInput(
                Problem(cell(row), "every row needs one label", f"{len(value)} of them", "remove the row")
            )
    values = [value[0] if isinstance(value, list) else value for value in values]  # as tools for labelling save them
    if nested := [row for row, value in enumerate(values) if isinstance(value, list | dict)]:
        rule = "labels are names or whole numbers"
        raise InvalidInput(Problem(cell(nested[0]), rule, f"{values[nested[0]]!r:.80}"))
    texts = ["" if value is None else spelled(value) for value in values]
    names = set(texts)
    if "" in names or "nan" in names:
        row = next(row for row, text in enumerate(texts) if text in ("", "nan"))
        raise InvalidInput(
            Problem(cell(row), "every row needs a label", "an empty cell", "fill it in, or remove the row")
        )
    if all(WHOLE.fullmatch(name) for name in names):
        texts = [text.partition(".")[0] for text in texts]
        classes = sorted(set(texts), key=int)
    elif all(_number(name) is not None for name in names) and any("." in name for name in names):
        row = next(row for row, text in enumerate(texts) if "." in text)
        remedy = "is this the column of the labels?"
        raise InvalidInput(Problem(cell(row), "labels are names or whole numbers", f"'{texts[row]}'", remedy))
    else:
        classes = sorted(names)
    index = {name: number for number, name in enumerate(classes)}
    return np.array([index[text] for text in texts], dtype=np.int64), tuple(classes)


def _some_classes(cells: Cells, cell: Place) -> tuple[IntArray, tuple[str, ...]]:
    """As `_classes`, with `UNLABELLED` for empty cells."""
    rows = [row for row, value in enumerate(cells) if value is not None and spelled(value) not in ("", "nan")]
    y = np.full(len(cells), UNLABELLED, dtype=np.int64)
    y[rows], classes = _classes([cells[row] for row in rows], lambda row: cell(rows[row]))
    return y, classes


def _features(
    path: Path, columns: Mapping[str, Cells], place: Place, *, is_csv: bool, is_plain: bool
) -> tuple[NDArray[Any], tuple[Column, ...]]:
    """(n, features) float32 where that holds every cell, (n, 1) texts, what one column of lists holds, or records.

    is_plain: all models read these columns in this order, so that numbers need no names.
    """
    arrays = {name: _numbers(cells) for name, cells in columns.items()}
    if len(arrays) > 1:  # a column alone holds texts
        arrays |= {name: _truths(columns[name]) for name, array in arrays.items() if array is None}
    for name in [name for name, array in arrays.items() if array is None]:
        _refuse_misspelt(columns[name], partial(_cell, place, name))
    ((name, cells), *others) = columns.items()
    if not others and arrays[name] is None and not _is_mostly_numbers(cells):
        return _texts(cells, partial(_cell, place, name)), ()
    numbers = {name: array for name, array in arrays.items() if array is not None}
    if any(array.ndim > 1 for array in numbers.values()):
        if len(columns) > 1:
            raise InvalidInput(Problem(str(path), "a column of lists must be the only feature", few(columns)))
        refuse_joined(str(path), numbers)
        ((name, lists),) = numbers.items()
        x = _stacked([lists])
        if not np.isfinite(x).all():
            row = int(np.argwhere(~np.isfinite(x))[0][0])
            rule = "must hold finite numbers that float32 can hold"
            raise InvalidInput(Problem(_cell(place, name, row), rule, remedy="fill them in, or remove the row"))
        return x, ()
    if len(numbers) == len(columns) and is_plain:
        x = _stacked(list(numbers.values()))
        if np.isfinite(x).all() and not any(joined(array[:, None]) for array in numbers.values()):
            return x, ()
    typed = []
    for name, cells in columns.items():
        try:
            typed.append(column_of(name, cells, is_csv=is_csv))
        except NoCell as error:
            raise InvalidInput(Problem(f"{path}: {name}", str(error), remedy="or leave the column out")) from None
    return records(typed, columns, lambda name, row: _cell(place, name, row)), tuple(typed)


def _stacked(columns: Sequence[NDArray[Any]]) -> NDArray[Any]:
    """(n, columns) float32; of one column of lists (n, *shape)."""
    x = columns[0] if columns[0].ndim > 1 else np.stack(columns, axis=1)
    with np.errstate(over="ignore"):
        return x.astype(np.float32)


def _refuse_misspelt(cells: Cells, cell: Place) -> None:
    """Raise `InvalidInput` for a text that is alone among numbers, and for numbers whose commas may mean two things."""
    texts = [str(found) for found in cells]
    strange = {text for text in set(texts) if _number(text) is None and text not in PLACEHOLDERS}
    odd = [row for row, text in enumerate(texts) if text in strange]
    are_codes = len(odd) >= FEWEST_CODES and all(map(_CODE.fullmatch, strange))
    if 0 < len(odd) < FEW * len(cells) and not are_codes:
        rule, remedy = "must be a number, as nearly all of the column", "correct it, or remove the row"
        raise InvalidInput(Problem(cell(odd[0]), rule, f"'{str(cells[odd[0]])[:80]}'", remedy))
    if odd and _has_commas(cells):
        rule, remedy = "numbers have a decimal point", "save them with one"
        raise InvalidInput(Problem(cell(odd[0]), rule, f"'{cells[odd[0]]}'", remedy))


def _texts(cells: Cells, cell: Place) -> NDArray[Any]:
    """(n, 1) array of Python strings: NumPy's str would give every text the space of the longest."""
    for row, text in enumerate(cells):
        if not isinstance(text, str) or not text or "\0" in text or _is_broken(text):
            found = "an empty cell" if text in (None, "") else f"{text!r:.80}"
            rule = "must be a text without NUL, as the service takes it"
            raise InvalidInput(Problem(cell(row), rule, found, "remove the row"))
        if len(text) > LONGEST_TEXT:
            rule = f"must be a text of at most {LONGEST_TEXT:,} characters"
            raise InvalidInput(Problem(cell(row), rule, f"{len(text):,}", "shorten it, or remove the row"))
    x = np.empty((len(cells), 1), dtype=object)
    x[:, 0] = cells
    return x


def _is_broken(text: str) -> bool:
    """True for a text with half a surrogate pair, which UTF-8 cannot encode."""
    return not text.isprintable() and any("\ud800" <= c <= "\udfff" for c in text)


def _numbers(cells: Cells) -> NDArray[Any] | None:
    """A column as numbers, or rows of numbers; None where a cell is something else."""
    if isinstance(cells, np.ndarray):
        return cells
    try:
        if isinstance(cells[0], str):
            joined = "".join(cells)
            return None if "_" in joined else np.array(list(map(float, cells)))
        array = np.array(cells)
        if array.dtype.kind in "fiub":
            return array
    except (ValueError, TypeError, OverflowError):
        pass
    numbers = list(takewhile(lambda number: number is not None, map(_number, cells)))  # decimals, or some as texts
    return np.array(numbers, dtype=np.float64) if len(numbers) == len(cells) else None


def _with_gaps(cells: Cells) -> NDArray[Any]:
    """The numbers of a column, and NaN for everything else."""
    return np.array([np.nan if (found := _number(cell)) is None else found for cell in cells])


def _truths(cells: Cells) -> NDArray[Any] | None:
    """1 and 0 for a column of the texts True and False, as pandas writes indicators into a CSV file; None for another."""
    if isinstance(cells, np.ndarray) or not all(cell in ("True", "False") for cell in cells):
        return None
    return np.array([cell == "True" for cell in cells], dtype=np.float64)


def _number(cell: object) -> float | None:
    """The number in one cell."""
    try:
        return None if "_" in str(cell) else float(str(cell))
    except ValueError:
        return None


def _is_mostly_numbers(cells: Cells) -> bool:
    return 2 * sum(_number(cell) is not None for cell in cells) > len(cells)


def _cell(place: Place, column: str, row: int) -> str:
    return f"{place(row)}: {column}"


def _holds_texts(cells: Cells) -> bool:
    """True for a column that is none of numbers, even where some are missing or have decimal commas."""
    return (
        _numbers(cells) is None
        and not _is_mostly_numbers(cells)
        and not all(_DECIMAL_COMMA.fullmatch(str(cell)) for cell in cells)
    )


# --- Arrays -----------------------------------------------------------------------------------------------------------


def _arrays(path: Path, is_data: bool, group: str | None, needs_labels: bool) -> Rows:
    """An NPZ file with x and y, and optionally items, splits, classes, and the array of the groups."""
    arrays = read_npz(path)
    is_labelled = is_data and (needs_labels or "y" in arrays)
    lacking = [name for name in (("x", "y") if is_labelled else ("x",)) if name not in arrays]
    if lacking:
        there = ", ".join(sorted(arrays)) or "none"
        remedy = "data are x and y, and optionally items, splits and classes"
        raise InvalidInput(Problem(str(path), f"lacks the arrays {', '.join(lacking)}", f"the arrays {there}", remedy))
    x = arrays["x"]
    x = x[:, None] if x.dtype.kind == "U" and x.ndim == 1 else x
    if group in ("x", "y") or (group in arrays and arrays[group].shape != x.shape[:1]):
        rule = "must be an array of its own with the group of each item of x"
        raise InvalidInput(Problem(f"{path}: {group}", rule, f"shape {arrays[group].shape}"))
    groups = _groups(path, arrays, group, lambda name, row: f"{path}: {name}[{row}]", is_training=not is_data)
    others = {name: array for name, array in arrays.items() if name not in (*ARRAYS, group)}
    if is_labelled:
        arrays["y"] = as_indices(arrays["y"])
    if is_labelled and arrays["y"].dtype.kind == "f" and (arrays["y"] % 1 == 0).all():
        arrays["y"] = arrays["y"].astype(np.int64)
    if not is_labelled:
        kept: dict[str, Any] = {name: arrays[name] for name in ("items", "splits") if is_data and name in arrays}
        arrays = {"y": np.zeros(x.shape[:1], dtype=np.int64), **kept}
    problems = list(_array_problems(str(path), x, arrays))
    if problems:
        raise InvalidInput(problems)
    refuse_joined(str(path), {"x": x})
    y, classes = arrays["y"], None
    if "classes" in arrays:
        y, classes = one_each(y.astype(np.int64), arrays["classes"].tolist())
    elif y.dtype.kind in "bU" or _are_signs(y):
        y, classes = _classes(y, lambda row: f"{path}: y[{row}]")
    return Rows(
        x if x.dtype.kind == "U" else x.astype(np.float32),
        y.astype(np.int64) if is_labelled else np.full(len(x), UNLABELLED),
        classes,
        arrays["items"].astype(np.str_) if "items" in arrays else None,
        arrays["splits"].astype(np.str_) if "splits" in arrays else None,
        "y" if is_labelled else "",
        set_aside=dict.fromkeys(others, "not read"),
        group=group or "",
        groups=groups,
        possible_ids={name: array for name, array in others.items() if array.shape == y.shape},
    )


def _are_signs(y: NDArray[Any]) -> bool:
    """True for the labels -1 and 1, which are two classes and no indices."""
    return set(y.tolist()) == {-1, 1}


def _array_problems(path: str, x: NDArray[Any], arrays: dict[str, NDArray[Any]]) -> Iterable[Problem]:
    """Reasons why the arrays are no valid data, with the row where possible."""
    if x.dtype.kind not in "fiubU":
        yield Problem(f"{path}: x", "must hold numbers, or texts as NumPy's str", str(x.dtype))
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
        yield Problem(f"{path}: y", "must hold class indices (whole numbers), or names", str(y.dtype))
    elif y.dtype.kind in "iu" and (y < 0).any() and ("classes" in arrays or not _are_signs(y)):
        remedy = "remove rows that have no label; if these numbers are the names of classes, save y.astype(str)"
        yield Problem(f"{path}: y", "class indices must not be negative", str(y.min()), remedy)
    elif "classes" in arrays and (
        y.dtype.kind == "U" or arrays["classes"].ndim != 1 or y.max() >= len(arrays["classes"])
    ):
        rule = "must be one name for each class index in y"
        yield Problem(f"{path}: classes", rule, f"shape {arrays['classes'].shape}, and {y.max()} in y")
    if "items" in arrays:
        names, counts = np.unique(arrays["items"], return_counts=True)
        if (counts > 1).any():
            yield Problem(f"{path}: items", "every item id must be unique", f"'{names[counts > 1][0]}' more than once")
    if "splits" in arrays and (unknown := sorted(set(arrays["splits"].astype(np.str_).tolist()) - set(SPLITS))):
        yield Problem(f"{path}: splits", f"must be among {', '.join(SPLITS)}", ", ".join(unknown))
    with np.errstate(over="ignore"):
        bad = np.zeros(len(x), dtype=bool) if x.dtype.kind == "U" else ~np.isfinite(x.astype(np.float32))
    if bad.any():
        row = int(bad.reshape(len(x), -1).any(axis=1).argmax())
        found = f"one in item '{arrays['items'][row]}'" if "items" in arrays else f"one in x[{row}]"
        yield Problem(f"{path}: x", "must not hold NaN or infinity", found)


# --- Pictures ---------------------------------------------------------------------------------------------------------


def _pictures(folder: Path, as_files: bool, needs_labels: bool) -> Rows:
    """Pictures in a folder for each class: their pixels where all have one size, unless `as_files`; else their files."""
    loose = [] if needs_labels else image_files(folder)
    files = {"": loose} if loose else files_by_class(folder)
    paths = [path for group in files.values() for path in group]
    pixels = None if as_files else read_pixels(paths)
    y, classes = one_each(np.repeat(np.arange(len(files)), [len(group) for group in files.values()]), list(files))
    if loose:
        y, classes = np.full(len(y), UNLABELLED), ()
    items = np.array([str(path.relative_to(folder)) for path in paths], dtype=np.str_)
    return Rows(read_files(folder, paths) if pixels is None else pixels, y, classes, items)
