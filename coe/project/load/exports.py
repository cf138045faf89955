"""Reads recorded series from CSV files, and from the JSON responses of Prometheus and CloudWatch."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.csv_files import csv_records
from coe.io.data.label_column import words
from coe.io.data.times import is_time, parse_times
from coe.io.storage.files import read_text
from coe.project.load.numbers import MISSING, is_number, parse_numbers
from coe.project.load.settings import LoadSettings
from coe.project.load.units import ARRIVALS, COUNT, COUNTER, PER_SECOND, Unit, fits_values, parse_unit, unit_in_name
from coe.types import FloatArray

ALL_SERIES = "all"

_TIME_WORDS = {"time", "timestamp", "timestamps", "date", "datetime", "ts", "t", "epoch", "ds", "start"}
_TIME_UNITS_S = {
    **dict.fromkeys(("ms", "millis", "milliseconds"), 1e-3),
    **dict.fromkeys(("s", "sec", "second", "seconds"), 1.0),
    **dict.fromkeys(("min", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hour", "hours"), 3600.0),
    **dict.fromkeys(("day", "days"), 86_400.0),
}
_CLOCK = re.compile(r"\d{1,2}:\d\d(:\d\d(\.\d+)?)?\s*([ap]m)?", re.IGNORECASE)
_LABEL = re.compile(r'[{,]\s*([\w.]+)=("[^"]*"|[^,]*)')
_STATISTIC_AND_PERIOD = re.compile(
    r" (?P<statistic>Sum|SampleCount|Average|Maximum|Minimum|p[\d.]+) (?P<period>\d{1,7})$"
)
_SUMMARY_ROWS = {"total", "totals", "sum", "grand total"}
_MAX_TITLE_ROWS = 30
_MAX_NAMES = 8
_FORMATS = "a CSV file, the response of Prometheus's query_range, or that of CloudWatch's get-metric-data"

_Rows = list[tuple[int, list[str]]]
"""The cells of each row of a CSV file, with its line number."""


@dataclass(frozen=True)
class Series:
    """One recorded series.

    Attributes:
        name: Its column or labels.
        times_s: The time of each value, in any order.
        values: The values, with NaN for missing ones.
        unit: The unit that the file states in its cells or metadata. It is None if only the name may suggest one.
        is_legend: Whether the name is a dashboard's legend, where `requests` may well stand for a rate.
        omits_zeros: Whether the source leaves out the bins without requests.
        period_s: The time that each value covers, if the file states it.
        group: In a long table, the cells that identify the series, if `name` is only its column.
    """

    name: str
    times_s: FloatArray
    values: FloatArray
    unit: Unit | None = None
    is_legend: bool = False
    omits_zeros: bool = False
    period_s: float | None = None
    group: str = ""

    @property
    def title(self) -> str:
        """The name by which the key `series` selects it."""
        return self.group or self.name

    @cached_property
    def labels(self) -> dict[str, str]:
        """The Prometheus labels in its title."""
        return {key: value.strip('"') for key, value in _LABEL.findall(self.title.removesuffix("}"))}

    @property
    def metric(self) -> str:
        """Its title without labels."""
        return self.labels.get("__name__") or self.title.partition("{")[0]


def read_series(path: Path, settings: LoadSettings) -> list[Series]:
    """Return the series of a file that the settings select.

    Raises:
        InvalidInput: The file cannot be read, or has several series and the settings select none.
    """
    text = read_text(path).lstrip()
    zone = UTC if settings.timezone is None else ZoneInfo(settings.timezone)
    if not text.startswith(("{", "[")):
        return _read_csv(path, settings, zone, has_semicolons=";" in text[-200:])

    try:
        document = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidInput(Problem(str(path), "is not valid JSON", str(error))) from None

    try:
        series = _read_json(path, document, zone)
    except KeyError, TypeError, ValueError, AttributeError, IndexError:
        raise InvalidInput(Problem(str(path), f"must be {_FORMATS}")) from None

    # The counters of one metric's processes or status codes add up to its total.
    metrics = {entry.name.partition("{")[0] for entry in series}
    if not settings.series and len(metrics) == 1 and all(unit_in_name(entry.name) == COUNTER for entry in series):
        return series
    return [series[index] for index in _select(path, [entry.name for entry in series], settings)]


def _select(path: Path, names: Sequence[str], settings: LoadSettings) -> list[int]:
    """Return the indices of the series that the settings select."""
    if not names:
        raise InvalidInput(Problem(str(path), "has no values", remedy="export a time range in which there was traffic"))

    listed = ", ".join(f"'{name}'" for name in names[:_MAX_NAMES]) + (", ..." if len(names) > _MAX_NAMES else "")
    if settings.series == (ALL_SERIES,) and ALL_SERIES not in names:
        return list(range(len(names)))

    for name in settings.series:
        if name not in names:
            raise InvalidInput(Problem(str(path), f"has no series '{name}'", remedy=f"its series are {listed}"))
    if settings.series:
        return [index for index, name in enumerate(names) if name in settings.series]

    if len(names) > 1:
        remedy = (
            f"choose one with {settings.line_with(series=names[0])}, add them up with "
            f"{settings.line_with(series=ALL_SERIES)}, or write {settings.line_with(unit='arrivals')} if each row is "
            "one request"
        )
        raise InvalidInput(Problem(str(path), "has several series", listed, remedy))
    return [0]


# --- CSV ---


def _read_csv(path: Path, settings: LoadSettings, zone: tzinfo, *, has_semicolons: bool) -> list[Series]:
    records = [(line, [cell.strip() for cell in cells]) for line, cells in csv_records(path)]
    header, rows, time_column = _find_table(path, records)
    rows = _data_rows(path, header, rows, time_column)

    # CloudWatch's console names its rows of metadata in the column of the times.
    top_rows = [cells for _, cells in records[:_MAX_TITLE_ROWS] if len(cells) > time_column]
    metadata = {" ".join(cells[time_column].lower().split()): cells for cells in top_rows}
    is_cloudwatch = {"id", "label"} <= metadata.keys()
    full_labels = dict(enumerate(metadata.get("full label", ())))

    def column(index: int) -> list[str]:
        return [cells[index] for _, cells in rows]

    def place_in(index: int) -> Callable[[int], str]:
        return lambda row: f"{path}:{rows[row][0]}: {header[index] or f'column {index + 1}'}"

    # A date and a time of day may have a column each.
    others = [index for index in range(len(header)) if index != time_column]
    time_cells = column(time_column)
    clock_column = next((index for index in others if _CLOCK.fullmatch(rows[0][1][index])), None)
    if clock_column is not None and ":" not in time_cells[0]:
        time_cells = [f"{day} {clock}" for day, clock in zip(time_cells, column(clock_column), strict=True)]
        others.remove(clock_column)

    unit_s = next((_TIME_UNITS_S[word] for word in sorted(words(header[time_column])) if word in _TIME_UNITS_S), None)
    times_s = parse_times(time_cells, place_in(time_column), zone=zone, unit_s=unit_s)
    if not others or (settings.unit is not None and parse_unit(settings.unit) == ARRIVALS):
        return [Series(header[time_column], times_s, np.ones(len(times_s)), ARRIVALS)]

    filled = {index: cells for index in others if (cells := [c for c in column(index) if c.lower() not in MISSING])}
    numeric = [index for index, cells in filled.items() if any(map(is_number, cells[:20]))]
    labels = [index for index in filled if index not in numeric and not is_time(filled[index][0])]
    numeric = [index for index in numeric if header[index] or len(numeric) == 1]  # without the index that pandas saves
    if not numeric:
        remedy = f"if each row is one request, write {settings.line_with(unit='arrivals')}"
        raise InvalidInput(Problem(str(path), "has no column of numbers", remedy=remedy))

    # In a long table, text columns name the series of each row.
    groups: dict[str, list[int]] = defaultdict(list)
    is_long = len(np.unique(times_s)) < len(times_s)
    for row, (_, cells) in enumerate(rows):
        groups[", ".join(cells[index] for index in labels) if is_long else ""].append(row)

    def series_name(index: int, group: str) -> str:
        if len(groups) == 1:
            return header[index]
        return group if len(numeric) == 1 else f"{group}: {header[index]}"

    parts = [(index, group) for index in numeric for group in groups]
    selected = [parts[number] for number in _select(path, [series_name(*part) for part in parts], settings)]

    # Spreadsheets with decimal commas put semicolons between the columns. In other files, 1,234 is a thousand and more.
    if_ambiguous = None
    if has_semicolons:
        if_ambiguous = f"write {settings.line_with(decimal=',')} or {settings.line_with(decimal='.')}"
    numbers = {
        index: parse_numbers(column(index), place_in(index), decimal=settings.decimal, if_ambiguous=if_ambiguous)
        for index in dict.fromkeys(index for index, _ in selected)
    }

    series = []
    for index, group in selected:
        values = numbers[index].values[groups[group]]
        title = series_name(index, group)
        name = title if unit_in_name(header[index]) is None else header[index]
        is_legend = header[time_column] == "Time"

        entry = Series(name, times_s[groups[group]], values, numbers[index].unit, is_legend, group=title)
        series.append(_as_cloudwatch(entry, full_labels.get(index, "")) if is_cloudwatch else entry)
    return series


def _as_cloudwatch(series: Series, full_label: str) -> Series:
    """Complete a series of CloudWatch's console, whose full label may end in the statistic and period: ``Sum 60``."""
    stated = _STATISTIC_AND_PERIOD.search(" ".join(full_label.split()))
    label = series.name if stated is None else f"{series.name} {stated['statistic']}"
    period_s = None if stated is None else float(stated["period"])

    unit = series.unit or _cloudwatch_unit(label, series.values)
    return replace(series, unit=unit, omits_zeros=True, period_s=period_s)


def _find_table(path: Path, records: _Rows) -> tuple[list[str], _Rows, int]:
    """Return a table's header, its rows and the index of its time column. Titles and metadata above it are skipped."""
    first_cells = records[0][1] if records else []
    starts_with_times = len(records) > 1 and all(cells and is_time(cells[0]) for _, cells in records[:2])
    if starts_with_times and all(map(is_number, first_cells[1:])):
        return [f"column {number + 1}" for number in range(len(first_cells))], records, 0

    for number, ((_, header), (_, cells)) in enumerate(pairwise(records[:_MAX_TITLE_ROWS])):
        is_title = len(cells) > len(header) or (sum(map(bool, header)) == 1 and sum(map(bool, cells)) > 2)
        candidates = (
            [] if is_title else [index for index, cell in enumerate(cells) if _is_time_cell(header[index], cell)]
        )

        # Metadata such as an export date has no time below it.
        below = records[number + 2][1] if number + 2 < len(records) else cells
        candidates = [
            index for index in candidates if index < len(below) and _is_time_cell(header[index], below[index])
        ]
        if candidates:
            named = [index for index in candidates if words(header[index]) & _TIME_WORDS]
            return header, records[number + 1 :], (named or candidates)[0]

    # If the header names the column, the error can name the row that is wrong.
    named = [index for index, name in enumerate(first_cells) if words(name) & _TIME_WORDS]
    if named:
        return first_cells, records[1:], named[0]

    remedy = "it needs a header, and rows such as `2026-11-01 12:00:00,150`"
    raise InvalidInput(Problem(str(path), "has no column of times", ", ".join(first_cells)[:80], remedy))


def _is_time_cell(name: str, cell: str) -> bool:
    name_words = words(name)
    is_time_name = bool(name_words & _TIME_WORDS) or (bool(name_words) and name_words <= _TIME_UNITS_S.keys())
    return is_time(cell) or (is_time_name and is_number(cell))


def _data_rows(path: Path, header: list[str], rows: _Rows, time_column: int) -> _Rows:
    """Return the rows at the header's length, without repeated headers, comments and totals."""
    kept = []
    for line, cells in rows:
        if cells == header or cells[0].startswith("#") or cells[0].lower() in _SUMMARY_ROWS:
            continue
        if any(cells[len(header) :]) or len(cells) <= time_column:
            remedy = "put numbers that contain a comma in quotes"
            raise InvalidInput(Problem(f"{path}:{line}", f"must have {len(header)} cells", str(len(cells)), remedy))
        kept.append((line, (cells + [""] * len(header))[: len(header)]))

    if len(kept) < 2:
        raise InvalidInput(Problem(str(path), "must have at least two rows", str(len(kept))))
    return kept


def _cloudwatch_unit(label: str, values: FloatArray) -> Unit | None:
    """Return `COUNT` for the sum of a CloudWatch metric that counts requests, whose label may name its dimensions."""
    is_count = re.search(r"\b(RequestCount|Invocations|Requests|Count)\b", label) is not None
    is_other_statistic = re.search(r"\b(Average|Maximum|Minimum|p\d\d)\b", label) is not None
    present = values[~np.isnan(values)]
    return COUNT if is_count and not is_other_statistic and fits_values(COUNT, present) else None


# --- JSON ---


def _read_json(path: Path, document: Any, zone: tzinfo) -> list[Series]:
    """Return all series of a JSON document. A document of another shape raises one of Python's lookup errors."""

    def columns(name: str, times: Sequence[Any], values: Sequence[Any]) -> tuple[FloatArray, FloatArray]:
        if len(times) != len(values):
            raise ValueError(name)

        def where(index: int) -> str:
            return f"{path}: {name}: sample {index + 1}"

        times_s = parse_times(list(map(str, times)), where, zone=zone)
        return times_s, parse_numbers(list(map(str, values)), where, decimal=".").values

    if isinstance(document, dict) and document.get("NextToken"):
        remedy = "export it again with a longer period, or let the AWS CLI fetch all pages"
        raise InvalidInput(Problem(str(path), "is only the first page of the results", remedy=remedy))

    if "MetricDataResults" in document:
        # The AWS CLI lists each page of one query as a result of its own.
        pages: dict[tuple[str, str], list[dict[str, Any]]] = defaultdict(list)
        for result in document["MetricDataResults"]:
            if result["Timestamps"]:
                pages[result.get("Id", ""), result.get("Label") or result["Id"]].append(result)

        series = []
        for (_, name), results in pages.items():
            times = [time for result in results for time in result["Timestamps"]]
            times_s, values = columns(name, times, [value for result in results for value in result["Values"]])
            series.append(Series(name, times_s, values, _cloudwatch_unit(name, values), omits_zeros=True))
        return series

    if "Datapoints" in document:
        points = document["Datapoints"]
        if not points:
            return []

        name = document.get("Label", "Datapoints")
        stated = points[0].get("Unit")
        statistic = "Average" if stated == "Count/Second" else "Sum"
        if statistic not in points[0] or stated not in ("Count", "Count/Second", "None", None):
            remedy = "export a metric such as RequestCount with `--statistics Sum`"
            raise InvalidInput(Problem(f"{path}: {name}", "is not a sum of requests", remedy=remedy))

        times_s, values = columns(
            name, [point["Timestamp"] for point in points], [point[statistic] for point in points]
        )
        return [Series(name, times_s, values, PER_SECOND if statistic == "Average" else COUNT, omits_zeros=True)]

    results = _prometheus_results(path, document)
    names = [_prometheus_name(result.get("metric", {})) for result in results]
    series = [
        Series(name, *columns(name, *zip(*result["values"], strict=True)))
        for name, result in zip(names, results, strict=True)
        if result["values"]
    ]
    return _with_shared_step(series)


def _with_shared_step(series: list[Series]) -> list[Series]:
    """Give the series of a range query its step as their period, which a sparse series does not show by itself."""
    times_s = np.unique([time_s for entry in series for time_s in entry.times_s])
    if len(series) < 2 or len(times_s) < 2:
        return series

    # The raw samples of different targets have no common grid.
    distance_s = np.round(np.diff(times_s), 3)
    step_s = float(distance_s.min())
    is_step = any(np.isclose(np.diff(entry.times_s), step_s).any() for entry in series)
    if step_s == 0 or not is_step or (distance_s % step_s).any():
        return series
    return [replace(entry, period_s=step_s) for entry in series]


def _prometheus_results(path: Path, document: Any) -> list[dict[str, Any]]:
    """Return the series of a Prometheus response, of its `data`, or of `promtool`'s plain list."""
    if isinstance(document, dict) and document.get("status") == "error":
        raise InvalidInput(Problem(str(path), "is an error response of Prometheus", str(document.get("error"))))

    results: list[dict[str, Any]] = document if isinstance(document, list) else document.get("data", document)["result"]
    if any("value" in result and "metric" in result for result in results):
        remedy = "query /api/v1/query_range instead of /api/v1/query"
        raise InvalidInput(Problem(str(path), "has the load at only one instant", remedy=remedy))
    return results


def _prometheus_name(labels: dict[str, str]) -> str:
    pairs = ",".join(f"{key}={value}" for key, value in sorted(labels.items()) if key != "__name__")
    return f"{labels.get('__name__', '')}{{{pairs}}}"
