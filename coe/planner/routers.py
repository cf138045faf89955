"""The instance types that can run the routers, their number, and the vCPUs that each takes on a shared node."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from coe.cost.capacity import SHARES, RouterTime, proxy_query_s
from coe.cost.network import routers_for_bandwidth
from coe.cost.node_room import HEAD_GIB, head_gib, usable_gib
from coe.errors import InvalidInput, Problem
from coe.types import SURVIVING_UTILISATION, Offer, Prices, Workload


def can_run_router(offer: Offer, workload: Workload) -> bool:
    """Return whether the offer is available, is not spot, and is at the site where queries arrive."""
    is_at_ingress = workload.sites is None or offer.site in ("", workload.sites.ingress)
    return is_at_ingress and offer.quota != 0 and offer.market != "spot"


def router_offers(offers: Sequence[Offer], workload: Workload) -> tuple[Offer, ...]:
    """Return the offers that can run routers, cheapest first, or only the one that the workload names.

    Raises:
        InvalidInput: No offer can run a router, or no offer has the two nodes that `survive_node_loss` needs.
    """
    if workload.router_node_type is not None:
        requested = Prices(offers=tuple(offers)).offer(workload.router_node_type)
        if requested.quota == 0:
            remedy = "raise it, or set another router_node_type in the workload"
            rule = "the router needs a node, so the quota must be at least 1"
            raise InvalidInput(Problem(f"prices: {requested.node_type}", rule, str(requested.quota), remedy))
        return (requested,)

    suitable = [offer for offer in offers if can_run_router(offer, workload)]
    if not suitable:
        site = "" if workload.sites is None else f" at {workload.sites.ingress}, where the queries arrive,"
        rule = f"the router needs an instance type that is not spot{site} but there is none"
        remedy = "add one, or set another router_node_type in the workload"
        raise InvalidInput(Problem("prices: offers", rule, remedy=remedy))

    if workload.survive_node_loss and all(offer.quota == 1 for offer in suitable):
        available = ", ".join(f"1 x {offer.node_type}" for offer in suitable)
        remedy = "add nodes, or remove survive_node_loss to plan with one router"
        raise InvalidInput(Problem("prices: offers", "2 routers need 2 nodes of the same type", available, remedy))

    # One router's node is Ray's head.
    roomy = [offer for offer in suitable if offer.memory_gib >= HEAD_GIB or not head_gib(offer)]
    return tuple(sorted(roomy or suitable, key=lambda offer: (offer.usd_per_hour, offer.node_type)))


def router_choices(offers: Sequence[Offer], workload: Workload, items_per_s: float) -> dict[int, tuple[Offer, ...]]:
    """Return the numbers of routers that are worth trying, each with the offers whose bandwidth is then enough.

    Args:
        offers: The offers that can run routers, cheapest first.
        workload: The load, with the number of routers that its CPU time needs.
        items_per_s: The load of all models together.
    """
    needed = {offer.node_type: routers_for_bandwidth(workload, offer, items_per_s) for offer in offers}
    counts = set(needed.values())

    def total_vcpus(offer: Offer, routers: int) -> float:
        cores = router_cores(workload.model_copy(update={"router_replicas": routers}), [items_per_s])
        return routers * router_vcpus(offer, cores)

    # Routers reserve whole vCPUs, so one more router may need fewer of them in total.
    fewest = min(counts)
    with_room = (offer for offer in offers if offer.vcpus > 1 and (offer.quota is None or offer.quota > fewest))
    if any(total_vcpus(offer, fewest + 1) < total_vcpus(offer, fewest) for offer in with_room):
        counts.add(fewest + 1)

    return {count: tuple(offer for offer in offers if needed[offer.node_type] <= count) for count in sorted(counts)}


def router_cores(workload: Workload, items_per_s: Iterable[float]) -> float:
    """Return an upper bound on the cores that one router and its proxy keep busy, for any batch sizes.

    Args:
        workload: The load, with the number of routers that keeps each within the target utilization.
        items_per_s: The load of each model.
    """
    total_per_s = sum(items_per_s)
    time = RouterTime.for_workload(workload, total_per_s / workload.rate_per_s)
    unbatched = time.busy(workload.rate_per_s, total_per_s)

    router = min(workload.target_utilisation, unbatched / workload.router_replicas)
    proxy = workload.rate_per_s * proxy_query_s(workload) / workload.router_replicas
    return router + proxy


def router_vcpus(offer: Offer, cores: float) -> float:
    """Return the vCPUs to reserve on a node for a router and a proxy that keep `cores` busy.

    These are whole vCPUs, unless the node has only one. The router then takes the smallest share that is enough.
    If Ray's head needs all of the node's memory, the router takes all of its vCPUs.
    """
    needed = cores / SURVIVING_UTILISATION
    available = int(offer.vcpus)
    if head_gib(offer) >= usable_gib(offer):
        return float(max(1, available))
    if available > 1:
        return float(min(available, max(1, math.ceil(needed))))
    return min((share for share in SHARES if share >= needed), default=1.0)
