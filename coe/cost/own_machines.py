"""Machines that are in no price list: the keys that describe one, and the offers that it becomes.

    {box: {vcpus: 16, memory_gib: 64, usd_per_hour: 0.35, accelerator: RTX-4090, accelerators_per_node: 2}}
    {box: {vcpus: 16, memory_gib: 64, usd_per_hour: 0.20, accelerator: RTX-4070, accelerator_memory_gib: 12}}
    {box: {vcpus: 16, memory_gib: 64, usd_per_hour: 0.90, accelerators: {T4: 1, RTX-4070: {count: 2, memory_gib: 12}}}}

A Ray node has one GPU type, so a machine with several types becomes one offer per type (see `Offer.part_of`).
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from coe.cost import accelerators
from coe.cost.mig import gpu_fraction
from coe.cost.rentals import MAX_NAME, checked, cpu_name
from coe.errors import InvalidInput, Problem, similar_names
from coe.io.storage.parsing import flow_yaml
from coe.types import Offer

REQUIRED_KEYS = ("vcpus", "memory_gib", "usd_per_hour")
SINGLE_TYPE_KEYS = ("accelerator", "accelerators_per_node", "accelerator_memory_gib")
GPU_KEYS = (*SINGLE_TYPE_KEYS, "accelerators")
DERIVED_KEYS = ("is_priced_by_analogy", "family_quotas", "own_charges_usd_per_hour", "pod")
"""The fields of an offer that `coe` fills in, and that an entry of `machines` cannot set."""
_SYNONYMS = {
    "vcpus": ("cpu", "cpus", "num_cpus", "cores"),
    "memory_gib": ("memory", "mem", "ram", "ram_gb", "ram_gib"),
    "usd_per_hour": ("price", "cost", "price_per_hour", "cost_per_hour"),
    "accelerator": ("gpu", "gpu_type", "accelerator_type"),
    "accelerators_per_node": ("gpus", "num_gpus", "gpu_count", "accelerator_count"),
    "accelerator_memory_gib": ("vram", "vram_gb", "vram_gib", "gpu_memory", "gpu_memory_gb", "gpu_memory_gib"),
    "quota": ("count", "nodes", "max_nodes"),
}
"""Key -> the words that other tools use for it. They are suggested, not accepted."""


@dataclass(frozen=True)
class GpuGroup:
    """The GPUs of one type in a machine.

    Attributes:
        accelerator: The type, as `coe.cost.accelerators.canonical_name` spells it.
        count: The number of GPUs.
        memory_gib: The memory of one GPU; 0 if it is unknown.
    """

    accelerator: str
    count: int
    memory_gib: float


def described_offers(name: str, keys: Mapping[str, Any], where: str) -> list[Offer]:
    """Return the offers of a machine that the user describes: one, or one per GPU type.

    Raises:
        InvalidInput: If a key is missing or has an invalid value.
    """
    if missing := [key for key in REQUIRED_KEYS if key not in keys]:
        remedy = f"a machine that is not in the price list needs {', '.join(REQUIRED_KEYS)}"
        raise InvalidInput(Problem(f"{where}.{key}", "is missing", remedy=remedy) for key in missing)

    host, gpus = host_offer(name, keys, where), described_gpus(keys, where)
    if not gpus and keys.get("accelerator"):  # a listed CPU, with accelerators_per_node: 0
        host = host.model_copy(update={"accelerator": accelerators.canonical_name(str(keys["accelerator"]))})
    return split_by_gpu_type(host, gpus)


def host_offer(name: str, keys: Mapping[str, Any], where: str) -> Offer:
    """Return the offer of a whole machine without its GPUs."""
    defaults = {"node_type": name, "accelerator": cpu_name(name), "accelerators_per_node": 0, "market": "owned"}
    fields = defaults | {key: value for key, value in keys.items() if key not in GPU_KEYS}

    problems: list[Problem] = []
    if (offer := checked(lambda: Offer.model_validate(fields), where, problems)) is None:
        raise InvalidInput(problems)
    return offer


def refuse_unknown_keys(keys: Mapping[str, Any], where: str) -> None:
    """Raise `InvalidInput` for each key that no machine has."""
    offer_keys = [key for key in Offer.model_fields if key not in DERIVED_KEYS]
    if problems := list(_unknown_keys(keys, [*offer_keys, "accelerators"], where)):
        raise InvalidInput(problems)

    if re.search("cpu|core|gpu", quota := str(keys.get("quota")), re.IGNORECASE):
        remedy = f"limit a family of types in a key of its own, as in `quotas: {{aws/g*: {quota}}}`"
        raise InvalidInput(Problem(f"{where}.quota", "must be a number of nodes", quota, remedy))


def _unknown_keys(keys: Mapping[str, Any], allowed: Collection[str], where: str) -> Iterator[Problem]:
    meanings = {word: key for key in allowed for word in (key, *_SYNONYMS.get(key, ()))}
    usual = [key for key in allowed if key in _SYNONYMS or key == "accelerators"]
    for key in keys:
        if key not in allowed:
            near = similar_names(str(key), meanings, cutoff=0.7)
            remedy = f"did you mean {meanings[near[0]]}?" if near else f"use {', '.join(usual)}"
            yield Problem(f"{where}.{key}", "is not a known key", remedy=remedy)


def described_gpus(keys: Mapping[str, Any], where: str) -> list[GpuGroup]:
    """Return the GPUs that a machine's keys describe, by type."""
    if "accelerators" in keys:
        if isinstance(number := keys["accelerators"], int):
            remedy = f"write `accelerators_per_node: {number}` instead of `accelerators`"
            remedy += "" if "accelerator" in keys else ", and name the type in `accelerator`"
            raise InvalidInput(Problem(f"{where}.accelerators", "must name GPU types", str(number), remedy))
        if both := [key for key in SINGLE_TYPE_KEYS if key in keys]:
            remedy = f"keep only `accelerators`: write `accelerators: {_counts(keys['accelerators'])}` instead of "
            remedy += " and ".join(f"`{key}`" for key in both)
            raise InvalidInput(Problem(f"{where}.accelerators", f"cannot be combined with {both[0]}", remedy=remedy))
        return _gpus_by_type(keys["accelerators"], f"{where}.accelerators")

    count = gpu_count(keys.get("accelerators_per_node", 1), f"{where}.accelerators_per_node")
    if not keys.get("accelerator"):
        if keys.get("accelerators_per_node") or keys.get("accelerator_memory_gib"):
            raise InvalidInput(Problem(f"{where}.accelerator", "is missing", remedy="name the GPU type, such as T4"))
        return []
    if isinstance(keys["accelerator"], Mapping | list | tuple) or re.search("[,:+]", str(keys["accelerator"])):
        remedy = f"for several GPUs, write `accelerators: {_counts(keys['accelerator'])}` instead of `accelerator`"
        raise InvalidInput(Problem(f"{where}.accelerator", "must be one GPU type", repr(keys["accelerator"]), remedy))

    memory_gib = gpu_memory_gib(keys.get("accelerator_memory_gib"), f"{where}.accelerator_memory_gib")
    group = _gpu_group(
        str(keys["accelerator"]), count, memory_gib, f"{where}.accelerator", "accelerator_memory_gib: 12"
    )
    return [group] if count else []


def _counts(gpus: object) -> str:
    """Return the value of `accelerators` for GPU types in another form, or an example if that form is unclear."""
    if isinstance(gpus, Mapping):
        return flow_yaml(dict(gpus))

    names = gpus if isinstance(gpus, list | tuple) else re.split(r" *[,+] *", str(gpus))
    if names and all(isinstance(name, str) and accelerators.is_listed(name) for name in names):
        return flow_yaml(dict(Counter(names)))
    return "{T4: 1, L4: 2}"


def _gpus_by_type(entries: object, where: str) -> list[GpuGroup]:
    if not isinstance(entries, Mapping):
        remedy = f"write {_counts(entries)}"
        raise InvalidInput(Problem(where, "must map each GPU type to a number of GPUs", repr(entries), remedy))

    groups: dict[str, GpuGroup] = {}
    for name, entry in entries.items():
        details = entry if isinstance(entry, Mapping) else {"count": entry}
        if problems := list(_unknown_keys(details, ("count", "memory_gib"), f"{where}.{name}")):
            raise InvalidInput(replace(problem, remedy="use count and memory_gib") for problem in problems)

        count = gpu_count(details.get("count", 1), f"{where}.{name}")
        memory_gib = gpu_memory_gib(details.get("memory_gib"), f"{where}.{name}.memory_gib")
        group = _gpu_group(str(name), count, memory_gib, where, f"{name}: {{count: {count}, memory_gib: 12}}")
        if any(accelerators.is_same(group.accelerator, other) for other in groups):
            raise InvalidInput(Problem(where, f"names {group.accelerator} twice", remedy="add up the two numbers"))
        groups[group.accelerator] = group
    return [group for group in groups.values() if group.count]


def _gpu_group(name: str, count: int, memory_gib: float | None, where: str, with_memory: str) -> GpuGroup:
    """Resolve a GPU's name. with_memory: an example of stating its memory, for the error message."""
    if (datasheet := accelerators.find(name, memory_gib)) is not None:
        return GpuGroup(datasheet.name, count, memory_gib or datasheet.memory_gib)

    problem = accelerators.unknown(name, memory_gib, where)
    if accelerators.is_listed(name):
        if memory_gib is not None:
            remedy = f"correct the memory, or call it {accelerators.canonical_name(name, memory_gib)}"
            problem = replace(problem, remedy=remedy)
        raise InvalidInput(problem)
    if memory_gib is None:
        suggestion = f"{problem.remedy} If not, " if accelerators.similar(name) else ""
        remedy = f"{suggestion}describe this GPU by its memory in GiB, as in `{with_memory}`"
        raise InvalidInput(replace(problem, remedy=remedy))
    return GpuGroup(accelerators.canonical_name(name), count, memory_gib)


def gpu_count(value: object, where: str) -> int:
    """Validate a number of GPUs."""
    if isinstance(value, bool) or not isinstance(value, int | float) or value < 0 or value % 1:
        raise InvalidInput(Problem(where, "must be a whole number of GPUs", repr(value)))
    return int(value)


def gpu_memory_gib(value: object, where: str) -> float | None:
    """Validate the memory of a GPU; None if it is not given."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < 1024:
        raise InvalidInput(Problem(where, "must be the memory of one GPU in GiB, such as 12", repr(value)))
    return float(value)


def split_by_gpu_type(host: Offer, gpus: Sequence[GpuGroup]) -> list[Offer]:
    """Return the offers of a machine with these GPUs.

    With several GPU types, each becomes a part named ``MACHINE-TYPE``. The parts divide the machine's vCPUs, memory
    and price in proportion to their numbers of GPUs. For the price, a MIG slice counts as its fraction of a GPU.
    """
    offers = [
        host.model_copy(
            update={
                "accelerator": group.accelerator,
                "accelerators_per_node": group.count,
                "accelerator_memory_gib": group.memory_gib,
            }
        )
        for group in gpus
    ]
    if len(offers) <= 1:
        return offers or [host]

    total = sum(group.count for group in gpus)
    shares = [group.count / total for group in gpus]
    sizes = {group.accelerator: group.count * gpu_fraction(group.accelerator) for group in gpus}
    return [
        offer.model_copy(
            update={
                "node_type": f"{host.node_type}-{offer.accelerator}"[:MAX_NAME].rstrip("-."),
                "part_of": host.node_type,
                "vcpus": vcpus,
                "memory_gib": share * host.memory_gib,
                "network_gbit_per_s": host.network_gbit_per_s and share * host.network_gbit_per_s,
                "usd_per_hour": sizes[offer.accelerator] / sum(sizes.values()) * host.usd_per_hour,
            }
        )
        for offer, share, vcpus in zip(offers, shares, _divide_vcpus(host.vcpus, shares), strict=True)
    ]


def _divide_vcpus(vcpus: float, shares: Sequence[float]) -> list[float]:
    """Divide vCPUs into whole numbers, as Ray nodes declare them, unless there are fewer vCPUs than parts."""
    if vcpus < len(shares):
        return [share * vcpus for share in shares]

    divided = [1.0] * len(shares)
    for _ in range(math.floor(vcpus) - len(shares)):
        neediest = max(range(len(shares)), key=lambda part: shares[part] * vcpus - divided[part])
        divided[neediest] += 1
    divided[0] += vcpus % 1
    return divided


def whole_machine(parts: Sequence[Offer]) -> Offer:
    """Return one offer with the vCPUs, memory and price of all parts of a machine, and the GPUs of the first."""
    totals = {key: sum(getattr(part, key) for part in parts) for key in REQUIRED_KEYS}
    first = parts[0]
    return first.model_copy(update={**totals, "node_type": first.part_of or first.node_type, "part_of": None})


def at_whole_price(offers: Sequence[Offer]) -> tuple[Offer, ...]:
    """Return the offers with each part at the price of its whole machine, for work that uses one part at a time."""

    def whole_usd_per_hour(part: Offer) -> float:
        return sum(offer.usd_per_hour for offer in offers if offer.part_of == part.part_of)

    return tuple(
        offer.model_copy(update={"usd_per_hour": whole_usd_per_hour(offer)}) if offer.part_of else offer
        for offer in offers
    )


def without_gpus(offer: Offer) -> Offer:
    """Return a machine as a CPU-only node."""
    update = {"accelerator": cpu_name(offer.node_type), "accelerators_per_node": 0, "accelerator_memory_gib": 0.0}
    return offer.model_copy(update=update)
