"""The node types of a running cluster, as offers that the planner can use.

Nodes that declare the same GPUs and CPUs of the same instance type form one node type. It has the instance type's name
if it has its whole price, and otherwise a name such as ``g2-standard-24-1gpu`` or ``m5.xlarge-2cpu``.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence

from coe.cost.pods import machine_share, machine_size, pod_offer
from coe.serving.cluster.nodes import Matching, Node, declared_size, possible_offers
from coe.types import Offer


def declared_offers(nodes: Sequence[Node], machines: Sequence[Offer], *, can_grow: bool = False) -> list[Offer]:
    """Return the node types of a cluster, without the nodes whose instance type is unknown or ambiguous.

    Args:
        nodes: The live nodes.
        machines: The instance types that they may run on.
        can_grow: Whether an autoscaler adds workers. If not, the number of a type's nodes is its quota. If so, an
            instance type without a worker counts as a whole machine, because Ray does not publish its node groups.
    """
    by_machine: dict[Offer, list[Node]] = {machine: [] for machine in machines if can_grow}
    for node in nodes:
        candidates = possible_offers(node, machines)
        if len(candidates) == 1:
            by_machine.setdefault(candidates[0], []).append(node)

    return [offer for machine, hosted in by_machine.items() for offer in _offers_on(machine, hosted, can_grow)]


def declared_offer(matching: Matching, node: Node, machine: Offer) -> Offer:
    """Return the node type of one node, given the offer that it matches."""
    if machine.pod is not None:
        return machine

    neighbors = [other for other in matching.all_nodes if other == node or matching.offer_of(other) == machine]
    offer = possible_offers(node, declared_offers(neighbors, [machine]))[0]
    return offer if offer.machine_share < 1 else machine


def _offers_on(machine: Offer, nodes: Sequence[Node], can_grow: bool) -> Iterator[Offer]:
    """Yield the node types on one instance type, from the largest to the smallest."""
    by_size: dict[tuple[int, int], list[Node]] = {}
    for node in nodes:
        by_size.setdefault(declared_size(node, machine), []).append(node)

    worker_sizes = {declared_size(node, machine) for node in nodes if not node.is_head} or {machine_size(machine)}
    growing_sizes = worker_sizes if can_grow else set()
    is_shared = any(machine_share(machine, *size) < 1 for size in by_size)

    names: list[str] = []
    for size in sorted({*by_size, *growing_sizes}, reverse=True):
        gpus, cpus = size

        # A head without CPUs may be on the machine of another pod, so it pays only for its router's vCPU.
        share = machine_share(machine, gpus, max(cpus, 1) if is_shared else cpus)
        names.append(_name(machine, gpus, cpus, share, names))

        offer = machine
        if size != machine_size(machine):
            memory_gib = min(node.memory_gib for node in by_size[size])
            offer = pod_offer(machine, names[-1], gpus, cpus, memory_gib, share)
        yield offer if size in growing_sizes else offer.model_copy(update={"quota": len(by_size[size])})


def _name(machine: Offer, gpus: int, cpus: int, share: float, taken: Sequence[str]) -> str:
    name = machine.node_type
    if share < 1:
        name += f"-{gpus}gpu" if gpus else f"-{cpus}cpu"
    return f"{name}-{cpus}cpu" if name in taken else name


def machine_in_label(label: str, machines: Collection[str]) -> str:
    """Return the instance type in a node's label. Generated cluster files label a pod with its node type."""
    machine = re.sub(r"(-\d+gpu)?(-\d+cpu)?$", "", label)
    return machine if machine in machines and label not in machines else label


def offers_by_label(nodes: Sequence[Node], machines: Sequence[Offer], *, can_grow: bool = False) -> list[Offer]:
    """Like `declared_offers`, with one node type per instance type, for replicas that select nodes only by our label.

    Nodes of several sizes on one instance type count as whole machines.
    """
    declared = declared_offers(nodes, machines, can_grow=can_grow)

    offers = []
    for machine in machines:
        sizes = [offer for offer in declared if offer.machine_type == machine.node_type]
        if len(sizes) == 1 and not sizes[0].for_routers:
            offers.append(sizes[0].model_copy(update={"node_type": machine.node_type}))
        elif sizes:
            quota = machine.quota if can_grow else sum(offer.quota or 0 for offer in sizes)
            offers.append(machine.model_copy(update={"quota": quota}))
    return offers
