"""The timings of a replica that several models share.

Such a replica runs each distinct preprocessing step once. On a GPU its models may overlap, but only a `FusedTiming` of
that very group says by how much. Without one, their times are added.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import fmean

import numpy as np

from coe.cost.capacity import decoding_threads, service_s
from coe.types import BatchTiming, Offer, Placement, Profile, Profiles
from coe.types.hardware import FusedTiming
from coe.types.plan_parts import SharedModel

_MIN_OWN_SHARE = 0.01
"""The part of a model's time that is never attributed to its steps, however noisy the timings are."""


def placement_profile(placement: Placement, accelerator: str, profiles: Profiles) -> Profile | None:
    """Return the profile of a placement's replicas, or None if one of its models has none on the accelerator."""
    return replica_profile(placement.members, accelerator, profiles)


def replica_profile(members: Sequence[str], accelerator: str, profiles: Profiles) -> Profile | None:
    """Return the profile of a replica with these models, under the name of the first; None if one has no profile."""
    alone = _profiles_of(members, accelerator, profiles)
    if len(alone) < len(members):
        return None
    if len(alone) == 1:
        return alone[0]

    largest = min(profile.timings[-1].batch_size for profile in alone)
    sizes = {timing.batch_size for profile in alone for timing in profile.timings if timing.batch_size <= largest}
    least_certain = max(alone, key=lambda profile: profile.latency_margin)
    fused = _fused_timing(alone)

    combined = {
        "member": members[0],
        "timings": tuple(_combined_timing(alone, size, fused) for size in sorted(sizes)),
        "memory_gib": sum(profile.memory_gib for profile in alone),
        "load_s": sum(profile.load_s for profile in alone),
        "hop_p99_s": max(profile.hop_p99_s for profile in alone),
        "call_s": sum(profile.call_s for profile in alone),  # each model's thread has to wake up
        "decodes_in_threads": all(profile.decodes_in_threads for profile in alone),
        "thread_speedups": _slowest_speedups(alone),
        "step_s": _distinct_steps_s(alone),
        "source": f"{least_certain.source}; summed over {len(alone)} models, with each preprocessing step once",
    }
    if fused is not None:
        combined |= {
            "origin": "measured",
            "error_factor": None,
            "noise_factor": fused.latency_margin,
            "source": f"{fused.source}; {len(alone)} models side by side",
        }
    return least_certain.model_copy(update=combined)


def fused_timing_of(alone: Sequence[Profile], together: Sequence[BatchTiming], source: str) -> FusedTiming:
    """Return the timing of a group from the times of its replica.

    Args:
        alone: The profile of each of its models.
        together: The replica's times, including the preprocessing.
        source: Where these were measured.
    """
    factors = {
        timing.batch_size: round(timing.latency_p50_s / _separate_s(alone, timing.batch_size), 4) for timing in together
    }
    return FusedTiming(codes=_codes(alone), factors=factors, source=source)


def with_fused_timing(profile: Profile, timing: FusedTiming) -> Profile:
    """Return a model's profile with the timing of one of its groups, in place of any earlier one."""
    others = (other for other in profile.fused if other.codes.keys() != timing.codes.keys())
    return profile.model_copy(update={"fused": (*others, timing)})


def compiled_models(members: Sequence[str], profiles: Profiles, device: Offer) -> tuple[str, ...]:
    """Return the models of a replica whose profiles on its device hold for `torch.compile`."""
    alone = _profiles_of(members, device.accelerator, profiles)
    return tuple(profile.member for profile in alone if profile.engine == "compile")


def shared_models(
    members: Sequence[str], profiles: Profiles, device: Offer, share: float, batch: float
) -> tuple[SharedModel, ...]:
    """Return each model's part of a shared replica's busy time. The rest is preprocessing.

    Args:
        members: The models in the replica.
        profiles: Their profiles.
        device: The hardware that runs the replica.
        share: The replica's share of one device.
        batch: The mean batch size.
    """
    alone = _profiles_of(members, device.accelerator, profiles)
    own_s = [_own_s(profile, batch) for profile in alone]

    preprocessing_s = batch * sum(_distinct_steps_s(alone).values())
    if device.accelerators_per_node:
        preprocessing_s /= min(batch, decoding_threads(device, share))

    total_s = preprocessing_s + sum(own_s)
    return tuple(
        SharedModel(member=member, busy_share=seconds / total_s) for member, seconds in zip(members, own_s, strict=True)
    )


def _profiles_of(members: Sequence[str], accelerator: str, profiles: Profiles) -> list[Profile]:
    return [profile for member in members if (profile := profiles.find(member, accelerator))]


def _codes(alone: Sequence[Profile]) -> dict[str, str]:
    return {profile.member: profile.code for profile in alone}


def _fused_timing(alone: Sequence[Profile]) -> FusedTiming | None:
    """Return the group's timing if every model still has it. One that was measured again alone has lost it."""
    timings = (timing for timing in alone[0].fused if timing.codes == _codes(alone))
    return next((timing for timing in timings if all(timing in profile.fused for profile in alone)), None)


def _separate_s(alone: Sequence[Profile], size: int) -> float:
    return sum(service_s(profile, size) for profile in alone)


def _distinct_steps_s(alone: Sequence[Profile]) -> dict[str, float]:
    """Return the seconds per item of each step, averaged over the models that timed it."""
    timed_s: dict[str, list[float]] = {}
    for profile in alone:
        for key, seconds in (profile.step_s or {}).items():
            timed_s.setdefault(key, []).append(seconds)
    return {key: fmean(seconds) for key, seconds in timed_s.items()}


def _own_s(profile: Profile, batch: float) -> float:
    """Return a model's time for a batch without its preprocessing steps."""
    total_s = service_s(profile, batch)
    steps_s = batch * sum((profile.step_s or {}).values())
    return max(_MIN_OWN_SHARE * total_s, total_s - steps_s)


def _combined_timing(alone: Sequence[Profile], size: int, fused: FusedTiming | None) -> BatchTiming:
    separate_s = _separate_s(alone, size)
    separate_p99_s = sum(service_s(profile, size, "p99") for profile in alone)
    in_turn_s = size * sum(_distinct_steps_s(alone).values()) + sum(_own_s(profile, size) for profile in alone)

    host_s = 0.0
    memory_gib = 0.0
    for profile in alone:
        timings = profile.timings
        sizes = [timing.batch_size for timing in timings]
        host_s += float(np.interp(size, sizes, [timing.host_s for timing in timings]))
        memory_gib += float(np.interp(size, sizes, [timing.memory_gib or profile.memory_gib for timing in timings]))

    # Beside a GPU, all the time that common steps save is the host's.
    host_s = max(0.0, host_s - (separate_s - in_turn_s)) if host_s else 0.0
    shared_s = in_turn_s if fused is None or size > max(fused.factors) else separate_s * _factor_at(fused, size)
    return BatchTiming(
        batch_size=size,
        latency_p50_s=shared_s,
        latency_p99_s=shared_s * max(1.0, separate_p99_s / separate_s),
        host_s=min(host_s, shared_s),
        memory_gib=memory_gib,
    )


def _factor_at(fused: FusedTiming, size: int) -> float:
    sizes = sorted(fused.factors)
    return float(np.interp(size, sizes, [fused.factors[each] for each in sizes]))


def _slowest_speedups(alone: Sequence[Profile]) -> dict[int, float] | None:
    """Return the lowest speedup of any model for each number of threads that all of them were timed with."""
    speedups = [profile.thread_speedups or {} for profile in alone]
    counts = set(speedups[0]).intersection(*speedups)
    return {count: min(by_count[count] for by_count in speedups) for count in sorted(counts)} or None
