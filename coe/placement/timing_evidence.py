"""The timings to plan with: at each batch size, the slowest speed that lasted.

A slowdown counts while it goes on, for two days if it shows in two hours, and for a month if it recurs or lasted about
a day. So an incident passes, but a layout that slowed a model down does not return when its successor runs it faster.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

import numpy as np

from coe.cost import formatting
from coe.ledger.report.speeds import SIMILAR_FACTOR, Speed, measure_speeds
from coe.placement.corrections import assumed_slowdown, batch_curves, slowdown_at
from coe.placement.evidence import HISTORY_S, ITEM_SIZE, MIN_TRAFFIC_S, ServedTraffic, latest, pooled, served_version
from coe.placement.stored_timings import (
    Estimates,
    batch_sizes_of,
    can_inherit,
    extended_ratios,
    inherited_ratios,
    shows_throughput,
    time_fields,
)
from coe.types import FloatArray, Placement, Plan, Profile
from coe.types.billing import DAY_S
from coe.types.observations import BatchCurve, ObservedTiming

RECENT_S = 2 * DAY_S
"""A speed may have lasted in this time, which has a daily peak twice, or in all of `HISTORY_S`."""
LASTING_S = 1800.0
"""The time for which it must have lasted in a short history."""
LASTING_SHARES = (0.03, 0.25)
"""The bounds on that time, as shares of the traffic."""


class _Period(NamedTuple):
    """A deployment's speed in an hour, or in as many as it takes to measure it.

    Attributes:
        speed: The speed, relative to the estimate of that time.
        end_s: The end of the period.
        duration_s: Its length.
        former_estimate: For another version or input size, that estimate as a multiple of the current one.
    """

    speed: Speed
    end_s: float
    duration_s: float
    former_estimate: float | None


def updated_timings(
    known: Sequence[ObservedTiming], hours: Sequence[ServedTraffic], estimates: Estimates
) -> tuple[ObservedTiming, ...]:
    """Return the timings to plan with.

    Args:
        known: Those that plans have used so far, from `current_timings`.
        hours: The service's history, in time order.
        estimates: The current models and their uncorrected profiles.
    """
    timings = {(timing.member, timing.accelerator): timing for timing in known}
    for key, periods in _periods_by_device(hours, estimates).items():
        profile = estimates.profiles.find(*key)
        assert profile is not None

        previous = timings.get(key)
        own = [period for period in periods if period.former_estimate is None]
        if own or (can_inherit(profile) and (previous is None or previous.is_inherited)):
            unmeasured = assumed_slowdown(profile, estimates.profiles, known) if previous is None else 1.0
            timings[key] = _updated(previous, own or periods, profile, unmeasured, estimates, hours[-1].end_s)

    return tuple(timings[key] for key in sorted(timings))


def _updated(
    previous: ObservedTiming | None,
    periods: Sequence[_Period],
    profile: Profile,
    unmeasured: float,
    estimates: Estimates,
    now_s: float,
) -> ObservedTiming:
    """Return one model's timing on one device. `unmeasured` is the slowdown that holds without any measurement."""
    sizes = batch_sizes_of(profile)
    assumed = np.full(len(sizes), unmeasured) if previous is None else slowdown_at(previous, profile, sizes)

    speeds = [period.speed for period in periods]
    largest = max(max(speed.batch_range[1], round(speed.all_slowdowns[-1].batch_size)) for speed in speeds)
    known_up_to = 0 if previous is None else previous.batch_range[1]

    # Extrapolated times are recomputed, unless they came from larger batches than these.
    is_kept = (sizes <= known_up_to) | (SIMILAR_FACTOR * largest < known_up_to)
    prior = np.where(is_kept, assumed, np.minimum(assumed, unmeasured))
    by_period = np.array([_ratios(period, profile, sizes, assumed, prior) for period in periods])
    ratios, deciding = _lasting_ratios(periods, by_period, sizes, now_s)

    results = zip(deciding, ratios.tolist(), assumed.tolist(), strict=True)
    differs = any(speed.slowdowns[-1]._replace(factor=ratio).differs_from(before) for speed, ratio, before in results)

    is_inherited = periods[-1].former_estimate is not None
    full_sizes = {speed.placement.batch_size for speed in speeds if speed.has_full_batches}
    groups = {speed.placement.members if speed.placement.shared else () for speed in speeds}

    if previous is not None and not differs:
        has_same_source = previous.is_inherited == is_inherited and not previous.is_trial
        shows_more = largest > known_up_to and not all(shows_throughput(previous, size) for size in full_sizes)
        if has_same_source and not shows_more:
            return previous

    return ObservedTiming(
        member=profile.member,
        accelerator=profile.accelerator,
        model_version=estimates.versions[profile.member],
        item_size=estimates.item_size,
        **time_fields(profile, sizes, ratios if differs else assumed),
        batch_range=(min(speed.batch_range[0] for speed in speeds), max(largest, known_up_to)),
        tail_factor=round(float(np.median([speed.tail_factor for speed in speeds])), 1),
        calls=sum(speed.calls for speed in speeds),
        error=round(max(deciding[-1].all_slowdowns[-1].error, min(speed.ambiguity for speed in speeds)), 3),
        date=formatting.day(periods[-1].end_s),
        is_inherited=is_inherited,
        has_full_batches=bool(full_sizes) or (previous is not None and previous.has_full_batches),
        group=groups.pop() if len(groups) == 1 else (),
    )


# --- Weighing the periods ---


def _lasting_ratios(
    periods: Sequence[_Period], ratios: FloatArray, sizes: FloatArray, now_s: float
) -> tuple[FloatArray, list[Speed]]:
    """Return the slowdown at each size, and the measurement that it comes from. `ratios` has a row for each period."""
    durations_s = np.array([period.duration_s for period in periods])
    ends_s = np.array([period.end_s for period in periods])
    lasting_s = max(LASTING_S, LASTING_SHARES[0] * min(RECENT_S, now_s - ends_s[0]))

    # Periods with smaller batches have no say on a size, or on a larger one, that others have measured for long enough.
    largest = np.array([period.speed.all_slowdowns[-1].batch_size for period in periods])
    well_measured = largest[_highest_lasting(largest, durations_s, lasting_s)]

    chosen = []
    for column, size in enumerate(sizes):
        informed = np.flatnonzero(SIMILAR_FACTOR * largest >= min(size, well_measured))
        ages_s = ends_s[informed].max() - ends_s[informed]
        at_size = ratios[:, column]
        windows = (informed[ages_s < MIN_TRAFFIC_S], informed[ages_s < RECENT_S], informed)
        last, recent, overall = (w[_highest_lasting(at_size[w], durations_s[w], lasting_s)] for w in windows)

        # A model that has left a device during or after an incident must be able to return.
        if now_s - ends_s.max() >= RECENT_S and at_size[last] < at_size[recent]:
            recent = last
        lasting = [last, recent, overall] if now_s - ends_s[informed].max() < DAY_S else [recent, overall]
        chosen.append(lasting[int(at_size[lasting].argmax())])

    return ratios[chosen, np.arange(len(chosen))], [periods[row].speed for row in chosen]


def _highest_lasting(values: FloatArray, durations_s: FloatArray, lasting_s: float) -> int:
    """Return the index of the highest value that was reached or exceeded for long enough."""
    min_s, max_s = (share * durations_s.sum() for share in LASTING_SHARES)
    order = np.argsort(-values, kind="stable")
    return int(order[np.searchsorted(np.cumsum(durations_s[order]), np.clip(lasting_s, min_s, max_s))])


def _ratios(period: _Period, profile: Profile, sizes: FloatArray, assumed: FloatArray, prior: FloatArray) -> FloatArray:
    """Return one period's slowdown at each size, given those that plans assume so far."""
    measured_sizes = [slowdown.batch_size for slowdown in period.speed.all_slowdowns]
    expected = np.interp(measured_sizes, sizes, assumed)

    factors = np.array(list(_likeliest_factors(period.speed, expected)))
    if period.former_estimate is not None:
        factors = inherited_ratios(factors, factors * period.former_estimate)
    ratios = extended_ratios(profile, measured_sizes, factors, prior)

    # Only a new slowdown extends to larger batches, so that a known time per call does not overwrite their timings.
    highest = assumed * max(1.0, factors[-1] / expected[-1])
    return np.where(sizes > measured_sizes[-1], np.minimum(ratios, highest), ratios)


def _likeliest_factors(speed: Speed, expected: FloatArray) -> Iterator[float]:
    """Choose from the range that a shared device leaves open: what is known, with any slowdown of smaller batches.

    Clients' calls must show an assumed slowdown again, or it would outlast its incident.
    """
    excess = 1.0
    for slowdown, assumed in zip(speed.all_slowdowns, expected.tolist(), strict=True):
        known = assumed if slowdown is speed.timed_at_start else min(assumed, 1.0)
        factor = min(max(excess * known, slowdown.min_factor), slowdown.max_factor)
        excess = max(1.0, factor / known)
        yield factor


# --- From hours to periods ---


def _periods_by_device(hours: Sequence[ServedTraffic], estimates: Estimates) -> dict[tuple[str, str], list[_Period]]:
    """Return the periods of the current models, by model and accelerator."""
    periods: dict[tuple[str, str], list[_Period]] = {}
    with_calls = (hour for hour in latest(hours, HISTORY_S) if hour.totals.calls)

    for _, group in groupby(with_calls, key=lambda hour: id(hour.plan)):
        own = list(group)
        plan = own[0].plan
        placements = {placement.deployment: placement for placement in plan.all_placements}

        for curve in batch_curves(plan, estimates.profiles):
            placement = placements[curve.deployment]
            for period in _periods(own, placement, curve, estimates):
                for member in placement.members:
                    periods.setdefault((member, plan.device(placement).accelerator), []).append(period)

    return {key: sorted(own, key=lambda period: period.end_s) for key, own in periods.items()}


def _periods(
    hours: Sequence[ServedTraffic], placement: Placement, curve: BatchCurve, estimates: Estimates
) -> Iterator[_Period]:
    """Measure one deployment in a plan's hours, given its current estimate. Quiet hours are pooled."""
    plan = hours[0].plan
    item_size = float(plan.inputs[ITEM_SIZE]) if ITEM_SIZE in plan.inputs else None

    former = None
    if not all(estimates.is_current(name, served_version(plan, name), item_size) for name in placement.members):
        former = _former_estimate(plan, placement, curve)
        if former is None:
            return
        scaled = {key: tuple(former * seconds for seconds in getattr(curve, key)) for key in ("busy_s", "max_busy_s")}
        curve = curve.model_copy(update=scaled)

    traffic = None
    for hour in reversed(hours):
        traffic = hour if traffic is None else pooled([hour, traffic])
        speeds = measure_speeds(plan, traffic.totals.calls, hour.facts.simulated, [curve], hour.facts.full_batches)
        if speeds and traffic.duration_s >= MIN_TRAFFIC_S:
            yield _Period(speeds[0], traffic.end_s, traffic.duration_s, former)
            traffic = None


def _former_estimate(plan: Plan, placement: Placement, current: BatchCurve) -> float | None:
    """Return a plan's uncorrected estimate as a multiple of the current one, or None if the plan does not tell."""
    planned = next((curve for curve in plan.batch_curves if curve.deployment == placement.deployment), None)
    applied = plan.observations.timings if plan.observations else ()
    by_device = {timing.accelerator: timing for timing in applied if timing.member == placement.member}
    timing = by_device.get(plan.device(placement).accelerator)

    if planned is None or (by_device and (timing is None or not timing.ratios)):
        return None

    correction = 1.0 if timing is None else float(np.interp(placement.batch_size, timing.batch_sizes, timing.ratios))
    return planned.busy_s[-1] / correction / current.busy_s[-1]
