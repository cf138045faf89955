"""The GPUs that the scheduler was never offered, as reasons why a project has no plan."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost.machines import gpus_here, is_here
from coe.members.devices import local_hardware
from coe.project.file import ProjectFile
from coe.project.stages.pricing import Pricing
from coe.project.stages.timings import Timings
from coe.project.stages.unused_gpus import hidden_gpus, how_to_time


def missing_gpu_conflicts(file: ProjectFile, pricing: Pricing, timings: Timings) -> Iterator[str]:
    """Name the GPUs that `timings` expects in vain, and those of this machine that are hidden or have no timing."""
    members = pricing.gpu_capable_members()
    if not members:
        return

    for note in timings.node_profiles().ignored_entry_notes():
        if isinstance(note, str):  # the others are about spare timings
            yield note.rstrip(".")

    if not is_here(file.machines):
        return

    hidden = list(hidden_gpus())
    for gpu in hidden:
        yield f"the GPUs of this machine: CUDA_VISIBLE_DEVICES hides {gpu.gpus}"

    detected = gpus_here(file.machines[0], local_hardware.hardware())
    if not hidden and not local_hardware.listed_gpus() and not detected:
        yield "`machines: here` has only CPUs, because `nvidia-smi` lists no GPU"

    for group in detected:
        if group.accelerator not in pricing.hardware.gpus:
            remedy = how_to_time(members[-1].name, group.accelerator, is_here=True)
            yield f"no model has a timing on {group.accelerator}, so that GPU stays unused; {remedy}"
