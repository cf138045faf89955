"""Rows of a table as items. A record is the JSON object of its row, in bytes, with the columns in the order of the data.

Queues, connections, hashes and splits treat it as one value. Its columns matter at both ends only: `column_of` finds their types
in a file, `RecordReader` turns objects into records, and models get dicts (`as_dicts`) or the DataFrame that pandas would have
read (`as_frame`).

A data file does not record how it was parsed for training, so each runner converts a cell to the representation that
its model's categories use.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, time, tzinfo
from decimal import Decimal
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import orjson
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.io.data.labels import listed, spelled
from coe.types.pool import Column

GAPS = frozenset(
    (
        "",
        "#N/A",
        "#N/A N/A",
        "#NA",
        "-1.#IND",
        "-1.#QNAN",
        "-NaN",
        "-nan",
        "1.#IND",
        "1.#QNAN",
        "<NA>",
        "N/A",
        "NA",
        "NULL",
        "NaN",
        "None",
        "n/a",
        "nan",
        "null",
    )
)
"""Cells that pandas reads as gaps in a CSV file."""
PLACEHOLDERS = GAPS | {
    " ",
    " ?",
    "?",
    "-",
    "--",
    "---",
    ".",
    "..",
    "*",
    "n.a.",
    "na",
    "none",
    "missing",
    "unknown",
    "\\N",
}
"""Cells that stand for a gap among numbers."""
TRUTHS = {"True": True, "TRUE": True, "true": True, "False": False, "FALSE": False, "false": False}
"""Truth values as CSV files have them."""
MAX_SHOWN = 80
"""The most characters of a value that a message repeats."""
_WHOLE = re.compile(r"\s*[-+]?\d+\s*")
_PADDED = re.compile(r"0\d+")
_SMALLEST, _LARGEST = -(2**63), 2**63 - 1
_TYPES = {
    frozenset({int}): "int64",
    frozenset({float}): "float64",
    frozenset({int, float}): "float64",
    frozenset({bool}): "bool",
    frozenset({str}): "str",
}


class NoCell(ValueError):
    """A value that a column cannot hold; the text is the rule."""


# --- The columns of a file --------------------------------------------------------------------------------------------


def column_of(name: str, cells: Sequence[Any] | NDArray[Any], *, is_csv: bool) -> Column:
    """The column that these cells make up. Raises `NoCell` for values that are no cells, such as lists.

    is_csv: all cells are texts, which are read as pandas does; in other formats a text stays one.
    """
    if isinstance(cells, np.ndarray):
        kind = {"i": "int64", "u": "int64", "f": "float64", "b": "bool", "M": str(cells.dtype)}[cells.dtype.kind]
        return _with_example(Column(name=name, type=kind, has_gaps=bool((cells != cells).any())), as_list(cells))
    if is_csv:
        return _with_example(_of_texts(name, set(cells)), cells)
    found = [cell for cell in cells if not is_gap(cell)]
    types = frozenset(map(type, found))
    if types & {list, dict, bytes}:
        raise NoCell("must contain one value per cell")
    gaps = {cell for cell in found if type(cell) is str} if types & {int, float} else set()
    if gaps and gaps <= PLACEHOLDERS:  # words for gaps among numbers
        numbers = column_of(name, [cell for cell in found if type(cell) is not str], is_csv=False)
        return numbers.model_copy(update={"has_gaps": True, "gaps": tuple(sorted(gaps))})
    if types <= {int, float, str, Decimal} and types - {str} and all(number(cell) is not None for cell in found):
        kind = _TYPES.get(types, "float64")
        kind = "str" if kind == "int64" and not _are_int64(found) else kind
    elif types and types <= {datetime, date}:
        is_utc = any(isinstance(cell, datetime) and cell.tzinfo is not None for cell in found)
        kind = "datetime64[us, UTC]" if is_utc else "datetime64[us]"
    else:
        kind = _TYPES.get(types, "str" if types else "float64")
        kind = "date" if kind == "str" and _are_dates(found) else kind
    column = Column(name=name, type=kind, has_gaps=len(found) < len(cells), time_zone=_zone_of(kind, found))
    return _with_example(column, found)


def _of_texts(name: str, different: set[str]) -> Column:
    """The column of a CSV file with these cells."""
    gaps = different & GAPS
    rest = different - gaps
    values = rest - PLACEHOLDERS or rest
    if not values <= TRUTHS.keys():
        if all(map(_WHOLE.fullmatch, values)):
            kind = "int64" if _are_int64(map(int, values)) else "str"
        else:
            kind = "float64" if all(number(cell) is not None for cell in values) else "str"
            kind = "date" if kind == "str" and _are_dates(values) else kind
    else:
        kind = "bool" if values else "float64"
    if kind in ("int64", "float64"):
        gaps |= rest - values
    digits = max((len(cell) for cell in values if _PADDED.fullmatch(cell)), default=0) if kind == "int64" else 0
    return Column(
        name=name,
        type=kind,
        has_gaps=bool(gaps),
        gaps=tuple(sorted(gaps)),
        digits=digits,
        time_zone=_zone_of(kind, values),
    )


def _zone_of(kind: str, cells: Iterable[Any]) -> str:
    """`Column.time_zone` for cells of this type: the zone that all of them have, unless it is UTC."""
    if kind != "date" and not kind.endswith("UTC]"):
        return ""
    names = {_zone_name(zone) for zone in {_moment(cell).tzinfo for cell in cells}}
    return names.pop() if len(names) == 1 and not names & {"UTC", "+00:00"} else ""


def _zone_name(zone: tzinfo | None) -> str:
    """``America/New_York`` for a zone of zoneinfo or pytz, ``+01:00`` for a fixed offset; else empty."""
    if zone is None:
        return ""
    return str(getattr(zone, "key", None) or getattr(zone, "zone", None) or time(tzinfo=zone).isoformat()[8:])


def _zone_called(name: str) -> tzinfo | None:
    """The zone that `Column.time_zone` names."""
    return time.fromisoformat(f"00:00{name}").tzinfo if name.startswith(("+", "-")) else ZoneInfo(name) if name else UTC


def as_list(cells: Sequence[Any] | NDArray[Any]) -> Sequence[Any]:
    """The cells as Python's own values."""
    if not isinstance(cells, np.ndarray):
        return cells
    if cells.dtype.kind != "M":
        return list(cells.tolist())
    whole = cells.astype("datetime64[us]")
    if (whole.astype(cells.dtype) != cells)[~np.isnat(cells)].any():
        raise NoCell("must be a time with at most microsecond precision")
    return list(whole.tolist())


def _are_dates(cells: Iterable[Any]) -> bool:
    try:
        return all(_moment(cell) for cell in cells)
    except NoCell:
        return False


def _are_int64(numbers: Iterable[int]) -> bool:
    return all(_SMALLEST <= n <= _LARGEST for n in numbers)


def _with_example(column: Column, cells: Sequence[Any]) -> Column:
    """The column with its most frequent value; of texts only one that several rows have, since others may name a person."""
    read = cell_reader(column)
    often: dict[Any, int] = {}
    for cell in cells[:1000]:
        if not is_gap(cell) and cell not in column.gaps and not _broken(read, cell):
            often[cell] = often.get(cell, 0) + 1
    best = max(often, key=lambda cell: often[cell], default=None)
    if best is None or (column.type == "str" and often[best] < 3):
        return column.model_copy(update={"example": None if column.has_gaps else "word"})
    return column.model_copy(update={"example": read(best)})


def column_name(name: object) -> str:
    """The spelling in which columns are compared: libraries refuse some characters, which people replace in their own ways."""
    return re.sub(r"[\W_]+", "", spelled(name)).casefold() or spelled(name)


def columns_called(names: Sequence[str], columns: Sequence[Column], where: str) -> tuple[Column, ...]:
    """The columns that a model's features are named after, in its order; `InvalidInput` where the data lack one."""
    exact = {column.name: column for column in columns}
    alike = {column_name(column.name): column for column in columns}
    if len(alike) < len(columns):
        alike = {}
    found = {name: exact.get(name) or alike.get(column_name(name)) for name in names}
    if lacking := [name for name, column in found.items() if column is None]:
        rule = "was trained on columns that are missing from the data"
        raise InvalidInput(Problem(where, rule, listed(lacking), f"the data has: {listed(list(exact))}"))
    return tuple(column for column in found.values() if column is not None)


# --- One cell ---------------------------------------------------------------------------------------------------------


def is_gap(cell: object) -> bool:
    """True for null and NaN."""
    return cell is None or cell != cell


def number(cell: object) -> float | None:
    """The number that a cell holds, as such or as a text."""
    try:
        return None if "_" in str(cell) or isinstance(cell, bool) else float(str(cell))
    except ValueError:
        return None


def cell_reader(column: Column) -> Callable[[Any], Any]:
    """A function that gives a value as the column holds it, None for a gap. It raises `NoCell` for one that it cannot hold."""
    read = {"int64": _whole, "float64": _decimal, "bool": _truth, "str": _text, "date": _date}.get(column.type)
    if read is None:
        read = partial(_zoned_time, _zone_called(column.time_zone)) if column.type.endswith("UTC]") else _time
    gaps = frozenset(column.gaps)

    def cell_of(cell: Any) -> Any:
        if is_gap(cell) or (type(cell) is str and cell in gaps):
            if not column.has_gaps:
                raise NoCell("must have a value, because this column has no missing values in the data")
            return None
        return read(cell)

    return cell_of


def _whole(cell: Any) -> int:
    if type(cell) is not int:
        if type(cell) is str and _WHOLE.fullmatch(cell):
            cell = int(cell)
        elif (found := number(cell)) is not None and found.is_integer():
            cell = int(found)
        else:
            raise NoCell("must be an integer, as in the data")
    if not _SMALLEST <= cell <= _LARGEST:
        raise NoCell("must be an integer of at most 64 bits")
    return int(cell)


def _decimal(cell: Any) -> float:
    found = cell if type(cell) is float else number(cell)
    if found is None or not math.isfinite(found):
        raise NoCell("must be a number" if found is None else "must be a finite number")
    return float(found)


def _truth(cell: Any) -> bool:
    if type(cell) is not bool:
        cell = TRUTHS.get(cell) if type(cell) is str else None
        if cell is None:
            raise NoCell("must be true or false")
    return bool(cell)


def _text(cell: Any) -> str:
    if type(cell) is not str:
        raise NoCell("must be a string")
    return cell


def _date(cell: Any) -> str:
    if type(cell) is not str:
        raise NoCell("must be a date string, such as 2024-03-01")
    _moment(cell)
    return cell


def _time(cell: Any) -> str:
    """A moment in its shortest form: 2024-03-01, or 2024-03-01T12:30."""
    found = _moment(cell)
    if found.tzinfo is not None:
        raise NoCell("must be a date or time without a time zone, as in the data")
    return str(np.datetime_as_string(np.datetime64(found), unit="auto"))


def _zoned_time(zone: tzinfo | None, cell: Any) -> str:
    found = _moment(cell)
    if found.tzinfo is None:
        raise NoCell("must be a time with its time zone, such as 2024-03-01T12:30Z")
    return found.astimezone(zone).isoformat()


def _moment(cell: Any) -> datetime:
    if isinstance(cell, date):
        return cell if isinstance(cell, datetime) else datetime(cell.year, cell.month, cell.day)
    try:
        return datetime.fromisoformat(cell)
    except TypeError, ValueError:
        raise NoCell("must be a date or time such as 2024-03-01 or 2024-03-01T12:30") from None


# --- Records ----------------------------------------------------------------------------------------------------------


class RecordReader:
    """A reader of JSON objects with these columns, in any order. A column with gaps may be left out.

    ignored: other columns of the user's table, which an object may have and no model reads.
    """

    def __init__(self, columns: Sequence[Column], ignored: Sequence[str] = ()) -> None:
        self.columns, self.ignored = columns, ignored
        self._cells = tuple((column.name, cell_reader(column)) for column in columns)

    def __reduce__(self) -> tuple[type[RecordReader], tuple[Sequence[Column], Sequence[str]]]:
        """Its functions cannot be pickled."""
        return RecordReader, (self.columns, self.ignored)

    def record(self, where: str, found: Any) -> bytes:
        """The record; `InvalidInput` that names the column of the first mistake."""
        if type(found) is dict and len(found) == len(self._cells):
            try:
                return orjson.dumps({name: read(found[name]) for name, read in self._cells})
            except KeyError, ValueError, TypeError:  # explained below
                pass
        if not isinstance(found, dict):
            rule = f"must be an object with the columns {_few(self.columns)}"
            raise InvalidInput(Problem(where, rule, type(found).__name__))
        cells = {}
        for name, read in self._cells:
            try:
                cells[name] = read(found.get(name))
                orjson.dumps(cells[name])
            except NoCell as error:
                shown = json.dumps(found[name], default=str)[:MAX_SHOWN] if name in found else "no such key"
                raise InvalidInput(Problem(f"{where}.{name}", str(error), shown)) from None
            except TypeError:
                raise InvalidInput(Problem(f"{where}.{name}", "must not contain an unpaired surrogate")) from None
        if unknown := found.keys() - cells.keys() - set(self.ignored):
            name = min(unknown)
            hint = did_you_mean(name, cells.keys() - found.keys()) or f"the columns are {_few(self.columns)}"
            raise InvalidInput(Problem(f"{where}.{name[:MAX_SHOWN]}", f"is not a column of the data: {hint}"))
        return orjson.dumps(cells)


def records(
    columns: Sequence[Column],
    cells: Mapping[str, Sequence[Any] | NDArray[Any]],
    place: Callable[[str, int], str] | None = None,
) -> NDArray[Any]:
    """(rows, 1) records from the cells of a file.

    place: gives column and row for the message where a column cannot hold a cell, which raises `InvalidInput`. Without it such a
    row becomes an empty record.
    """
    values, broken = [], set[int]()
    for column in columns:
        read, own = cell_reader(column), as_list(cells[column.name])
        try:
            values.append(_all_read(read, own))
        except NoCell:
            rules = {row: rule for row, cell in enumerate(own) if (rule := _broken(read, cell))}
            if place is not None:
                row, rule = next(iter(rules.items()))
                raise InvalidInput(Problem(place(column.name, row), rule, repr(own[row])[:MAX_SHOWN])) from None
            broken |= rules.keys()
            values.append([None if row in rules else read(cell) for row, cell in enumerate(own)])
    names = [column.name for column in columns]
    x = np.empty((len(values[0]), 1), dtype=object)
    x[:, 0] = [orjson.dumps(dict(zip(names, row, strict=True))) for row in zip(*values, strict=True)]
    x[list(broken), 0] = b""
    return x


def _all_read(read: Callable[[Any], Any], cells: Sequence[Any]) -> list[Any]:
    """The cells as their column holds them. Texts, which most files repeat, are read once each."""
    if set(map(type, cells)) != {str}:
        return [read(cell) for cell in cells]
    known = {cell: read(cell) for cell in set(cells)}
    return [known[cell] for cell in cells]


def _broken(read: Callable[[Any], Any], cell: Any) -> str:
    """The rule that a cell breaks; empty where it breaks none."""
    try:
        read(cell)
    except NoCell as error:
        return str(error)
    return ""


def are_records(items: NDArray[Any]) -> bool:
    """True for an array of records, and not of numbers or texts."""
    return items.dtype.kind == "S" or (items.dtype.kind == "O" and len(items) > 0 and type(items.flat[0]) is bytes)


def blank_record(columns: Sequence[Column]) -> bytes:
    """A record of typical values."""
    return orjson.dumps({column.name: column.example for column in columns})


def as_dicts(batch: NDArray[Any]) -> list[dict[str, Any]]:
    """The records of a batch (n, 1) as the client has sent them: numbers, truth values, texts, and None for a gap."""
    return [orjson.loads(record) for record in batch[:, 0].tolist()]


def only_columns(batch: NDArray[Any], names: Sequence[str]) -> NDArray[Any]:
    """(n, 1) records of these columns alone, in this order."""
    return np.array([[orjson.dumps({name: row[name] for name in names})] for row in as_dicts(batch)], dtype=object)


def texts_of(batch: NDArray[Any], name: str) -> NDArray[Any]:
    """(n, 1) texts from one column of records; a missing value is an empty text."""
    return np.array([[str(row[name] or "")] for row in as_dicts(batch)], dtype=object)


def as_numbers(batch: NDArray[Any]) -> NDArray[np.float32]:
    """(n, columns) from records of numbers and truth values; gaps are NaN."""
    rows = [list(record.values()) for record in as_dicts(batch)]
    return np.array(rows, dtype=np.float64).astype(np.float32)


def as_frame(
    batch: NDArray[Any],
    columns: Sequence[Column],
    *,
    with_dates: bool = False,
    readers: Mapping[int, Callable[[Sequence[Any]], Any]] | None = None,
) -> Any:
    """These columns of a batch of records (n, 1), as the DataFrame that pandas reads from the data.

    Whole numbers with gaps are float64 there, and gaps NaN.   with_dates: texts with dates are read, as by `parse_dates`.
    readers: by the place of a column, a function that makes its array from its cells instead.
    """
    import pandas

    rows, series = as_dicts(batch), {}
    for place, column in enumerate(columns):
        cells, read = [row[column.name] for row in rows], (readers or {}).get(place)
        series[column.name] = _series(cells, column, with_dates) if read is None else read(cells)
    return pandas.DataFrame(series)


def _series(cells: list[Any], column: Column, with_dates: bool) -> Any:
    import pandas

    if column.type in ("int64", "float64"):
        return np.array(cells, dtype=np.float64 if column.has_gaps else column.type)
    if column.type.startswith("datetime64") or (column.type == "date" and with_dates):
        is_zoned = bool(column.time_zone) or column.type.endswith("UTC]")
        if not is_zoned and column.type == "date":
            _refuse_offsets(cells, column)
        times = pandas.Series(pandas.to_datetime(cells, format="ISO8601", utc=is_zoned))
        times = times if column.type == "date" else times.astype(column.type)
        return times.dt.tz_convert(_zone_called(column.time_zone)) if column.time_zone else times
    if column.has_gaps:
        cells = [np.nan if cell is None else cell for cell in cells]
    if column.type == "bool":
        return np.array(cells, dtype=object if column.has_gaps else np.bool_)
    return pandas.Series(cells, dtype=pandas.Series(["text"]).dtype)  # str, or object in releases before 3


def _refuse_offsets(cells: list[Any], column: Column) -> None:
    """Raise `InvalidInput` for texts with several offsets from UTC, as in summer and winter: they do not name their zone."""
    if len(offsets := {_moment(cell).utcoffset(): cell for cell in cells if cell is not None}) > 1:
        rule = "has times with several UTC offsets, so the time zone used in training is unknown"
        remedy = (
            "save the table as Parquet, which keeps the time zone, exactly as the model receives it: to_parquet(...)"
        )
        raise InvalidInput(Problem(f"column '{column.name}'", rule, " and ".join([*offsets.values()][:2]), remedy))


def cells_of(series: Any) -> list[Any]:
    """The cells of a pandas column as Python's own values, with None for gaps."""
    return list(series.astype(object).where(series.notna(), None).tolist())


def _few(columns: Sequence[Column]) -> str:
    names = [column.name for column in columns]
    return ", ".join(names[:12]) + (", …" if len(names) > 12 else "")
