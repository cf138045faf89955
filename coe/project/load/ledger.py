"""Reads the load from the hourly sums of a ledger, which count every request even if its lines are sampled."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np

from coe.errors import Command, InvalidInput, Problem
from coe.io.storage.versioned import read_fields, write_fields
from coe.ledger import LedgerReader, plans_in
from coe.ledger.reading import readers_by_plan
from coe.ledger.report.pricing.timeline import is_stand_in
from coe.ledger.report.speeds import is_deviation
from coe.placement.evidence import awaited_before_falling
from coe.project.cache import ProjectCache
from coe.project.load.exports import Series
from coe.project.load.units import PER_SECOND
from coe.project.reading import lock_reader
from coe.project.served_plan import last_served
from coe.project.store_entries import LEDGER
from coe.types.base import significant
from coe.types.sums import HOUR_S, Period, cut, seconds_in, union

MIN_SERVED_S = 600.0
"""An hour in which the service ran for less time counts as a gap."""
PLANNED_SERIES_FILE = "ledger-load.json"


def is_ledger_path(path: Path) -> bool:
    """Return whether a path is a folder of ledgers, or one of their files."""
    return path.is_dir() or ".jsonl" in path.suffixes


class PlannedSeries(NamedTuple):
    """The load to plan for, and a sentence on a lower one that is not believed yet."""

    series: Series
    waiting: str = ""


def planned_series(cache: ProjectCache) -> PlannedSeries:
    """Return the series that plans have used, until the ledger's peak or mean differs from it by more than noise.

    A higher load counts at once, and a lower one after a whole daily cycle without a shift alert.

    Raises:
        InvalidInput: The ledgers cannot be read, or cover fewer than two hours.
    """
    recorded = read_ledger_series(cache.path(LEDGER))
    stored = _stored_series(cache)
    if stored is not None and _is_similar(recorded, stored):
        return PlannedSeries(stored)

    running = max(readers_by_plan(cache.path(LEDGER)), key=lambda ledger: ledger.started_s)
    awaited = awaited_before_falling(recorded.times_s[~np.isnan(recorded.values)].tolist(), running.facts)

    # The peak sizes the fleet. The mean only prices it, so it may follow the ledger.
    peak_per_s = float(np.nanmax(recorded.values))
    previous = stored or _served_series(cache, recorded)
    if awaited and previous is not None and (kept_per_s := float(np.nanmax(previous.values))) > peak_per_s:
        waiting = (
            f"The ledger's busiest hour had {significant(peak_per_s)} queries/s. The plan keeps "
            f"{significant(kept_per_s)}, and waits for {awaited}."
        )
        _store_series(cache, previous)
        return PlannedSeries(previous, waiting)

    _store_series(cache, recorded)
    return PlannedSeries(recorded)


def _is_similar(new: Series, old: Series) -> bool:
    pairs = [(float(summary(new.values)), float(summary(old.values))) for summary in (np.nanmax, np.nanmean)]
    return all(first > 0 and second > 0 and not is_deviation(first / second, 0.0) for first, second in pairs)


def _served_series(cache: ProjectCache, recorded: Series) -> Series | None:
    """Return the running plan's peak load in each recorded hour, unless this machine only stands in for its nodes."""
    served = last_served(cache)
    if served is None or is_stand_in(served):
        return None
    return replace(recorded, values=np.full_like(recorded.values, served.workload.rate_per_s))


def _stored_series(cache: ProjectCache) -> Series | None:
    with suppress(OSError, ValueError, TypeError, KeyError):
        fields = read_fields(cache.path(PLANNED_SERIES_FILE))
        hours_s, rate_per_s = (np.array(fields[key], dtype=np.float64) for key in ("hours_s", "rate_per_s"))
        if hours_s.shape == rate_per_s.shape and (rate_per_s > 0).any():
            return Series("ledger", hours_s, rate_per_s, PER_SECOND)
    return None


def _store_series(cache: ProjectCache, series: Series) -> None:
    if not lock_reader(cache.folder, waits=False):
        return

    with suppress(OSError):  # the folder may be read-only
        rates_per_s = [None if np.isnan(rate) else rate for rate in series.values.tolist()]
        write_fields(cache.path(PLANNED_SERIES_FILE), {"hours_s": series.times_s.tolist(), "rate_per_s": rates_per_s})


def read_ledger_series(path: Path) -> Series:
    """Return the clients' requests per second in each hour, over all served plans. Rejected requests count too.

    Test traffic counts only until the first request of a client.

    Raises:
        InvalidInput: The ledgers cannot be read, or cover fewer than two hours.
    """
    requests: Counter[float] = Counter()
    all_requests: Counter[float] = Counter()
    test_requests = 0
    periods: list[Period] = []
    for plan in sorted(plans_in(path)) if path.exists() else ():
        sums = LedgerReader(path, plan).sums()
        for hour in sums.hours:
            requests[hour.start_s // HOUR_S * HOUR_S] += hour.client_requests
            all_requests[hour.start_s // HOUR_S * HOUR_S] += hour.requests
            test_requests += hour.test_requests
        periods += [(hour.first_s, hour.last_s) for hour in sums.hours if hour.first_s < hour.last_s]
        periods += [(span.start_s, span.end_s) for span in sums.spans]

    served = union(periods)
    hours_s = np.arange(served[0][0] // HOUR_S * HOUR_S, served[-1][1], HOUR_S) if served else np.empty(0)
    served_s = np.array([seconds_in(cut(served, start_s, start_s + HOUR_S)) for start_s in hours_s.tolist()])

    is_covered = served_s >= MIN_SERVED_S
    if is_covered.sum() < 2:
        remedy = (
            f"serve for longer, and fetch a cluster's ledger with `{Command('report')}`; until then, write a "
            f"load like 150/s"
        )
        raise InvalidInput(Problem(str(path), "must have a ledger that covers at least two hours", remedy=remedy))

    counted = requests if all_requests.total() > test_requests else all_requests
    counts = np.array([counted[start_s] for start_s in hours_s.tolist()])
    rate_per_s = np.where(is_covered, counts / np.maximum(served_s, MIN_SERVED_S), np.nan)
    return Series("ledger", hours_s, rate_per_s, PER_SECOND)
