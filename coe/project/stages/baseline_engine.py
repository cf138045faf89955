"""The speed of the user's models as they run them, which the baseline is priced at.

On CPUs, coe serves a transformer in the fastest engine that gives the same outputs. Its owner runs it in torch, unless
the entry in `coe.yaml` names an engine. Such a model is therefore timed a second time, in torch.
"""

from __future__ import annotations

import math

import numpy as np

from coe.cost.estimate import GIVEN_MACHINE, CoreTimes
from coe.types import BatchTiming, Member, Profile

ENGINE = "torch"


def is_accelerated(member: Member, times: CoreTimes) -> bool:
    """Return whether coe has chosen a faster engine than torch for a model whose times it has measured."""
    is_chosen_by_coe = member.traits.loads_hub_model and member.options.get("engine", "fastest") == "fastest"
    is_faster = not math.isclose(times.host_share + times.network_share, 1.0)
    return is_chosen_by_coe and is_faster and times.machine != GIVEN_MACHINE


def in_torch(member: Member) -> Member:
    """Return the model without coe's choice of engine, under a name of its own."""
    options = member.options | {"engine": ENGINE}
    return member.model_copy(update={"name": f"{member.name}/{ENGINE}", "options": options})


def profile_in_torch(profile: Profile, served: CoreTimes, torch: CoreTimes) -> Profile:
    """Return a CPU profile that is slower by the measured ratio of the two engines at each batch size.

    Args:
        profile: The model's profile in the engine that coe serves it in.
        served: Its times on this machine in that engine.
        torch: Its times on this machine in torch.
    """
    sizes = sorted(served.seconds.keys() & torch.seconds.keys())
    ratios = [torch.total_s(size) / served.total_s(size) for size in sizes]

    def slow_down(timing: BatchTiming) -> BatchTiming:
        ratio = float(np.interp(timing.batch_size, sizes, ratios))
        return timing.model_copy(
            update={"latency_p50_s": ratio * timing.latency_p50_s, "latency_p99_s": ratio * timing.latency_p99_s}
        )

    return profile.model_copy(update={"timings": tuple(map(slow_down, profile.timings)), "engine": ENGINE})
