"""The speed of the user's models as they run them, which the baseline is priced at.

On CPUs, coe serves a transformer in the fastest engine that gives the same outputs. Its owner runs it in torch, unless
the entry in `coe.yaml` names an engine. Such a model is therefore timed a second time, in torch.

On GPUs, its owner runs it in its own precision, and without CUDA graphs.
"""

from __future__ import annotations

import math

import numpy as np

from coe.cost.estimate import GIVEN_MACHINE, CoreTimes
from coe.project.stages.node_profiles import NodeProfiles
from coe.types import BatchTiming, Member, Profile, Profiles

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


def gpu_profiles_as_run(served: Profiles, as_run: Profiles, nodes: NodeProfiles) -> dict[tuple[str, str], Profile]:
    """Return the profiles on GPUs that price the baseline in place of the served ones, by model and GPU type.

    Args:
        served: The profiles of the models as coe serves them.
        as_run: Those of the same models as their owner runs them.
        nodes: The source of the served profiles.
    """
    replaced = {}
    for profile in served.profiles:
        times = nodes.cpu_times.get(profile.member)
        own = as_run.find(profile.member, profile.accelerator)
        if own is None or times is None or profile.accelerator not in nodes.hardware.real_gpus:
            continue

        key = (profile.member, profile.accelerator)
        if nodes.half_precision_of(profile) is not None:
            replaced[key] = own.model_copy(update={"precision": times.precision})
        elif profile.origin == "estimated" and times.as_run_today() != _without_half(times):
            replaced[key] = own.model_copy(update={"engine": times.engine})
    return replaced


def _without_half(times: CoreTimes) -> CoreTimes:
    return times.model_copy(update={"gpu_precision": None})
