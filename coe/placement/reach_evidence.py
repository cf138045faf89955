"""The escalation shares to plan with: those of the hour of the last week in which a tier had the most queries.

A share rises at once. It falls only after the same cascade has served a whole daily cycle that includes the peak load.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from coe.cascade.certificates import is_certified_on
from coe.cascade.evaluate import route, routing_stats, validate_cascade
from coe.cost import formatting
from coe.errors import InvalidInput
from coe.ledger.report.reach import MIN_QUERIES, Reach, measure_reach
from coe.placement.corrections import reweighted
from coe.placement.evidence import MIN_TRAFFIC_S, ServedTraffic, awaited_before_falling, latest
from coe.placement.floors import max_load_per_s
from coe.placement.simulator.month import running_replicas
from coe.types import Cascade, Scaling, Tier
from coe.types.base import significant
from coe.types.billing import DAY_S
from coe.types.observations import ObservedReach
from coe.types.sums import HOUR_S
from coe.types.tables import PredictionTable

WEEK_S = 7 * DAY_S
MAX_REACHES = 3
PEAK_SHARE = 0.8
"""The fraction of the peak load from which an hour counts as a peak."""

_BURST_STEP = 0.05
_LASTING_S = 600.0
"""Shorter traffic competes for the peak as if it were spread over this time."""


class ReachEvidence(NamedTuple):
    """The shares to plan with, and a sentence on a lower share that is not believed yet."""

    reaches: tuple[ObservedReach, ...]
    waiting: str = ""


def current_reaches(known: Sequence[ObservedReach], sample: PredictionTable, rows: str) -> tuple[ObservedReach, ...]:
    """Return stored shares for the current models. A new version keeps their ratio to the data's; new data ends them.

    Args:
        known: The stored shares.
        sample: The certification rows.
        rows: The fingerprint of the project's data.
    """
    current = []
    for observed in known:
        if is_certified_on(observed.cascade, sample) or (
            observed.rows == rows and _can_route(observed.cascade, sample)
        ):
            expected = _rounded(_shares(observed.cascade, sample))
            figures = zip(observed.reach, observed.expected or expected, expected, strict=True)
            reach = _rounded([share * now / before if before else share for share, before, now in figures])
            current.append(observed.model_copy(update={"reach": reach, "expected": expected, "rows": rows}))
    return tuple(current)


def updated_reaches(
    known: Sequence[ObservedReach], hours: Sequence[ServedTraffic], sample: PredictionTable
) -> ReachEvidence:
    """Return the shares to plan with.

    Args:
        known: Those that plans have used so far.
        hours: The service's history, in time order, including the hours without a query.
        sample: The certification rows.
    """
    evidence = ReachEvidence(tuple(known))
    for own in _by_cascade(latest(hours, WEEK_S), sample)[-MAX_REACHES:]:
        evidence = _with_cascade(evidence.reaches, own, hours, sample)
    return evidence


def has_seen_whole_cycle(hours: Sequence[ServedTraffic], sample: PredictionTable) -> bool:
    """Return whether a cascade of this sample has served enough of the last week to show its shares and bursts."""
    groups = _by_cascade([hour for hour in latest(hours, WEEK_S) if hour.burst_per_s is not None], sample)
    return any(
        sum(hour.totals.client_requests for hour in own) >= MIN_QUERIES and not _awaited(own, hours) for own in groups
    )


def largest_burst_per_s(hours: Sequence[ServedTraffic], planned_per_s: float, scaling: Scaling | None = None) -> float:
    """Return the load in the last week's largest burst, rounded up; 0 if it was within the planned peak.

    With autoscaling, a burst meets the fleet of its own hour. It counts as the load that would strain the peak's alike.
    """
    burst_per_s = max((hour.burst_per_s or 0.0) / _running_share(hour, scaling) for hour in latest(hours, WEEK_S))
    step_per_s = _BURST_STEP * planned_per_s
    return step_per_s * math.ceil(burst_per_s / step_per_s) if burst_per_s > planned_per_s else 0.0


def _running_share(hour: ServedTraffic, scaling: Scaling | None) -> float:
    """Return the part of the peak load that the fleet is sized for at an hour's mean load."""
    if scaling is None:
        return 1.0

    replicas = running_replicas(hour.plan, hour.load_per_s, scaling)
    return max_load_per_s(hour.plan, replicas, scaling) / hour.plan.workload.rate_per_s


def _by_cascade(hours: Sequence[ServedTraffic], sample: PredictionTable) -> list[list[ServedTraffic]]:
    """Group the hours of the cascades that were certified on this sample. The latest cascade comes last."""
    plans = {id(hour.plan): hour.plan for hour in hours}
    cascades = {key: plan.cascade.unmonitored for key, plan in plans.items()}
    current = {key: cascade.tiers for key, cascade in cascades.items() if _is_of(cascade, sample)}

    groups: dict[tuple[Tier, ...], list[ServedTraffic]] = {}
    for hour in hours:
        if id(hour.plan) in current and not hour.is_tightened:
            groups.setdefault(current[id(hour.plan)], []).append(hour)
    return sorted(groups.values(), key=lambda own: own[-1].end_s)


def _is_of(cascade: Cascade, sample: PredictionTable) -> bool:
    return is_certified_on(cascade, sample) if cascade.certificate else _can_route(cascade, sample)


def _with_cascade(
    known: tuple[ObservedReach, ...],
    own: Sequence[ServedTraffic],
    history: Sequence[ServedTraffic],
    sample: PredictionTable,
) -> ReachEvidence:
    """Update the shares with the hours of one cascade, whose entry then comes last."""
    cascade = own[-1].plan.cascade.unmonitored.model_copy(update={"compared": None})
    measured = [(hour, reach) for hour in own if (reach := measure_reach(hour.plan, hour.totals, min_queries=1))]
    peak = _peak_reach(measured)
    if peak is None:
        return ReachEvidence(known)

    others = [observed for observed in known if observed.cascade.tiers != cascade.tiers]
    entry = next((observed for observed in known if observed.cascade.tiers == cascade.tiers), None)
    assumed = _shares(cascade, reweighted(sample, known)) if entry is None else entry.reach

    idle = [hour for hour in own if not hour.totals.client_requests]
    awaited = _awaited([*(hour for hour, _ in measured), *idle], history)

    shares = list(assumed)
    waiting = ""
    for tier in peak.deviating_tiers(assumed):
        if peak.shares[tier] > assumed[tier] or not awaited:
            shares[tier] = peak.shares[tier]
        else:
            seen, kept = (formatting.percent(share, 0) for share in (peak.shares[tier], assumed[tier]))
            models = " + ".join(cascade.tiers[tier].members)
            waiting = f"{seen} of the queries reached {models}. The plan keeps {kept}, and waits for {awaited}."

    if shares != list(assumed):
        entry = ObservedReach(cascade=cascade, reach=_rounded(shares), queries=peak.queries)
    return ReachEvidence(known if entry is None else (*others[1 - MAX_REACHES :], entry), waiting)


def _awaited(own: Sequence[ServedTraffic], history: Sequence[ServedTraffic]) -> str:
    """Return what a cascade's hours lack for a share to fall. A quiet weekend has a daily cycle, but no peak."""
    if awaited := awaited_before_falling((hour.end_s - hour.duration_s / 2 for hour in own), history[-1].facts):
        return awaited

    peak_per_s = history[-1].plan.workload.rate_per_s
    if history[-1].end_s - history[0].end_s >= WEEK_S - HOUR_S:
        peak_per_s = min(peak_per_s, max(hour.load_per_s for hour in history))

    needed_per_s = PEAK_SHARE * peak_per_s
    if max(hour.load_per_s for hour in own) < needed_per_s:
        return f"an hour near the peak load ({significant(needed_per_s)} queries/s or more)"
    return ""


def _peak_reach(measured: Sequence[tuple[ServedTraffic, Reach]]) -> Reach | None:
    """Return each tier's share in the period in which it got the most queries per second."""
    periods = list(_periods(measured))
    if not periods:
        return None

    rates_per_s = [np.array(reach.shares) * reach.queries / max(_LASTING_S, seconds) for reach, seconds in periods]
    peaks = [periods[number][0] for number in np.argmax(rates_per_s, axis=0)]
    return Reach(tuple(peak.shares[tier] for tier, peak in enumerate(peaks)), peaks[-1].queries)


def _periods(measured: Sequence[tuple[ServedTraffic, Reach]]) -> Iterator[tuple[Reach, float]]:
    """Yield the shares and the duration of each hour. Quiet hours are pooled until they have enough queries."""
    reaches: list[Reach] = []
    duration_s = 0.0
    for hour, reach in reversed(measured):
        reaches.append(reach)
        duration_s += hour.duration_s

        queries = [each.queries for each in reaches]
        if sum(queries) >= MIN_QUERIES and duration_s >= MIN_TRAFFIC_S:
            shares = np.average([each.shares for each in reaches], axis=0, weights=queries)
            yield Reach(tuple(shares.tolist()), sum(queries)), duration_s
            reaches, duration_s = [], 0.0


def _can_route(cascade: Cascade, sample: PredictionTable) -> bool:
    try:
        validate_cascade(cascade, sample)
    except InvalidInput:
        return False
    return True


def _shares(cascade: Cascade, sample: PredictionTable) -> tuple[float, ...]:
    return routing_stats(cascade, route(cascade, sample), sample).reach


def _rounded(shares: Sequence[float]) -> tuple[float, ...]:
    """Return valid shares: no tier gets fewer queries than a later one, or more than all."""
    return tuple(round(min(1.0, max(shares[tier:])), 3) for tier in range(len(shares)))
