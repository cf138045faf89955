"""Seeded projects in which a search is most likely to miss the cheapest fleet.

They have dozens of replicas, and an SLO of a few times one call. Batch sizes, the target utilization and the routers
then all bind at once.
"""

from __future__ import annotations

import argparse
import csv
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

import coe
from coe.placement.request import single_model_cascade
from coe.types import BatchTiming, Cascade, Profile, Profiles, Tier
from tests.support import factories
from tests.support.planning.small_projects import CPU_TYPES, GPU_SPEEDS, GPU_TYPES, SmallProject, benchmark_project

FIRST_HARD_SEED = 30_000
KINDS = ("CPU fleet", "tight SLO", "four tiers", "estimated times", "measured profiles")

_CORE = "core"
_PROTEUS_DEVICES = {"onnxruntime_cpu": _CORE, "onnxruntime_gpu_pascal": "T4", "onnxruntime_gpu_ampere": "A10G"}
"""The devices that stand in for those of the Proteus paper."""

Timings = Mapping[str, Mapping[int, float]]
"""One model's seconds, by device and batch size."""


def add_profiles_argument(parser: argparse.ArgumentParser) -> None:
    """Add the option that names the measured profiles."""
    text = "profiling/aggregate_profiled.csv of UMass-LIDS/Proteus; without it, its seeds draw CPU fleets"
    parser.add_argument("--profiles", type=Path, help=text)


def kind_of(seed: int, profiles: Path | None = None) -> str:
    """Return the kind of project that a seed draws. From `FIRST_HARD_SEED` on, seeds take turns among `KINDS`."""
    if seed < FIRST_HARD_SEED:
        return "small"

    kind = KINDS[seed % len(KINDS)]
    return "CPU fleet" if kind == "measured profiles" and profiles is None else kind


def draw_project(seed: int, profiles: Path | None = None) -> SmallProject:
    """Return the project of any seed."""
    rng = np.random.default_rng([seed, 6])
    match kind_of(seed, profiles):
        case "small":
            return benchmark_project(seed)
        case "CPU fleet":
            return _on_cpus(_draw_cpu_timings(rng), rng)
        case "tight SLO":
            return _on_gpus(["small"], rng)
        case "four tiers":
            return _on_gpus(["small", "other", "middle"], rng)
        case "estimated times":
            return _on_gpus(["small"], rng, error_factor=2.0)
        case _:
            models = [timings for timings in read_proteus(profiles).values() if timings[_CORE][1] > 0.02]
            return _on_cpus(models[rng.integers(len(models))], rng)


def read_proteus(path: Path) -> dict[str, Timings]:
    """Return the median times of the models that were measured on a CPU."""
    models = defaultdict(lambda: defaultdict(dict))
    with path.open() as file:
        for row in csv.DictReader(file):
            device = _PROTEUS_DEVICES[row["Accel"]]
            models[row["Model"]][device][int(row["batchsize"])] = float(row["50th_pct"]) / 1000
    return {name: dict(timings) for name, timings in models.items() if 1 in timings.get(_CORE, ())}


def timed_project(
    timings: Mapping[str, Timings],
    machines: Sequence[str],
    rate_per_s: float,
    latency_s: float,
    threshold: float = 0.7,
    error_factor: float | None = None,
) -> SmallProject:
    """Return a project with a tier for each model. The last one, `large`, may also run alone.

    Args:
        timings: The timings of each model. The device `core` stands for the vCPUs of every instance type.
        machines: The instance types.
        rate_per_s: The load.
        latency_s: The SLO.
        threshold: The confidence at which a tier answers.
        error_factor: The error of the GPU times, if they are estimates.
    """
    cpus = [offer.cpu_side.accelerator for offer in coe.machines([*CPU_TYPES, *GPU_TYPES]).offers]

    profiles = []
    for member, by_device in timings.items():
        for device, seconds in by_device.items():
            if device == _CORE:
                profiles += [_profile(member, cpu, seconds, None) for cpu in cpus]
            else:
                profiles.append(_profile(member, device, seconds, error_factor))

    large = single_model_cascade("large")
    gated = [Tier(members=(member,), rule="score", threshold=threshold) for member in timings if member != "large"]
    return SmallProject(
        cascade=Cascade(tiers=(*gated, *large.tiers)),
        profiles=Profiles(profiles=tuple(profiles)),
        prices=coe.machines(list(machines)),
        workload=factories.workload(rate_per_s=rate_per_s, latency_s=latency_s, max_accuracy_loss=0.001),
        alternatives=(large,) if gated else (),
    )


def _profile(member: str, device: str, seconds: Mapping[int, float], error_factor: float | None) -> Profile:
    tail = error_factor or 1.2
    timings = (BatchTiming(batch_size=n, latency_p50_s=s, latency_p99_s=tail * s) for n, s in sorted(seconds.items()))
    profile = factories.profile(member, device, 1.0, memory_gib=0.2, hop_p99_s=0.003, error_factor=error_factor)
    return profile.model_copy(update={"timings": tuple(timings)})


def _on_cpus(large: Timings, rng: np.random.Generator) -> SmallProject:
    """Return a project whose large model alone keeps 20 to 120 cores busy. Half of them also list a GPU."""
    call_s = large[_CORE][1]
    small_s = call_s * _log_uniform(0.002, 0.1, rng)
    small = {_CORE: {1: small_s, 16: small_s * rng.uniform(4, 15)}}

    machines = [rng.choice(CPU_TYPES[1:]), *rng.choice(GPU_TYPES, rng.integers(2))]
    rate_per_s = _log_uniform(20, 120, rng) / call_s
    latency_s = 0.01 + call_s * _log_uniform(1.3, 4, rng)
    return timed_project({"small": small, "large": large}, machines, rate_per_s, latency_s, rng.uniform(0.6, 0.85))


def _on_gpus(smaller: Sequence[str], rng: np.random.Generator, error_factor: float | None = None) -> SmallProject:
    """Return a project whose large model alone keeps 4 to 30 T4s busy."""
    item_s = _log_uniform(0.003, 0.03, rng)
    launch_s = _log_uniform(0.008, 0.03, rng)
    sizes = sorted(_log_uniform(0.02, 0.3, rng) for _ in smaller)
    timings = {
        member: _gpu_timings(launch_s * np.sqrt(size), item_s * size, core_s=30 * item_s * size)
        for member, size in zip([*smaller, "large"], [*sizes, 1.0], strict=True)
    }

    machines = [*rng.choice(GPU_TYPES, rng.integers(1, 3), replace=False), *rng.choice(CPU_TYPES, rng.integers(2))]
    rate_per_s = _log_uniform(4, 30, rng) / item_s
    path_s = (error_factor or 1.0) * sum(by_device["T4"][1] for by_device in timings.values())
    latency_s = 0.01 + path_s * _log_uniform(1.3, 4, rng)
    return timed_project(timings, machines, rate_per_s, latency_s, rng.uniform(0.6, 0.85), error_factor)


def _draw_cpu_timings(rng: np.random.Generator) -> Timings:
    """Return the timings of a model that gains little from batches, and little from a GPU."""
    core_s = _log_uniform(0.03, 0.4, rng)
    largest = int(rng.choice([8, 32]))
    on_gpus = _gpu_timings(core_s * rng.uniform(0.2, 0.6), core_s * rng.uniform(0.1, 0.4), core_s)
    return {**on_gpus, _CORE: {1: core_s, largest: largest * core_s * rng.uniform(0.6, 1.0)}}


def _gpu_timings(launch_s: float, t4_item_s: float, core_s: float) -> Timings:
    """Return timings that are flat while kernel launches limit them, and then linear."""
    on_gpus = {
        gpu: {size: max(launch_s, 0.001 + size * t4_item_s / speed) for size in (1, 4, 16, 64)}
        for gpu, speed in GPU_SPEEDS.items()
    }
    return {**on_gpus, _CORE: {1: core_s, 8: 7 * core_s}}


def _log_uniform(low: float, high: float, rng: np.random.Generator) -> float:
    return float(np.exp(rng.uniform(np.log(low), np.log(high))))
