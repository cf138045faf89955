"""Expands the clouds and patterns in `machines`, such as ``aws`` and ``aws/g6.*``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from coe.cost import instance_types, own_machines
from coe.cost.catalog import Catalog, bundled_catalog
from coe.cost.instance_types import SPOT_SUFFIX
from coe.cost.machine_entries import (
    HARDWARE_KEYS,
    Entry,
    entry_offers,
    listed_regions,
    named_by_region,
    region_of,
    regional_price_remedy,
    split_entry,
    spot_remedy,
)
from coe.cost.price_list import name_of
from coe.errors import InvalidInput, Problem
from coe.io.storage.parsing import flow_yaml
from coe.types import Offer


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
