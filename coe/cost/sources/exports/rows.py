"""Streams the rows of a billing export: CSV or JSON, plain or compressed, and Parquet. A month can be gigabytes."""

from __future__ import annotations

import math
import zipfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache, partial
from itertools import chain, islice
from pathlib import Path
from typing import Any

import orjson

from coe.cost.sources.spreadsheets import (
    MAX_LINES_ABOVE,
    SAMPLE_ROWS,
    decimal_separator,
    is_total,
    parse_number,
    plain,
    spreadsheet_records,
)
from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data.data_file import DataFile
from coe.io.data.times import parse_timestamp
from coe.io.storage.compression import file_names

AS_DELIVERED = "use the file exactly as the cloud provider exported it"
EARLIEST_S = datetime(2006, 1, 1, tzinfo=UTC).timestamp()
LATEST_S = datetime(2200, 1, 1, tzinfo=UTC).timestamp()
_EMPTY = (None, "", "NULL", "null")
_parse_repeated_time = lru_cache(maxsize=4096)(parse_timestamp)


@dataclass(frozen=True, slots=True)
class Row:
    """One row. Its methods take names in any spelling, and use the first that has a value."""

    where: str
    columns: Mapping[str, int]
    cells: Sequence[Any]
    decimal: str | None = "."
    """The file's decimal separator, if its numbers show it."""

    def value(self, *names: str) -> Any:
        """The value as the file has it; None where there is none."""
        for name in names:
            if (number := self.columns.get(plain(name))) is not None:
                cell = self.cells[number]
                if (cell := cell.strip() if isinstance(cell, str) else cell) not in _EMPTY:
                    return cell
        return None

    def text(self, *names: str) -> str:
        """A text; empty where there is none."""
        return " ".join(str(self.value(*names) or "").split())

    def number(self, *names: str, otherwise: float | None = None) -> float:
        """A number. Raises `InvalidInput` for anything else, and for an empty cell without an `otherwise`."""
        value = self.value(*names)
        return otherwise if value is None and otherwise is not None else self.as_number(names[-1], value)

    def as_number(self, name: str, value: Any) -> float:
        """A value of this row as a number."""
        try:
            number = parse_number(value, self.decimal) if isinstance(value, str) else float(value)
        except TypeError, ValueError:
            number = math.nan

        if not math.isfinite(number):
            raise self.refusal(name, "must be a number such as 1234.56", value)
        return number

    def time_s(self, name: str) -> float:
        """An instant; one without a zone is in UTC, as in all exports."""
        value = self.value(name)
        time_s = _parse_repeated_time(str(value))
        if time_s is not None and EARLIEST_S <= time_s < LATEST_S:
            return time_s
        raise self.refusal(name, "must be a time such as 2026-12-01T09:00:00Z", value)

    def nested(self, name: str) -> Any:
        """A list or mapping, which CSV has as JSON; () where there is none."""
        value = self.value(name) or ()
        try:
            value = orjson.loads(value) if isinstance(value, str) else value
            if isinstance(value, dict | list | tuple):
                return value
        except orjson.JSONDecodeError:
            pass
        raise self.refusal(name, "must be a list or mapping in JSON", value)

    def records(self, name: str) -> list[dict[str, Any]]:
        """A list of records, with their fields' names in lowercase."""
        value = self.nested(name)
        if not all(isinstance(record, dict) for record in value):
            raise self.refusal(name, "must be a list of records", value)
        return [{str(field).lower(): cell for field, cell in record.items()} for record in value]

    def pairs(self, name: str) -> list[tuple[str, str]]:
        """Keys and values of a mapping, of Parquet's list of pairs, or of BigQuery's list of records."""
        value = self.nested(name)
        try:
            if isinstance(value, dict):
                value = value.items()
            elif value and isinstance(value[0], dict):
                value = [(record["key"], record.get("value")) for record in self.records(name)]
            return [(str(key), str(text)) for key, text in value]
        except KeyError, TypeError, ValueError:
            raise self.refusal(name, "must be key-value pairs", value) from None

    def refusal(self, name: str, rule: str, value: Any) -> InvalidInput:
        """The error for a value of this row."""
        found = "nothing" if value is None else f"'{str(value)[:80]}'"
        return InvalidInput(Problem(f"{self.where}: {name}", rule, found, AS_DELIVERED))


def rows_in(path: Path, is_header: Callable[[Collection[str]], bool]) -> Iterator[Row]:
    """Yield the rows of a file of any format. `is_header` recognizes the `plain` column names of an export."""
    try:
        with path.open("rb") as file:
            signature = file.read(4)

        if signature == b"PAR1":
            yield from _parquet(path)
        elif signature == b"PK\x03\x04":
            with zipfile.ZipFile(path) as archive:
                for name in file_names(archive):
                    yield from _text(DataFile(f"{path}/{name}", partial(archive.open, name)), is_header)
        else:
            yield from _text(DataFile.local(path), is_header)
    except (OSError, zipfile.BadZipFile, orjson.JSONDecodeError) as error:
        raise InvalidInput(Problem(str(path), "cannot be read", str(error), AS_DELIVERED)) from None


def _text(file: DataFile, is_header: Callable[[Collection[str]], bool]) -> Iterator[Row]:
    with file.open_text() as text:
        first = list(islice(text, MAX_LINES_ABOVE))
        begins = "".join(first).lstrip()[:1]
        if begins == "[":
            for number, record in enumerate(orjson.loads("".join(first) + text.read())):
                yield _flat(f"{file.path}[{number}]", record)
        elif begins == "{":
            lines = enumerate(chain(first, text), 1)
            yield from (_flat(f"{file.path}:{number}", line) for number, line in lines if line.strip())
        elif begins:
            yield from _csv(file, is_header)


def _csv(file: DataFile, is_header: Callable[[Collection[str]], bool]) -> Iterator[Row]:
    records = spreadsheet_records(file, is_header)
    _, header = next(records, (1, []))
    columns = {plain(name): number for number, name in enumerate(header)}

    sample = list(islice(records, SAMPLE_ROWS))
    decimal = decimal_separator(cells for _, cells in sample)

    for line, cells in chain(sample, records):
        if cells == header or is_total(cells):
            continue

        place = f"{file.path}:{line}"
        if len(cells) < len(header) or any(cells[len(header) :]):
            raise InvalidInput(Problem(place, f"must have {len(header)} cells", str(len(cells)), AS_DELIVERED))
        yield Row(place, columns, cells, decimal)


def _parquet(path: Path) -> Iterator[Row]:
    try:
        from pyarrow import ArrowException, parquet
    except ImportError:
        raise Unavailable(f"{path} is a Parquet file, which needs pyarrow: pip install pyarrow") from None
    try:
        batches = parquet.ParquetFile(path, coerce_int96_timestamp_unit="ms").iter_batches(2000)
        for number, record in enumerate(chain.from_iterable(batch.to_pylist() for batch in batches), 1):
            yield _flat(f"{path}: row {number}", record)
    except ArrowException as error:
        raise InvalidInput(Problem(str(path), "cannot be read", str(error), AS_DELIVERED)) from None


def _flat(where: str, record: Any) -> Row:
    """Convert a record, or its JSON, to a row. Nested fields become columns too, such as ``sku.description``."""
    if isinstance(record, str):
        with suppress(orjson.JSONDecodeError):
            record = orjson.loads(record)
    if not isinstance(record, dict):
        raise InvalidInput(Problem(where, "must be a JSON object", str(record)[:80], AS_DELIVERED))
    record |= {f"{name}.{k}": v for name, inner in record.items() if isinstance(inner, dict) for k, v in inner.items()}
    return Row(where, _numbered(tuple(record)), tuple(record.values()))


@lru_cache(maxsize=256)
def _numbered(names: tuple[str, ...]) -> dict[str, int]:
    return {plain(name): number for number, name in enumerate(names)}
