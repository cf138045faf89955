"""Timestamps as logs, dashboards and spreadsheets write them."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import cache, partial

import numpy as np
from dateutil import parser

from coe.errors import InvalidInput, Problem
from coe.types import FloatArray

_ZONE_HOURS = {
    **{"z": 0, "utc": 0, "gmt": 0, "wet": 0, "west": 1, "bst": 1, "cet": 1, "cest": 2, "eet": 2, "eest": 3},
    **{"est": -5, "edt": -4, "cst": -6, "cdt": -5, "mst": -7, "mdt": -6, "pst": -8, "pdt": -7, "jst": 9, "ist": 5.5},
}
_DATE = re.compile(r"[^\W_]+\W+[^\W_]+\W+[^\W_].{0,60}")
"""A short text of at least three parts. dateutil would complete ``May`` or ``2026`` to a date."""
_MISREAD_BY_DATEUTIL = re.compile(r"@|(?<=/\d{4}):|(GMT|UTC)\s*(?=[+-])", re.IGNORECASE)
"""The marks before the time in Kibana's and Apache's formats, and ``GMT`` in ``GMT+1``, which would flip the sign."""
_NAME_AFTER_OFFSET = re.compile(
    r"(?P<time>(?::\d\d(?:[.,]\d+)?|[ap]\.?m\.?) ?(?:GMT|UTC)?[+-]\d\d?:?(?:\d\d)?)\s+[^\d\s].*", re.IGNORECASE
)
"""A time and its offset, followed by the zone's name, as in Go and JavaScript."""
_CLOCK_WITHOUT_COLON = re.compile(r"[^:]{0,30}\d[T\s_]\d\d?[-.]\d\d(?!\d)", re.IGNORECASE)
"""A date with a time such as ``12-45-15``, whose minutes would be read as an offset."""
_DOTTED_DATE = re.compile(r"\d\d?\.\s*\d\d?\.")
_NUMBER = re.compile(r"-?\d+(?:[.,]\d+)?(?:e[+-]?\d+)?", re.IGNORECASE)
_GROUPED = re.compile(r"\d{1,3}(?:[., \u00a0\u202f]\d{3}){0,5}")
MIN_EPOCH_S = 1e8
"""Smaller numbers, which would be before 1973, count from the start of a recording."""


def parse_moment(text: str, *, day_first: bool = False) -> datetime | None:
    """Return the date and time that a text spells, with its offset if it has one; None if it is not a date.

    Args:
        text: Such as ``2026-11-01T12:00:00Z``, ``2026/11/01 12:00``, ``1.11.2026 12:00`` or ``Nov 1, 2026 3:04 PM``.
        day_first: Read ``01/02/2026`` as February 1 instead of January 2.
    """
    text = text.strip()
    if _CLOCK_WITHOUT_COLON.match(text):
        return None

    if text[:4].isdecimal():
        try:
            return datetime.fromisoformat(text)
        except ValueError:
            pass

    text = _NAME_AFTER_OFFSET.sub(r"\g<time>", text)
    if not _DATE.fullmatch(text):
        return None

    plain = _MISREAD_BY_DATEUTIL.sub(" ", text)
    day_first = day_first or _DOTTED_DATE.match(text) is not None
    try:
        moment = parser.parse(plain, default=datetime.min, dayfirst=day_first, tzinfos=_zone)
    except ValueError, KeyError, ArithmeticError:
        return None
    return moment if moment.year >= 1000 else None


def parse_timestamp(value: object) -> float | None:
    """Return the Unix time of a single value, or None if it is not a time or its day and month could be swapped.

    Args:
        value: A date, which is in UTC unless it has an offset, or a Unix time in seconds to nanoseconds.
    """
    text = str(value).strip()
    if _NUMBER.fullmatch(text):
        number = float(text.replace(",", "."))
        if (units_per_s := _epoch_units_per_s(number)) is not None:
            return number / units_per_s

    moment = parse_moment(text)
    if not text[:4].isdecimal():
        readings = {moment, parse_moment(text, day_first=True)} - {None}
        moment = readings.pop() if len(readings) == 1 else None
    return None if moment is None else moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()


def is_time(text: str) -> bool:
    """Return whether a text is a date, or a number that can be a Unix time."""
    if _NUMBER.fullmatch(text.strip()):
        return _epoch_units_per_s(float(text.replace(",", "."))) is not None
    return parse_moment(text) is not None or parse_moment(text, day_first=True) is not None


def parse_times(
    cells: Sequence[str], where: Callable[[int], str], *, zone: tzinfo = UTC, unit_s: float | None = None
) -> FloatArray:
    """Parse a column of times, and return seconds.

    If the dates can be read with the day first and with the month first, the reading with the shorter span is taken,
    since a recording has no month between its days.

    Args:
        cells: Dates, Unix times in seconds to nanoseconds, or numbers that count from the start.
        where: Returns the file and line of the cell with an index.
        zone: The time zone of dates without an offset.
        unit_s: The unit of numbers that count from the start. Without it, they are rejected.

    Raises:
        InvalidInput: A cell is not a time.
    """
    if _NUMBER.fullmatch(cells[0].strip()) or _GROUPED.fullmatch(cells[0].strip()):
        return _parse_numbers(cells, where, unit_s)

    orders = [False] if re.match(r"\s*\d{4}", cells[0]) else [False, True]
    readings = [list(map(cache(partial(parse_moment, day_first=day_first)), cells)) for day_first in orders]

    complete = [_seconds([m for m in moments if m is not None], zone) for moments in readings if None not in moments]
    if not complete:
        index = max(moments.index(None) for moments in readings)
        rule = "must be a time such as 2026-11-01 12:00:00"
        raise InvalidInput(Problem(where(index), rule, f"'{cells[index].strip()}'"))
    return min(complete, key=np.ptp)


def _parse_numbers(cells: Sequence[str], where: Callable[[int], str], unit_s: float | None) -> FloatArray:
    # A time such as 1,200 has a thousands separator if that puts the times in order, and a decimal one does not.
    if all(_GROUPED.fullmatch(cell.strip()) for cell in cells):
        whole = [re.sub(r"\D", "", cell) for cell in cells]
        decimal = [re.sub(r"[^\d.]", "", cell.replace(",", ".")) for cell in cells]
        is_decimal = all(_NUMBER.fullmatch(cell) for cell in decimal) and _is_ordered(decimal)
        if _is_ordered(whole) and not is_decimal:
            cells = whole

    for index, cell in enumerate(cells):
        if not _NUMBER.fullmatch(cell.strip()) or not abs(float(cell.replace(",", "."))) < 1e20:
            raise InvalidInput(Problem(where(index), "must be a number, like the first time", f"'{cell.strip()}'"))

    numbers: FloatArray = np.array([float(cell.replace(",", ".")) for cell in cells])
    if (units_per_s := _epoch_units_per_s(float(numbers.min()))) is not None:
        return numbers / units_per_s
    if unit_s is not None:
        return numbers * unit_s

    rule = "must be a date or a Unix time, because the column's name has no unit"
    remedy = "if it counts from the start, rename the column to seconds, t_ms, minute, hour or day"
    raise InvalidInput(Problem(where(int(numbers.argmin())), rule, f"{numbers.min():g}", remedy))


def _is_ordered(numbers: Sequence[str]) -> bool:
    steps = np.diff([float(number) for number in numbers])
    return bool((steps >= 0).all() or (steps <= 0).all())


def _epoch_units_per_s(number: float) -> float | None:
    """Return 1 for a Unix time in seconds, 1,000 for one in milliseconds and so on; None for any other number."""
    return next((units for units in (1.0, 1e3, 1e6, 1e9) if MIN_EPOCH_S <= number / units < 100 * MIN_EPOCH_S), None)


def _zone(name: str | None, offset_s: int | None) -> tzinfo | None:
    """Return the zone of a date's offset or abbreviation. Raises `KeyError` for an unknown one."""
    if offset_s is not None:
        return timezone(timedelta(seconds=offset_s))
    return None if name is None else timezone(timedelta(hours=_ZONE_HOURS[name.lower()]))


def _seconds(moments: Sequence[datetime], zone: tzinfo) -> FloatArray:
    """Return Unix times. In the hour that repeats when the clocks go back, the order of the rows decides."""

    def timestamps(fold: int) -> FloatArray:
        return np.array([(m if m.tzinfo else m.replace(tzinfo=zone, fold=fold)).timestamp() for m in moments])

    seconds = timestamps(0)
    if zone is UTC:
        return seconds

    # Rows of the repeated hour take the later time from the row at which the clock runs backward.
    later = timestamps(1)
    order = np.arange(len(seconds)) if seconds[0] <= seconds[-1] else np.arange(len(seconds))[::-1]
    for previous, index in zip(order[:-1].tolist(), order[1:].tolist(), strict=True):
        if later[index] > seconds[index] and 0 <= seconds[previous] - seconds[index] <= 2 * 3600:
            seconds[index] = later[index]
    return seconds
