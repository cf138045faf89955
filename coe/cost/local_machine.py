"""This machine as an offer: the entry ``here`` of `machines`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from coe.cost import accelerators, own_machines
from coe.cost.catalog import bundled_catalog
from coe.cost.machine_entries import (
    HERE,
    Entry,
    price_origin,
    split_entry,
)
from coe.cost.own_machines import GpuGroup
from coe.cost.price_list import name_of
from coe.errors import InvalidInput, Problem
from coe.types import Offer

MODELS_HERE = "this-machine"
"""The node type of this machine if it stands in for the planned instance types."""
_MEMORY_TOLERANCE = 0.9
"""A machine sold with 16 GiB reports a little less."""


@dataclass(frozen=True)
class Hardware:
    """The hardware of a machine.

    Attributes:
        vcpus: The number of vCPUs.
        memory_gib: The host's memory.
        accelerator: The first GPU type; empty without a GPU.
        accelerators: The number of GPUs of that type.
        gpus: All GPUs, by type. It may be omitted for a machine with one type from `coe.cost.accelerators`.
    """

    vcpus: int
    memory_gib: float
    accelerator: str = ""
    accelerators: int = 0
    gpus: tuple[GpuGroup, ...] = ()


def is_here(machines: Sequence[Entry]) -> bool:
    """True where `machines` is this machine alone."""
    return len(machines) == 1 and (machines[0] == HERE or [*machines[0]] == [HERE])


def is_part_of_here(offer: Offer) -> bool:
    """Return whether an offer is this machine, or one of its parts."""
    return HERE in (offer.node_type, offer.part_of)


def gpus_here(entry: Entry, hardware: Hardware) -> list[GpuGroup]:
    """Return the GPUs of this machine: those that the entry ``here`` describes, or else the detected ones."""
    _, given, where = split_entry(entry, "machines[0]")
    if given.keys() & {"accelerator", "accelerators"}:
        return own_machines.described_gpus(given, where)

    gpus = list(hardware.gpus)
    if not gpus and hardware.accelerators:
        datasheet = accelerators.accelerator(hardware.accelerator, where=HERE)
        gpus = [GpuGroup(datasheet.name, hardware.accelerators, datasheet.memory_gib)]

    stated_gib = own_machines.gpu_memory_gib(given.get("accelerator_memory_gib"), f"{where}.accelerator_memory_gib")
    max_count = own_machines.gpu_count(given.get("accelerators_per_node", 1024), f"{where}.accelerators_per_node")
    return [
        replace(group, count=min(group.count, max_count), memory_gib=stated_gib or group.memory_gib)
        for group in gpus
        if max_count
    ]


def offers_here(
    entry: Entry, hardware: Hardware, *, uses_gpu: Callable[[GpuGroup], bool] | None = None, day: str | None = None
) -> tuple[Offer, ...]:
    """Return this machine as one offer named ``here``, or as one part per GPU type if it has several.

    Args:
        entry: The entry ``here`` of `machines`, with its price or keys.
        hardware: The detected hardware.
        uses_gpu: Selects the GPU types to include. The default is all.
        day: The date to record for a price in `entry`.

    Raises:
        InvalidInput: If a key is invalid, or the price or the memory of a GPU is neither known nor given.
    """
    _, given, where = split_entry(entry, "machines[0]")
    own_machines.refuse_unknown_keys(given, where)

    gpus = [group for group in gpus_here(entry, hardware) if uses_gpu is None or uses_gpu(group)]
    for group in gpus:
        if not group.memory_gib:
            rule = f"nvidia-smi does not report the memory of the {group.accelerator}"
            remedy = "give it in GiB: {here: {usd_per_hour: 0.40, accelerator_memory_gib: 96}}"
            raise InvalidInput(Problem("machines: here", rule, remedy=remedy))

    detected = {"vcpus": hardware.vcpus, "memory_gib": hardware.memory_gib}
    keys = {**detected, "usd_per_hour": 0.0, **given, **price_origin(given, day), "node_type": HERE, "quota": 1}
    host = own_machines.host_offer(HERE, keys, where)
    parts = own_machines.split_by_gpu_type(host, gpus)
    return tuple(parts if "usd_per_hour" in given else map(_priced_like_a_rental, parts))


def _priced_like_a_rental(offer: Offer) -> Offer:
    """Return the offer at the price of the cheapest instance type that has at least its hardware."""
    sufficient = [
        o
        for o in bundled_catalog().offers()
        if o.market == "on_demand"
        and o.vcpus >= offer.vcpus
        and o.memory_gib >= _MEMORY_TOLERANCE * offer.memory_gib
        and o.accelerators_per_node >= offer.accelerators_per_node
        and (not offer.accelerators_per_node or o.accelerator == offer.accelerator)
    ]
    if not sufficient:
        gpus = f"{offer.accelerators_per_node} x {offer.accelerator}" if offer.accelerators_per_node else ""
        rule = "matches no instance type in the price list, so its price is unknown"
        raise InvalidInput(Problem("machines: here", rule, gpus, "give its cost per hour: {here: 0.40}"))

    like = min(sufficient, key=lambda o: (o.usd_per_hour, o.node_type))
    source = f"this machine, priced like {name_of(like)}: {like.source}"
    return offer.model_copy(
        update={"usd_per_hour": like.usd_per_hour, "is_priced_by_analogy": True, "date": like.date, "source": source}
    )
