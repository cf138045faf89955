"""The capacity and the price of a user's Ray Serve deployment, which is planned like servers that `coe` does not start.

Its profile ends with the batch size at which a replica is planned to run.
"""

from __future__ import annotations

from collections.abc import Mapping

from coe.cost.capacity import IN_FLIGHT_PER_REPLICA
from coe.errors import InvalidInput, Problem
from coe.types import ApiPrice, BatchTiming, Offer, Placement, Plan
from coe.types.hardware import RunningServers

SLO_SHARE = 0.75
"""The part of the latency SLO that a deployment may take. The rest is for the router and the other tiers."""


def planned_timing(seconds: Mapping[int, float], slo_s: float) -> BatchTiming:
    """Return the batch with the highest throughput within the SLO, or else the fastest."""
    in_time = [size for size in sorted(seconds) if IN_FLIGHT_PER_REPLICA * seconds[size] <= SLO_SHARE * slo_s]
    size = max(in_time, key=lambda size: size / seconds[size]) if in_time else min(seconds, key=seconds.__getitem__)
    return queued_timing(size, seconds[size])


def queued_timing(batch_size: int, seconds: float) -> BatchTiming:
    """Return the timing of a call that may have to wait for one batch before its own, as at `coe`'s replicas."""
    return BatchTiming(batch_size=batch_size, latency_p50_s=seconds, latency_p99_s=IN_FLIGHT_PER_REPLICA * seconds)


def replica_capacity(usd_per_hour: float, timing: BatchTiming, utilization: float) -> RunningServers:
    """Return the price of a replica, and the load at which it has the target utilization."""
    return RunningServers(usd_per_hour=usd_per_hour, rate_per_s=utilization * timing.batch_size / timing.latency_p50_s)


def full_load_per_s(plan: Plan, placement: Placement) -> float:
    """Return the load that keeps the planned replicas of a deployment busy all the time."""
    replica = plan.api(str(placement.api)).servers
    assert replica is not None
    target = placement.target_utilization or plan.workload.target_utilisation
    return (placement.servers or 1) * replica.rate_per_s / target


def with_capacity(price: ApiPrice, replica: RunningServers) -> ApiPrice:
    """Return a price whose calls are shares of this replica's rent."""
    return price.model_copy(update={"servers": replica, "usd_per_call": replica.usd_per_call})


def share_of_node(offer: Offer, gpus: float | None, cpus: float | None, where: str) -> float:
    """Return the part of a node's price that a replica pays. By default it takes one GPU, or a whole CPU node.

    Raises:
        InvalidInput: The node does not have these resources.
    """
    if gpus is None:
        gpus = 1 if offer.accelerators_per_node and cpus is None else 0

    for key, taken, available in (("gpus", gpus, offer.accelerators_per_node), ("cpus", cpus or 0, offer.vcpus)):
        if taken > available:
            rule = f"must be at most {available:g}, as on {offer.node_type}"
            raise InvalidInput(Problem(f"{where}.{key}", rule, f"{taken:g}", "name a larger type under `replica`"))

    if not gpus and cpus is None:
        return 1.0
    if not gpus and offer.accelerators_per_node:
        rule = f"must say how many GPUs of {offer.node_type} a replica takes"
        raise InvalidInput(Problem(where, rule, remedy="add `gpus: 1`, or name a type without GPUs under `replica`"))
    return max(gpus / max(1, offer.accelerators_per_node), (cpus or 0) / offer.vcpus)
