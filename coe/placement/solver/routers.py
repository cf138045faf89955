"""The instance types that can run the routers, their number, and how they share nodes."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from coe.cost.capacity import SHARES, RouterTime, proxy_query_s
from coe.cost.network import routers_for_bandwidth
from coe.cost.node_room import HEAD_GIB, ROUTER_GIB, head_gib, model_vcpus, usable_gib
from coe.errors import InvalidInput, Problem
from coe.types import SURVIVING_UTILISATION, Offer, Prices, Workload
from coe.types.load_limits import MAX_ROUTERS_PER_NODE

_FEW_NODES = (2, 3, 4)
"""The numbers of nodes on which spare routers are tried in place of further nodes."""


class RouterChoice(NamedTuple):
    """A number of routers that is worth trying.

    Attributes:
        replicas: The number of routers.
        offers: The offers whose bandwidth is enough with that many.
        spare: The routers that may be lost with one node; 0 if that loss need not be survived.
    """

    replicas: int
    offers: tuple[Offer, ...]
    spare: int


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
        remedy = "add an on-demand one"
        if workload.sites is not None:
            server = f"{{box: {{vcpus: 8, memory_gib: 32, usd_per_hour: 0.10, site: {workload.sites.ingress}}}}}"
            remedy = f"add your server there, as in `{server}`, or remove `sites`"
        raise InvalidInput(Problem("machines", rule, remedy=remedy))

    if workload.survive_node_loss and all(offer.quota == 1 for offer in suitable):
        available = ", ".join(f"1 x {offer.node_type}" for offer in suitable)
        remedy = "add nodes, or remove survive_node_loss to plan with one router"
        raise InvalidInput(Problem("prices: offers", "2 routers need 2 nodes of the same type", available, remedy))

    # One router's node is Ray's head.
    roomy = [offer for offer in suitable if offer.memory_gib >= HEAD_GIB or not head_gib(offer)]
    return tuple(sorted(roomy or suitable, key=lambda offer: (offer.usd_per_hour, offer.node_type)))


def router_choices(offers: Sequence[Offer], workload: Workload, items_per_s: float) -> list[RouterChoice]:
    """Return the numbers of routers that are worth trying, fewest first.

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
    with_room = (offer for offer in offers if offer.vcpus > 1)
    if any(total_vcpus(offer, fewest + 1) < total_vcpus(offer, fewest) for offer in with_room):
        counts.add(fewest + 1)

    # A node takes all of its routers with it, so fewer nodes need more spare routers.
    survivors = workload.router_replicas - 1
    if workload.survive_node_loss:
        max_vcpus = max(map(model_vcpus, offers))
        spares = (math.ceil(survivors / (nodes - 1)) for nodes in _FEW_NODES)
        counts |= {max(fewest, survivors + spare) for spare in spares if spare <= min(max_vcpus, MAX_ROUTERS_PER_NODE)}

    return [
        RouterChoice(
            replicas=count,
            offers=tuple(offer for offer in offers if needed[offer.node_type] <= count),
            spare=count - survivors if workload.survive_node_loss else 0,
        )
        for count in sorted(counts)
    ]


def routers_per_node(offer: Offer, workload: Workload, items_per_s: float, routers: int, spare: int) -> int:
    """Return the routers on each node, if they use the fewest nodes whose vCPUs, memory and bandwidth are enough.

    Args:
        offer: The routers' instance type.
        workload: The load as the user gave it. Its `router_replicas` run on different nodes.
        items_per_s: The load of all models together.
        routers: The number of routers.
        spare: See `RouterChoice`.
    """
    cores = router_cores(workload.model_copy(update={"router_replicas": routers}), [items_per_s])
    by_vcpus = int(model_vcpus(offer) / math.ceil(router_vcpus(offer, cores)))
    by_memory = 1 + int((usable_gib(offer) - head_gib(offer)) / ROUTER_GIB)

    # In the worst case, the replicas on a router's node receive all items.
    min_nodes = routers_for_bandwidth(workload, offer, items_per_s, local_items_per_s=items_per_s)

    limit = max(1, min(by_vcpus, by_memory, routers // min_nodes, spare or routers, MAX_ROUTERS_PER_NODE))
    nodes = math.ceil(routers / limit)
    return math.ceil(routers / nodes)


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
