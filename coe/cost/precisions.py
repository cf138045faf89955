"""The half precisions in which a plan's models run on their devices."""

from __future__ import annotations

from coe.cost.estimate import gpu_of
from coe.cost.gpu_time import supports
from coe.types import Member, Offer, Plan
from coe.types.variants import HalfPrecision, Variant


def half_precision_on(member: Member, device: Offer) -> HalfPrecision | None:
    """Return a model's `gpu_precision` if a device supports it. Otherwise the model runs in its own precision."""
    gpu = gpu_of(device)
    if member.gpu_precision is None or gpu is None:
        return None
    return member.gpu_precision if supports(gpu, Variant(member.gpu_precision)) else None


def models_by_half_precision(plan: Plan) -> dict[HalfPrecision, list[str]]:
    """Return the models of a plan's cascade that run in each half precision on some of its nodes."""
    models: dict[HalfPrecision, list[str]] = {}
    for name in plan.cascade.unmonitored.members:
        member = plan.pool.member(name)
        devices = (plan.device(p) for p in plan.placements if name in p.members and not p.api)
        if member.gpu_precision is not None and any(half_precision_on(member, device) for device in devices):
            models.setdefault(member.gpu_precision, []).append(name)
    return models
