"""Autoscaling policies, as pure functions of the observed load.

The default policy, `reach`, sizes every deployment as the planner does:

    replicas = calls per second / (target utilization x full-batch throughput of one replica), rounded up

It uses the highest load of the peak window, and stays within `replica_bounds`. `ReplicaPolicy` applies it to the work
that `coe.router.demand` measures. `peak_load` and `replicas_for_load` apply it to a whole trace at once.

`replicas_by_ongoing_requests` and `ScalingDelay` reproduce Ray Serve's default policy, `ongoing`, for the simulator.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from coe.cost.node_room import (
    gpus_for,
    head_gib,
    model_vcpus,
    nodes_for_vcpus,
    replicas_in,
    replicas_in_memory,
    replicas_lost_to_head,
    usable_gib,
)
from coe.cost.peaks import calls_per_query
from coe.router.overflow import DeploymentLoad, fill_in_order
from coe.types import SURVIVING_UTILISATION, FloatArray, IntArray, Offer, Placement, Plan, RouterPlacement, Scaling
from coe.types.hardware import ALWAYS_PAID
from coe.types.quotas import FamilyLimit, clamp_to_limits, family_limits

# These absorb floating-point error.
_TOLERANCE_S = 1e-6
_TOLERANCE_REPLICAS = 1e-9
USD_TOLERANCE = 1e-9

_NOISE_FACTOR = 1.1
_MAX_REPLICAS = 10_000
"""The limit for a cost ceiling that is too high to be one."""


class Bounds(NamedTuple):
    """The smallest and the largest number of replicas or nodes."""

    minimum: int
    maximum: int

    def clamp(self, count: int) -> int:
        """Return the nearest count within the bounds."""
        return max(self.minimum, min(self.maximum, count))


# --- Bounds ---


def uses_standbys(scaling: Scaling | None) -> bool:
    """Return whether a service with these settings may start standbys."""
    return scaling is not None and scaling.policy == "reach" and scaling.rent_beyond_plan


def deployed_placements(plan: Plan, scaling: Scaling | None) -> tuple[Placement, ...]:
    """Return the placements that a service with these settings deploys."""
    return plan.all_placements if uses_standbys(scaling) else plan.placements


def replica_bounds(plan: Plan, placement: Placement, scaling: Scaling | None) -> Bounds:
    """Return the range of a placement's replicas. Without autoscaling, and for hosted models, it is the planned count.

    A positive minimum is raised to what the plan's redundancy and latency SLO require.
    """
    if scaling is None or placement.api is not None:
        return Bounds(placement.replicas, placement.replicas)

    bounds = _configured_bounds(plan, placement, scaling)
    follows_cost = scaling.max_cost is not None and configured_maximum(placement, scaling) is None
    if not follows_cost and not placement.is_standby:
        return bounds

    affordable = _affordable_replicas(plan, placement, scaling)
    if not placement.is_standby:
        return Bounds(bounds.minimum, max(bounds.maximum, affordable))

    # Ray Serve needs a positive maximum. `FleetPolicy` does not start a replica that exceeds the ceiling.
    return Bounds(0, max(1, affordable if follows_cost else min(affordable, bounds.maximum)))


def _configured_bounds(plan: Plan, placement: Placement, scaling: Scaling) -> Bounds:
    """Return a self-hosted placement's range of replicas, regardless of their cost."""
    minimum = 0 if placement.is_standby else configured_minimum(placement, scaling)
    maximum = max_replicas(placement, scaling)

    if placement.is_overflow and scaling.policy == "reach":
        return Bounds(min(placement.min_replicas, maximum), maximum)
    if minimum > 0:
        redundant = max(plan.workload.min_replicas, 1 + _replicas_lost_with_node(plan, placement))
        minimum = max(minimum, min(max(redundant, placement.min_replicas), placement.replicas, maximum))
    return Bounds(minimum, maximum)


def max_replicas(placement: Placement, scaling: Scaling | None) -> int:
    """Return a self-hosted placement's maximum without `max_cost`, which defaults to its planned replicas."""
    if scaling is None:
        return placement.replicas

    default = max(placement.replicas, configured_minimum(placement, scaling))
    return configured_maximum(placement, scaling) or default


def configured_minimum(placement: Placement, scaling: Scaling) -> int:
    """Return the highest `min_replicas` among a placement's models."""
    return max(map(scaling.min_replicas_of, placement.members))


def configured_maximum(placement: Placement, scaling: Scaling) -> int | None:
    """Return the lowest `max_replicas` among a placement's models, but at least their minimum; None if none has one."""
    limits = [limit for member in placement.members if (limit := scaling.max_replicas_of(member)) is not None]
    return max(min(limits), configured_minimum(placement, scaling)) if limits else None


def node_bounds(plan: Plan, scaling: Scaling | None) -> dict[str, Bounds]:
    """Return the range of nodes by instance type, including the nodes of the planned routers."""
    if scaling is None:
        return {nodes.node_type: Bounds(nodes.count, nodes.count) for nodes in plan.nodes}

    placements = deployed_placements(plan, scaling)
    placed = [(placement, np.array(replica_bounds(plan, placement, scaling))) for placement in placements]
    is_limited_by_cost = scaling.max_cost is not None or len(placements) > len(plan.placements)

    bounds = {}
    for nodes in plan.rentable_nodes if uses_standbys(scaling) else plan.nodes:
        offer = plan.offer(nodes.node_type)
        minimum, maximum = nodes_of_type(offer, plan.router, placed).tolist()
        if is_limited_by_cost:
            maximum = min(maximum, _affordable_nodes(plan, offer, scaling))
        maximum = within_family_quotas(maximum, offer, plan, scaling)
        bounds[nodes.node_type] = Bounds(minimum, max(minimum, maximum, nodes.count))
    return bounds


def plan_limits(plan: Plan) -> tuple[FamilyLimit, ...]:
    """Return the family quotas on all instance types that a plan may rent."""
    return family_limits([*plan.offers, *plan.standby_offers])


def within_family_quotas(count: int, offer: Offer, plan: Plan, scaling: Scaling | None) -> int:
    """Return a number of nodes of one type, lowered to what its families allow with the others at their minimum."""
    if not offer.family_quotas:
        return count

    minimums = plan.node_counts
    if scaling is not None:
        minimums = {name: bounds.minimum for name, bounds in _configured_nodes(plan, scaling).items()}
    return clamp_to_limits(count, offer.node_type, plan_limits(plan), minimums)


def nodes_for_replicas(plan: Plan, replicas: Mapping[str, IntArray]) -> dict[str, IntArray]:
    """Return the nodes, by instance type, that hold the replicas and the planned routers if they are tightly packed.

    Args:
        plan: The plan.
        replicas: The replica counts of every self-hosted deployment, as arrays of one shape.
    """
    placed = [(p, replicas[p.deployment]) for p in plan.placements if p.deployment in replicas]
    return {nodes.node_type: nodes_of_type(plan.offer(nodes.node_type), plan.router, placed) for nodes in plan.nodes}


def nodes_of_type(offer: Offer, router: RouterPlacement, placed: Sequence[tuple[Placement, IntArray]]) -> IntArray:
    """Return the nodes of one type for its routers, and for its share of these placements and replica counts."""
    routers = router.replicas if offer.node_type == router.node_type else 0
    shape = np.shape(placed[0][1]) if placed else ()

    for_routers = routers * router.node_share(offer) * offer.devices_per_node
    devices = np.full(shape, for_routers)
    on_gpus = []
    on_vcpus = []
    for placement, replicas in placed:
        if placement.api is None and placement.node_type == offer.node_type:
            devices = devices + (placement.memory_share or placement.device_share) * replicas
            if offer.accelerators_per_node and not placement.on_vcpus:
                on_gpus.append((placement.reserved_share, replicas))
            if placement.on_vcpus or (placement.share > 1 and not offer.accelerators_per_node):
                on_vcpus.append((placement.share, replicas))

    # Replicas beside GPUs take no device, and those with several vCPUs may leave some of each node's unused.
    for_vcpus = nodes_for_vcpus(offer, on_vcpus, routers, router.vcpus or offer.vcpus, router.per_node)
    filled = np.maximum(np.maximum(devices, gpus_for(on_gpus) + for_routers) / offer.devices_per_node, for_vcpus)
    filled = np.maximum(filled, _nodes_for_memory(offer, routers, placed))
    return np.maximum(router.nodes if routers else 0, _round_up(filled))


def _nodes_for_memory(offer: Offer, routers: int, placed: Sequence[tuple[Placement, IntArray]]) -> FloatArray:
    """Return the nodes whose memory the replicas fill; 0 unless one needs more memory than its written share has."""
    here = [(p, replicas) for p, replicas in placed if p.api is None and p.node_type == offer.node_type]
    total_gib = sum((p.memory_gib or 0.0) * replicas for p, replicas in here) + (head_gib(offer) if routers else 0.0)

    nodes = np.zeros(())
    for placement, replicas in here:
        by_share = replicas_in(model_vcpus(offer) if placement.on_vcpus else offer.devices_per_node, placement.share)
        per_node = replicas_in_memory(offer, placement.memory_gib, by_share)
        if per_node < by_share:
            lost = replicas_lost_to_head(offer, placement.memory_gib or 0.0, per_node) if routers else 0
            nodes = np.maximum(nodes, np.maximum((replicas + lost) / per_node, total_gib / usable_gib(offer)))
    return nodes


def replicas_per_node(plan: Plan, placement: Placement) -> int:
    """Return the number of a placement's replicas that fill an empty node."""
    offer = plan.offer(placement.node_type)
    devices = model_vcpus(offer) if placement.on_vcpus else offer.devices_per_node
    return replicas_in_memory(offer, placement.memory_gib, replicas_in(devices, placement.reserved_share))


def _replicas_lost_with_node(plan: Plan, placement: Placement) -> int:
    """Return the spare replicas that the plan needs to survive the loss of a node; 0 if it does not promise that."""
    return replicas_per_node(plan, placement) if plan.workload.survive_node_loss and not placement.is_covered else 0


def fits_beside_router(plan: Plan, placement: Placement, scaling: Scaling, growth: float = 1.0) -> bool:
    """Return whether a placement uses a GPU node's vCPUs, and all such replicas fit on one node with its routers.

    Args:
        plan: The plan.
        placement: One of its placements.
        scaling: The replicas' maximums.
        growth: A factor on those maximums.
    """
    if not placement.on_vcpus or placement.is_standby or plan.workload.survive_node_loss or plan.router.vcpus is None:
        return False

    neighbors = [p for p in plan.placements if p.on_vcpus and p.node_type == placement.node_type]
    replicas = [(p.share, int(growth * max_replicas(p, scaling))) for p in neighbors]
    router_vcpus = plan.router.per_node * plan.router.vcpus
    return bool(nodes_for_vcpus(plan.offer(placement.node_type), replicas, 1, router_vcpus) <= 1)


# --- The cost ceiling ---


def planned_rent_usd_per_hour(plan: Plan) -> float:
    """Return the rent of the plan's nodes at the peak."""
    return sum(nodes.count * nodes.usd_per_hour for nodes in plan.nodes)


def paid_nodes(plan: Plan) -> dict[str, int]:
    """Return the owned and reserved nodes, which are paid for even if they are empty, by instance type."""
    return {nodes.node_type: nodes.count for nodes in plan.nodes if nodes.market in ALWAYS_PAID}


def ceiling_usd_per_hour(plan: Plan, scaling: Scaling) -> float:
    """Return the fleet's highest rent: `max_cost`, or else the rent of the planned deployments at their maximums.

    The minimum replicas always run, so it is at least their rent.
    """
    ceiling = scaling.max_usd_per_hour(planned_rent_usd_per_hour(plan))
    nodes = _configured_nodes(plan, scaling)
    if ceiling is None:
        return sum(planned.usd_per_hour * nodes[planned.node_type].maximum for planned in plan.nodes)
    return max(ceiling, sum(planned.usd_per_hour * nodes[planned.node_type].minimum for planned in plan.nodes))


def _configured_nodes(plan: Plan, scaling: Scaling) -> dict[str, Bounds]:
    """Return the range of nodes to pay for without standbys and `max_cost`."""
    replicas = {p.deployment: np.array(_configured_bounds(plan, p, scaling)) for p in plan.placements}
    needed = nodes_for_replicas(plan, replicas)
    paid = paid_nodes(plan)

    bounds = {}
    for nodes in plan.nodes:
        minimum, maximum = needed[nodes.node_type].tolist()
        limit = plan.offer(nodes.node_type).max_nodes if scaling.rent_beyond_plan else nodes.count
        maximum = max(minimum, nodes.count, min(maximum, limit or maximum))
        bounds[nodes.node_type] = Bounds(max(minimum, paid.get(nodes.node_type, 0)), maximum)
    return bounds


def _affordable_nodes(plan: Plan, offer: Offer, scaling: Scaling) -> int:
    """Return the most nodes of a type within its quotas and the ceiling, with all other types at their minimum."""
    nodes = _configured_nodes(plan, scaling)
    others = [planned for planned in plan.nodes if planned.node_type != offer.node_type]
    others_usd = sum(planned.usd_per_hour * nodes[planned.node_type].minimum for planned in others)

    left_usd = ceiling_usd_per_hour(plan, scaling) - others_usd + USD_TOLERANCE
    affordable = int(left_usd / offer.usd_per_hour) if offer.usd_per_hour else _MAX_REPLICAS
    affordable = within_family_quotas(affordable, offer, plan, scaling)
    return affordable if offer.quota is None else min(affordable, offer.quota)


def _affordable_replicas(plan: Plan, placement: Placement, scaling: Scaling) -> int:
    """Return a placement's most replicas within the ceiling, with all others at their minimum."""
    offer = plan.offer(placement.node_type)
    configured = max_replicas(placement, scaling)
    if offer.market not in ("on_demand", "spot") and not placement.is_standby and not offer.paid:
        return configured  # Money buys no more of these nodes.

    counts = range(1, _MAX_REPLICAS + 1)
    if offer.node_type == plan.router.node_type and fits_beside_router(plan, placement, scaling):
        # These replicas are confined to the head node.
        return bisect_right(
            counts, False, key=lambda n: not fits_beside_router(plan, placement, scaling, n / configured)
        )

    others = [p for p in plan.placements if p.deployment != placement.deployment]
    placed = [(p, np.array(_configured_bounds(plan, p, scaling).minimum)) for p in others]

    def nodes_with(replicas: int) -> int:
        return int(nodes_of_type(offer, plan.router, [*placed, (placement, np.array(replicas))]))

    return bisect_right(counts, _affordable_nodes(plan, offer, scaling), key=nodes_with)


# --- The policy `reach` ---


def target_utilization(plan: Plan, scaling: Scaling, placement: Placement | None = None) -> float:
    """Return the share of a replica's full-batch throughput that the policy uses; by default the highest."""
    own_target = None if placement is None else placement.target_utilization
    return scaling.target_utilization or own_target or plan.workload.target_utilisation


def work_per_query_s(plan: Plan, placement: Placement) -> float:
    """Return the replica time, in full batches, that the plan expects on a placement for each arriving query.

    With n replicas, the placement can serve a load of at most `n / work_per_query_s` queries per second.
    """
    return calls_per_query(plan, placement.member) * placement.traffic * placement.full_s / placement.batch_size


def whole_work_per_query_s(plan: Plan, placement: Placement) -> float:
    """Return `work_per_query_s` if the placement took all calls to its model."""
    return calls_per_query(plan, placement.member) * placement.full_s / placement.batch_size


@dataclass(frozen=True)
class Sizing:
    """The rule that converts a deployment's work to replicas.

    Attributes:
        utilization: The target utilization.
        spare_replicas: The replicas that fit on one node, if the plan promises to survive its loss; otherwise 0.
    """

    utilization: float
    spare_replicas: int = 0

    @classmethod
    def of(cls, plan: Plan, placement: Placement, scaling: Scaling) -> Sizing:
        """Return the rule for one of a plan's self-hosted placements."""
        return cls(target_utilization(plan, scaling, placement), _replicas_lost_with_node(plan, placement))

    def replicas(self, work: FloatArray | float) -> IntArray:
        """Return the replicas for this many replica-seconds of full batches per second, regardless of any bounds."""
        replicas = _round_up(work / self.utilization)
        if not self.spare_replicas:
            return replicas

        survivors = _round_up(work / SURVIVING_UTILISATION)
        return np.maximum(replicas, np.where(survivors > 0, survivors + self.spare_replicas, 0))

    def max_work(self, replicas: int) -> float:
        """Return the most work for which this many replicas are enough."""
        if not self.spare_replicas:
            return replicas * self.utilization
        return min(replicas * self.utilization, max(0, replicas - self.spare_replicas) * SURVIVING_UTILISATION)

    def exceeds(self, work: float, replicas: int) -> bool:
        """Return whether the work needs more than this many replicas, by more than the noise of a constant load."""
        return self.certain_replicas(work) > replicas

    def certain_replicas(self, work: float) -> int:
        """Return the replicas that the work needs even if noise has inflated it."""
        return int(self.replicas(work / _NOISE_FACTOR))


class ReplicaPolicy:
    """Decides one deployment's replicas over time. The service and the simulator both run it.

    Replicas are added once they have been needed throughout the upscale delay, or at once if there are none. They are
    removed once they have not been needed throughout the peak window.
    """

    def __init__(self, sizing: Sizing, upscale_delay_s: float, peak_window_s: float) -> None:
        self._sizing = sizing
        self._upscale_delay_s = upscale_delay_s
        self._peak_window_s = peak_window_s

        self._last_decision: int | None = None
        self._short_since_s: float | None = None
        self._peaks: deque[tuple[float, int]] = deque()
        """The times and counts in the window that no later count reaches. The first is the highest."""

    def decide(self, now_s: float, current: int, work: float | None, bounds: Bounds) -> int:
        """Return the number of replicas that the deployment should have.

        Args:
            now_s: The current time.
            current: The replicas that are running or starting.
            work: The mean work in the look-back period, in replica-seconds per second; None if it is unknown.
            bounds: The deployment's range of replicas.
        """
        # Replicas that this policy did not order, such as those from before a rollout, stay for one window.
        if current != self._last_decision:
            self._record(now_s, current)

        needed = current if work is None else bounds.clamp(int(self._sizing.replicas(work)))
        self._record(now_s, self._after_upscale_delay(now_s, current, needed))

        self._last_decision = bounds.clamp(self._peaks[0][1])
        return self._last_decision

    def _after_upscale_delay(self, now_s: float, current: int, needed: int) -> int:
        """Return `needed`, or `current` while a rise has not lasted long enough."""
        if needed > current > 0:
            if self._short_since_s is None:
                self._short_since_s = now_s
            if now_s - self._short_since_s + _TOLERANCE_S < self._upscale_delay_s:
                return current

        self._short_since_s = None
        return needed

    def _record(self, now_s: float, replicas: int) -> None:
        while self._peaks and self._peaks[-1][1] <= replicas:
            self._peaks.pop()
        self._peaks.append((now_s, replicas))

        while len(self._peaks) > 1 and now_s - self._peaks[0][0] + _TOLERANCE_S >= self._peak_window_s:
            self._peaks.popleft()


def replicas_for_work(plan: Plan, placement: Placement, work: FloatArray | float, scaling: Scaling) -> IntArray:
    """Return a placement's replicas, regardless of its bounds, for work in replica-seconds per second."""
    return Sizing.of(plan, placement, scaling).replicas(work)


def work_for_load(plan: Plan, placement: Placement, rate_per_s: FloatArray | float, scaling: Scaling) -> FloatArray:
    """Return a placement's work, in replica-seconds per second, for loads at the first tier."""
    peers = [other for other in plan.placements if other.member == placement.member]
    if placement.is_standby or not any(peer.is_overflow for peer in peers):
        return np.asarray(rate_per_s * work_per_query_s(plan, placement))

    loads = [
        DeploymentLoad(
            peer,
            whole_work=rate_per_s * whole_work_per_query_s(plan, peer),
            max_work=Sizing.of(plan, peer, scaling).max_work(min(peer.replicas, max_replicas(peer, scaling))),
        )
        for peer in peers
    ]
    return fill_in_order(loads)[placement.deployment]


def replicas_for_load(plan: Plan, placement: Placement, rate_per_s: FloatArray | float, scaling: Scaling) -> IntArray:
    """Return a placement's replicas, within its bounds, for loads at the first tier and the planned throughput."""
    work = work_for_load(plan, placement, rate_per_s, scaling)
    bounds = replica_bounds(plan, placement, scaling)
    return np.clip(replicas_for_work(plan, placement, work, scaling), bounds.minimum, bounds.maximum)


def replicas_for(work_s_per_s: float) -> int:
    """Return the number of replicas for this many replica-seconds of work per second, or 0 if there is no work."""
    return int(_round_up(work_s_per_s))


def _round_up(count: FloatArray | float) -> IntArray:
    return np.asarray(np.ceil(count - _TOLERANCE_REPLICAS), dtype=np.int64)


def calls_upper_bound(calls_per_query: float, items: int, confidence: float) -> float:
    """Return a one-sided upper bound on the share of queries that call a member (Clopper and Pearson 1934).

    Args:
        calls_per_query: The observed share.
        items: The number of queries that it was observed on.
        confidence: The confidence level.
    """
    from scipy.special import betaincinv  # Imported here, so that Serve's controller does not load SciPy.

    calls = round(calls_per_query * items)
    if calls >= items:
        return 1.0
    return float(betaincinv(calls + 1, items - calls, confidence))


# --- The policy `ongoing` ---


def replicas_by_ongoing_requests(running: int, ongoing: float, scaling: Scaling, bounds: Bounds) -> int:
    """Return the number of replicas that Ray Serve's default policy asks for.

    Args:
        running: The current number of replicas.
        ongoing: The calls in flight, averaged over the look-back period.
        scaling: The target number of calls per replica.
        bounds: The deployment's range of replicas.
    """
    if running == 0:
        return bounds.clamp(1 if ongoing > 0 else 0)

    # This simplifies to `ongoing / target`, but follows Serve's order of operations so that both round alike.
    desired = running * (ongoing / (scaling.target_ongoing_requests * running))
    return bounds.clamp(math.ceil(running + (desired - running)))


@dataclass
class ScalingDelay:
    """Holds back a change until the policy has asked for its direction throughout the upscale or downscale delay."""

    scaling: Scaling
    _direction: int = 0
    """1 for up, -1 for down, and 0 if no change is pending."""
    _since_s: float = 0.0

    def apply(self, now_s: float, current: int, desired: int) -> int:
        """Record the policy's latest decision. Return `desired` if its delay is over, and otherwise `current`."""
        direction = (desired > current) - (desired < current)
        if direction != self._direction:
            self._direction = direction
            self._since_s = now_s
        if direction == 0:
            return current

        delay_s = self.scaling.upscale_delay_s if direction > 0 else self.scaling.downscale_delay_s
        if now_s - self._since_s + _TOLERANCE_S < delay_s:
            return current

        self._direction = 0
        return desired
