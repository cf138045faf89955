"""Machines by name: ``aws/g6.xlarge`` stands for its vCPUs, memory, accelerator and dated list price.

The prices come from a `Catalog`: by default the bundled list, which `coe import prices latest` updates. Each entry of
``machines`` is one of:

    aws                                                   every current instance type of a cloud that is in the list
    aws/g6.*                                              those that match a pattern
    {aws/p*: {quota: 0}}                                  the same, with a quota for each; the most specific entry wins
    {aws/g6.xlarge-spot: 0.35}                            a spot instance at your price
    aws/g6.xlarge                                         hardware and price from the list
    {aws/g6.xlarge: 0.55}                                 the hardware from the list, your own price in dollars per hour
    {aws/g6.xlarge: {usd_per_hour: 0.55, quota: 4}}       any key of an offer, here at most four such machines
    {aws/g6.xlarge: {usd_per_hour: 1.01, region: eu-central-1}}        in another region
    {my-box: {vcpus: 16, memory_gib: 64, accelerator: RTX-4090, usd_per_hour: 0.35}}        an unlisted machine
    {my-box: {vcpus: 16, memory_gib: 64, accelerators: {T4: 1, L4: 2}, usd_per_hour: 0.90}}    several GPU types
    here                                                  this machine alone, priced like one that can be rented
    {cluster: [aws/g6.xlarge, aws/m6i.large]}             the nodes of a running Ray cluster, which are of these types
    laptop                                                the simulated fleet of `laptop.yaml`
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from coe.cost import instance_types, own_machines
from coe.cost.account import Account, parse_quotas
from coe.cost.catalog import Catalog, bundled_catalog, current_offers, find_listed
from coe.cost.instance_types import SPOT_SUFFIX
from coe.cost.local_machine import MODELS_HERE, Hardware, gpus_here, is_here, is_part_of_here, offers_here
from coe.cost.machine_entries import (
    CLUSTER,
    HARDWARE_KEYS,
    HERE,
    LAPTOP,
    Entry,
    entry_offers,
    listed_regions,
    named_by_region,
    region_of,
    regional_price_remedy,
    split_entry,
    spot_remedy,
)
from coe.cost.paid_capacity import named_by_market
from coe.cost.price_list import OWN_PRICES, PRICE_LIST, bandwidth_gbit_per_s, laptop, name_of, newest_prices, price_list
from coe.cost.router_types import ROUTER_VCPUS, add_router_types, with_cpu_nodes, with_reference_cpu
from coe.errors import InvalidInput, Problem
from coe.io.storage.parsing import flow_yaml
from coe.types import Offer, Prices

__all__ = [
    "CLUSTER",
    "HERE",
    "LAPTOP",
    "MODELS_HERE",
    "OWN_PRICES",
    "PRICE_LIST",
    "ROUTER_VCPUS",
    "Entry",
    "Hardware",
    "bandwidth_gbit_per_s",
    "current_offers",
    "find_listed",
    "gpus_here",
    "is_here",
    "is_part_of_here",
    "is_pattern",
    "laptop",
    "name_of",
    "newest_prices",
    "offers",
    "offers_here",
    "price_list",
    "spot_remedy",
    "with_cpu_nodes",
    "with_reference_cpu",
]


def offers(
    machines: Sequence[Entry],
    *,
    here: Callable[[], Hardware] | None = None,
    day: str | None = None,
    routers: int = 1,
    spot: bool = False,
    catalog: Catalog | None = None,
    quotas: Mapping[str, str] | None = None,
) -> Prices:
    """Look up the hardware and prices of instance types.

    Args:
        machines: Entries as under the `machines` key of coe.yaml: a name such as ``"aws/g6.xlarge"``, a cloud such as
            ``"aws"``, a pattern such as ``"aws/g6.*"``, or a mapping from a name to its price in US dollars per hour or
            to the fields of an offer. The docstring of `coe.cost.machines` lists all forms.
        here: A function that returns the local hardware. It is called only for the entry ``here``.
        day: The date (YYYY-MM-DD) to record for prices that you supply. By default they are shown without a date, and
            record that of the newest price in the built-in list.
        routers: The number of routers, each on a different node. Routers share the listed instance types with the
            models. A small CPU instance type is added for them only if all listed types are spot instances or have a
            smaller quota.
        spot: Whether clouds and patterns include spot instances. A pattern that ends in ``spot`` always does.
        catalog: The list prices to use instead of the bundled ones, as the key `prices` of coe.yaml sets them.
        quotas: Limits on families of types, as under the key `quotas` of coe.yaml: ``{"aws/g*": "32 vCPUs"}``.

    Returns:
        A `Prices` with the offers in the given order, except that those of clouds and patterns come last. A machine
        with several GPU types has one offer per type.

    Raises:
        InvalidInput: If entries are invalid or unknown. The error lists all of them, and suggests similar names.

    Examples:
        >>> prices = coe.machines(["aws/c7i.xlarge", {"aws/g6.xlarge": 0.55}])      # the second at your own price
        >>> [offer.usd_per_hour for offer in prices.offers][:2]
        [0.1785, 0.55]
    """
    catalog = catalog or bundled_catalog()
    entries = [split_entry(entry, f"machines[{number}]") for number, entry in enumerate(machines)]
    alone = next((name for name, _, _ in entries if name in (HERE, LAPTOP, CLUSTER)), None)
    if alone and len(entries) > 1:
        rule = f"'{alone}' cannot be combined with other entries"
        raise InvalidInput(
            Problem("machines", rule, remedy=f"write `machines: {alone}`, or list instance types to rent")
        )
    if alone == LAPTOP:
        return laptop().prices
    if alone == HERE and here is not None:
        return Prices(offers=offers_here(machines[0], here(), day=day))
    problems: list[Problem] = []
    found: list[Offer] = []
    selections: list[list[Offer]] = []
    for name, given, where in entries:
        try:
            if is_pattern({name: given}, catalog):
                selections.append(pattern_offers(name, given, where, catalog, spot=spot))
            else:
                found += entry_offers(name, given, where, day, catalog)
        except InvalidInput as error:
            problems += error.problems
    found = with_selections(named_by_market(found), selections)
    problems += [
        Problem("machines", f"'{offer.node_type}' is listed twice", remedy="keep one of them")
        for number, offer in enumerate(found)
        if offer.node_type in {o.node_type for o in found[:number]}
    ]
    if not problems and not found:
        problems.append(
            Problem("machines", "must list at least one instance type", remedy="for example aws/c7i.xlarge")
        )
    if problems:
        raise InvalidInput(problems)

    account = Account(parse_quotas(quotas, found, catalog.offers()) if quotas else ())
    return Prices(offers=account.apply(add_router_types(found, routers, catalog, can_share=True)))


def is_pattern(entry: Entry, catalog: Catalog | None = None) -> bool:
    """Return whether an entry of `machines` is a cloud or a pattern, which leaves the choice to the planner."""
    name, given, _ = split_entry(entry, "machines")
    clouds = (catalog or bundled_catalog()).clouds
    is_cloud = name.lower() in clouds and HARDWARE_KEYS.isdisjoint(given)  # a server may be named like a cloud
    return is_cloud or instance_types.has_wildcard(name)


def pattern_offers(pattern: str, given: Mapping[str, Any], where: str, catalog: Catalog, *, spot: bool) -> list[Offer]:
    """Return the current offers that a cloud or a pattern selects."""
    own_machines.refuse_unknown_keys(given, where)

    region = given.get("region")
    selected = _select(pattern, catalog, region, spot=spot)
    if not selected:
        raise InvalidInput(_no_match(pattern, region, where, catalog, spot=spot))

    example = selected[0]
    region_of(pattern, given, where, example, catalog)  # raises if the region is ambiguous

    for key, value in given.items():
        if key not in ("quota", "region"):
            entry = flow_yaml({name_of(example): {"usd_per_hour": example.usd_per_hour, **given}})
            remedy = f"list each instance type with its own price, as in `{entry}`"
            raise InvalidInput(Problem(f"{where}.{key}", "cannot be set for a cloud or a pattern", str(value), remedy))

    return [offer for listed in selected for offer in entry_offers(name_of(listed), given, where, None, catalog)]


def _select(pattern: str, catalog: Catalog, region: object, *, spot: bool) -> list[Offer]:
    """Return the matching offers. Types that are not candidates are selected only if nothing else matches."""
    allows_spot = spot or pattern.lower().endswith("spot")
    matching = [offer for offer in catalog.current(region) if instance_types.matches(offer, pattern)]
    allowed = [offer for offer in matching if allows_spot or offer.market != "spot"]
    return list(filter(catalog.is_candidate, allowed)) or allowed


def _no_match(pattern: str, region: object, where: str, catalog: Catalog, *, spot: bool) -> Problem:
    if elsewhere := _select(pattern, catalog, None, spot=spot):
        rule = f"has list prices only for {listed_regions(elsewhere)}"
        return Problem(f"{where}.region", rule, str(region), regional_price_remedy(elsewhere[0], region))

    rule = "matches no current instance type in the price list"
    remedy = f"`coe import prices` lists the types of {', '.join(catalog.clouds)}"
    if catalog.imported_regions(pattern.partition("/")[0]):
        remedy = "import these types too, into the file that `prices` names"

    on_demand_pattern = pattern.removesuffix(SPOT_SUFFIX)
    closest = next(
        (offer for offer in catalog.offers(region) if instance_types.matches(offer, on_demand_pattern)), None
    )
    if closest is not None and instance_types.is_retired(closest):
        remedy = f"{name_of(closest)} is retired; write its full name to use it anyway"
    elif closest is not None:
        remedy = spot_remedy(closest, catalog)
    return Problem(where, rule, f"'{pattern}'", remedy)


def with_selections(named: Sequence[Offer], selections: Sequence[Sequence[Offer]]) -> list[Offer]:
    """Add the offers that patterns select. A name takes precedence over a pattern, and a narrow pattern over a wide."""
    merged = list(named)
    for selection in sorted(selections, key=len):
        present = {(offer.node_type, offer.region) for offer in merged}
        merged += [offer for offer in selection if (offer.node_type, offer.region) not in present]
    return named_by_region(merged)
