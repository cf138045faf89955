"""Warnings about the settings of planning, placement and autoscaling that have no effect on a plan."""

from __future__ import annotations

from collections.abc import Iterator

from coe.project.file import ProjectFile
from coe.types import Plan, Scaling
from coe.types.notes import Note, with_code

_POLICY_OF_KEY = {"confidence": "reach", "peak_window_s": "reach", "target_ongoing_requests": "ongoing"}


def unused_key_notes(file: ProjectFile, plan: Plan) -> Iterator[Note]:
    """Yield a warning for each such setting."""
    unused = [model for model in file.placement if model not in plan.cascade.members]
    if unused:
        yield Note("placement_unused", f"The placement of {', '.join(unused)} has no effect: not in this cascade.")

    yield from with_code("setting_unused", _unused_overflows(file, plan))
    yield from with_code("setting_unused", _unused_planning_keys(file, plan))
    if file.service.scaling is not None:
        yield from with_code("setting_unused", _unused_scaling_keys(file.service.scaling, plan))


def _unused_planning_keys(file: ProjectFile, plan: Plan) -> Iterator[str]:
    if file.traffic.model_fields_set:
        yield "`traffic` has no effect, because it describes the requests of an LLM gateway. Remove it."

    if file.cascade and file.most_tiers != ProjectFile.model_fields["most_tiers"].default:
        yield "`most_tiers` has no effect on the plan, because `cascade` lists the tiers. Remove one of them."

    on_nodes = {model for placement in plan.placements if placement.api is None for model in placement.members}
    for model in file.memory_gib:
        if model in plan.cascade.members and model not in on_nodes:
            yield f"`memory_gib.{model}` has no effect, because {model} does not run on the plan's nodes. Remove it."

    if file.service.machine_image is not None and not any(offer.provider for offer in plan.offers):
        yield "`service.machine_image` has no effect, because the plan rents no node from a cloud. Remove it."


def _unused_overflows(file: ProjectFile, plan: Plan) -> Iterator[str]:
    scaling = file.service.scaling
    if scaling is None:
        reason = "the fleet is fixed. Add `service: {scaling: true}`"
    elif scaling.policy != "reach":
        reason = "`policy: ongoing` keeps every deployment running. Write `policy: reach`"
    elif plan.month is None:
        reason = "the load is constant. Give `promise.load` a `mean` and a `peak`"
    else:
        reason = "the plan does not split the model between these entries. Set `replicas` in each"

    overflowing = {model for placement in plan.placements if placement.is_overflow for model in placement.members}
    for model in plan.cascade.members:
        if model not in overflowing and any(place.overflow for place in file.placement.get(model, ())):
            yield f"`placement.{model}.overflow` has no effect, because {reason}, or remove it."


def _unused_scaling_keys(scaling: Scaling, plan: Plan) -> Iterator[str]:
    changed = scaling.model_dump(exclude_unset=True, exclude_defaults=True)
    for key, policy in _POLICY_OF_KEY.items():
        if key in changed and scaling.policy != policy:
            yield f"`service.scaling.{key}` has no effect on the service. Set `policy: {policy}`, or remove it."

    if "gpu_node_start_s" in changed and not any(
        plan.offer(nodes.node_type).accelerators_per_node for nodes in plan.rentable_nodes
    ):
        yield "`service.scaling.gpu_node_start_s` has no effect, because the plan has no GPU nodes. Use `node_start_s`."

    if scaling.max_routers is not None and scaling.max_routers < plan.router.replicas:
        yield (
            f"`service.scaling.max_routers` has no effect below the {plan.router.replicas} routers that the plan "
            f"needs. Write `max_routers: {plan.router.replicas}`."
        )

    for key, name in scaling.named_models.items():
        if not any(model == name or model.startswith(f"{name}.") for model in plan.cascade.members):
            yield f"`service.scaling.{key}` has no effect, because {name} is not in this cascade."
