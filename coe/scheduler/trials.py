"""Finds a GPU type that is worth renting once to measure it, since no plan runs on a type whose estimate loses."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from coe.report.speeds import TOLERANCE
from coe.scheduler.corrections import scaled_profile, seconds_at
from coe.scheduler.effort import Effort
from coe.scheduler.fleet import cheapest_fleet
from coe.scheduler.request import PlanRequest
from coe.scheduler.stored_timings import Estimates, batch_sizes_of, extended_ratios, time_fields
from coe.types import Plan, Profile, Profiles
from coe.types.observations import ObservedTiming

FAST_END = 0.55
"""The time of a GPU, as a multiple of its estimate, at the fast end of the published measurements."""
MIN_SAVING = 0.1


class PromisingType(NamedTuple):
    """An instance type, and the fraction of the peak's cost that could be saved at `FAST_END`."""

    node_type: str
    saving: float


def promising_type(plan: Plan, request: PlanRequest, estimates: Profiles) -> PromisingType | None:
    """Return the unmeasured GPU type that could save most, if that is at least `MIN_SAVING`.

    Args:
        plan: The request's plan. Serving it measures its own types.
        request: The request, with the corrected profiles.
        estimates: The profiles without any correction.
    """
    rentable = {o.accelerator for o in request.prices.offers if o.accelerators_per_node and o.market == "on_demand"}
    measured = {(t.member, t.accelerator) for t in (plan.observations.timings if plan.observations else ())}
    measured |= {(member, plan.device(p).accelerator) for p in plan.placements for member in p.members}
    hoped = {
        (p.member, p.accelerator): scaled_profile(p, FAST_END).model_copy(update={"error_factor": None})
        for p in estimates.profiles
        if p.origin == "estimated"
        and p.devices is None
        and p.accelerator in rentable
        and (p.member, p.accelerator) not in measured
    }
    can_run_on_gpus = any(offer.accelerators_per_node for offer in plan.offers)  # the image lacks CUDA otherwise
    if not hoped or not can_run_on_gpus:
        return None

    quick = replace(request.for_cascades(plan.cascade), effort=Effort.QUICK)
    profiles = Profiles(profiles=tuple(hoped.get((p.member, p.accelerator), p) for p in request.profiles.profiles))
    best = cheapest_fleet(replace(quick, profiles=profiles)).best
    if best is None or best.allocation_usd_per_hour >= (1 - MIN_SAVING) * plan.cost.usd_per_hour_allocation:
        return None

    columns = (best.problem.columns[number] for number in best.solution.replicas)
    offers = [column.offer for column in columns if (column.member, column.device.accelerator) in hoped]
    if not offers:
        return None

    gpu = max(offers, key=lambda offer: best.solution.nodes[offer.node_type] * offer.usd_per_hour).accelerator
    with_gpu = (offer for offer in request.prices.offers if offer.accelerator == gpu and offer.market == "on_demand")
    cheapest = min(with_gpu, key=lambda offer: offer.usd_per_hour)
    return PromisingType(cheapest.node_type, 1 - best.allocation_usd_per_hour / plan.cost.usd_per_hour_allocation)


def with_trial(
    known: Sequence[ObservedTiming], measured: Sequence[Profile], estimates: Estimates
) -> tuple[ObservedTiming, ...]:
    """Add a trial's profiles to the timings, so that they reach other clones and later versions as a service's do."""
    timings = {(timing.member, timing.accelerator): timing for timing in known}
    for profile in measured:
        if (estimate := estimates.profiles.find(profile.member, profile.accelerator)) is not None:
            timings[profile.member, profile.accelerator] = _timing_of(profile, estimate, estimates)
    return tuple(timings[key] for key in sorted(timings))


def _timing_of(measured: Profile, estimate: Profile, estimates: Estimates) -> ObservedTiming:
    sizes = [timing.batch_size for timing in measured.timings]
    ratios = extended_ratios(estimate, sizes, seconds_at(measured, sizes) / seconds_at(estimate, sizes))
    largest = measured.timings[-1]

    return ObservedTiming(
        member=measured.member,
        accelerator=measured.accelerator,
        model_version=estimates.versions[measured.member],
        item_size=estimates.item_size,
        **time_fields(estimate, batch_sizes_of(estimate), ratios),
        batch_range=(sizes[0], sizes[-1]),
        tail_factor=round(largest.latency_p99_s / largest.latency_p50_s, 1),
        calls=len(sizes),
        error=TOLERANCE,  # a node on trial has no other work
        date=measured.date,
        is_trial=True,
    )
