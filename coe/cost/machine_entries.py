"""Parses the entries of `machines` that name one instance type."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from coe.cost import accelerators, instance_types, own_machines
from coe.cost.catalog import Catalog, bundled_catalog
from coe.cost.instance_types import SPOT_SUFFIX
from coe.cost.price_list import name_of, price_list
from coe.cost.rentals import checked
from coe.errors import InvalidInput, Problem, similar_names
from coe.io.storage.parsing import flow_yaml
from coe.types import Offer
from coe.types.base import NAME
from coe.types.hardware import OWN_PRICE

Entry = str | Mapping[str, Any]
HERE = "here"
LAPTOP = "laptop"
CLUSTER = "cluster"
_DATED_OWN_PRICE = "your price"
_SHOWN = 3
HARDWARE_KEYS = frozenset({"vcpus", "memory_gib", *own_machines.GPU_KEYS})


def split_entry(entry: Entry, where: str) -> tuple[str, Mapping[str, Any], str]:
    """An entry's name, the keys that the user gives for it, and its place for messages."""
    if isinstance(entry, str):
        return entry, {}, where
    if len(entry) != 1:
        entries = ", ".join(flow_yaml({name: given}) for name, given in entry.items()) or "{aws/g6.xlarge: 0.55}"
        remedy = f"write one instance type per entry, as in `machines: [{entries}]`"
        raise InvalidInput(Problem(where, "must be a name, or one name with its price", f"{dict(entry)}", remedy))
    name, given = next(iter(entry.items()))
    if isinstance(given, Mapping):
        return str(name), given, f"{where}.{name}"
    if isinstance(given, bool) or not isinstance(given, int | float):
        amount = re.fullmatch(r"\$? ?(\d*\.?\d+) ?(USD)? ?(/ ?h(our)?)?", str(given))
        remedy = f"write {flow_yaml({name: float(amount[1]) if amount else 0.55})}"
        raise InvalidInput(Problem(f"{where}.{name}", "must be a price in dollars per hour", repr(given), remedy))
    return str(name), {"usd_per_hour": given}, f"{where}.{name}"


def entry_offers(name: str, given: Mapping[str, Any], where: str, day: str | None, catalog: Catalog) -> list[Offer]:
    """Return the offers of one entry of `machines`.

    Args:
        name: The entry's name.
        given: The keys that the user gives for it.
        where: Its place, for messages.
        day: The date to record for a price in `given`.
        catalog: The list prices.
    """
    own_machines.refuse_unknown_keys(given, where)
    own_price = price_origin(given, day) if "usd_per_hour" in given else {}

    is_described = not HARDWARE_KEYS.isdisjoint(given)
    if is_described and "/" not in name:
        return own_machines.described_offers(name, {**given, **own_price}, where)

    known = catalog.in_any_region(name) or _unlisted_spot_offers(name, given, where, catalog)
    if not known or _is_complete(given, known[0]):
        if not is_described:
            raise InvalidInput(_unknown(name, where, catalog))
        return _described_cloud_offers(name, {**given, **own_price}, where, catalog)

    region = region_of(name, given, where, known[0], catalog)
    listed = catalog.find(name, region)
    if listed is None and not own_price:
        rule = f"has a list price only for {listed_regions(known)}"
        raise InvalidInput(Problem(f"{where}.region", rule, str(region), regional_price_remedy(known[0], region)))

    keys = listed.model_dump() if listed else {**known[0].model_dump(), "region": region}
    problems: list[Problem] = []
    offer = checked(lambda: Offer.model_validate({**keys, **given, **own_price}), where, problems)
    if offer is None:
        raise InvalidInput(problems)
    return [offer]


def _is_complete(given: Mapping[str, Any], listed: Offer) -> bool:
    """Return whether an entry needs nothing from the price list. It then keeps its meaning if its type is added."""
    has_count = "accelerators_per_node" in given or listed.accelerators_per_node == 1
    has_gpus = "accelerators" in given or ("accelerator" in given and has_count)
    return all(key in given for key in own_machines.REQUIRED_KEYS) and (has_gpus or not listed.accelerators_per_node)


def region_of(name: str, given: Mapping[str, Any], where: str, example: Offer, catalog: Catalog) -> Any:
    """Return the region that an entry names, or else the default region of the cloud of `example`.

    Raises:
        InvalidInput: The imported list has several regions, and the entry names none.
    """
    if "region" in given:
        return given["region"]

    regions = catalog.imported_regions(example.provider) or [example.region]
    if len(regions) > 1:
        rule = f"needs a region, because `prices` has several: {_first_few(regions)}"
        raise InvalidInput(Problem(where, rule, remedy=f"write `{flow_yaml({name: {**given, 'region': regions[0]}})}`"))
    return regions[0]


def listed_regions(offers: Sequence[Offer]) -> str:
    """Name the regions of some offers."""
    return _first_few(sorted({offer.region or "an unnamed region" for offer in offers}))


def regional_price_remedy(offer: Offer, region: object) -> str:
    """Return how to get an instance type's price in a region. It proposes no number, because regions differ widely."""
    entry = flow_yaml({name_of(offer): {"usd_per_hour": "PRICE", "region": region}})
    cloud = (offer.provider or "").lower()
    command = (
        f"coe import prices skypilot vms.csv --provider {cloud} --region {region} --date YYYY-MM-DD --skip-unusable"
    )
    return (
        f"write `{entry}` with its hourly price there, or import that region's price list with `{command}` and add "
        "`prices: prices.yaml`"
    )


def _first_few(names: Sequence[str]) -> str:
    return ", ".join(names[:_SHOWN]) + (", …" if len(names) > _SHOWN else "")


def price_origin(given: Mapping[str, Any], day: str | None) -> dict[str, Any]:
    """Return the source and the date of a price that the user gives. The source shows whether the date is theirs."""
    stated_day = given.get("date", day)
    if stated_day is not None:
        return {"source": given.get("source", _DATED_OWN_PRICE), "date": stated_day}

    source = f"{given['source']}, {OWN_PRICE}" if "source" in given else OWN_PRICE
    return {"source": source, "date": _newest_day()}


def has_unsourced_price(offer: Offer) -> bool:
    """Return whether the user has written an offer's price, without a `source`."""
    return offer.source in (OWN_PRICE, _DATED_OWN_PRICE)


def _newest_day() -> str:
    return max(offer.date for offer in price_list().offers)


def _unlisted_spot_offers(name: str, given: Mapping[str, Any], where: str, catalog: Catalog) -> list[Offer]:
    """Return the hardware of ``TYPE-spot`` if the catalog has that type on demand only."""
    on_demand_name = name.lower().removesuffix(SPOT_SUFFIX)
    on_demand = [offer for offer in catalog.in_any_region(on_demand_name) if offer.market == "on_demand"]
    if not on_demand or "usd_per_hour" in given:
        return [instance_types.as_spot(offer) for offer in on_demand]

    region = region_of(name, given, where, on_demand[0], catalog)
    regional = catalog.find(on_demand_name, region)
    if regional is None:
        remedy = regional_price_remedy(instance_types.as_spot(on_demand[0]), region)
    else:
        remedy = spot_remedy(regional, catalog)
    raise InvalidInput(Problem(where, "has no spot price in the price list", f"'{name}'", remedy))


def spot_remedy(offer: Offer, catalog: Catalog | None = None) -> str:
    """Return how to add a spot instance with the hardware of a rented offer to `machines`."""
    catalog = catalog or bundled_catalog()
    known = catalog.in_any_region(instance_types.full_type(offer))
    if not known:
        return "describe a spot instance in `machines`, with its price and `market: spot`"

    name = name_of(known[0]) + SPOT_SUFFIX
    example_usd = round(0.4 * offer.usd_per_hour, 3)
    imported_regions = catalog.imported_regions(offer.provider)
    is_default_region = [offer.region] == (imported_regions or [known[0].region])

    if catalog.find(name, offer.region) is not None:
        entry = name if is_default_region else flow_yaml({name: {"region": offer.region}})
        return f"add `{entry}` to `machines`"
    if imported_regions or not is_default_region:
        entry = flow_yaml({name: {"usd_per_hour": example_usd, "region": offer.region}})
        return f"add your price to `machines`, as in `{entry}`"

    cloud = name.partition("/")[0]
    return (
        f"add your price to `machines`, as in `{flow_yaml({name: example_usd})}`, or import SkyPilot's catalog: "
        f"`coe import prices skypilot vms.csv --provider {cloud} --date YYYY-MM-DD --apply`"
    )


def _described_cloud_offers(name: str, keys: Mapping[str, Any], where: str, catalog: Catalog) -> list[Offer]:
    """Return the offers of ``CLOUD/TYPE``, which the price list lacks. The region defaults to that of the list."""
    if "node_type" in keys:
        return own_machines.described_offers(name, keys, where)

    cloud, _, node_type = name.partition("/")
    defaults: dict[str, Any] = {"provider": cloud.lower(), "market": "on_demand"}
    if node_type.endswith(SPOT_SUFFIX):
        defaults |= {"market": "spot", "instance_type": node_type.removesuffix(SPOT_SUFFIX)}

    sibling = next((offer for offer in catalog.offers() if instance_types.matches(offer, cloud)), None)
    if sibling is not None:
        defaults |= {"provider": sibling.provider, "region": region_of(name, keys, where, sibling, catalog)}
    return own_machines.described_offers(node_type, {**defaults, **keys}, where)


def _unknown(name: str, where: str, catalog: Catalog) -> Problem:
    if name == CLUSTER:
        return Problem(where, "'cluster' needs a running Ray cluster", remedy="start one, or list instance types")
    if name == HERE:
        return Problem(
            where,
            "'here' cannot be resolved without the local hardware",
            remedy="pass the local hardware as the argument `here`",
        )

    if with_gpu := _types_with_gpu(name, catalog):
        remedy = f"did you mean {' or '.join(with_gpu)}? To choose a model's GPU type, use `placement`"
        return Problem(where, "must be an instance type, not a GPU type", f"'{name}'", remedy)

    names = [*dict.fromkeys(map(name_of, catalog.current())), *catalog.clouds, HERE, LAPTOP, CLUSTER]
    similar = similar_names(name, names, count=_SHOWN, cutoff=0.5)
    similar = similar or [known for known in names if name.lower() in known][:_SHOWN]

    example = f"{{{name}: {{vcpus: 8, memory_gib: 32, usd_per_hour: 0.40}}}}"
    remedy = f"describe a custom instance type: {example}, with `accelerator: L4` for a GPU"
    if similar:
        remedy = f"did you mean {' or '.join(similar)}? Otherwise, {remedy}"
    return Problem(where, "is not an instance type in the price list", f"'{name}'", remedy)


def _types_with_gpu(name: str, catalog: Catalog) -> list[str]:
    """Return the cheapest on-demand type of a few clouds that has a GPU, which is named like ``L4`` or ``aws/L4``."""
    cloud, _, gpu = name.rpartition("/")

    cheapest: dict[str, str] = {}
    for offer in sorted(filter(catalog.is_candidate, catalog.current()), key=lambda offer: offer.usd_per_hour):
        has_gpu = offer.accelerators_per_node > 0 and accelerators.is_called(offer.accelerator, gpu)
        if has_gpu and offer.market == "on_demand" and (not cloud or instance_types.matches(offer, cloud)):
            cheapest.setdefault(offer.provider or "", name_of(offer))
    return sorted(cheapest.values())[:_SHOWN]


def named_by_region(found: Sequence[Offer]) -> list[Offer]:
    """The offers, with its region in the name of each whose machine was named for another region before."""
    first = {offer.node_type: offer.region for offer in reversed(found)}
    return [
        _with_region_in_name(o) if o.region != first[o.node_type] and re.fullmatch(NAME, o.region) else o for o in found
    ]


def _with_region_in_name(offer: Offer) -> Offer:
    names = {
        "node_type": f"{offer.node_type}-{offer.region}",
        "instance_type": offer.instance_type or offer.node_type,
        "part_of": offer.part_of and f"{offer.part_of}-{offer.region}",
    }
    return offer.model_copy(update=names)
