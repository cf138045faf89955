"""The short forms of a what-if that edit `machines` and `quotas`.

aws/g6.xlarge=0.55      an instance type's price per hour; the type is added if it is not listed
L4=0.55                 the price of each such GPU
quota.aws/g6.xlarge=4   the most nodes of a type
quota.aws/g*=64         the limit of a family under `quotas`, in its unit
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from coe.cost.machine_entries import CLUSTER, HERE, split_entry
from coe.cost.machines import is_part_of_here, name_of
from coe.errors import InvalidInput, Problem
from coe.types import Offer

_QUOTA_PREFIX = "quota."


def names_machine(key: str, offers: Sequence[Offer]) -> bool:
    """Return whether a what-if's key is one of the short forms."""
    return key.startswith(_QUOTA_PREFIX) or "/" in key or any(_is_named(offer, key) for offer in offers)


def edit_machines(keys: dict[str, Any], key: str, value: Any, offers: Sequence[Offer]) -> None:
    """Apply a short form to the keys of `coe.yaml`, given the offers of its `machines`."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise InvalidInput(Problem("", "must be a number", remedy=f"write {key}={2 if 'quota' in key else 0.55}"))

    name = key.removeprefix(_QUOTA_PREFIX)
    is_quota = name != key
    family = next((quota for offer in offers for quota in offer.family_quotas if quota.family == name), None)
    if is_quota and family is not None:
        keys["quotas"] = keys["quotas"] | {name: f"{value} {family.unit}"}
        return

    machines: dict[str, list[Offer]] = defaultdict(list)
    for offer in offers:
        machines[offer.part_of or offer.node_type].append(offer)

    named = [parts for parts in machines.values() if any(_is_named(part, name) for part in parts)]
    for parts in named:
        change = {"quota": value} if is_quota else {"usd_per_hour": _machine_usd_per_hour(parts, name, value)}
        _edit_entry(keys, parts[0], change)

    if not named:
        _entries(keys).append({name: {"quota" if is_quota else "usd_per_hour": value}})


def _is_named(offer: Offer, name: str) -> bool:
    return name in (offer.node_type, offer.accelerator, offer.part_of, name_of(offer))


def _machine_usd_per_hour(parts: Sequence[Offer], name: str, usd_per_hour: float) -> float:
    """Return a machine's price, given that of the whole, or of one of its GPUs or parts."""
    if name in (parts[0].part_of, name_of(parts[0])):
        return usd_per_hour

    def of_part(part: Offer) -> float:
        if name == part.accelerator:
            return usd_per_hour * max(1, part.accelerators_per_node)
        return usd_per_hour if name == part.node_type else part.usd_per_hour

    return sum(map(of_part, parts))


def _edit_entry(keys: dict[str, Any], offer: Offer, change: dict[str, float]) -> None:
    """Change the entry of an offer. One that a pattern or a cloud has selected gets its own entry."""
    entries = _entries(keys)
    names = {HERE} if is_part_of_here(offer) else {name_of(offer), offer.part_of or offer.node_type}

    for index, entry in enumerate(entries):
        name, given, _ = split_entry(entry, "machines")
        is_in_market = given.get("market", offer.market) == offer.market
        if name.lower() in map(str.lower, names) and given.get("region", offer.region) == offer.region and is_in_market:
            entries[index] = {name: {**given, **change}}
            return

    kept = {"region": offer.region or None, "quota": offer.quota}
    entries.append({name_of(offer): {key: value for key, value in kept.items() if value is not None} | change})


def _entries(keys: dict[str, Any]) -> list[Any]:
    """Return the list of instance types in the keys, after writing it as a list."""
    written = keys.get("machines", [])
    entries = keys["machines"] = written if isinstance(written, list) else [written]

    if entries == [CLUSTER]:
        entries[0] = {CLUSTER: []}
    if len(entries) == 1 and isinstance(entries[0], dict) and CLUSTER in entries[0]:
        of_cluster: list[Any] = entries[0][CLUSTER]
        return of_cluster
    return entries
