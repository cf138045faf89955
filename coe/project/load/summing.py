"""Adds up the series of a file, and counts each request once.

Series overlap if several targets report the same counter, or if one is the total of others. An overlap that names or
labels show is resolved. One that only the values suggest is rejected, because evenly loaded servers look the same.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from coe.data.label_column import words
from coe.errors import InvalidInput, Problem
from coe.project.load.exports import ALL_SERIES, Series
from coe.project.load.intervals import Intervals
from coe.project.load.settings import LoadSettings
from coe.project.load.subtotals import find_subtotals
from coe.types import FloatArray

TOLERANCE = 0.01
"""Dashboards round their values to three digits."""
MIN_DISTINCT_VALUES = 10
"""Series with fewer different values may be equal by chance."""
MAX_COMPARED_SERIES = 100
MAX_COMPARED_BINS = 500
"""The limits of the search for subtotals. It uses the largest series, and evenly spaced bins."""

_TARGET_LABELS = {"instance", "pod"}
_REPLICA_LABELS = {"prometheus_replica", "__replica__"}
_TOTAL_WORDS = {"total", "all", "sum", "overall"}
_NEUTRAL_WORDS = {"grand", "requests", "queries", "req", "rps", "qps", "rpm", "per", "s", "second", "minute", "count"}


class Part(NamedTuple):
    """A series with its intervals."""

    series: Series
    intervals: Intervals


def add_up(path: Path, parts: Sequence[Part], edges_s: FloatArray, settings: LoadSettings) -> tuple[FloatArray, str]:
    """Return the requests between consecutive edges, and how they were added up if there are several series.

    Raises:
        InvalidInput: Series seem to overlap, and `settings` does not list the ones to add up.
    """
    copies: dict[Hashable, list[Part]] = defaultdict(list)
    for number, part in enumerate(parts):
        copies[_counter_identity(part.series) or number].append(part)

    requests = _requests(copies.values(), edges_s)
    if len(parts) == 1:
        return requests, ""

    largest = max(copies.values(), key=lambda group: group[0].intervals.requests.sum())
    largest_series = largest[0].series
    largest_requests = _requests([largest], edges_s)
    if sum(_is_named_total(part.series) for part in parts) == 1 and _is_named_total(largest_series):
        return largest_requests, f"only '{largest_series.title}', which includes the other series"

    distinct = [group[0] for group in copies.values()]
    if settings.series in ((), (ALL_SERIES,)):
        _reject_duplicates(path, parts, distinct, settings)

        difference = np.abs(requests - 2 * largest_requests).sum()
        equals_the_rest = len(distinct) > 2 and difference <= TOLERANCE * largest_requests.sum()
        if equals_the_rest and not _are_peers(distinct):
            rule = f"'{largest_series.title}' equals the sum of the other series"
            raise _overlap_error(path, rule, largest[:1], parts, settings)

        _reject_subtotals(path, parts, distinct, edges_s, settings)

    repeats = len(parts) - len(distinct)
    return requests, f"the sum of {len(distinct)} series" + (f" without {repeats} that repeat them" if repeats else "")


def covered_seconds(parts: Sequence[Part], edges_s: FloatArray) -> FloatArray:
    """Return the time between consecutive edges for which any series has a value."""
    start_s = np.sort(np.concatenate([part.intervals.start_s for part in parts]))
    end_s = np.sort(np.concatenate([part.intervals.end_s for part in parts]))

    # Sorting the starts and ends separately keeps the union, and so does cutting each interval at the next start.
    end_s[:-1] = np.minimum(end_s[:-1], start_s[1:])
    return Intervals(start_s, end_s, np.ones(len(start_s))).requests_between(edges_s)


def _requests(groups: Iterable[Sequence[Part]], edges_s: FloatArray) -> FloatArray:
    """Add up groups of copies. The highest copy counts in each bin, since the others may have missed scrapes."""
    requests = np.zeros(len(edges_s) - 1)
    for group in groups:
        # An export may have thousands of short-lived pods, so each visits only its own bins.
        start_s = min(part.intervals.start_s[0] for part in group)
        end_s = max(part.intervals.end_s[-1] for part in group)
        first = np.searchsorted(edges_s, start_s, side="right") - 1
        last = np.searchsorted(edges_s, end_s)

        by_copy = [part.intervals.requests_between(edges_s[first : last + 1]) for part in group]
        requests[first:last] += np.max(by_copy, axis=0)
    return requests


def _counter_identity(series: Series) -> Hashable:
    """Return a value that the series of the same requests share, or None if the labels do not show that."""
    labels = series.labels

    # A histogram's buckets are cumulative, so the highest includes the others.
    ignored = {*_REPLICA_LABELS, "le"}

    # Each target of a coe service reports all routers. `rate()` drops the metric's name.
    if series.metric.startswith("coe_") or (not series.metric and {"router", "status"} <= labels.keys()):
        ignored |= _TARGET_LABELS
    return None if ignored.isdisjoint(labels) else _without_labels(series, ignored)


def _without_labels(series: Series, ignored: set[str]) -> Hashable:
    return series.metric, frozenset(pair for pair in series.labels.items() if pair[0] not in ignored)


def _is_named_total(series: Series) -> bool:
    name_words = words(series.title) - _NEUTRAL_WORDS
    return bool(name_words) and name_words <= _TOTAL_WORDS


def _are_peers(parts: Sequence[Part]) -> bool:
    """Return whether series differ only in the values of their labels, as the pods of one metric do."""
    shapes = {(part.series.metric, frozenset(part.series.labels)) for part in parts}
    values = {value.lower() for part in parts for value in part.series.labels.values()}
    return len(shapes) == 1 and bool(values) and values.isdisjoint({*_TOTAL_WORDS, "subtotal"})


def _reject_duplicates(path: Path, parts: Sequence[Part], distinct: Sequence[Part], settings: LoadSettings) -> None:
    """Reject series with the same values, and a target that two jobs scrape."""
    by_values: dict[bytes, Part] = {}
    by_target: dict[Hashable, Part] = {}
    kept = []
    rule = ""
    for part in distinct:
        series = part.series
        twin = by_values.setdefault(series.times_s.tobytes() + series.values.tobytes(), part)
        is_duplicate = twin is not part and not _are_peers([twin, part])

        if not is_duplicate and "instance" in series.labels:
            twin = by_target.setdefault(_without_labels(series, {"job"}), part)
            is_close = np.isclose(twin.intervals.requests.sum(), part.intervals.requests.sum(), rtol=TOLERANCE)
            is_duplicate = twin is not part and bool(is_close)

        if is_duplicate and len(np.unique(series.values)) >= MIN_DISTINCT_VALUES:
            rule = rule or f"'{series.title}' repeats '{twin.series.title}'"
        else:
            kept.append(part)

    if rule:
        raise _overlap_error(path, rule, kept, parts, settings)


def _reject_subtotals(
    path: Path, parts: Sequence[Part], distinct: Sequence[Part], edges_s: FloatArray, settings: LoadSettings
) -> None:
    """Reject series that are the sum of some others, such as a region beside its servers."""
    if _are_peers(distinct):
        return

    compared = sorted(distinct, key=lambda part: -part.intervals.requests.sum())[:MAX_COMPARED_SERIES]
    bins = np.arange(0, len(edges_s) - 1, 1 + len(edges_s) // MAX_COMPARED_BINS)
    requests = np.array([part.intervals.requests_between(edges_s)[bins] for part in compared])

    rules = {}
    for index, summand_indices in find_subtotals(requests).items():
        subtotal = compared[index]
        summands = [compared[summand] for summand in summand_indices]
        if len(np.unique(requests[index].round(3))) >= MIN_DISTINCT_VALUES and not _are_peers([subtotal, *summands]):
            titles = ", ".join(f"'{part.series.title}'" for part in summands)
            rules[id(subtotal)] = f"'{subtotal.series.title}' equals the sum of {titles}"

    if rules:
        kept = [part for part in distinct if id(part) not in rules]
        raise _overlap_error(path, next(iter(rules.values())), kept, parts, settings)


def _overlap_error(
    path: Path, rule: str, kept: Sequence[Part], parts: Sequence[Part], settings: LoadSettings
) -> InvalidInput:
    kept_titles = [part.series.title for part in kept]
    titles = [part.series.title for part in parts]

    remedy = f"write {settings.line_with(series=kept_titles)}"
    if set(kept_titles) == set(titles):  # `series` cannot choose between equal names
        remedy = "remove one of them from the file"

    remedy += "; if they are different requests, list every series under `series`"
    return InvalidInput(Problem(str(path), f"{rule}, so requests would count twice", remedy=remedy))
