"""Traces of requests: CSV files with the arrival time of each."""

from __future__ import annotations

import datetime
from enum import StrEnum
from pathlib import Path

import numpy as np

from coe.cost.sources.table import rows
from coe.errors import InvalidInput, Problem
from coe.types import FloatArray

MAX_PROBLEMS = 20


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
    for line in rows(path, columns, problems, "a trace of arrivals"):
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
    return np.array(times, dtype=np.float64), names if item_column else None


def _moment(text: str, where: str, problems: list[Problem]) -> float:
    """Seconds since 1970 of a date and time."""
    try:
        moment = datetime.datetime.fromisoformat(text)
    except ValueError:
        problems.append(Problem(where, "must be an ISO timestamp such as 2026-11-01T12:00:00.25Z", f"'{text}'"))
        return np.nan
    return (moment if moment.tzinfo else moment.replace(tzinfo=datetime.UTC)).timestamp()
