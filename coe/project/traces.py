"""Traces of requests: CSV files with the arrival time of each."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path

import numpy as np

from coe.cost.sources.table import rows
from coe.errors import Command, InvalidInput, Problem
from coe.io.data.label_column import words
from coe.io.data.times import parse_timestamp
from coe.io.storage.parsing import flow_yaml
from coe.project.load.numbers import is_number
from coe.project.load.units import unit_in_name
from coe.types import FloatArray

MAX_PROBLEMS = 20
_REQUEST_FIELDS = {"item", "id", "index", "row", "tokens", "length", "size", "bytes", "status", "latency", "label"}
"""Words in the names of columns that describe one request."""


class Unit(StrEnum):
    """The unit of the times of a trace."""

    s = "s"
    ms = "ms"
    iso = "iso"
    """Dates with times, 2026-11-01T12:00:00.250Z; without a zone they count as UTC."""


def read_trace(
    path: Path, time_column: str = "t_s", unit: Unit = Unit.s, item_column: str | None = None
) -> tuple[FloatArray, list[str] | None]:
    """Times in seconds as the file has them, and item names if a column has them."""
    columns = [time_column, *([item_column] if item_column else [])]
    problems: list[Problem] = []
    times, names = [], []
    other_cells: dict[str, str] = {}
    for line in rows(path, columns, problems, "a trace of arrivals"):
        other_cells = other_cells or {name: cell for name, cell in line.cells.items() if name not in columns}
        if unit is Unit.iso:
            times.append(_moment(line.text(time_column), f"{line.where}: {time_column}", problems))
        else:
            times.append(line.number(time_column, least=-1e18) / (1000 if unit is Unit.ms else 1))
        if item_column:
            names.append(line.text(item_column))
        if len(problems) >= MAX_PROBLEMS:
            break
    if problems:
        raise InvalidInput(problems)

    times_s = np.array(times, dtype=np.float64)
    _refuse_bins(path, times_s, other_cells)
    return times_s, names if item_column else None


def _refuse_bins(path: Path, times_s: FloatArray, other_cells: dict[str, str]) -> None:
    """Raise `InvalidInput` if a row of the file is a bin with a count or a rate, and not one request.

    Args:
        path: The file.
        times_s: The time of each row.
        other_cells: The first row's cells in the columns that are not read, by name.
    """
    distances_s = np.abs(np.diff(times_s))
    usual_s = float(np.median(distances_s)) if len(distances_s) else 0.0
    is_regular = usual_s >= 1 and np.isclose(distances_s, usual_s, rtol=0.01).mean() > 0.8

    for name, cell in other_cells.items():
        is_load = unit_in_name(name) is not None or "/" in cell
        may_be_load = is_regular and not words(name) & _REQUEST_FIELDS
        if is_number(cell) and (is_load or may_be_load):
            rule = f"has one row per time bin, with the load in '{name}', but a trace has one row per request"
            file = flow_yaml(str(path.resolve()))  # a relative path would have to start at the project's folder
            remedy = (
                f"to replay it, write `load: {file}` under `promise` and run {Command('check')}; if each row is one "
                "request, remove that column"
            )
            raise InvalidInput(Problem(str(path), rule, remedy=remedy))


def _moment(text: str, where: str, problems: list[Problem]) -> float:
    """Seconds since 1970 of a date and time."""
    time_s = parse_timestamp(text)
    if time_s is None:
        problems.append(Problem(where, "must be an ISO timestamp such as 2026-11-01T12:00:00.25Z", f"'{text}'"))
        return np.nan
    return time_s
