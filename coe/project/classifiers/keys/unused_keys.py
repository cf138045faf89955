"""Warnings about the settings of `placement` and `service.scaling` that have no effect on a plan."""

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
    if file.service.scaling is not None:
        yield from with_code("setting_unused", _unused_scaling_keys(file.service.scaling, plan))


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

    for key, name in scaling.named_models.items():
        if not any(model == name or model.startswith(f"{name}.") for model in plan.cascade.members):
            yield f"`service.scaling.{key}` has no effect, because {name} is not in this cascade."
