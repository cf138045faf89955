"""Warnings about serving a plan: the memory for loading its models, the size of their upload, and the HTTP path."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from coe.cost.capacity import GPU_PROCESS_GIB
from coe.cost.money import dollars, monthly
from coe.cost.node_room import usable_gib
from coe.errors import Infeasible
from coe.members.code import source_files
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.project.folder import ProjectFolder
from coe.project.stages.http_path import slower_path_cause
from coe.project.stages.stored_advice import stored_advice
from coe.serving.cluster.package import MAX_BYTES, USE_BUCKET
from coe.types import Member, Placement, Plan, Profiles
from coe.types.notes import Note

_MIN_SAVED_SHARE = 0.01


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


def upload_notes(project: ProjectFolder, plan: Plan) -> Iterator[Note]:
    """Yield a warning if the models' files in the project's folder exceed the limit of Ray's uploads."""
    if project.file.service.code is not None:
        return

    folder = project.folder.absolute()
    paths = {path.absolute() for name in plan.cascade.members for path in source_files(plan.pool.member(name), folder)}
    total_bytes = sum(path.stat().st_size for path in paths if path.is_relative_to(folder))

    if total_bytes > MAX_BYTES:
        yield Note(
            "upload_too_large",
            f"The models' files have {total_bytes / 2**20:,.0f} MiB, but Ray uploads at most {MAX_BYTES / 2**20:.0f} "
            f"MiB to a cluster. To deploy there, {USE_BUCKET}.",
        )


def http_path_notes(project: ProjectFolder, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield a warning if the plan would cost less on the direct HTTP path."""
    if plan.workload.http_path == "direct" or plan.workload.router_s_per_query is not None:
        return

    workload = request.workload.model_copy(update={"http_path": "direct"})
    direct = replace(request, workload=workload, is_price_only=True, has_reasons=False)

    def price_usd() -> float | None:
        try:
            return monthly(schedule(direct)).usd
        except Infeasible:
            return None

    direct_usd = stored_advice(project, "direct-path", float | None, direct, price_usd)
    if direct_usd is not None and direct_usd < (1 - _MIN_SAVED_SHARE) * monthly(plan).usd:
        yield Note(
            "slower_http_path",
            f"On their fastest HTTP path, routers would need less CPU time, and the plan would cost "
            f"{dollars(direct_usd)} a month. That path is off, because {slower_path_cause()}.",
        )
