"""Slices of a GPU under NVIDIA's Multi-Instance GPU (MIG), which have names such as ``A100-40GB-MIG-3g.20gb``."""

from __future__ import annotations

import re

from coe.cost import accelerators
from coe.cost.gpu_table import USUAL_MIG_SLICES

_PROFILE = re.compile(
    r"(?<![a-z0-9.])(?:(?P<compute>\d)c\.)?(?P<slices>\d)g\.\d+gb(?:[-+.](?:me|gfx)(?:\.all)?)?\b", re.IGNORECASE
)


def mig_profile(accelerator: str) -> str | None:
    """Return the MIG profile in an accelerator's name, such as ``3g.20gb``, or None for a whole GPU.

    As in NVIDIA's device plugin, ``1g.10gb+me`` becomes ``1g.10gb.me``, since labels cannot have a plus sign.
    """
    match = _PROFILE.search(accelerator)
    return None if match is None else match[0].lower().replace("+", ".")


def whole_gpu(accelerator: str) -> accelerators.Accelerator | None:
    """Return the GPU that a MIG instance is a part of; None for other accelerators and for unknown GPUs."""
    match = _PROFILE.search(accelerator)
    if match is None:
        return None

    name = re.sub("MIG", "", accelerator[: match.start()], flags=re.IGNORECASE)
    return accelerators.find(name.strip("-_ "))


def gpu_fraction(accelerator: str) -> float:
    """Return the fraction of a GPU's compute slices that an accelerator has; 1 for a whole GPU."""
    match = _PROFILE.search(accelerator)
    if match is None:
        return 1.0

    whole = whole_gpu(accelerator)
    return int(match["compute"] or match["slices"]) / (whole.mig_slices if whole else USUAL_MIG_SLICES)
