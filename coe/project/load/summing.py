"""Adds up the series of a file, and counts each request once.

Series overlap if several targets report the same counter, or if one is the total of others. An overlap that names or
labels show is resolved. One that only the values suggest is not, because evenly loaded servers look the same: the file
is rejected, or added up with a warning if `series: all` asks for that.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.errors import InvalidInput, Problem
from coe.io.data.label_column import words
from coe.project.load.exports import ALL_SERIES, Series
from coe.project.load.intervals import Intervals
from coe.project.load.settings import LoadSettings
from coe.types import BoolArray, FloatArray

TOLERANCE = 0.01
"""Dashboards round their values to three digits."""
MIN_DISTINCT_VALUES = 10
"""Series with fewer different values may be equal by chance."""
MAX_COMPARED_SERIES = 100
MAX_COMPARED_BINS = 500
"""The limits of the search for overlaps. It uses the largest series, and evenly spaced bins."""

_TARGET_LABELS = {"instance", "pod"}
_REPLICA_LABELS = {"prometheus_replica", "__replica__"}
_END_LABELS = {
    "reporter": ("destination", "source"),
    "direction": ("inbound", "outbound"),
    "span_kind": ("span_kind_server", "span_kind_client"),
}
"""The labels with which Istio, Linkerd and OpenTelemetry tell a request's receiver from its sender."""
_TOTAL_WORDS = {"total", "all", "sum", "overall"}
_NEUTRAL_WORDS = {"grand", "requests", "queries", "req", "rps", "qps", "rpm", "per", "s", "second", "minute", "count"}

SUBTOTAL_TOLERANCE = 0.004
"""The relative root-mean-square error of a sum whose values are rounded to three digits."""
MAX_NOISE_SHARE = 0.25
"""A subtotal must also match far better than independent requests of the same mean load would."""
MAX_PART_SHARE = 0.98
"""A series that is nearly equal to one other is its peer, and not the sum of that and some small ones."""
MAX_ENUMERATED = 12


class Part(NamedTuple):
    """A series with its intervals."""

    series: Series
    intervals: Intervals


class Total(NamedTuple):
    """The requests between consecutive edges, how several series were added up, and warnings about overlaps."""

    requests: FloatArray
    method: str = ""
    warnings: tuple[str, ...] = ()


class _Overlap(NamedTuple):
    """Evidence that some series count the same requests.

    Attributes:
        evidence: What the values or labels show.
        kept: The series to add up if they do.
    """

    evidence: str
    kept: Sequence[Part]


def add_up(path: Path, parts: Sequence[Part], edges_s: FloatArray, settings: LoadSettings) -> Total:
    """Add up the series of a file.

    Raises:
        InvalidInput: Series seem to overlap, and `settings` does not say which ones to add up.
    """
    copies: dict[Hashable, list[Part]] = defaultdict(list)
    for number, part in enumerate(parts):
        copies[_counter_identity(part.series) or number].append(part)

    requests = _requests(copies.values(), edges_s)
    if len(parts) == 1:
        return Total(requests)

    largest = max(copies.values(), key=lambda group: group[0].intervals.requests.sum())
    largest_series = largest[0].series
    largest_requests = _requests([largest], edges_s)
    if sum(_is_named_total(part.series) for part in parts) == 1 and _is_named_total(largest_series):
        return Total(largest_requests, f"only '{largest_series.title}', which includes the other series")

    distinct = [group[0] for group in copies.values()]
    repeats = len(parts) - len(distinct)
    method = f"the sum of {len(distinct)} series" + (f" without {repeats} that repeat them" if repeats else "")
    if settings.series not in ((), (ALL_SERIES,)):
        return Total(requests, method)

    overlap = (
        _find_duplicates(distinct)
        or _find_total(distinct, largest[0], largest_requests, requests)
        or _find_subtotals(distinct, edges_s)
        or _find_both_ends(distinct)
        or _find_equal_increases(distinct, edges_s)
    )
    if overlap is None:
        return Total(requests, method)

    remedy = _remedy(overlap.kept, parts, settings)
    if not settings.series:
        remedy += "; if they are different requests, list every series under `series`"
        raise InvalidInput(Problem(str(path), f"{overlap.evidence}, so requests would count twice", remedy=remedy))

    warning = (
        f"{overlap.evidence}, and all series are added up. If they count the same requests, the planned load is too "
        f"high: {remedy}. Otherwise, list every series under `series` to remove this warning."
    )
    return Total(requests, method, (warning,))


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


def _find_duplicates(distinct: Sequence[Part]) -> _Overlap | None:
    """Find series with the same values, and a target that two jobs scrape."""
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

    return _Overlap(rule, kept) if rule else None


def _find_total(
    distinct: Sequence[Part], largest: Part, largest_requests: FloatArray, requests: FloatArray
) -> _Overlap | None:
    """Find a series that is the sum of all others."""
    difference = np.abs(requests - 2 * largest_requests).sum()
    if len(distinct) <= 2 or difference > TOLERANCE * largest_requests.sum() or _are_peers(distinct):
        return None
    return _Overlap(f"'{largest.series.title}' equals the sum of the other series", [largest])


def _find_subtotals(distinct: Sequence[Part], edges_s: FloatArray) -> _Overlap | None:
    """Find series that are the sum of some others, such as a region beside its servers."""
    if _are_peers(distinct):
        return None

    compared, requests = _largest_series(distinct, edges_s)

    rules = {}
    for index, summand_indices in find_subtotals(requests).items():
        subtotal = compared[index]
        summands = [compared[summand] for summand in summand_indices]
        if len(np.unique(requests[index].round(3))) >= MIN_DISTINCT_VALUES and not _are_peers([subtotal, *summands]):
            titles = ", ".join(f"'{part.series.title}'" for part in summands)
            rules[id(subtotal)] = f"'{subtotal.series.title}' equals the sum of {titles}"

    if not rules:
        return None
    return _Overlap(next(iter(rules.values())), [part for part in distinct if id(part) not in rules])


def _find_both_ends(distinct: Sequence[Part]) -> _Overlap | None:
    """Find the senders' and the receivers' series of a service mesh."""
    for label, (receiver, sender) in _END_LABELS.items():
        ends = [part.series.labels.get(label, "").lower() for part in distinct]
        if receiver in ends and sender in ends:
            kept = [part for part, end in zip(distinct, ends, strict=True) if end != sender]
            evidence = f"the label {label} has the values {sender} and {receiver}, as for the two ends of a request"
            return _Overlap(evidence, kept)
    return None


def _find_equal_increases(distinct: Sequence[Part], edges_s: FloatArray) -> _Overlap | None:
    """Find series with nearly the same requests in every bin, such as counters that started at different times."""
    compared, requests = _largest_series(distinct, edges_s)

    rules: dict[int, str] = {}
    for first, second in combinations(range(len(compared)), 2):
        twin = compared[first]
        part = compared[second]
        are_targets = _without_labels(twin.series, _TARGET_LABELS) == _without_labels(part.series, _TARGET_LABELS)
        if (are_targets and part.series.labels) or id(twin) in rules:  # a load balancer loads its targets evenly
            continue

        is_close = np.abs(requests[first] - requests[second]).sum() <= TOLERANCE * requests[first].sum()
        if is_close and len(np.unique(requests[second].round(3))) >= MIN_DISTINCT_VALUES:
            rules.setdefault(id(part), f"'{part.series.title}' counts as many requests as '{twin.series.title}'")

    if not rules:
        return None
    return _Overlap(next(iter(rules.values())), [part for part in distinct if id(part) not in rules])


def _largest_series(distinct: Sequence[Part], edges_s: FloatArray) -> tuple[list[Part], FloatArray]:
    """Return the series to compare, and their requests in evenly spaced bins, with shape (series, bins)."""
    compared = sorted(distinct, key=lambda part: -part.intervals.requests.sum())[:MAX_COMPARED_SERIES]
    bins = np.arange(0, len(edges_s) - 1, 1 + len(edges_s) // MAX_COMPARED_BINS)
    return compared, np.array([part.intervals.requests_between(edges_s)[bins] for part in compared])


def _remedy(kept: Sequence[Part], parts: Sequence[Part], settings: LoadSettings) -> str:
    kept_titles = [part.series.title for part in kept]
    if set(kept_titles) == {part.series.title for part in parts}:  # `series` cannot choose between equal names
        return "remove one of them from the file"
    return f"write {settings.line_with(series=kept_titles)}"


def find_subtotals(requests: FloatArray) -> dict[int, list[int]]:
    """Return the indices of the parts of each subtotal, by its own index. `requests` has shape (series, bins)."""
    totals = requests.sum(axis=1)

    subtotals = {}
    for index, target in enumerate(requests):
        smaller = np.flatnonzero((totals > 0) & (totals < MAX_PART_SHARE * totals[index]))
        if len(smaller) < 2:
            continue

        parts = smaller[_closest_subset(requests[smaller], target)]
        error = np.linalg.norm(requests[parts].sum(axis=0) - target)
        poisson_noise = np.sqrt(2 * totals[index])
        if error <= min(SUBTOTAL_TOLERANCE * np.linalg.norm(target), MAX_NOISE_SHARE * poisson_noise):
            subtotals[index] = parts.tolist()
    return subtotals


def _closest_subset(candidates: FloatArray, target: FloatArray) -> BoolArray:
    """Return which candidates add up most closely to the target.

    Least squares is exact only if each series has fluctuations of its own, so a few candidates are enumerated instead.
    """
    count = len(candidates)
    if count > MAX_ENUMERATED:
        weights, _ = scipy.optimize.nnls(candidates.T, target, maxiter=100 * count)
        return np.asarray(weights > 0.5)

    # The bits of the numbers below 2^count give all subsets, with shape (subsets, candidates).
    subsets = (np.arange(2**count)[:, None] >> np.arange(count)) & 1
    errors = np.linalg.norm(subsets @ candidates - target, axis=1)
    return np.asarray(subsets[errors.argmin()] == 1)
