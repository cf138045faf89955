"""The sustained bandwidth of nodes, and the traffic that large queries cause.

A request arrives at the proxy on a router's node, which passes it to any of the routers. That router sends the item to
each replica that it calls. Every such call counts as network traffic, even if Ray puts the replica on the same node.
Each direction has the full bandwidth, and replies are too small to matter.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from typing import NamedTuple

from coe.cost.machines import bandwidth_gbit_per_s
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.types import SURVIVING_UTILISATION, Offer, Plan, Profile, Workload
from coe.types.workloads import Payload

BYTES_PER_GBIT = 1e9 / 8
ZONE_USD_PER_GB = {"aws": 0.02, "gcp": 0.01}
"""The list price of traffic between two zones of a region. AWS bills $0.01 on each side, and Azure nothing."""
_MAX_ROUTERS = 2**40


class Traffic(NamedTuple):
    """The bytes per second that a node receives and sends."""

    received: float
    sent: float


def bandwidth_bytes_per_s(offer: Offer) -> float:
    """Return a node's sustained bandwidth in each direction; infinite if it is unknown."""
    return BYTES_PER_GBIT * (bandwidth_gbit_per_s(offer) or math.inf)


def router_traffic(workload: Workload, items_per_s: float, routers: int) -> Traffic:
    """Return the traffic of one router and its proxy, if all routers together send `items_per_s` to replicas."""
    if workload.payload is None:
        return Traffic(0.0, 0.0)

    from_clients = workload.rate_per_s * workload.payload.request_bytes / routers
    between_routers = from_clients * (routers - 1) / routers
    to_replicas = items_per_s * workload.payload.item_bytes / routers
    return Traffic(from_clients + between_routers, to_replicas + between_routers)


def routers_for_bandwidth(workload: Workload, offer: Offer, items_per_s: float, local_items_per_s: float = 0.0) -> int:
    """Return the fewest routers whose nodes carry the traffic within the target utilization.

    Args:
        workload: The load, and whether it must be carried after the loss of a node.
        offer: The routers' instance type.
        items_per_s: The items that all routers together send to replicas.
        local_items_per_s: The items that the replicas on one router's node receive.
    """
    if workload.payload is None:
        return workload.router_replicas

    bandwidth = bandwidth_bytes_per_s(offer)
    replicas_share = local_items_per_s * workload.payload.item_bytes / bandwidth
    free_share = 1 - min(replicas_share, SURVIVING_UTILISATION)

    def fits(routers: int, utilization: float) -> bool:
        traffic = router_traffic(workload, items_per_s, routers)
        return max(traffic) <= utilization * bandwidth and traffic.received <= free_share * bandwidth

    def are_enough(routers: int) -> bool:
        survives = not workload.survive_node_loss or fits(routers - 1, SURVIVING_UTILISATION)
        return survives and fits(routers, workload.target_utilisation)

    if are_enough(workload.router_replicas):
        return workload.router_replicas
    return bisect_left(range(_MAX_ROUTERS), True, lo=workload.router_replicas + 1, key=are_enough)


def within_bandwidth(profile: Profile, device: Offer, payload: Payload | None) -> Profile:
    """Return a profile in which no batch is faster than its transfer over one device's share of the bandwidth."""
    if payload is None:
        return profile

    item_s = payload.item_bytes * device.devices_per_node / bandwidth_bytes_per_s(device)

    timings = []
    for timing in profile.timings:
        p50_s = max(timing.latency_p50_s, timing.batch_size * item_s)
        p99_s = max(timing.latency_p99_s, p50_s)
        timings.append(timing.model_copy(update={"latency_p50_s": p50_s, "latency_p99_s": p99_s}))
    return profile.model_copy(update={"timings": tuple(timings)})


def zone_usd_per_hour(plan: Plan) -> float:
    """Return the fee for the planned load's model calls if all that can leave their router's node left its zone."""
    payload = plan.workload.payload
    if payload is None:
        return 0.0

    router = plan.offer(plan.router.node_type)
    has_one_node = sum(nodes.count for nodes in plan.nodes if nodes.node_type == router.node_type) == 1

    items_per_query = 0.0
    for placement in plan.placements:
        is_beside_router = has_one_node and placement.node_type == router.node_type
        if placement.api is None and not is_beside_router and plan.offer(placement.node_type).site == router.site:
            items_per_query += plan.stats.calls.get(placement.member, 0.0) * placement.traffic

    gb_per_hour = plan.workload.rate_per_s * SECONDS_PER_HOUR * items_per_query * payload.item_bytes / 1e9
    return gb_per_hour * ZONE_USD_PER_GB.get((router.provider or "").lower(), 0.0)


def zone_advice(plan: Plan) -> str:
    """Return a sentence on the price of crossing zones, or an empty string if that is below a dollar a month."""
    usd = HOURS_PER_MONTH * zone_usd_per_hour(plan)
    if usd < 1:
        return ""
    return f"Models outside their router's zone would add up to ${usd:,.0f} a month at the planned load."
