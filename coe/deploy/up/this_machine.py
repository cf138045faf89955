"""Serving on this machine: its GPUs, the Ray nodes that `coe up` starts on it, and those that already run on it."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NoReturn

from coe.cost import accelerators, machines
from coe.cost.own_machines import GpuGroup
from coe.deploy.services.deployable import Deployable
from coe.deploy.services.shutdown import down
from coe.errors import Command, Unavailable
from coe.members.devices import local_hardware
from coe.members.devices.assignment import is_out_of_memory
from coe.project.folder import Notify
from coe.project.local_plan import RAY_UNITS, gpu_notes, gpus_needed, local_offers, on_this_machine
from coe.serving.cluster import local_cluster
from coe.serving.cluster.gpu_nodes import start_commands
from coe.serving.cluster.labels import node_cpus
from coe.serving.cluster.local_cluster import fleet_here
from coe.serving.cluster.nodes import FixedNodes, Node, replica_cpus
from coe.serving.model_loading import device_of, loaded_on
from coe.types import Fleet, Offer, Placement, Plan

ESTIMATED = "All models run on this machine; costs are estimates for the planned instance types."
TENANT_CPUS = 1 / 32
"""The CPUs that the models of a fleet's project reserve here, and likewise its router, so that all projects fit."""


def plan_for_new_nodes(source: Deployable, notify: Notify) -> Plan:
    """Return the plan that `coe up` serves on the nodes of `local_fleet`.

    Raises:
        Unavailable: With `machines: here`, if a model cannot use the GPU that it is planned for.
    """
    if not machines.is_here(source.file.machines):
        return _adapted_plan(source, local_hardware.hardware().gpus, notify, checks_gpus=True)

    for error in _gpu_errors(source, source.plan).values():
        raise error
    return source.plan


def local_fleet(source: Deployable) -> Fleet:
    """Return the nodes that `coe up` starts. They depend on the hardware alone, so a changed plan can use them too."""
    head, *others = offers = _node_offers(source)
    gpus = "".join(f"-{o.accelerators_per_node}x{o.accelerator}" for o in offers if o.accelerators_per_node)

    # The spare CPU lets a new replica start before the old one stops.
    fleet = fleet_here(head.model_copy(update={"vcpus": node_cpus(head) + 1}), *others)
    return fleet.model_copy(update={"name": fleet.name + gpus})


def stop_nodes_with_other_gpus(source: Deployable, fleet: Fleet, notify: Notify) -> None:
    """Stop the project's local cluster if it was started with other GPUs than those in the name of `local_fleet`."""
    state = local_cluster.current(source.cache.folder)
    if state is not None and state.name != fleet.name:
        notify("the running Ray nodes have other GPUs than the plan needs: restarting them")
        down(source.project)


def _node_offers(source: Deployable) -> list[Offer]:
    plan = source.plan
    gpus = local_hardware.hardware().gpus
    if not machines.is_here(source.file.machines):
        return local_offers(gpus, plan.nodes[0].date)

    offers = [plan.offer(node.node_type) for node in plan.nodes]
    if len(offers) == len(gpus) == 1:  # the node gets the GPUs even if this plan does not use them
        fields = {"accelerator": gpus[0].accelerator, "accelerators_per_node": gpus[0].count}
        return [offers[0].model_copy(update=fields)]
    return offers


def plan_for_running_nodes(
    source: Deployable, nodes: Sequence[Node], notify: Notify, *, checks_gpus: bool
) -> tuple[Plan, FixedNodes]:
    """Return the plan to serve on the Ray nodes that run on this machine, and the node for each of its offers.

    Args:
        source: The plan and its settings.
        nodes: The nodes on this machine. The first runs the router and the models without a GPU.
        notify: Receives notes for the user.
        checks_gpus: Whether to load the models first, and move those that cannot use a GPU to the CPU.

    Raises:
        Unavailable: If the nodes lack resources that `machines: here` was planned with, or mix GPU types.
    """
    with _all_gpus_visible(nodes):
        is_here = machines.is_here(source.file.machines)
        plan = source.plan.model_copy(update={"standbys": ()})
        installed = local_hardware.hardware().gpus
        if not is_here:
            plan = _adapted_plan(source, _gpus_in_ray(plan, installed, nodes), notify, checks_gpus=checks_gpus)
            plan = _within_free_cpus(plan, nodes[0])

        assigned = {}
        for node_type in dict.fromkeys(p.node_type for p in plan.placements):
            node = _node_for(plan, plan.offer(node_type), nodes, is_mixed=len(installed) > 1)
            if node is None:
                _refuse_gpu_nodes(source, plan.offer(node_type), nodes)
            assigned[node_type] = node

    needed_cpus = replica_cpus(plan, assigned)
    if round(needed_cpus, 4) > nodes[0].free_cpus and is_here:
        raise Unavailable(
            f"the plan for `machines: here` needs {needed_cpus:g} CPUs for its models, but only "
            f"{nodes[0].free_cpus:g} of the Ray node's {nodes[0].cpus} are not reserved by other applications. "
            f"Restart Ray with `--num-cpus {int(needed_cpus + nodes[0].reserved_cpus) + 1}`, or lower `promise.load`."
        )
    return plan, FixedNodes(plan, nodes[0], assigned)


def _adapted_plan(source: Deployable, gpus: Sequence[GpuGroup], notify: Notify, *, checks_gpus: bool) -> Plan:
    planned = source.plan
    plan = on_this_machine(planned, gpus)

    if checks_gpus and (errors := _gpu_errors(source, plan)):
        plan = on_this_machine(planned, gpus, cpu_only=errors)
        for error in errors.values():
            notify(str(error))

    notify(ESTIMATED)
    for note in gpu_notes(planned, plan):
        notify(note)
    return plan


def _gpu_errors(source: Deployable, plan: Plan) -> dict[str, Unavailable]:
    """Load the models that a plan puts on this machine's GPUs, and return the errors of those that cannot use them."""
    errors = {}
    for placement, member in ((p, member) for p in plan.placements for member in p.members):
        offer = plan.device(placement)
        if placement.api is not None or not offer.accelerators_per_node:
            continue
        try:
            loaded_on(device_of(offer, 1.0), plan.pool.member(member), plan.pool, source.folder).close()
        except Exception as error:
            if is_out_of_memory(error):  # the running version of the service may fill the GPU
                continue
            if not isinstance(error, Unavailable):
                raise
            errors[member] = error
    return errors


def _within_free_cpus(plan: Plan, node: Node) -> Plan:
    """Shrink the models' common reservation of one CPU to what other applications leave, or a fleet's will need."""
    cpus = node.free_cpus
    if plan.tenancy is not None:
        cpus = min(cpus, TENANT_CPUS)
        plan = plan.model_copy(update={"router": plan.router.model_copy(update={"vcpus": TENANT_CPUS})})
    if cpus >= 1:
        return plan

    on_cpus = [p for p in plan.placements if p.api is None and not plan.offer(p.node_type).accelerators_per_node]
    if on_cpus and cpus * RAY_UNITS < len(on_cpus):
        raise Unavailable(
            f"the Ray node on this machine has no free CPU for the models: it declares {node.cpus}, and other "
            f"applications reserve {node.reserved_cpus:g}. Restart Ray with `--num-cpus {int(node.reserved_cpus) + 2}`."
        )
    placements = [p.model_copy(update={"share": p.share * cpus}) if p in on_cpus else p for p in plan.placements]
    return plan.model_copy(update={"placements": tuple(placements)})


def _gpus_in_ray(plan: Plan, installed: Sequence[GpuGroup], nodes: Sequence[Node]) -> list[GpuGroup]:
    """Return this machine's GPUs as far as Ray can hand them out. Without a driver, Ray's label gives their type."""
    largest = max(nodes, key=lambda node: node.gpus)
    if not largest.gpus:
        return []
    if len(installed) == 1:
        return [GpuGroup(installed[0].accelerator, largest.gpus, installed[0].memory_gib)]
    if installed:
        return list(installed)

    planned = [offer for offer in plan.offers if offer.accelerators_per_node]
    for offer in planned:
        if not largest.accelerator or accelerators.is_called(offer.accelerator, largest.accelerator):
            return [GpuGroup(offer.accelerator, largest.gpus, offer.accelerator_memory_gib)]

    datasheet = accelerators.find(largest.accelerator)
    memory_gib = datasheet.memory_gib if datasheet else max((o.accelerator_memory_gib for o in planned), default=0.0)
    return [GpuGroup(datasheet.name if datasheet else largest.accelerator, largest.gpus, memory_gib)]


def _node_for(plan: Plan, offer: Offer, nodes: Sequence[Node], *, is_mixed: bool) -> Node | None:
    """Return the node that runs an offer's replicas, or None if no node has its GPUs."""
    needed = gpus_needed([p for p in plan.placements if p.node_type == offer.node_type and _uses_gpu(plan, p)])
    if not offer.accelerators_per_node or not needed:
        return nodes[0]

    candidates = [node for node in nodes if node.gpus >= min(needed, offer.accelerators_per_node)]
    if is_mixed:
        # The label that Ray detects names the machine's first GPU, whichever GPUs the node has.
        is_split = len({node.accelerator for node in nodes if node.gpus}) > 1
        deliberate = [node for node in candidates if is_split or node.node_type]
        candidates = [node for node in deliberate if accelerators.is_called(offer.accelerator, node.accelerator)]
    return max(candidates, key=lambda node: node.gpus, default=None)


def _uses_gpu(plan: Plan, placement: Placement) -> bool:
    return placement.api is None and plan.device(placement).accelerators_per_node > 0


def _refuse_gpu_nodes(source: Deployable, offer: Offer, nodes: Sequence[Node]) -> NoReturn:
    """Raise `Unavailable` with the commands that start Ray with this machine's GPUs."""
    device_ids = local_cluster.visible_device_ids()
    parts = [part for part in _node_offers(source) if part.accelerator in device_ids]
    commands = "".join(f"\n  {command}" for command in ["ray stop", *start_commands(parts, device_ids)])

    if len(device_ids) > 1:
        problem = f"this machine has several GPU types ({', '.join(device_ids)}), which need one Ray node each"
    else:
        problem = f"the plan needs this machine's {offer.accelerators_per_node} {offer.accelerator}"
    running = "; ".join(f"a node with {node.hardware}" for node in nodes)
    raise Unavailable(
        f"{problem}, but Ray has {running}. Use `{Command('up', '--local')}`, or restart Ray like this:{commands}"
    )


@contextmanager
def _all_gpus_visible(nodes: Sequence[Node]) -> Iterator[None]:
    """Lift the restriction to one GPU type that a builder inherits if it runs as a task on one of several nodes."""
    is_split = len({node.accelerator for node in nodes if node.gpus}) > 1
    visible = os.environ.pop("CUDA_VISIBLE_DEVICES", None) if is_split else None
    try:
        yield
    finally:
        if visible is not None:
            os.environ["CUDA_VISIBLE_DEVICES"] = visible
