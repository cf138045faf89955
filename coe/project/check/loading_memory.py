"""The warning for GPU nodes whose main memory may not hold the weights that pass through it at startup."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost.capacity import GPU_PROCESS_GIB
from coe.cost.node_room import usable_gib
from coe.types import Member, Placement, Plan, Profiles
from coe.types.notes import Note


def loading_notes(plan: Plan, profiles: Profiles) -> Iterator[Note]:
    """Yield a warning for each instance type whose replicas cannot all load at once.

    The planner does not exclude such a node, because a factory may build its module on the GPU, and external data is
    mapped from its file.
    """
    for nodes in plan.nodes:
        offer = plan.offer(nodes.node_type)
        if not offer.accelerators_per_node or offer.market == "simulated":
            continue

        total_gib = 0.0
        models: set[str] = set()
        for placement in plan.placements:
            if placement.node_type == nodes.node_type:
                weights_gib = _weights_on_host_gib(plan, placement, profiles)
                models.update(weights_gib)
                total_gib += placement.replicas * sum(weights_gib.values(), placement.memory_gib or GPU_PROCESS_GIB)

        if models and total_gib > nodes.count * usable_gib(offer):
            yield Note(
                "loading_memory",
                f"Loading {', '.join(sorted(models))} may take {total_gib / nodes.count:.1f} GiB of main memory on "
                f"each {nodes.node_type}, which has {usable_gib(offer):.1f} GiB for replicas. Choose `machines` with "
                "more memory, or use a module that is saved whole, which loads directly onto the GPU.",
            )


def _weights_on_host_gib(plan: Plan, placement: Placement, profiles: Profiles) -> dict[str, float]:
    if placement.on_vcpus:
        return {}

    accelerator = plan.device(placement).accelerator
    found = (profiles.find(name, accelerator) for name in placement.members if _loads_on_host(plan.pool.member(name)))
    return {profile.member: profile.memory_gib for profile in found if profile is not None}


def _loads_on_host(member: Member) -> bool:
    is_factory = member.traits.loads_torch_module and bool(member.model)
    return is_factory or member.traits.loads_onnx_graph
