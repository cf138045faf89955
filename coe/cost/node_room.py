"""The GPUs, vCPUs and memory that a node has left for replicas.

A CPU replica owns a share of one vCPU, or several whole vCPUs. It runs on a CPU node, or on the vCPUs of a GPU node
beside that node's GPU replicas. Routers and Ray's head take their part first.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import lru_cache

import numpy as np

from coe.cost.capacity import MAJOR_SHARES, SHARES, fits
from coe.cost.gpu_count import gpus_in_any_order
from coe.types import FloatArray, IntArray, Offer, Profile

HEAD_GIB = 2.0
"""The least memory reserved on the head node for Ray, Serve, one router and the system."""
HEAD_PROCESSES_GIB = 1.3
"""The part of it that `python -m benchmarks.service.head_memory` measures, which excludes the system."""
ROUTER_GIB = 0.5
"""The memory of each further router on a node (assumed)."""

_MAX_DRIVER_FRACTION = 0.25
_EVICTION_GIB = 100 / 1024
"""The free memory below which the kubelet evicts pods."""
_EKS_MAX_PODS = ((1, 8), (2, 35), (8, 58), (48, 234), (math.inf, 737))
"""The usual limit on pods, by the most vCPUs that it applies to. EKS reserves memory for each."""
_GKE_TIERS = ((4, 0.25), (4, 0.2), (8, 0.1), (112, 0.06), (math.inf, 0.02))
"""Successive amounts of memory in GiB, and the fraction of each that GKE reserves. AKS reserves no more."""


def system_gib(offer: Offer) -> float:
    """Return the memory that a node's kernel and system services keep from Ray.

    On the clouds it follows the rules of their Kubernetes services, so that one plan holds for all cluster files.
    Those reserves are outside a pod, which only has Ray's own processes.
    """
    if offer.market == "simulated":
        return 0.0

    provider = "" if offer.pod else (offer.provider or "").lower()
    return _reserve_gib(provider, offer.vcpus, offer.memory_gib)


@lru_cache(maxsize=4096)
def _reserve_gib(provider: str, vcpus: float, memory_gib: float) -> float:
    if provider == "aws":
        pods = next(pods for max_vcpus, pods in _EKS_MAX_PODS if vcpus <= max_vcpus)
        reserve_gib = 0.075 * memory_gib + (255 + 11 * pods) / 1024 + _EVICTION_GIB
    elif provider in ("gcp", "azure"):
        reserve_gib = 0.03 * memory_gib + _gke_reserve_gib(memory_gib) + _EVICTION_GIB
    else:
        reserve_gib = min(0.5 + 0.02 * memory_gib, 0.25 * memory_gib)
    return min(reserve_gib, 0.75 * memory_gib)


def _gke_reserve_gib(memory_gib: float) -> float:
    reserve_gib = 0.0
    for tier_gib, fraction in _GKE_TIERS:
        within_gib = min(tier_gib, memory_gib)
        reserve_gib += fraction * within_gib
        memory_gib -= within_gib
    return reserve_gib


def usable_gib(offer: Offer) -> float:
    """Return the memory that a node has for replicas and for Ray's head."""
    return offer.memory_gib - system_gib(offer)


def without_system_reserve(offer: Offer) -> Offer:
    """Return the offer with only its usable memory, to ask whether a model fits."""
    return offer.model_copy(update={"memory_gib": usable_gib(offer)})


def fits_as_written(profile: Profile, device: Offer, share: float, batch_size: int = 1) -> bool:
    """Return whether a replica can run with a share that the user wrote.

    Such a replica may use more than its share of the node's memory. The planner then constrains the node's total.
    """
    if device.accelerators_per_node:
        return fits(profile, device, share, batch_size)
    return fits(profile, without_system_reserve(device), device.devices_per_node, batch_size)


def replicas_in_memory(offer: Offer, replica_gib: float | None, replicas: int) -> int:
    """Return how many of these replicas the memory of a worker node holds."""
    if not replica_gib:
        return replicas
    return min(replicas, max(1, int(usable_gib(offer) / replica_gib + 1e-9)))


def head_gib(offer: Offer) -> float:
    """Return the usable memory that Ray's head takes. A tiny machine that is the only one must share it."""
    is_only_tiny_machine = offer.quota == 1 and offer.memory_gib <= HEAD_GIB
    if offer.market == "simulated" or is_only_tiny_machine:
        return 0.0
    if offer.memory_gib <= HEAD_GIB:
        return usable_gib(offer)
    return min(max(HEAD_PROCESSES_GIB, HEAD_GIB - system_gib(offer)), usable_gib(offer))


def replicas_lost_to_head(offer: Offer, replica_gib: float, replicas_per_node: int) -> int:
    """Return how many of the replicas that fill another node do not fit in the head node's memory."""
    room_gib = usable_gib(offer) - head_gib(offer)
    if replica_gib * replicas_per_node <= room_gib + 1e-9:
        return 0
    return replicas_per_node - int(room_gib / replica_gib + 1e-9)


def model_vcpus(offer: Offer) -> float:
    """Return the vCPUs for CPU replicas on a node without a router.

    Each GPU keeps one vCPU to launch its kernels, up to a quarter of the node's.
    """
    vcpus = max(1, int(offer.vcpus))
    return vcpus - min(offer.accelerators_per_node, _MAX_DRIVER_FRACTION * vcpus)


def vcpu_room(offer: Offer, share: float, router_vcpus: float = 0.0) -> float:
    """Return the vCPUs of one node that replicas of this share can fill. A replica cannot span nodes."""
    free_vcpus = max(0.0, model_vcpus(offer) - router_vcpus)
    return share * int(free_vcpus / share + 1e-9)


def room_lost_to_router(offer: Offer, share: float, router_vcpus: float, per_node: int = 1) -> float:
    """Return the most `vcpu_room` that each router takes, on a node with up to `per_node` routers."""
    room = vcpu_room(offer, share)
    return max((room - vcpu_room(offer, share, count * router_vcpus)) / count for count in range(1, per_node + 1))


def routers_by_node(routers: int, per_node: int) -> list[int]:
    """Return the number of routers on each of the fewest nodes that hold them."""
    return [min(per_node, routers - placed) for placed in range(0, routers, per_node)]


def nodes_for_vcpus[Count: (int, IntArray)](
    offer: Offer,
    replicas: Sequence[tuple[float, Count]],
    routers: int = 0,
    router_vcpus: float = 0.0,
    per_node: int = 1,
) -> FloatArray:
    """Return the number of nodes that CPU replicas and routers fill, before rounding up.

    Shares are powers of two. The replicas therefore fit if, for each share, those at least that large fit by sum.

    Args:
        offer: The instance type.
        replicas: The share and the number of replicas of each deployment. The numbers may be arrays of one shape.
        routers: The number of routers on this instance type.
        router_vcpus: The vCPUs that each router takes.
        per_node: The most routers on one node.
    """
    nodes = np.zeros(())
    for min_share in {share for share, _ in replicas}:
        room = vcpu_room(offer, min_share)
        for_routers = routers * room_lost_to_router(offer, min_share, router_vcpus, per_node)
        for_replicas = sum(share * np.asarray(count) for share, count in replicas if share >= min_share)
        nodes = np.maximum(nodes, (for_replicas + for_routers) / room)
    return nodes


def is_standard_share(share: float) -> bool:
    """Return whether a share is a power of two, eighths above one half, or whole devices."""
    return share % 1 == 0 or share in SHARES or share in MAJOR_SHARES


def whole_slots(share: float, slot: float) -> float:
    """Return the part of a GPU that a replica makes unavailable to those whose share is `slot`, a power of two."""
    if share < slot:
        return 0.0
    return slot * math.ceil(share / slot) if share in MAJOR_SHARES else share


def gpus_for[Count: (int, IntArray)](replicas: Sequence[tuple[float, Count]]) -> FloatArray:
    """Return the number of GPUs that replicas fill, before rounding up.

    Replicas with standard shares fit if, for each size of slot, those at least that large fit by sum in whole slots.
    `coe.cost.gpu_count` has the rule for all other shares.

    Args:
        replicas: The share and the number of replicas of each deployment. The numbers may be arrays of one shape.
    """
    if not all(is_standard_share(share) for share, _ in replicas):
        return _gpus_for_any_shares(replicas)

    gpus = np.zeros(())
    for slot in gpu_slots([share for share, _ in replicas]):
        gpus = np.maximum(gpus, sum(whole_slots(share, slot) * np.asarray(count) for share, count in replicas))
    return gpus


def _gpus_for_any_shares[Count: (int, IntArray)](replicas: Sequence[tuple[float, Count]]) -> FloatArray:
    """Apply `gpus_in_any_order` to each distinct combination of the numbers of replicas."""
    shares = [share for share, _ in replicas]
    counts = np.stack(np.broadcast_arrays(*(count for _, count in replicas)), axis=-1).astype(np.int64)
    distinct, positions = np.unique(counts.reshape(-1, len(shares)), axis=0, return_inverse=True)

    gpus = np.array([gpus_in_any_order(zip(shares, row, strict=True)) for row in distinct.tolist()], dtype=float)
    return gpus[positions.ravel()].reshape(counts.shape[:-1])


def gpu_slots(shares: Sequence[float]) -> list[float]:
    """Return the sizes of slot that decide whether replicas with these shares fit."""
    has_major_share = any(share in MAJOR_SHARES for share in shares)
    return sorted(SHARES[1:]) if has_major_share else [min(shares, default=1.0)]


def replicas_in(devices: float, share: float) -> int:
    """Return the number of replicas with one share that fit on the GPUs or vCPUs of a node."""
    leaves_gaps = share < 1 and share not in SHARES and devices >= 1
    return int(devices) * int(1 / share + 1e-9) if leaves_gaps else int(devices / share)
