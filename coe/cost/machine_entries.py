"""Parses the entries of `machines` that name one instance type."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from coe.cost import instance_types, own_machines
from coe.cost.instance_types import SPOT_SUFFIX
from coe.cost.price_list import (
    current_offers,
    find_listed,
    listed_clouds,
    listed_offers,
    name_of,
    price_list,
)
from coe.cost.rentals import checked
from coe.errors import InvalidInput, Problem, similar_names
from coe.storage.parsing import flow_yaml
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


def entry_offers(name: str, given: Mapping[str, Any], where: str, day: str | None) -> list[Offer]:
    """Return the offers of one entry of `machines`. given: the keys that the user gives for it."""
    own_machines.refuse_unknown_keys(given, where)
    own_price = price_origin(given, day) if "usd_per_hour" in given else {}

    is_described = not HARDWARE_KEYS.isdisjoint(given)
    if is_described and "/" not in name:
        return own_machines.described_offers(name, {**given, **own_price}, where)

    listed = find_listed(name) or _unlisted_spot_offer(name, given, where)
    if listed is None:
        if not is_described:
            raise InvalidInput(_unknown(name, where))
        return _described_cloud_offers(name, {**given, **own_price}, where)

    if not own_price and listed.region not in ("all", region := given.get("region", listed.region)):
        remedy = f"give its price there: {{{name}: {{usd_per_hour: {listed.usd_per_hour:g}, region: {region}}}}}"
        rule = f"has a list price only for {listed.region}"
        raise InvalidInput(Problem(f"{where}.region", rule, str(region), remedy))

    problems: list[Problem] = []
    offer = checked(lambda: Offer.model_validate({**listed.model_dump(), **given, **own_price}), where, problems)
    if offer is None:
        raise InvalidInput(problems)
    return [offer]


def price_origin(given: Mapping[str, Any], day: str | None) -> dict[str, Any]:
    """Return the source and the date of a price that the user gives. The source shows whether the date is theirs."""
    stated_day = given.get("date", day)
    if stated_day is not None:
        return {"source": given.get("source", _DATED_OWN_PRICE), "date": stated_day}

    source = f"{given['source']}, {OWN_PRICE}" if "source" in given else OWN_PRICE
    return {"source": source, "date": _newest_day()}


def _newest_day() -> str:
    return max(offer.date for offer in price_list().offers)


def _unlisted_spot_offer(name: str, given: Mapping[str, Any], where: str) -> Offer | None:
    """Return the hardware of ``TYPE-spot`` if the price list has that type on demand only."""
    on_demand = find_listed(name.lower().removesuffix(SPOT_SUFFIX))
    if on_demand is None or on_demand.market != "on_demand":
        return None

    if "usd_per_hour" not in given:
        raise InvalidInput(Problem(where, "has no spot price in the price list", f"'{name}'", spot_remedy(on_demand)))
    return instance_types.as_spot(on_demand)


def spot_remedy(offer: Offer) -> str:
    """Return how to add a spot instance with the hardware of a rented offer to `machines`."""
    on_demand = find_listed(instance_types.full_type(offer))
    if on_demand is None:
        return "describe a spot instance in `machines`, with its price and `market: spot`"

    name = name_of(on_demand) + SPOT_SUFFIX
    example_usd = round(0.4 * offer.usd_per_hour, 3)
    if offer.region != on_demand.region:
        entry = flow_yaml({name: {"usd_per_hour": example_usd, "region": offer.region}})
        return f"add your price to `machines`, as in `{entry}`"
    if find_listed(name) is not None:
        return f"add `{name}` to `machines`"

    cloud = name.partition("/")[0]
    return (
        f"add your price to `machines`, as in `{flow_yaml({name: example_usd})}`, or import SkyPilot's catalog: "
        f"`coe import prices skypilot vms.csv --provider {cloud} --date YYYY-MM-DD --apply`"
    )


def _described_cloud_offers(name: str, keys: Mapping[str, Any], where: str) -> list[Offer]:
    """Return the offers of ``CLOUD/TYPE``, which the price list lacks. The region defaults to that of the list."""
    if "node_type" in keys:
        return own_machines.described_offers(name, keys, where)

    cloud, _, node_type = name.partition("/")
    defaults: dict[str, Any] = {"provider": cloud.lower(), "market": "on_demand"}
    if node_type.endswith(SPOT_SUFFIX):
        defaults |= {"market": "spot", "instance_type": node_type.removesuffix(SPOT_SUFFIX)}

    sibling = next((offer for offer in listed_offers().values() if instance_types.matches(offer, cloud)), None)
    if sibling is not None:
        defaults |= {"provider": sibling.provider, "region": sibling.region}
    return own_machines.described_offers(node_type, {**defaults, **keys}, where)


def _unknown(name: str, where: str) -> Problem:
    if name == CLUSTER:
        return Problem(where, "'cluster' needs a running Ray cluster", remedy="start one, or list instance types")
    if name == HERE:
        return Problem(
            where,
            "'here' cannot be resolved without the local hardware",
            remedy="pass the local hardware as the argument `here`",
        )

    names = [*map(name_of, current_offers()), *listed_clouds(), HERE, LAPTOP, CLUSTER]
    similar = similar_names(name, names, count=_SHOWN, cutoff=0.5)
    similar = similar or [known for known in names if name.lower() in known][:_SHOWN]

    example = f"{{{name}: {{vcpus: 8, memory_gib: 32, usd_per_hour: 0.40}}}}"
    remedy = f"describe a custom instance type: {example}, with `accelerator: L4` for a GPU"
    if similar:
        remedy = f"did you mean {' or '.join(similar)}? Otherwise, {remedy}"
    return Problem(where, "is not an instance type in the price list", f"'{name}'", remedy)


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
