"""The groups of labelled rows, such as patients or customers: their ids, and columns that look as if they held some."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.cells import numbers_of
from coe.io.data.label_column import Cells, words
from coe.io.data.labels import folded, spelled
from coe.io.data.records import as_dicts
from coe.types import IntArray

MIN_REPEATED = 0.05
"""Share of the rows that must repeat an earlier id for a column to be reported."""
MIN_CODES = 10
"""Distinct codes, such as P0017, from which a column is taken for ids whatever its name."""
_MIN_PAIRS = 50
_MAX_PAIRS = 2000
_MAX_MEAN_GROUP_ROWS = 20
_MIN_SHARED_FEATURES = 2
_NEARLY_ALWAYS = 0.99
_MAX_CHANCE = 0.8
_MISSING = frozenset({"", "nan", "NaN", "None", "NA", "N/A", "<NA>", "NaT", "null", "NULL"})
_ID_WORDS = frozenset({"id", "ids", "uuid", "guid", "uid", "pid", "mrn"})
_ENTITY = re.compile(
    "(account|author|client|conversation|customer|device|group|household|participant|patient|person|session|speaker|student|"
    "subject|user)(s|id|name)?"
)
_CATEGORY_WORDS = frozenset(
    "cat category channel class country intent kind label lang language region source status topic type".split()  # noqa: SIM905
)
_NUMBER_WORDS = _ID_WORDS | {"code", "hash", "key", "name", "nbr", "no", "nr", "num", "number"}
_CODE = re.compile(r"[A-Za-z]+[-_ ]?\d{2,}|(?=.*[a-fA-F])[0-9a-fA-F-]{16,}|\S+@\S+")
_MEASUREMENT = re.compile(r"-?\d\.\d{5,}")
_INTEGER_AS_FLOAT = re.compile(r"(-?\d+)\.0*")


def group_ids(cells: Cells, place: Callable[[int], str]) -> NDArray[np.str_]:
    """(rows,): the group of each row as text. `InvalidInput` for a row without one.

    7 and 7.0 are one group, and so are P7 and p7: joining two groups keeps a certificate valid, dividing one does not.
    """
    ids = _spelled(cells)
    for row in np.flatnonzero(ids == "")[:1].tolist():
        remedy = "fill it in; give a row that belongs to no group a unique id"
        raise InvalidInput(Problem(place(row), "every row needs a group", "a missing value", remedy))
    return ids


def group_names(groups: ArrayLike, rows: int) -> NDArray[np.str_]:
    """The `group_ids` of the argument `groups`, which must have an entry for each of so many rows."""
    given = np.asarray(groups)
    if given.shape not in ((rows,), (rows, 1)):
        raise InvalidInput(Problem("groups", f"must have shape ({rows},), one entry per row", str(given.shape)))
    return group_ids(given.ravel(), lambda row: f"groups[{row}]")


def _spelled(cells: Cells) -> NDArray[np.str_]:
    """(rows,): each cell as text; empty for a missing value."""
    texts = map(spelled, cells.tolist() if isinstance(cells, np.ndarray) else cells)
    return np.array(
        [
            "" if text in _MISSING else own[1] if (own := _INTEGER_AS_FLOAT.fullmatch(text)) else folded(text)
            for text in texts
        ],
        dtype=np.str_,
    )


@dataclass(frozen=True)
class RepeatedId:
    """A column that looks like an id and repeats, so that rows are probably not independent."""

    column: str
    values: int
    rows: int


def names_entity(column: str) -> bool:
    """True for a name such as `patient`, `user_id` or `CustomerNo`, but not `patient_age`."""
    own = words(column)
    entities = set(filter(_ENTITY.fullmatch, own))
    return bool(entities) and own - entities <= _NUMBER_WORDS


def names_id(column: str) -> bool:
    """True for a name such as `id`, `review_id` or `orderUuid`."""
    return bool(words(column) & _ID_WORDS)


def is_category(column: str, *, is_feature: bool) -> bool:
    """Return whether repeated values are ordinary: models read the column, or it is named like `category_id`."""
    return not names_entity(column) and (is_feature or bool(words(column) & _CATEGORY_WORDS))


def repeated_id(column: str, cells: Cells, rows: IntArray, labels: IntArray) -> RepeatedId | None:
    """The column, if its name or its values are those of ids and they repeat in these `rows`, whose `labels` are given."""
    is_named = names_entity(column) or names_id(column)
    first = next((cell for cell in cells if cell is not None and str(cell) not in _MISSING), "")
    if np.ndim(first) or not (is_named or _CODE.fullmatch(str(first))):
        return None
    ids = _spelled(cells)[rows]
    ids, labels = ids[ids != ""], labels[ids != ""]
    values = set(ids.tolist())
    if not 1 < len(values) <= (1 - MIN_REPEATED) * len(ids) or any(map(_MEASUREMENT.fullmatch, values)):
        return None
    if len(values) == len(set(labels.tolist())) == len(set(zip(ids.tolist(), labels.tolist(), strict=True))):
        return None  # the labels once more, as in `label_id`
    if not is_named and (len(values) < MIN_CODES or not all(map(_CODE.fullmatch, values))):
        return None
    return RepeatedId(column, len(values), len(ids))


def repeated_number(column: str, cells: Cells, rows: IntArray, x: NDArray[Any]) -> RepeatedId | None:
    """Return a column of integers, whatever its name, if the rows that share one are about the same person or thing.

    Such rows agree in several features, such as sex and place of birth. Rows with the same price or count do not.

    Args:
        column: The name of a column that no model reads.
        cells: Its cells.
        rows: The positions of the rows that count.
        x: The records or numbers of these rows.
    """
    numbers = numbers_of(cells)
    if numbers is None or numbers.ndim != 1 or numbers.dtype.kind not in "iuf":
        return None

    ids = numbers[rows]
    values = len(np.unique(ids))
    has_small_groups = len(ids) / _MAX_MEAN_GROUP_ROWS <= values <= (1 - MIN_REPEATED) * len(ids)
    if not has_small_groups or (ids != np.round(ids)).any():
        return None

    rng = np.random.default_rng(0)
    order = np.argsort(ids, kind="stable")
    pairs = rng.permutation(np.flatnonzero(ids[order][1:] == ids[order][:-1]))[:_MAX_PAIRS]
    first, second = _features(x[order[pairs]]), _features(x[order[pairs + 1]])

    agrees = first == second
    agrees = agrees[~agrees.all(axis=1)]  # copies of a row agree in everything
    if len(agrees) < _MIN_PAIRS:
        return None

    by_chance = (first == rng.permutation(second)).mean(axis=0)
    is_shared = (agrees.mean(axis=0) >= _NEARLY_ALWAYS) & (by_chance <= _MAX_CHANCE)
    return RepeatedId(column, values, len(ids)) if is_shared.sum() >= _MIN_SHARED_FEATURES else None


def _features(x: NDArray[Any]) -> NDArray[Any]:
    """Return the cells of records or of rows of numbers, of shape (rows, features)."""
    if x.dtype.kind == "O":
        return np.array([list(map(str, row.values())) for row in as_dicts(x)])
    return x.reshape(len(x), -1)
