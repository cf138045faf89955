"""Chooses each model's standby: the cheapest placement on another instance type that can take over its whole load.

A standby runs the same model with the same batch size, so the certificate and the routers' queues apply unchanged.
It is on-demand or owned, is in the plan's region, and obeys the user's pins. No solver is needed: the candidates are
tried in order of price until one meets the SLO, both alone and together with the standbys of earlier models.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from coe.cost.capacity import expected_batch, service_s, tier_latency_s
from coe.cost.item_work import planned_profiles
from coe.cost.model import price_factor
from coe.cost.peaks import calls_per_query
from coe.cost.shared_replicas import compiled_models, placement_profile, shared_models
from coe.placement.acceptance import Judge
from coe.placement.floors import with_simulated_floor
from coe.placement.simulator.network import profile_of
from coe.placement.solver.batch_sizes import interpolate_profile
from coe.placement.solver.candidates import PlanningInputs
from coe.placement.solver.columns import Column, node_columns
from coe.placement.solver.pins import allowed_columns
from coe.router.scaling import (
    Sizing,
    fits_beside_router,
    nodes_for_replicas,
    replica_bounds,
    target_utilization,
    uses_standbys,
)
from coe.types import Offer, Placement, Plan, Scaling
from coe.types.plan_parts import Standby
from coe.types.quotas import exceeded_limits, family_limits

MAX_SIMULATED = 6
"""The most candidates per model that are simulated although they exceed the analytic latency bound."""


class _Candidate(NamedTuple):
    """A way to run a model, with the replicas for its peak load."""

    column: Column
    replicas: int

    @property
    def nodes(self) -> int:
        return math.ceil(self.replicas / self.column.replicas_per_node)


def with_standbys(plan: Plan, inputs: PlanningInputs, scaling: Scaling | None) -> Plan:
    """Return an autoscaled plan with a standby for each self-hosted model that can have one."""
    if scaling is None or not uses_standbys(scaling) or plan.workload.sites is not None:
        return plan

    standbys: list[Standby] = []
    for member in plan.lead_members:
        placements = [placement for placement in plan.placements if placement.member == member]
        if not needs_standby(plan, placements, scaling):
            continue

        if (standby := _Search(plan, placements, inputs, scaling).cheapest(standbys)) is not None:
            standbys.append(standby)
    return plan.model_copy(update={"standbys": tuple(_priced(standby, standbys, plan) for standby in standbys)})


def needs_standby(plan: Plan, placements: Sequence[Placement], scaling: Scaling) -> bool:
    """Return whether a model with these placements takes batches on nodes that may not be available."""
    takes_batches = all(placement.calls_at_once is None and placement.api is None for placement in placements)
    is_on_head = all(p.node_type == plan.router.node_type and fits_beside_router(plan, p, scaling) for p in placements)
    return takes_batches and not is_on_head


def _priced(standby: Standby, standbys: Sequence[Standby], plan: Plan) -> Standby:
    """Return a standby with its part of its node's price. Planned replicas on that type decide, if there are any."""
    node_type = standby.offer.node_type
    neighbors = [placement for placement in plan.placements if placement.node_type == node_type and not placement.api]
    neighbors = neighbors or [other.placement for other in standbys if other.offer.node_type == node_type]

    gpus = sum(placement.replicas * placement.device_share for placement in neighbors)
    vcpus = sum(placement.replicas * placement.share for placement in neighbors if placement.on_vcpus)
    factor = price_factor(standby.offer, gpus, vcpus, on_vcpus=standby.placement.on_vcpus)
    return standby.model_copy(update={"placement": standby.placement.model_copy(update={"price_factor": factor})})


def on_standbys(plan: Plan, standbys: Sequence[Standby]) -> Plan:
    """Return a plan in which standbys have replaced their models' placements. Its nodes and costs are not updated."""
    moved = {standby.placement.member for standby in standbys}
    placements = [placement for placement in plan.placements if placement.member not in moved]
    placements += [standby.placement.model_copy(update={"traffic": 1.0, "is_standby": False}) for standby in standbys]

    offers = {offer.node_type: offer for offer in (*plan.offers, *(standby.offer for standby in standbys))}
    return plan.model_copy(update={"placements": tuple(placements), "offers": tuple(offers.values()), "standbys": ()})


def _hardware(offer: Offer) -> str:
    """Return an offer's GPU type, or the family of a CPU instance type, such as ``c7i`` or ``n2``."""
    return offer.accelerator if offer.accelerators_per_node else re.split(r"[.-]", offer.node_type)[0]


class _Search:
    """The search for the standby of one model, or of several that share their replicas."""

    def __init__(self, plan: Plan, placements: Sequence[Placement], inputs: PlanningInputs, scaling: Scaling) -> None:
        self._plan = plan
        self._placements = placements
        self._inputs = inputs
        self._scaling = scaling
        self._judge = Judge(inputs)
        self._profiles = planned_profiles(plan, inputs.profiles)

        self._main = max(placements, key=lambda placement: placement.traffic)
        self._demand_per_s = plan.workload.rate_per_s * calls_per_query(plan, self._main.member)
        self._min_replicas = max(1, *(replica_bounds(plan, placement, scaling).minimum for placement in placements))

        # A measured target holds only for the device that was measured.
        default = inputs.workload.target_utilisation
        self._own_target = min(default, plan.workload.target_utilisation) if inputs.member_targets else None

    def cheapest(self, earlier: Sequence[Standby]) -> Standby | None:
        """Return the best candidate that meets the SLO, or None if there is none."""
        plan = self._plan
        can_simulate = self._judge.is_fast(plan)
        simulations_left = MAX_SIMULATED if can_simulate else 0

        tried = set()
        for candidate in sorted(self._candidates(), key=self._rank):
            column = candidate.column

            # Sizes of one instance family often differ only in their price.
            performance = (column.full_per_s, column.latency_s, candidate.replicas)
            if performance in tried:
                continue
            tried.add(performance)

            standby = self._standby(candidate)
            outages = [on_standbys(plan, [standby])]
            if earlier:
                outages.append(on_standbys(plan, [*earlier, standby]))

            if all(map(self._is_within_bound, outages)):
                if not can_simulate or self._passes_simulation(outages[-1], has_margin=False):
                    return standby
            elif simulations_left:
                simulations_left -= 1
                if all(self._passes_simulation(outage, has_margin=True) for outage in outages):
                    return self._with_floor(standby)
        return None

    def _rank(self, candidate: _Candidate) -> tuple[bool, float, float, float]:
        """Return the sort key. A GPU type or CPU family tends to sell out in all sizes, so other hardware is first."""
        offer = candidate.column.offer
        planned = (self._plan.offer(placement.node_type) for placement in self._placements)
        is_same_hardware = any(_hardware(other) == _hardware(offer) and other.market != "spot" for other in planned)

        usd_per_hour = round(candidate.nodes * offer.invoice_usd_per_hour, 6)
        return is_same_hardware, usd_per_hour, offer.usd_per_hour, abs(candidate.column.share - self._main.share)

    # --- Candidates ---

    def _candidates(self) -> Iterator[_Candidate]:
        plan = self._plan
        pins = tuple(pin for pin in self._inputs.pins if pin.member in self._main.members)
        if any(pin.replicas for pin in pins):
            return

        utilization = self._own_target or target_utilization(plan, self._scaling)

        for offer in filter(self._is_eligible, self._inputs.prices.offers):
            for column in allowed_columns(self._columns(offer), pins):
                spare_replicas = column.replicas_per_node if plan.workload.survive_node_loss else 0
                replicas = int(Sizing(utilization, spare_replicas).replicas(self._demand_per_s / column.full_per_s[0]))

                candidate = _Candidate(column, max(replicas, self._min_replicas))
                if self._is_within_quotas(offer, candidate.nodes):
                    yield candidate

    def _is_within_quotas(self, offer: Offer, nodes: int) -> bool:
        """Return whether a standby's nodes fit beside the plan's. In an outage, the model requests only its minimum."""
        plan = self._plan
        if offer.quota is not None and nodes + plan.node_counts.get(offer.node_type, 0) > offer.quota:
            return False
        if not offer.family_quotas:
            return True

        replicas = {p.deployment: p.replicas for p in plan.placements}
        replicas |= {p.deployment: replica_bounds(plan, p, self._scaling).minimum for p in self._placements}
        needed = nodes_for_replicas(plan, {name: np.array(count) for name, count in replicas.items()})

        fleet = {node_type: int(count) for node_type, count in needed.items()}
        fleet[offer.node_type] = fleet.get(offer.node_type, 0) + nodes
        return not exceeded_limits(family_limits([*plan.offers, offer]), fleet)

    def _is_eligible(self, offer: Offer) -> bool:
        """Return whether the plan's cluster could add a node of this type. A CPU node's image may lack GPU support."""
        planned = self._plan.offer(self._main.node_type)
        is_in_cluster = (offer.provider, offer.region) == (planned.provider, planned.region)
        is_usable = offer.market not in ("spot", "serverless") and not offer.for_routers and offer.part_of is None
        is_planned = any(placement.node_type == offer.node_type for placement in self._placements)
        adds_gpus = offer.accelerators_per_node > 0 and not planned.accelerators_per_node
        return is_in_cluster and is_usable and not is_planned and not adds_gpus

    def _columns(self, offer: Offer) -> list[Column]:
        main = self._main
        on_vcpus = main.on_vcpus and offer.accelerators_per_node > 0
        device = offer.cpu_side if on_vcpus else offer

        profile = placement_profile(main, device.accelerator, self._profiles)
        if profile is None or profile.token_rates or profile.timings[-1].batch_size < main.batch_size:
            return []

        profile = interpolate_profile(profile, {main.batch_size})
        workload = self._plan.workload
        columns = node_columns(main.member, 0, 1, offer, profile, self._demand_per_s, workload, on_vcpus=on_vcpus)
        return [column for column in columns if column.batch_size == main.batch_size]

    def _standby(self, candidate: _Candidate) -> Standby:
        column, replicas = candidate
        main = self._main

        wait_s = self._plan.workload.batch_wait_s
        batch = expected_batch(column.profile, self._demand_per_s, wait_s, main.batch_size, replicas * column.share)
        changes = {
            "node_type": column.offer.node_type,
            "replicas": replicas,
            "min_replicas": self._min_replicas,
            "share": column.share,
            "memory_share": None,
            "on_vcpus": column.on_vcpus,
            "traffic": 0.0,
            "target_utilization": self._own_target,
            "is_standby": True,
            "is_overflow": False,
            "is_covered": False,
            "compiled": compiled_models(main.members, self._profiles, column.device),
            "expected_batch": batch,
            "expected_busy_s": service_s(column.profile, batch) / batch / column.share,
            "full_batch_s": service_s(column.profile, main.batch_size) / column.share,
            "utilisation": min(1.0, self._demand_per_s / (replicas * column.full_per_s[0])),
        }
        if len(main.members) > 1:
            changes["shared"] = shared_models(main.members, self._profiles, column.device, column.share, batch)

        return Standby(
            placement=main.model_copy(update=changes),
            offer=column.offer,
            nodes=candidate.nodes,
            profile_origin=column.profile.provenance_at(main.batch_size),
        )

    # --- The SLO ---

    def _is_within_bound(self, outage: Plan) -> bool:
        """Return whether the tiers' latency bounds meet the SLO, or the plan's own limits for rarely reached tiers."""
        workload = outage.workload

        until_s = 0.0
        for number, tier in enumerate(outage.cascade.tiers):
            bounds_s = [
                tier_latency_s(
                    profile_of(outage, p, self._inputs.profiles), p.batch_size, p.share, workload.batch_wait_s
                )
                for p in outage.placements
                if p.member in tier.members and p.calls_at_once is None
            ]
            stages = len(tier.members) if tier.dispatch == "staged" else 1
            until_s += max(outage.tier_latency_s[number], stages * max(bounds_s, default=0.0))

            if round(until_s - outage.slow_tiers.get(number, workload.latency_s), 9) > 0:
                return False
        return True

    def _passes_simulation(self, outage: Plan, *, has_margin: bool) -> bool:
        # The simulated percentile says nothing about a rarely reached tier, whose calls must still not time out.
        for number, tier in enumerate(outage.cascade.tiers):
            timeout_s = outage.slow_tiers.get(number, outage.workload.latency_s)
            if any(p.batch_s(1) > timeout_s for p in outage.placements if p.member in tier.members):
                return False

        slowdowns = self._judge.error_factors(outage) if has_margin else {}
        return self._judge.test(outage, slowdowns) is not None

    def _with_floor(self, standby: Standby) -> Standby:
        """Return a standby that only the simulator accepts, with the fewest replicas that meet the SLO at low load."""
        outage = on_standbys(self._plan, [standby])
        floored = with_simulated_floor(outage, self._scaling, self._judge).placements[-1]

        placement = standby.placement.model_copy(update={"min_replicas": floored.min_replicas})
        return standby.model_copy(update={"placement": placement})
