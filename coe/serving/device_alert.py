"""Compares a replica's GPU with the planned one."""

from __future__ import annotations

from coe.cost import accelerators
from coe.members.devices.assignment import Device
from coe.serving.inventory import own_gpu_model
from coe.types import Placement


def device_alert(placement: Placement, planned: Device | None) -> str:
    """Return an alert if this process has another GPU model than planned. A logical GPU has no model."""
    if planned is None or not planned.gpu:
        return ""

    model = own_gpu_model()
    if not model or accelerators.is_same(model, planned.gpu):
        return ""

    return (
        f"A replica of {placement.deployment} started on the GPU {model} instead of the planned {planned.gpu}, so its "
        "price, speed and memory may differ from the plan. Correct the node's labels or `machines`, and deploy again."
    )
