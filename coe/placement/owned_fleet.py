"""Computes the free GPUs and the maximum throughput of owned and reserved GPU servers."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from coe.placement.fleet import cheapest_fleet, may_have_fleet
from coe.placement.request import PlanRequest
from coe.placement.solver.packing import planned_gpus
from coe.placement.solver.plan_builder import build_plan
from coe.placement.solver.problem import can_run
from coe.placement.spare_voters import covering_requests
from coe.types import Offer, Plan
from coe.types.base import FrozenModel
from coe.types.hardware import ALWAYS_PAID

_LOADS_PER_S = frozenset(float(f"{0.001 * 1.04**step:.2g}") for step in range(600))
"""Round loads from 0.001/s to 16 million/s, each at most 10% above the last."""


class FleetUse(FrozenModel):
    """The free GPUs and the maximum throughput of the owned servers when they run one cascade.

    Attributes:
        free_gpus: The GPUs without a replica at the planned load, by type. None if the fleet cannot carry that load.
        max_load_per_s: The highest load that has a plan on the whole fleet; None if no load has one.
    """

    free_gpus: dict[str, int] | None = None
    max_load_per_s: float | None = None


class OwnedFleet(FrozenModel):
    """The owned and reserved GPUs by type, and their use by a plan and by the reference model alone."""

    gpus: dict[str, int]
    plan: FleetUse
    reference: FleetUse

    @property
    def saves_gpus(self) -> bool:
        """Whether the plan leaves more GPUs free than the reference model does."""
        return sum((self.plan.free_gpus or {}).values()) > sum((self.reference.free_gpus or {}).values())


def owned_offers(plan: Plan, request: PlanRequest) -> tuple[Offer, ...]:
    """Return the owned and reserved servers; none unless they have GPUs and run the whole plan.

    A type without a quota counts with the plan's nodes.
    """
    counts = {nodes.node_type: nodes.count for nodes in plan.nodes}
    offers = tuple(
        offer.model_copy(update={"quota": quota})
        for offer in request.prices.offers
        if offer.market in ALWAYS_PAID and (quota := offer.quota or counts.get(offer.node_type))
    )

    runs_plan = not any(p.api for p in plan.placements) and counts.keys() <= {offer.node_type for offer in offers}
    return offers if runs_plan and any(offer.accelerators_per_node for offer in offers) else ()


def assess_fleet(plan: Plan, request: PlanRequest, offers: Sequence[Offer]) -> OwnedFleet:
    """Compare a plan with the reference model alone on the servers of `owned_offers`."""
    gpus: Counter[str] = Counter()
    for offer in offers:
        if offer.accelerators_per_node:
            gpus[offer.accelerator] += (offer.quota or 0) * offer.accelerators_per_node

    # A written placement may confine the models to a part of the fleet.
    prices = request.prices.model_copy(update={"offers": tuple(offers)})
    on_fleet = replace(request.for_cascades(plan.cascade), prices=prices, pins=())
    if any(placement.is_covered for placement in plan.placements):
        on_fleet = next(covering_requests(on_fleet), on_fleet)
    use = FleetUse(free_gpus=_free_gpus(plan, gpus), max_load_per_s=highest_load_per_s(on_fleet))

    is_reference = plan.cascade.members == (request.workload.reference,)
    return OwnedFleet(gpus=gpus, plan=use, reference=use if is_reference else _use_by_reference(on_fleet, gpus))


def _use_by_reference(request: PlanRequest, gpus: Counter[str]) -> FleetUse:
    reference = request.workload.reference
    alone = request.for_single_models(reference).as_run_today()
    if not can_run(reference, alone.profiles, alone.prices.offers):
        return FleetUse()

    best = cheapest_fleet(alone, frees_gpus=True).best
    free_gpus = None if best is None else _free_gpus(build_plan(best, alone), gpus)
    return FleetUse(free_gpus=free_gpus, max_load_per_s=highest_load_per_s(alone))


def _free_gpus(plan: Plan, gpus: Counter[str]) -> dict[str, int]:
    free = dict(gpus)
    for node_type, count in planned_gpus(plan).items():
        free[plan.offer(node_type).accelerator] -= count
    return free


def highest_load_per_s(request: PlanRequest) -> float | None:
    """Return the highest load that has a plan, to within 10%, or None if none has. All offers must have a quota."""
    loads = sorted(_LOADS_PER_S | {request.workload.rate_per_s})

    def exceeds_throughput(rate_per_s: float) -> bool:
        return not may_have_fleet(request.at_load(rate_per_s))

    def has_no_plan(rate_per_s: float) -> bool:
        return cheapest_fleet(request.at_load(rate_per_s)).best is None

    # The bound on throughput needs no simulation and is usually tight, so the search descends from it in growing steps.
    end = bisect_left(loads, True, key=exceeds_throughput)
    step = 1
    while end > 0:
        trial = max(0, end - step)
        if not has_no_plan(loads[trial]):
            return loads[bisect_left(loads, True, lo=trial + 1, hi=end, key=has_no_plan) - 1]
        end = trial
        step *= 2
    return None
