"""The nodes and dollars of several projects over a month. Their loads start together, and shorter ones repeat."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import monthly, without_idle_nodes
from coe.cost.node_room import model_vcpus
from coe.cost.paid_capacity import paid_usd_per_hour
from coe.cost.replay import STEP_S, SteppedLoad
from coe.placement.joint.slots import plan_processes, router_on_head
from coe.placement.request import PlanRequest
from coe.router.scaling import replicas_for_load
from coe.types import FloatArray, IntArray, Offer, Plan
from coe.types.hardware import ALWAYS_PAID
from coe.types.quotas import exceeded_limits, family_limits

_LEVELS = 3
_PEAK_WEIGHT = 0.05
"""The part of the month for which the program pays for the peak, so that no node is free to add there."""
_MAX_STEPS = 100_000
_ROUNDING = 1e-6


@dataclass(frozen=True)
class Rental:
    """The nodes of a fleet, and the costs that are not rent.

    Attributes:
        offers: The instance types that may be rented or are paid for.
        peak: The nodes at the peak, by instance type.
        node_hours: Their hours in a month.
        other_usd: The monthly fees and cost of misclassifications.
    """

    offers: Sequence[Offer]
    peak: Mapping[str, int]
    node_hours: Mapping[str, float]
    other_usd: float

    @property
    def usd(self) -> float:
        """The monthly cost, in which paid nodes count once."""
        rent_usd = sum(self.node_hours.get(offer.node_type, 0.0) * offer.marginal_usd_per_hour for offer in self.offers)
        return HOURS_PER_MONTH * paid_usd_per_hour(self.offers) + rent_usd + self.other_usd

    @property
    def invoice_usd(self) -> float:
        """The same with disks and addresses."""
        return self.usd + sum(self.node_hours.get(o.node_type, 0.0) * o.charges_usd_per_hour for o in self.offers)

    @property
    def exceeds_quota(self) -> bool:
        """Whether the peak needs more nodes than a type or a family allows."""
        exceeds_own = any(o.quota is not None and self.peak.get(o.node_type, 0) > o.quota for o in self.offers)
        return exceeds_own or bool(exceeded_limits(family_limits(self.offers), self.peak))


def separate_rental(plans: Sequence[Plan], offers: Sequence[Offer]) -> Rental:
    """Return the rental of plans that each have their own nodes."""
    names = [offer.node_type for offer in offers]
    peak = {name: sum(plan.node_counts.get(name, 0) for plan in plans) for name in names}
    node_hours = {name: sum(_node_hours(plan).get(name, 0.0) for plan in plans) for name in names}
    return Rental(offers, peak, node_hours, sum(map(other_usd, plans)))


def shared_rental(plans: Sequence[Plan], requests: Sequence[PlanRequest], offers: Sequence[Offer]) -> Rental:
    """Return the rental of plans that share their nodes, with the delays of the slowest autoscaler."""
    step_s, loads = _sized_loads(requests)
    with_peaks = [np.append(request.workload.rate_per_s, load) for request, load in zip(requests, loads, strict=True)]
    needed = shared_nodes(plans, requests, with_peaks)
    scaling = max(filter(None, (r.scaling for r in requests)), key=lambda each: each.node_idle_s, default=None)

    peak = {}
    node_hours = {}
    for offer in (offer for offer in offers if offer.node_type in needed):
        nodes = needed[offer.node_type]
        peak[offer.node_type] = max(nodes[0].item(), *(plan.node_counts.get(offer.node_type, 0) for plan in plans))

        billed = np.array(peak[offer.node_type])
        if scaling is not None and offer.market not in ALWAYS_PAID:
            steps = SteppedLoad(np.zeros(len(nodes) - 1), step_s)
            billed = steps.node_counts(nodes[1:], scaling, scaling.start_s_of(offer), is_shared=True).billed
        node_hours[offer.node_type] = HOURS_PER_MONTH * float(billed.mean())

    return Rental(offers, peak, node_hours, sum(map(other_usd, plans)))


def shared_nodes(
    plans: Sequence[Plan], requests: Sequence[PlanRequest], loads: Sequence[FloatArray]
) -> dict[str, IntArray]:
    """Return the nodes of each instance type that hold all plans, given each project's load at the same times."""
    times = len(loads[0])
    fractions: dict[str, FloatArray] = {}
    for plan, request, load in zip(plans, requests, loads, strict=True):
        processes = list(plan_processes(plan, request.profiles, replicas_at(plan, request, load)))
        if plan.router.replicas == 1:
            head = plan.offer(plan.router.node_type)
            processes.append(router_on_head(head, plan.router.vcpus or model_vcpus(head), times))

        for each in processes:
            fractions[each.offer.node_type] = fractions.get(each.offer.node_type, 0.0) + each.node_fractions

    nodes = {name: np.ceil(filled.max(axis=0) - _ROUNDING).astype(np.int64) for name, filled in fractions.items()}
    for plan in (plan for plan, request in zip(plans, requests, strict=True) if request.scaling is None):
        nodes |= {name: np.maximum(nodes.get(name, np.zeros(times, int)), n) for name, n in plan.node_counts.items()}
    return _with_whole_machines(nodes, [offer for request in requests for offer in request.prices.offers])


def replicas_at(plan: Plan, request: PlanRequest, rate_per_s: FloatArray) -> dict[str, IntArray]:
    """Return the replicas of each deployment at several loads. The peak has the planned ones."""
    replicas = {}
    for placement in plan.placements:
        counts = np.full(len(rate_per_s), placement.replicas)
        if request.scaling is not None and placement.api is None:
            scaled = replicas_for_load(plan, placement, rate_per_s, request.scaling)
            counts = np.where(rate_per_s >= request.workload.rate_per_s, counts, scaled)
        replicas[placement.deployment] = counts
    return replicas


def load_levels(requests: Sequence[PlanRequest]) -> tuple[FloatArray, list[FloatArray]]:
    """Reduce a month to the peak and a few levels. Return their parts of the time, and each project's load at them."""
    peaks = [request.workload.rate_per_s for request in requests]
    _, loads = _sized_loads(requests)
    if len(loads[0]) < _LEVELS:
        return np.ones(1), [np.array([peak]) for peak in peaks]

    busiest_first = np.argsort(-np.sum([load / peak for load, peak in zip(loads, peaks, strict=True)], axis=0))
    levels = np.array_split(busiest_first, _LEVELS)

    weights = np.append(_PEAK_WEIGHT, np.full(_LEVELS, (1 - _PEAK_WEIGHT) / _LEVELS))
    by_project = zip(peaks, loads, strict=True)
    return weights, [np.array([peak, *(load[steps].mean() for steps in levels)]) for peak, load in by_project]


def other_usd(plan: Plan) -> float:
    """Return the part of a plan's monthly cost that is not the rent of nodes."""
    rent_usd = sum(hours * plan.offer(name).usd_per_hour for name, hours in _node_hours(plan).items())
    return max(0.0, monthly(without_idle_nodes(plan)).usd - rent_usd)


def _node_hours(plan: Plan) -> Mapping[str, float]:
    if plan.month is not None:
        return plan.month.served.node_hours
    return {name: HOURS_PER_MONTH * count for name, count in plan.node_counts.items()}


def _sized_loads(requests: Sequence[PlanRequest]) -> tuple[float, list[FloatArray]]:
    """Return the length of a step, and the load that each project is sized for in each step."""
    duration_s = max((r.load.duration_s for r in requests if r.load and r.scaling), default=STEP_S)
    step_s = max(STEP_S, duration_s / _MAX_STEPS)
    times_s = step_s * np.arange(math.ceil(duration_s / step_s))

    loads = []
    for request in requests:
        load = np.full(len(times_s), request.workload.rate_per_s)
        if request.load is not None and request.scaling is not None:
            own = SteppedLoad.of(request.load)
            load = own.sized_for_per_s(request.scaling).take((times_s / own.step_s).astype(np.int64), mode="wrap")
        loads.append(load)
    return step_s, loads


def _with_whole_machines(nodes: Mapping[str, IntArray], offers: Sequence[Offer]) -> dict[str, IntArray]:
    """Return the nodes with every part of each machine that is in use."""
    rented = dict(nodes)
    for offer in (offer for offer in offers if offer.part_of):
        if used := [
            nodes[part.node_type] for part in offers if part.part_of == offer.part_of and part.node_type in nodes
        ]:
            rented[offer.node_type] = np.max(used, axis=0)
    return rented
