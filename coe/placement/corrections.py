"""Applies what services have measured to a request's profiles and sample. `coe.placement.evidence` collects it.

- A model's profile on a measured device is scaled to the measured times. It keeps the estimate's margin of error while
  its full batches have the estimated time for lack of evidence.
- If fused models were faster than estimated, that holds only for their group: they may owe it to their overlap.
- Its profiles on other devices remain estimates. If it was slower than estimated, they are raised by the same factor:
  otherwise each new plan would flee to the next device that has not been measured. They are never lowered.
- The sample's rows are reweighted until as many of them escalate as the service's queries did.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import geometric_mean

import numpy as np
from numpy.typing import ArrayLike

from coe.cascade.evaluate import route
from coe.cost.capacity import as_served
from coe.cost.estimate import HEADROOM
from coe.cost.item_work import batch_times_s, planned_profiles
from coe.cost.shared_replicas import fused_timing_of, placement_profile, replica_profile, with_fused_timing
from coe.ledger.report.speeds import TOLERANCE, is_deviation
from coe.types import BatchTiming, FloatArray, Placement, Plan, Prices, Profile, Profiles
from coe.types.hardware import FusedTiming, TimingOrigin
from coe.types.observations import BatchCurve, ObservedReach, ObservedTiming
from coe.types.tables import PredictionTable
from coe.types.variants import is_variant_of

MEASURED_BY_SERVICE = "calls of the service"
"""Part of the `source` of every profile that a service has measured."""

_RAKING_ROUNDS = 10


# --- The times that a plan expects ---


def batch_curves(plan: Plan, profiles: Profiles, prices: Prices | None = None) -> tuple[BatchCurve, ...]:
    """Return the busy times that a plan's replicas should report if the profiles hold.

    Args:
        plan: The plan.
        profiles: The profiles of its models. A deployment that lacks one gets no curve.
        prices: The instance types, from which the baseline's device is known.
    """
    for_items = planned_profiles(plan, profiles, has_tail=False)
    curves = []
    for placement in plan.all_placements:
        device = plan.device(placement)
        profile = None if placement.api else placement_profile(placement, device.accelerator, for_items)
        if profile is None or profile.token_rates:
            continue

        # A replica's clock leaves out the call's overhead.
        served = as_served(profile.model_copy(update={"call_s": 0.0}), device, placement.share)
        sizes = [timing.batch_size for timing in served.timings if timing.batch_size < placement.batch_size]
        sizes.append(placement.batch_size)
        busy_s = _rounded(seconds_at(served, sizes) / placement.share)

        max_busy_s = busy_s
        if device.accelerators_per_node and placement.share < 1:
            max_busy_s = _rounded(np.maximum(busy_s, seconds_at(profile, sizes) / placement.share))
        elif placement.share < 1:
            busy_s = _rounded(seconds_at(served, sizes))

        curve = BatchCurve(
            deployment=placement.deployment,
            batch_sizes=tuple(sizes),
            busy_s=busy_s,
            max_busy_s=() if max_busy_s == busy_s else max_busy_s,
            is_baseline=prices is not None and _is_like_baseline(plan, placement, prices),
        )
        curves.append(curve)
    return tuple(curves)


def _is_like_baseline(plan: Plan, placement: Placement, prices: Prices) -> bool:
    baseline = plan.baseline
    if baseline is None or placement.members != (baseline.member,):
        return False

    accelerators = [offer.accelerator for offer in prices.offers if offer.node_type == baseline.node_type]
    return placement.node_type == baseline.node_type or plan.device(placement).accelerator in accelerators


def _rounded(seconds: FloatArray) -> tuple[float, ...]:
    return tuple(float(f"{value:.4g}") for value in seconds.tolist())


def seconds_at(profile: Profile, batch_sizes: ArrayLike) -> FloatArray:
    """Return a profile's time for batches of these sizes."""
    timings = profile.timings
    return batch_times_s([t.batch_size for t in timings], [t.latency_p50_s for t in timings], batch_sizes)


# --- Profiles ---


def is_written(profile: Profile) -> bool:
    """Return whether the user has given a profile for its device, so that measurements must not replace it."""
    return profile.origin == "imported"


def slowdown_at(timing: ObservedTiming, profile: Profile, batch_sizes: ArrayLike) -> FloatArray:
    """Return the measured time at these batch sizes, as a multiple of an uncorrected profile's."""
    factors = np.array(timing.seconds) / seconds_at(profile, timing.batch_sizes)
    log_sizes = np.log(np.asarray(batch_sizes, dtype=np.float64))
    slowdowns: FloatArray = np.interp(log_sizes, np.log(timing.batch_sizes), factors).round(3)
    return slowdowns


def corrected_profiles(profiles: Profiles, timings: Sequence[ObservedTiming]) -> Profiles:
    """Return the profiles with the measured timings, each of which must have a profile to correct."""
    if not timings:
        return profiles

    measured = {(timing.member, timing.accelerator): timing for timing in timings}
    corrected = []
    for profile in profiles.profiles:
        timing = measured.get((profile.member, profile.accelerator))
        if timing is not None and (fused := _faster_when_fused(timing, measured, profiles)):
            corrected.append(with_fused_timing(profile, fused))
        elif timing is not None:
            corrected.append(_measured_profile(profile, timing))
        elif (factor := assumed_slowdown(profile, profiles, timings)) > 1:
            source = f"{profile.source}; times {factor:.2g}, as the service measured on other devices"
            corrected.append(scaled_profile(profile, factor).model_copy(update={"source": source}))
        else:
            corrected.append(profile)
    return profiles.model_copy(update={"profiles": tuple(corrected)})


def _faster_when_fused(
    timing: ObservedTiming, measured: Mapping[tuple[str, str], ObservedTiming], profiles: Profiles
) -> FusedTiming | None:
    """Return the timing of a group whose models were measured only side by side, and were faster than estimated."""
    alone = [profiles.find(member, timing.accelerator) for member in timing.group]
    fusable = [profile for profile in alone if profile is not None and profile.is_fusable]
    estimate = replica_profile(timing.group, timing.accelerator, profiles) if fusable and fusable == alone else None
    if estimate is None:
        return None

    # All models of a replica get the same ratios, so the first stands for them.
    of_lead = measured.get((estimate.member, timing.accelerator))
    if of_lead is None or of_lead.group != timing.group:
        return None

    sizes = np.array([each.batch_size for each in estimate.timings])
    ratios = slowdown_at(of_lead, fusable[0], sizes)
    if ratios[-1] >= 1:
        return None

    seconds = (ratios * seconds_at(estimate, sizes)).tolist()
    of_replica = of_lead.model_copy(update={"batch_sizes": tuple(sizes.tolist()), "seconds": tuple(seconds)})
    together = _measured_profile(estimate, of_replica)
    fused = fused_timing_of(fusable, together.timings, together.source)
    return fused.model_copy(update={"latency_margin": together.latency_margin})


def assumed_slowdown(profile: Profile, profiles: Profiles, timings: Iterable[ObservedTiming]) -> float:
    """Return the factor for an estimate that was not measured, from the same model on the other GPUs or CPUs."""
    if profile.origin != "estimated":
        return 1.0

    names = {other.member for other in profiles.profiles}
    original = min((name for name in names if is_variant_of(profile.member, name)), key=len)

    factors = []
    for timing in timings:
        estimate = profiles.find(timing.member, timing.accelerator)
        is_similar = is_variant_of(timing.member, original) and _is_cpu(timing.accelerator) == _is_cpu(
            profile.accelerator
        )
        if is_similar and estimate is not None and estimate.origin == "estimated":
            factors.append(float(slowdown_at(timing, estimate, timing.batch_sizes[-1])))

    factor = geometric_mean(factors) if factors else 1.0
    return factor if factor > 1 + TOLERANCE else 1.0


def _is_cpu(accelerator: str) -> bool:
    return accelerator.startswith("CPU")


def scaled_profile(profile: Profile, factor: float) -> Profile:
    """Return a profile whose times are multiplied by a factor."""
    timings = tuple(_scaled_timing(timing, factor) for timing in profile.timings)
    step_s = profile.step_s and {key: factor * item_s for key, item_s in profile.step_s.items()}
    return profile.model_copy(update={"timings": timings, "step_s": step_s})


def _scaled_timing(timing: BatchTiming, factor: float) -> BatchTiming:
    times_s = timing.model_dump(include={"latency_p50_s", "latency_p99_s", "host_s"})
    return timing.model_copy(update={key: factor * seconds for key, seconds in times_s.items()})


def _measured_profile(profile: Profile, observed: ObservedTiming) -> Profile:
    """Return a profile through the measured times. It gains their batch sizes if its shape differs from theirs."""
    largest = profile.timings[-1].batch_size
    factors = slowdown_at(observed, profile, observed.batch_sizes)
    sizes = {timing.batch_size for timing in profile.timings}
    if factors.max() > (1 + TOLERANCE) * factors.min():
        sizes |= {min(largest, round(size)) for size in observed.batch_sizes}

    smallest_measured, largest_measured = observed.batch_range
    tail_factor = max(HEADROOM, observed.tail_factor)
    keeps_margin = not observed.has_full_batches and not is_deviation(float(factors[-1]), 0.0)

    def corrected(size: int) -> BatchTiming:
        timing = _scaled_timing(_timing_at(profile, size), float(slowdown_at(observed, profile, size)))
        origin: TimingOrigin = "measured" if smallest_measured <= size <= largest_measured else "extrapolated"
        p99_s = timing.latency_p99_s if keeps_margin and size > largest_measured else tail_factor * timing.latency_p50_s
        return timing.model_copy(update={"latency_p99_s": p99_s, "origin": None if observed.is_inherited else origin})

    basis = "a trial" if observed.is_trial else f"{observed.calls:,} {MEASURED_BY_SERVICE}"
    source = f"{basis} with {describe_range(observed)}, ±{observed.error:.0%}"
    facts = {"origin": "measured", "timed_on": None, "source": source, "date": observed.date}
    if observed.is_inherited:
        facts |= {"origin": "estimated", "source": f"scaled from {source}, for an earlier version or input size"}

    scaled = scaled_profile(profile, float(factors[-1]))
    measured = scaled.model_copy(update={**facts, "timings": tuple(map(corrected, sorted(sizes)))})
    return measured if keeps_margin else with_measured_margin(measured)


def with_measured_margin(profile: Profile) -> Profile:
    """Reduce an estimate's margin of error to the slowdown that a check would take for noise."""
    noise_factor = min(profile.error_factor, 1 + TOLERANCE) if profile.error_factor else profile.noise_factor
    return profile.model_copy(update={"error_factor": None, "noise_factor": noise_factor})


def _timing_at(profile: Profile, batch_size: int) -> BatchTiming:
    """Return a profile's timing for a batch size, interpolated from the next larger one if it is not listed."""
    larger = next(timing for timing in profile.timings if timing.batch_size >= batch_size)
    if larger.batch_size == batch_size:
        return larger

    factor = float(seconds_at(profile, batch_size)) / larger.latency_p50_s
    return _scaled_timing(larger, factor).model_copy(update={"batch_size": batch_size})


def describe_range(observed: ObservedTiming) -> str:
    """Name the measured batch sizes: ``batches of 1 to 6``."""
    return f"batches of {' to '.join(map(str, dict.fromkeys(observed.batch_range)))}"


# --- The sample ---


def reweighted(sample: PredictionTable, reaches: Sequence[ObservedReach]) -> PredictionTable:
    """Resample a table, so that each cascade routes its rows as it routed the service's queries.

    The weights come from iterative proportional fitting, which ends with the latest cascade. Other cascades then
    escalate more or less too, as far as they escalate the same rows.
    """
    if not reaches:
        return sample

    tiers = [route(observed.cascade, sample).tier for observed in reaches]
    weights = sample.weights / len(sample)
    for _ in range(_RAKING_ROUNDS):
        for observed, tier in zip(reaches, tiers, strict=True):
            answered = -np.diff([*observed.reach, 0.0])
            in_sample = np.bincount(tier, weights, minlength=len(answered))
            weights = weights * np.maximum(answered, math.ulp(1.0))[tier] / in_sample[tier]

    # Systematic resampling, in the order of the tiers, keeps their shares to within one row.
    order = np.argsort(tiers[-1], kind="stable")
    cumulative = np.cumsum(weights[order]) / weights.sum()
    picks = np.searchsorted(cumulative, (np.arange(len(sample)) + 0.5) / len(sample))
    return sample.resampled(np.sort(order[picks]))
