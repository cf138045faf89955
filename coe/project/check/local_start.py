"""Whether this machine can start a plan's models, which decides whether `coe up --local` is good advice."""

from __future__ import annotations

from coe.members.devices import local_hardware
from coe.types import Plan, Profiles


def local_obstacle(plan: Plan, profiles: Profiles | None) -> str:
    """Return why one replica of each model cannot run here, if anything. Without profiles, memory is ignored."""
    here = local_hardware.hardware()
    gpu_gib = max((gpus.memory_gib for gpus in here.gpus), default=0.0)

    host_gib: dict[str, float] = {}
    for placement in (placement for placement in plan.placements if placement.api is None):
        device = plan.device(placement)
        for name in placement.members:
            profile = None if profiles is None else profiles.find(name, device.accelerator)
            memory_gib = 0.0 if profile is None else profile.memory_gib
            gpus = max(1.0, placement.share)

            if device.accelerators_per_node and here.accelerators:
                if gpus > here.accelerators or 0 < gpus * gpu_gib < memory_gib:
                    return f"{name} does not fit on this machine's GPUs"
            elif device.accelerators_per_node and plan.pool.member(name).traits.is_server:
                return f"{name} needs a GPU"
            else:
                host_gib[name] = memory_gib

    return "the models do not fit in this machine's memory" if sum(host_gib.values()) > here.memory_gib else ""
