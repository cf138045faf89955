"""Chooses the device and the precision of a network."""

from __future__ import annotations

from typing import Any, NamedTuple

import torch

from coe.cost.gpu_time import LEAST_CAPABILITY
from coe.members.devices import torch_device
from coe.members.devices.assignment import placed
from coe.members.engines.base import IN_ONNXRUNTIME
from coe.types import Member
from coe.types.variants import Variant


class Target(NamedTuple):
    """The device on which a network computes, `cuda` or `cpu`, with its precision and engine there."""

    device: str
    variant: Variant

    @property
    def module_device(self) -> str:
        """The device of the torch module. With ONNX Runtime, the session has the GPU instead."""
        return "cpu" if self.variant.engine in IN_ONNXRUNTIME else self.device

    @property
    def dtype(self) -> Any:
        """The precision as a type of torch."""
        return getattr(torch, self.variant.precision)


def target_of(member: Member, written: Variant) -> Target:
    """Return the target of a model that is made now, from the variant in its entry.

    Raises:
        Unavailable: It is placed on a GPU that torch cannot use. ONNX Runtime checks its own when it loads.
    """
    device = placed()
    if written.engine in IN_ONNXRUNTIME:
        return Target("cuda" if device is not None and device.gpu else "cpu", written)

    kind = torch_device.chosen_device(member.name, written.precision)
    if device is not None and device.compiles:
        written = written._replace(engine="compile")

    half = member.gpu_precision
    is_pinned = member.precision is not None or written.precision != "float32"
    if kind == "cpu" or half is None or is_pinned or torch_device.capability() < LEAST_CAPABILITY[half]:
        return Target(kind, written)
    return Target(kind, Variant(half, written.engine))
