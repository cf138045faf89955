"""The times at which a cascade's drift alert has fired, under all its plans.

A report's alert starts over with each plan, and moves in whole hours if the ledger is large. A verdict needs more: an
alert that goes on after an update, and a time that depends only on earlier queries. So the alert is replayed on the
shadowed queries.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterable

import numpy as np

from coe.ledger.report.findings.shadowed_queries import ShadowedQueries
from coe.ledger.report.sums.drift import AuditCounts, DriftAlert
from coe.types.sums import HOUR_S, Period, cut


def alert_times_s(queries: ShadowedQueries, reported_s: Iterable[float], dependence: float) -> list[float]:
    """Return when the alert has fired, in order.

    Args:
        queries: The cascade's shadowed queries.
        reported_s: The alerts in the hourly sums of its plans. They add those of single classes, and of live plans.
        dependence: The size of the largest group of queries that depend on each other.
    """
    replayed = _replay(queries, dependence)
    others_s = (at_s for at_s in reported_s if not cut(replayed, at_s - HOUR_S, math.nextafter(at_s, math.inf)))
    return sorted({*(start_s for start_s, _ in replayed), *others_s})


def _replay(queries: ShadowedQueries, dependence: float) -> list[Period]:
    """Return the periods in which the alert fires. One that has not cleared ends at infinity."""
    settings = sorted(queries.settings)
    if not settings:
        return []

    times_s, differing = np.unique(queries.differing_s, return_counts=True)
    counts = np.diff(queries.count_until(times_s).round().astype(int), prepend=0)
    settings_s = [entry.at_s for entry in settings]

    alert = DriftAlert.with_head_start(settings[0].delta)
    periods: list[Period] = []
    for at_s, count, hits in zip(times_s.tolist(), counts.tolist(), differing.tolist(), strict=True):
        threshold = settings[max(0, bisect_right(settings_s, at_s) - 1)].alarm_above
        draws = max(count, hits)
        step = AuditCounts(at_s, at_s, answers=draws, early=draws, observed=draws, differing=hits)

        previous_s = alert.since_s
        alert.add(step, threshold, may_clear=True, dependence=dependence)
        if previous_s is None and alert.since_s is not None:
            periods.append((at_s, math.inf))
        elif previous_s is not None and alert.since_s is None:
            periods[-1] = previous_s, at_s
    return periods
