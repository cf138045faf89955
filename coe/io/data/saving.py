"""Files for a project from what was fitted in memory: labelled rows that `read_data` reads back value by value, and trees."""

from __future__ import annotations

import io
from typing import Any

import numpy as np
import orjson
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.formats import ITEM_IDS
from coe.io.data.labels import spelled
from coe.io.data.records import NoCell, column_of, is_gap, records
from coe.io.data.rounding import joined
from coe.types import IntArray

ITEM, SPLIT = "item", "split"


def as_file(
    x: Any,
    y: IntArray | None,
    splits: NDArray[np.str_],
    classes: NDArray[Any],
    stem: str,
    groups: NDArray[np.str_] | None = None,
    time: str | None = None,
) -> tuple[dict[str, str], bytes]:
    """The entry `data` of a `coe.yaml` with the file's name, and the file's content.

    x: numbers, texts, or a DataFrame of mixed columns with gaps.    y: None for rows without labels.
    time: the column of x with the times.

    Raises `InvalidInput` for cells that no file holds.
    """
    names = np.array(list(map(spelled, classes)))
    arrays = _plain(x)
    if arrays is None or time is not None:
        keys, table = as_table_file(x, np.full(len(splits), None) if y is None else names[y], splits, stem, groups)
        return keys | ({} if time is None else {"time": time}), table
    content = io.BytesIO()
    more: dict[str, Any] = {} if groups is None else {"groups": groups}
    labels: dict[str, Any] = {} if y is None else {"y": y, "classes": names}
    np.savez_compressed(content, x=arrays, splits=splits, **more, **labels)
    return {"file": f"{stem}.npz", **({"group": "groups"} if more else {})}, content.getvalue()


def trees_as_file(model: Any, x: Any, stem: str) -> tuple[str, dict[str, Any], bytes]:
    """The library's own file for a classifier of LightGBM or XGBoost: its name, its entry in a `coe.yaml`, and its content.

    x: a DataFrame with the categories that it was trained on.
    """
    options: dict[str, Any] = {"classes": list(map(spelled, model.classes_))}
    categorical = {str(name): x[name].cat for name in x if x[name].dtype == "category"}
    names = {name: column.categories.tolist() for name, column in categorical.items()}
    if hasattr(model, "booster_"):
        # LightGBM's file does not distinguish ordered categories of numbers from plain numbers.
        if any(column.ordered and column.categories.dtype.kind in "iuf" for column in categorical.values()):
            options["categories"] = dict(zip(names, model.booster_.pandas_categorical, strict=True))
        return f"{stem}.txt", {"lightgbm": f"{stem}.txt", **options}, model.booster_.model_to_string().encode()
    if cut := {name: own for name, own in names.items() if not "".join(map(str, own)).isascii()}:  # before XGBoost 3.4
        options["categories"] = cut
    if not is_gap(model.missing):
        options["gaps"] = float(model.missing)
    if model.get_booster().attr("best_iteration") is not None:
        options["trees"] = "best"
    return f"{stem}.ubj", {"xgboost": f"{stem}.ubj", **options}, bytes(model.get_booster().save_raw("ubj"))


def _plain(x: Any) -> NDArray[Any] | None:
    """(rows, 1) texts, or (rows, features) float32; None where these would not hold every value."""
    items = np.asarray(x)
    if items.size == len(items) and all(isinstance(item, str) for item in items.flat):
        return items.astype(np.str_).reshape(len(items), 1)
    try:
        numbers = items.astype(np.float64)
    except TypeError, ValueError:
        return None
    with np.errstate(over="ignore"):
        rounded = numbers.astype(np.float32)
    return rounded if np.isfinite(rounded).all() and not joined(numbers.reshape(len(items), -1)) else None


def as_table_file(
    x: Any, labels: NDArray[np.str_], splits: NDArray[np.str_] | None, stem: str, groups: NDArray[np.str_] | None
) -> tuple[dict[str, str], bytes]:
    """JSON Lines, with the types of the columns; Parquet where a column has a time zone, which a text does not name."""
    if hasattr(x, "iloc"):
        cells = {str(name): _cells(x[name]) for name in x}
    else:
        items = np.asarray(x)
        cells = {f"x{number}": items[:, number].tolist() for number in range(items[0].size)}
    own = {name for name in cells if name.strip().lower() in (ITEM, SPLIT, *ITEM_IDS[4:])}
    if own:
        rule = "is a reserved name in the saved file"
        raise InvalidInput(Problem(f"column '{min(own)}'", rule, remedy="rename the column"))
    label, group = "label", "group"
    while label in cells:
        label += "_"
    while group in cells:
        group += "_"
    entry = {"label": label} if groups is None else {"label": label, "group": group}
    beside = {
        ITEM: list(range(len(labels))),
        **({} if splits is None else {SPLIT: splits.tolist()}),
        label: labels.tolist(),
    }
    beside |= {} if groups is None else {group: groups.tolist()}
    typed = []
    for name, column in cells.items():
        try:
            typed.append(column_of(name, column, is_csv=False))
        except NoCell as error:
            rule = f"{error}: a number, a boolean, a string, a date or a missing value"
            raise InvalidInput(Problem(f"column '{name}'", rule)) from None
    rows = records(typed, cells, lambda name, row: f"column '{name}', row {row}")[:, 0].tolist()
    if hasattr(x, "iloc") and any(column.time_zone and column.type != "date" for column in typed):
        return {"file": f"{stem}.parquet", **entry}, x.rename(columns=str).assign(**beside).to_parquet(index=False)
    heads = (orjson.dumps(dict(zip(beside, values, strict=True))) for values in zip(*beside.values(), strict=True))
    lines = [head[:-1] + b"," + row[1:] for head, row in zip(heads, rows, strict=True)]
    return {"file": f"{stem}.jsonl", **entry}, b"\n".join([*lines, b""])


def _cells(column: Any) -> Any:
    """The cells of a pandas column: an array, or Python's own values, with None for gaps."""
    values = column.to_numpy()
    if values.dtype.kind in "iufbM":
        return values
    found = column.astype(object).where(column.notna(), None).tolist()
    return [cell.to_pydatetime() if hasattr(cell, "to_pydatetime") else cell for cell in found]
