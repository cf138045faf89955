"""Amounts as people write them in `coe.yaml`: ``200 ms``, ``150/s``, ``2M/day``, ``1%``.

Every reader also takes a number, in the unit of its name, and raises `ValueError` with the accepted forms.
"""

from __future__ import annotations

import math
import re
from contextlib import suppress

from coe.types.workloads import Budget

MAX_WITHOUT_UNIT_S = 10

_NUMBER = r"(?P<number>\d+(?:\.\d+)?(?:e[+-]?\d+)?)"
_SECONDS = {"us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "sec": 1.0, "min": 60.0, "h": 3600.0, "hour": 3600.0}
_PERIODS = {**_SECONDS, "second": 1.0, "minute": 60.0, "m": 60.0, "day": 86_400.0, "d": 86_400.0, "month": 2_628_000.0}
_MULTIPLES = {"": 1.0, "k": 1e3, "thousand": 1e3, "m": 1e6, "million": 1e6, "b": 1e9, "billion": 1e9}
_PREFIXES = {"": 1.0, "k": 1e3, "m": 1e6, "g": 1e9, "t": 1e12}


def seconds(value: object) -> float:
    """A duration: ``200 ms``, ``1.5 s``, or a small number of seconds; a plain 200 is refused, since it may mean milliseconds."""
    found = re.fullmatch(rf"{_NUMBER}\s*(?P<unit>[a-zµ]+)", str(value).strip().lower())
    if _is_number(value) and 0 < float(value) <= MAX_WITHOUT_UNIT_S:  # type: ignore[arg-type]
        return float(value)  # type: ignore[arg-type]
    if found is None or found["unit"] not in _SECONDS or not float(found["number"]):
        raise ValueError("must be a duration such as 200 ms or 1.5 s")
    return float(found["number"]) * _SECONDS[found["unit"]]


def per_second(value: object) -> float:
    """A rate: ``150/s``, ``40 per minute``, ``2M/day``, or a number per second."""
    if _is_number(value) and float(value) > 0:  # type: ignore[arg-type]
        return float(value)  # type: ignore[arg-type]
    text = re.sub(r"(?<=\d),(?=\d{3}(?!\d))", "", str(value).strip().lower())
    found = re.fullmatch(rf"{_NUMBER}\s*(?P<many>[a-z]*)\s*(?:/|per\s)\s*(?P<period>[a-z]+)", text)
    if (
        found is None
        or found["many"] not in _MULTIPLES
        or found["period"] not in _PERIODS
        or not float(found["number"])
    ):
        raise ValueError("must be a rate such as 150/s, 40/min or 2M/day")
    return float(found["number"]) * _MULTIPLES[found["many"]] / _PERIODS[found["period"]]


def bits_per_second(value: object) -> float:
    """A bandwidth: ``100 Mbit/s``, ``1 Gbps`` or ``12.5 MB/s``. The case of the letter B tells bytes from bits."""
    units = r"(?P<bits>[bB]its?/s|b/s|bps)|B/s|Bps|[bB]ytes?/s"
    found = re.fullmatch(rf"{_NUMBER}\s*(?P<prefix>[kKmMgGtT]?)(?:{units})", str(value).strip())
    if found is None or not 0 < float(found["number"]) < math.inf:
        raise ValueError("must be a bandwidth with its unit, such as 100 Mbit/s or 12.5 MB/s")
    return float(found["number"]) * _PREFIXES[found["prefix"].lower()] * (1 if found["bits"] else 8)


def usd(value: object) -> float:
    """Dollars: ``120 USD``, ``$1,200``, ``0.50 USD``, or a number."""
    text = re.sub(r"(?<=\d),(?=\d{3}(?!\d))", "", str(value).strip().lower())
    found = re.fullmatch(rf"(?P<sign>\$|usd)?\s*{_NUMBER}\s*(?P<unit>usd|\$|dollars?)?", text)
    if isinstance(value, bool) or found is None:
        raise ValueError("must be an amount such as 120 USD")
    return float(found["number"])


def usd_per_period(value: object) -> object:
    """A limit on dollars: ``2000 USD/month``, ``$2,000 a month`` or ``0.05 USD per 1,000 queries``."""
    if isinstance(value, dict | Budget):
        return value

    periods = r"(?P<month>month|mo)|(?:1,?000|1k|thousand)(?:\s+(?:queries|requests))?"
    found = re.fullmatch(rf"(?P<amount>.+?)\s*(?:/|\sper\s|\sa\s)\s*(?:{periods})", str(value).strip().lower())
    with suppress(ValueError):
        if found is not None and usd(found["amount"]) > 0:
            return Budget(usd=usd(found["amount"]), per="month" if found["month"] else "1,000 queries")
    raise ValueError("must be an amount such as 2000 USD/month or 0.05 USD per 1000 queries")


def share(value: object) -> float:
    """A part of a whole, between 0 and 1, ends excluded: ``1%``, ``1.5 points``, or a number such as 0.01."""
    part = float(value) if _is_number(value) else _percent(value)  # type: ignore[arg-type]
    if not 0 < part < 1:
        raise ValueError("must be a percentage such as 1%, above 0% and below 100%")
    return part


def increase(value: object) -> float:
    """A relative increase, as a number: ``0%``, ``10%`` or ``150%``."""
    part = _percent(value)
    if math.isnan(part):
        raise ValueError("must be a percentage such as 0% or 10%")
    return part


def _percent(value: object) -> float:
    """The number that a percentage stands for; not a number where the text is none."""
    units = r"%|percent|(?:percentage |%[ -]?)?points?|pp|pts?\.?"
    found = re.fullmatch(rf"{_NUMBER}\s*(?:{units})", str(value).strip().lower())
    return float(found["number"]) / 100 if found else math.nan


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
