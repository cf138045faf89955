"""Finds an instance type that is worth renting once to measure it: one that may be cheaper, or one to move to."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from coe.cost.estimate import HEADROOM
from coe.ledger.report.speeds import TOLERANCE
from coe.placement.corrections import scaled_profile, seconds_at, with_measured_margin
from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import PlanRequest
from coe.placement.stored_timings import Estimates, batch_sizes_of, extended_ratios, time_fields
from coe.types import Offer, Plan, Profile, Profiles
from coe.types.observations import ObservedTiming

FAST_END = 0.55
"""The time of a GPU, as a multiple of its estimate, at the fast end of the published measurements."""
MIN_SAVING = 0.1


class PromisingType(NamedTuple):
    """An instance type, and the fraction of the peak's cost that could be saved at `FAST_END`."""

    node_type: str
    saving: float


def promising_type(plan: Plan, request: PlanRequest, estimates: Profiles) -> PromisingType | None:
    """Return the unmeasured type that could save a plan on GPUs most, if that is at least `MIN_SAVING`.

    Args:
        plan: The request's plan. Serving it measures its own types.
        request: The request, with the corrected profiles.
        estimates: The profiles without any correction.
    """
    max_usd_per_hour = (1 - MIN_SAVING) * plan.cost.usd_per_hour_allocation
    offers = [offer for offer in request.prices.offers if offer.usd_per_hour < max_usd_per_hour]
    on_demand = [offer for offer in request.prices.offers if can_be_tried(offer, plan)]
    rentable = {offer.accelerator for offer in on_demand} & {offer.accelerator for offer in offers}

    measured = _measured_devices(plan) | _used_devices(plan)
    hoped = {
        (p.member, p.accelerator): _at_fast_end(p)
        for p in estimates.profiles
        if p.origin == "estimated"
        and p.devices is None
        and p.accelerator in rentable
        and (p.member, p.accelerator) not in measured
    }
    if not hoped or not _has_gpus(plan):
        return None

    # A budget chooses its cascade by accuracy, so a cheaper cascade is no saving.
    cascades = request.cascades if request.budget is None else (plan.cascade,)
    quick = replace(request.for_cascades(*cascades), effort=Effort.QUICK)
    profiles = Profiles(profiles=tuple(hoped.get((p.member, p.accelerator), p) for p in request.profiles.profiles))
    best = cheapest_fleet(replace(quick, profiles=profiles)).best
    if best is None or best.allocation_usd_per_hour >= max_usd_per_hour:
        return None

    columns = (best.problem.columns[number] for number in best.solution.replicas)
    columns = (column for column in columns if not column.on_vcpus)
    offers = [column.offer for column in columns if (column.member, column.device.accelerator) in hoped]
    if not offers:
        return None

    device = max(offers, key=lambda offer: best.solution.nodes[offer.node_type] * offer.usd_per_hour).accelerator
    cheapest = min((offer for offer in on_demand if offer.accelerator == device), key=lambda offer: offer.usd_per_hour)
    return PromisingType(cheapest.node_type, 1 - best.allocation_usd_per_hour / plan.cost.usd_per_hour_allocation)


def untried_type(plan: Plan, running: Plan, estimates: Profiles) -> str | None:
    """Return an instance type to which a new plan moves a model on its estimate alone, if there is one."""
    measured = _measured_devices(plan) | _used_devices(running)
    for placement in plan.placements:
        offer = plan.offer(placement.node_type)
        estimate = estimates.find(placement.member, offer.accelerator)
        is_estimated = estimate is not None and estimate.origin == "estimated" and estimate.devices is None

        is_new = not (placement.api or placement.on_vcpus) and (placement.member, offer.accelerator) not in measured
        if is_new and is_estimated:
            return offer.node_type
    return None


def _measured_devices(plan: Plan) -> set[tuple[str, str]]:
    return {(timing.member, timing.accelerator) for timing in (plan.observations.timings if plan.observations else ())}


def _used_devices(plan: Plan) -> set[tuple[str, str]]:
    return {(member, plan.device(p).accelerator) for p in plan.placements for member in p.members}


def can_be_tried(offer: Offer, plan: Plan) -> bool:
    """Return whether a plan's cluster can add a worker of this type, and run the models on it."""
    if offer.market != "on_demand" or offer.for_routers:
        return False
    if offer.accelerators_per_node:
        return _has_gpus(plan)  # the image lacks CUDA otherwise
    return offer.node_type != plan.router.node_type  # the trial might get the head


def _has_gpus(plan: Plan) -> bool:
    return any(offer.accelerators_per_node for offer in plan.offers)


def _at_fast_end(estimate: Profile) -> Profile:
    """Return the profile that a trial could find, with the small margin of any measurement."""
    profile = scaled_profile(estimate, FAST_END)
    timings = tuple(t.model_copy(update={"latency_p99_s": HEADROOM * t.latency_p50_s}) for t in profile.timings)
    return with_measured_margin(profile.model_copy(update={"timings": timings}))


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
