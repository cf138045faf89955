"""Decides whether the values of a series are rates, counts per bin, or a running total.

A wrong guess changes the load by a factor such as 60 or 600, so a series that does not say has no unit.
"""

from __future__ import annotations

import re
from typing import Literal, NamedTuple

import numpy as np

from coe.io.data.label_column import words
from coe.types import FloatArray


class Unit(NamedTuple):
    """The meaning of a series' values. A rate counts the requests in `period_s`."""

    kind: Literal["rate", "count", "counter", "arrivals"]
    period_s: float = 0.0

    def __str__(self) -> str:
        if self.kind != "rate":
            return {"count": "counts per bin", "counter": "a counter", "arrivals": "arrival times"}[self.kind]

        names = {1.0: "second", 60.0: "minute", 3600.0: "hour", 86_400.0: "day"}
        return f"requests per {names.get(self.period_s, f'{self.period_s:g} s')}"


PER_SECOND = Unit("rate", 1.0)
COUNT = Unit("count")
COUNTER = Unit("counter")
ARRIVALS = Unit("arrivals")

_PERIODS_S = {
    **dict.fromkeys(("s", "sec", "second"), 1.0),
    **dict.fromkeys(("m", "min", "minute"), 60.0),
    **dict.fromkeys(("h", "hr", "hour"), 3600.0),
    **dict.fromkeys(("d", "day"), 86_400.0),
}
_PERIOD = "|".join(sorted(_PERIODS_S, key=len, reverse=True))
_ABBREVIATIONS_S = {
    **dict.fromkeys(("rps", "qps", "tps", "reqps", "ops", "cps", "hz"), 1.0),
    **dict.fromkeys(("rpm", "qpm", "reqpm", "opm", "cpm"), 60.0),
}
_COUNTED = (
    "r|c|req|reqs|request|requests|query|queries|op|ops|count|counts|call|calls|hit|hits|evt|events|msg|rec|rows|"
    "img|image|images|items|invocations|predictions|inferences|arrivals"
)
_COUNT_NAMES = {"requests", "queries", "count", "counts", "calls", "hits", "invocations", "predictions", "inferences"}
_COUNT_QUALIFIERS = {"request", "query", "total", "sum", "num", "number", "of", "n", "http", "api", "sample"}
_OTHER_METRICS = {"bytes", "bits", "latency", "duration", "seconds", "tokens", "cpu", "memory", "bucket", "quantile"}

_UNIT = re.compile(rf"(?:{_COUNTED}|1)?\s*(?:/|per\s)\s*({_PERIOD})")
_RATE_IN_NAME = re.compile(rf"(?:/\s*|(?<![a-z])per[ _-]?)({_PERIOD})(?![a-z0-9/])")
_PROMQL_FUNCTION = re.compile(r"\b(i?rate|increase)\s*\(")
_PROMQL_WINDOW = re.compile(r"\[(\d+)([smhd])\]")


def parse_unit(text: str) -> Unit | None:
    """Return the unit that a text such as ``req/s``, ``per minute`` or ``count`` names, or None."""
    text = text.strip().lower()
    if text in _ABBREVIATIONS_S:
        return Unit("rate", _ABBREVIATIONS_S[text])
    if match := _UNIT.fullmatch(text):
        return Unit("rate", _PERIODS_S[match[1]])
    return {"count": COUNT, "counts": COUNT, "counter": COUNTER, "arrivals": ARRIVALS}.get(text)


def unit_in_name(name: str) -> Unit | None:
    """Return the unit that a series' name suggests, or None. `fits_values` must confirm counts and counters."""
    lowered = name.strip().lower()
    if _PROMQL_FUNCTION.search(lowered):
        return _promql_unit(lowered)

    metric = name.partition("{")[0]
    name_words = words(metric)
    if name_words & _OTHER_METRICS and not metric.endswith("_count"):
        return None

    # Split camel case, so that RequestsPerMinute is read like requests_per_minute.
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", metric).lower()
    if match := _RATE_IN_NAME.search(spaced):
        return Unit("rate", _PERIODS_S[match[1]])
    if abbreviations := name_words & _ABBREVIATIONS_S.keys() - {"ops"}:
        return Unit("rate", _ABBREVIATIONS_S[min(abbreviations)])

    if metric.endswith("_total") or ("{" in name and metric.endswith("_count")):
        return COUNTER
    if name_words & _COUNT_NAMES and name_words <= _COUNT_NAMES | _COUNT_QUALIFIERS:
        return COUNT
    return None


def fits_values(unit: Unit, values: FloatArray) -> bool:
    """Return whether values, in order of time and without gaps, look like what their name suggests."""
    if unit == COUNTER:
        return is_rising(values)
    if unit == COUNT:
        # CloudWatch's average of a count is always 1.
        are_whole = bool((values == np.round(values)).all())
        is_running_total = len(values) >= 10 and is_rising(values) and values[-1] > values[0]
        return are_whole and not is_running_total and not (values == 1).all()
    return True


def is_rising(values: FloatArray) -> bool:
    """Return whether values fall no more often than a counter does when its process restarts."""
    falls = int((np.diff(values) < 0).sum())
    return falls <= max(1, len(values) // 20)


def _promql_unit(query: str) -> Unit | None:
    """Return the unit of a PromQL query that only adds up `rate` or `increase`, or None for any other."""
    without_labels = re.sub(r"\{[^}]*\}", "", query)
    if re.search(r"[*/]|\b(avg|min|max|histogram_quantile)\b|_bytes|_sum\b|_seconds_total", without_labels):
        return None

    functions = set(_PROMQL_FUNCTION.findall(without_labels))
    if functions <= {"rate", "irate"}:
        return PER_SECOND

    windows = set(_PROMQL_WINDOW.findall(without_labels))
    if functions != {"increase"} or len(windows) != 1:
        return None
    length, period = windows.pop()
    return Unit("rate", int(length) * _PERIODS_S[period]) if int(length) else None
