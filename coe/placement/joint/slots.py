"""The room that processes take on shared nodes, and the slots that keep them from slowing each other."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy as np

from coe.cost.node_room import ROUTER_GIB, head_gib, model_vcpus, replicas_in, usable_gib
from coe.cost.shared_replicas import placement_profile
from coe.placement.queueing import Pool
from coe.types import FloatArray, IntArray, Offer, Placement, Plan, Profiles


@dataclass(frozen=True)
class Processes:
    """Equal processes of one project on one instance type.

    Attributes:
        offer: The instance type.
        on_gpu: Whether they reserve GPUs, and not vCPUs.
        share: The devices that each reserves.
        counts: Their number at each of several times, of which the first is the peak.
        memory_gib: The memory that each takes of its node.
        host_vcpus: The vCPUs that each needs beside its GPU, for decoding and tokenizing.
        owner: The project, if its shares on these devices differ. No other project may then share one with it.
    """

    offer: Offer
    on_gpu: bool
    share: float
    counts: IntArray
    memory_gib: float = 0.0
    host_vcpus: float = 0.0
    owner: str = ""

    @property
    def pool(self) -> Pool:
        """The devices that they run on."""
        return Pool(self.offer.node_type, is_vcpus=not self.on_gpu)

    @property
    def slot(self) -> float | str | None:
        """The value on which all processes of the pool must agree. None for whole GPUs, which have no neighbors."""
        return None if self.on_gpu and self.share >= 1 else self.owner or self.share

    @property
    def node_fractions(self) -> FloatArray:
        """The nodes that they fill: by GPUs, by reserved vCPUs, by busy vCPUs and by memory (4, times)."""
        offer = self.offer
        devices = offer.accelerators_per_node if self.on_gpu else model_vcpus(offer)
        per_node = devices / self.share if self.owner else max(1, replicas_in(devices, self.share))

        each = (
            1 / per_node if self.on_gpu else 0.0,
            0.0 if self.on_gpu else 1 / per_node,
            (self.host_vcpus if self.on_gpu else self.share) / max(1.0, offer.vcpus),
            min(1.0, self.memory_gib / _memory_gib(offer)),
        )
        return np.outer(each, self.counts)


def _memory_gib(offer: Offer) -> float:
    """Return the memory that a node has for processes. Any node may be Ray's head, whose own includes one router."""
    return usable_gib(offer) - max(0.0, head_gib(offer) - ROUTER_GIB)


def router_cores(plan: Plan) -> float:
    """Return the cores that a plan's only router and its proxy keep busy."""
    return (plan.router.utilisation or 0.0) + (plan.router.proxy_cores or 0.0)


def router_on_head(offer: Offer, vcpus: float, times: int) -> Processes:
    """Return the only router of a project."""
    memory_gib = ROUTER_GIB if head_gib(offer) else 0.0
    if vcpus > 1:  # the further vCPUs are for the proxy, and take slots of one
        return Processes(offer, False, 1.0, np.full(times, int(vcpus)), memory_gib / vcpus)
    return Processes(offer, False, vcpus, np.ones(times, dtype=np.int64), memory_gib)


def nodes_without_router(plan: Plan) -> dict[str, int]:
    """Return the nodes that a plan keeps if its only router moves to the head."""
    router = plan.router
    nodes = plan.node_counts
    if router.replicas > 1:
        return nodes

    has_models = any(p.node_type == router.node_type and p.api is None for p in plan.placements)
    nodes[router.node_type] = nodes[router.node_type] - (not router.shares_node) if has_models else 0
    return {node_type: count for node_type, count in nodes.items() if count}


def plan_processes(plan: Plan, profiles: Profiles, replicas: Mapping[str, IntArray]) -> Iterator[Processes]:
    """Yield a plan's replicas, and its routers unless it has only one.

    Args:
        plan: The plan.
        profiles: The timings of its models.
        replicas: The replicas of each deployment at several times.
    """
    placements = [placement for placement in plan.placements if placement.api is None]
    for placement in placements:
        offer = plan.offer(placement.node_type)
        on_gpu = plan.device(placement).accelerators_per_node > 0
        yield Processes(
            offer,
            on_gpu,
            placement.reserved_share,
            replicas[placement.deployment],
            memory_gib=placement.memory_gib or 0.0,
            host_vcpus=_host_vcpus(plan, placement, profiles) if on_gpu else 0.0,
            owner="" if _fills_equal_slots(plan, placement) else plan.name,
        )

    if plan.router.replicas > 1:
        yield from _several_routers(plan, times=len(replicas[plan.placements[0].deployment]))


def _several_routers(plan: Plan, times: int) -> Iterator[Processes]:
    router = plan.router
    offer = plan.offer(router.node_type)
    counts = np.full(times, router.replicas)

    if router.vcpus is None:
        yield Processes(offer, False, 1.0, counts * max(1, int(model_vcpus(offer))))
        if offer.accelerators_per_node:
            yield Processes(offer, True, offer.accelerators_per_node, counts)
        return

    neighbors = [p for p in plan.placements if p.node_type == router.node_type and _uses_vcpus(plan, p)]
    if all(placement.share == 1 for placement in neighbors) and router.vcpus >= 1:
        yield Processes(offer, False, 1.0, counts * int(router.vcpus), ROUTER_GIB / router.vcpus)
    else:
        yield Processes(offer, False, router.vcpus, counts, ROUTER_GIB, owner=plan.name)


def _uses_vcpus(plan: Plan, placement: Placement) -> bool:
    return placement.api is None and not plan.device(placement).accelerators_per_node


def _fills_equal_slots(plan: Plan, placement: Placement) -> bool:
    """Return whether a placement and the plan's other processes on its devices have one share, and reserve it."""
    on_vcpus = _uses_vcpus(plan, placement)
    on_type = [p for p in plan.placements if p.node_type == placement.node_type and p.api is None]
    peers = [p for p in on_type if _uses_vcpus(plan, p) == on_vcpus and (on_vcpus or p.share < 1)]

    shares = {share for peer in peers for share in (peer.share, peer.reserved_share)}
    router = plan.router
    if on_vcpus and router.replicas > 1 and router.node_type == placement.node_type and shares != {1.0}:
        return False
    return len(shares) <= 1


def _host_vcpus(plan: Plan, placement: Placement, profiles: Profiles) -> float:
    """Return the vCPUs that keep a GPU replica's work on the host within the target utilization."""
    profile = placement_profile(placement, plan.device(placement).accelerator, profiles)
    if profile is None or profile.token_rates:
        return 0.0

    sizes = [timing.batch_size for timing in profile.timings]
    batch_s = np.interp(placement.batch_size, sizes, [timing.host_s for timing in profile.timings])
    items_per_s = plan.workload.rate_per_s * plan.stats.calls[placement.member] * placement.traffic
    busy_vcpus = float(batch_s) / placement.batch_size * items_per_s
    return busy_vcpus / placement.replicas / plan.workload.target_utilisation
