"""Adds a small instance type for the routers if the listed types cannot run them."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from coe.cost import own_machines
from coe.cost.catalog import Catalog, bundled_catalog, catalog_like
from coe.cost.local_machine import is_part_of_here
from coe.cost.machine_entries import (
    HERE,
    named_by_region,
    regional_price_remedy,
)
from coe.errors import InvalidInput, Problem
from coe.types import Offer, Prices

ROUTER_VCPUS = 2


def with_cpu_nodes(prices: Prices, count: int = 1, catalog: Catalog | None = None) -> Prices:
    """Add a small CPU-only instance type, marked `for_routers`, unless a suitable one that is as cheap is listed.

    Args:
        prices: The listed instance types. Those of ``here`` and ``laptop`` are returned unchanged.
        count: The number of nodes that the type's quota must allow.
        catalog: The list prices; by default the bundled ones, with the discounts of `prices`.

    Raises:
        InvalidInput: If a region needs such a type, and the price list has none there.
    """
    if any(is_part_of_here(offer) or offer.market == "simulated" for offer in prices.offers):
        return prices

    offers = add_router_types(prices.offers, count, catalog or catalog_like(prices.offers), can_share=False)
    return prices.model_copy(update={"offers": offers})


def with_reference_cpu(prices: Prices, routers: int = 1, catalog: Catalog | None = None) -> Prices:
    """Add a CPU-only type on which to estimate the cost of models that run on none of the listed types.

    The search needs a cost for every model, and `coe check` reports what such a type would save. Plans never use it.
    """
    if is_part_of_here(prices.offers[0]) and prices.offers[0].accelerators_per_node:
        cpu = own_machines.without_gpus(own_machines.whole_machine(prices.offers))
        cpu = cpu.model_copy(update={"node_type": f"{HERE}-CPU"})
    else:
        try:
            return with_cpu_nodes(prices, routers, catalog)
        except InvalidInput:  # for an estimate, the price of another region will do
            cpu = _cheapest_cpu_type(prices.offers, {offer.node_type for offer in prices.offers}, bundled_catalog())
    return prices.model_copy(update={"offers": (*prices.offers, cpu)})


def add_router_types(listed: Sequence[Offer], routers: int, catalog: Catalog, *, can_share: bool) -> tuple[Offer, ...]:
    """Return the offers with a type for the routers in each region that lacks one, since a cluster has one region.

    can_share: whether a router can run beside models, on any type of node.
    """
    offers = list(listed)
    for place in dict.fromkeys((o.provider, o.region) for o in listed if o.provider) or [(None, "")]:
        regional = [o for o in listed if not o.provider or (o.provider, o.region) == place]
        if can_share and any(_can_run_routers(offer, routers) for offer in regional):
            continue
        present = {(o.node_type, o.region) for o in offers}
        offers += [o for o in _with_router(regional, routers, catalog) if (o.node_type, o.region) not in present]
    return tuple(named_by_region(offers))


def _can_run_routers(offer: Offer, routers: int) -> bool:
    return offer.market not in ("spot", "serverless") and (offer.quota is None or offer.quota >= routers)


def _cheapest_cpu_type(listed: Sequence[Offer], excluded: Collection[str], catalog: Catalog) -> Offer:
    """Return the cheapest on-demand type that can run a router, preferably in the listed types' cloud and region."""
    provider, region = next(((o.provider, o.region) for o in listed if o.provider), ("aws", None))
    regional = catalog.offers(region)
    suitable = [
        offer
        for offer in (*regional, *catalog.offers(), *bundled_catalog().offers())
        if not offer.accelerators_per_node
        and offer.market == "on_demand"
        and offer.vcpus >= ROUTER_VCPUS
        and offer.node_type not in excluded
    ]

    regional_ids = set(map(id, regional))
    suitable.sort(key=lambda o: (o.provider != provider, id(o) not in regional_ids, o.usd_per_hour))
    return next(filter(catalog.is_candidate, suitable))


def _with_router(found: Sequence[Offer], routers: int, catalog: Catalog) -> tuple[Offer, ...]:
    """Add the provider's cheapest CPU-only type for the routers, unless a suitable listed type is as cheap.

    A type from another region is never added, because a cluster cannot span two regions. Azure's prices name no
    region, so its type is added in any region that has no other.
    """
    suited = [o for o in found if not o.accelerators_per_node and _can_run_routers(o, routers)]
    small = _cheapest_cpu_type(found, {o.node_type for o in found} - {o.node_type for o in suited}, catalog)
    if any(o.usd_per_hour <= small.usd_per_hour or o.node_type == small.node_type for o in suited):
        return tuple(found)
    regions = [o.region for o in found if o.provider == small.provider]
    if regions and small.region not in regions and (small.region or suited):
        if not suited:
            rule = f"the router needs an on-demand, CPU-only instance type in {regions[0]}"
            remedy = f"add one: {regional_price_remedy(small, regions[0])}"
            raise InvalidInput(Problem("machines", rule, remedy=remedy))
        return tuple(found)
    return (*found, small.model_copy(update={"for_routers": True}))
