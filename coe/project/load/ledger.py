"""Reads the load from the hourly sums of a ledger, which count every request even if its lines are sampled."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from pathlib import Path

import numpy as np

from coe.errors import Command, InvalidInput, Problem
from coe.ledger import LedgerReader, plans_in
from coe.project.cache import ProjectCache
from coe.project.load.exports import Series
from coe.project.load.units import PER_SECOND
from coe.report.speeds import is_deviation
from coe.storage.versioned import read_fields, write_fields
from coe.types.sums import HOUR_S, Period, cut, seconds_in, union

MIN_SERVED_S = 600.0
"""An hour in which the service ran for less time counts as a gap."""
PLANNED_SERIES_FILE = "ledger-load.json"


def is_ledger_path(path: Path) -> bool:
    """Return whether a path is a folder of ledgers, or one of their files."""
    return path.is_dir() or ".jsonl" in path.suffixes


def steady_series(cache: ProjectCache, series: Series) -> Series:
    """Return the series that plans have used, until the ledger's peak or mean differs from it by more than noise.

    Otherwise every further hour of traffic would change the plan.
    """
    path = cache.path(PLANNED_SERIES_FILE)
    with suppress(OSError, ValueError, TypeError, KeyError):
        fields = read_fields(path)
        hours_s, rate_per_s = (np.array(fields[key], dtype=np.float64) for key in ("hours_s", "rate_per_s"))
        pairs = [(float(summary(series.values)), float(summary(rate_per_s))) for summary in (np.nanmax, np.nanmean)]
        if all(new > 0 and old > 0 and not is_deviation(new / old, 0.0) for new, old in pairs):
            return Series(series.name, hours_s, rate_per_s, PER_SECOND)

    with suppress(OSError):  # the folder may be read-only
        rates_per_s = [None if np.isnan(rate) else rate for rate in series.values.tolist()]
        write_fields(path, {"hours_s": series.times_s.tolist(), "rate_per_s": rates_per_s})
    return series


def read_ledger_series(path: Path) -> Series:
    """Return the requests per second in each hour, over all plans that were served. Rejected requests count too.

    Raises:
        InvalidInput: The ledgers cannot be read, or cover fewer than two hours.
    """
    requests: Counter[float] = Counter()
    periods: list[Period] = []
    for plan in sorted(plans_in(path)) if path.exists() else ():
        sums = LedgerReader(path, plan).sums()
        for hour in sums.hours:
            requests[hour.start_s // HOUR_S * HOUR_S] += hour.requests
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

    counts = np.array([requests[start_s] for start_s in hours_s.tolist()])
    rate_per_s = np.where(is_covered, counts / np.maximum(served_s, MIN_SERVED_S), np.nan)
    return Series("ledger", hours_s, rate_per_s, PER_SECOND)
