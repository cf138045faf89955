"""The hardware and the price of a Ray node that declares only a part of its machine, as a Kubernetes pod does.

A pod costs its share of the machine's GPUs, or of its vCPUs if the machine has no GPU. Only one resource counts, so the
shares of a machine's pods add up to at most one.

The planner, the autoscaler and the bill treat such a pod like any instance type.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from coe.cost.local_machine import is_part_of_here
from coe.cost.node_room import usable_gib
from coe.cost.price_list import bandwidth_gbit_per_s
from coe.types import Offer
from coe.types.hardware import Pod


def is_divisible(offer: Offer) -> bool:
    """Return whether pods can share an offer's machine. They cannot if `coe` itself has defined its nodes."""
    if offer.pod is not None:
        return True
    return not (offer.for_routers or offer.part_of or offer.market == "simulated" or is_part_of_here(offer))


def machine_size(offer: Offer) -> tuple[int, int]:
    """Return the GPUs and the vCPUs of an offer's whole machine."""
    if offer.pod is None:
        return offer.accelerators_per_node, offer.declared_cpus
    return offer.pod.machine_gpus, offer.pod.machine_vcpus


def machine_share(offer: Offer, gpus: int, cpus: int) -> float:
    """Return the share of an offer's machine that a node pays for. One that declares nothing pays for all of it."""
    machine_gpus, machine_vcpus = machine_size(offer)
    share = gpus / machine_gpus if machine_gpus else cpus / machine_vcpus
    return share if 0 < share < 1 and is_divisible(offer) else 1.0


def pod_offer(machine: Offer, name: str, gpus: int, cpus: int, memory_gib: float, share: float) -> Offer:
    """Return the offer of a pod.

    Args:
        machine: The instance type that it runs on.
        name: The name of its node type.
        gpus: The GPUs that it declares.
        cpus: The CPUs that it declares. With none, it still runs routers and GPU replicas, which reserve none.
        memory_gib: The memory that it declares; 0 for its share of the machine's.
        share: Its share of the machine's price and bandwidth.
    """
    machine_gpus, machine_vcpus = machine_size(machine)
    bandwidth = bandwidth_gbit_per_s(machine)
    charges = machine.own_charges_usd_per_hour
    pod = Pod(machine=machine.node_type, machine_gpus=machine_gpus, machine_vcpus=machine_vcpus, cpus=cpus, share=share)

    changes = {
        "node_type": name,
        "instance_type": machine.instance_type or machine.node_type,
        "pod": pod,
        "accelerators_per_node": gpus,
        "vcpus": float(cpus) or share * machine.vcpus,
        "memory_gib": round(min(memory_gib or share * machine.memory_gib, usable_gib(machine)), 2),
        "network_gbit_per_s": bandwidth and share * bandwidth,
        "usd_per_hour": share * machine.usd_per_hour,
        "own_charges_usd_per_hour": charges and share * charges,
        "quota": machine.quota and machine.quota * int(1 / share + 1e-9),
        "for_routers": not gpus and not cpus,
    }
    return machine.model_copy(update=changes)


def nodes_filled(sizes: Iterable[float]) -> int:
    """Return the number of planned nodes that running ones amount to, given their sizes relative to a planned one."""
    return math.ceil(round(sum(sizes), 6))


def describe_price(offer: Offer) -> str:
    """Return what a node pays for, such as ``50% of a g2-standard-24 ($1 per hour)``."""
    part = "" if offer.machine_share == 1 else f"{100 * offer.machine_share:.3g}% of a "
    return f"{part}{offer.machine_type} (${offer.usd_per_hour:.4g} per hour)"
