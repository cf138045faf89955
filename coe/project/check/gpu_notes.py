"""The notes in `coe check` on a plan's GPUs: fitness, missing builds, and the basis of the estimates."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

from coe.cost.estimate import COUNTED_ERROR, SCALED_ERROR, CoreTimes, gpu_of
from coe.cost.gpu_rates import RATES
from coe.errors import Command
from coe.members.devices.fitness import GpuFitness
from coe.serving.cluster.gpu_packages import build_warnings
from coe.types import Plan, Profiles
from coe.types.notes import Note
from coe.types.provenance import timing_estimates


def fitness_notes(plan: Plan, model: str, fitness: GpuFitness, profiles: Profiles) -> Iterator[Note]:
    """Yield the warning that follows from a model's fitness test, unless it was measured on its GPUs."""
    devices = (plan.device(placement) for placement in plan.placements if model in placement.members)
    on_gpus = [profiles.find(model, device.accelerator) for device in devices if device.accelerators_per_node]
    if on_gpus and all(profile is not None and profile.origin == "measured" for profile in on_gpus):
        return

    if fitness.verdict == "fails" and on_gpus:
        yield Note(
            "gpu_unfit",
            f"{model} is on a GPU because of `placement` or `timings`, but {fitness.reason}. Expect it to fail there, "
            f"or to be as slow as on a CPU. Remove that entry, or {fitness.remedy}.",
        )
    elif fitness.verdict == "fails":
        yield Note("gpu_unfit", f"{model} gets no GPU, because {fitness.reason}. To use one, {fitness.remedy}.")
    elif fitness.verdict == "not checked" and on_gpus:
        yield Note(
            "gpu_not_checked",
            f"Nothing shows yet that {model} runs on a GPU as planned: {fitness.reason}. To try it on your cluster, "
            f"run: {Command('plan', '--measure', 'auto')}",
        )
    elif fitness.verdict == "runs" and fitness.reason:
        yield Note(
            "tensor_left_on_cpu",
            f"{model} may be slower on a GPU than estimated: {fitness.reason}, so replicas copy it in every call. To "
            f"avoid that, {fitness.remedy}. (Ignore this if your code chooses the GPU when it is imported.)",
        )


def build_notes(plan: Plan, folder: Path, profiles: Profiles) -> Iterator[Note]:
    """Yield a warning for each GPU that the published builds cannot use, unless its models were measured on it."""
    placed = [(name, plan.device(placement).accelerator) for placement in plan.placements for name in placement.members]
    for gpu, warning in build_warnings(plan, folder):
        on_gpu = [profiles.find(name, gpu) for name, accelerator in placed if accelerator == gpu]
        if not on_gpu or any(profile is None or profile.origin != "measured" for profile in on_gpu):
            yield Note("gpu_build_missing", f"Replicas will fail unless the nodes have your own build: {warning}")


def unmeasured_gpus(plan: Plan, times: Mapping[str, CoreTimes]) -> Iterator[Note]:
    """Yield a warning for each of the plan's GPU types and precisions whose estimates rest on a datasheet alone."""
    estimates = timing_estimates(plan.profile_origins)

    unmeasured = set()
    for placement in plan.placements:
        gpu = gpu_of(plan.device(placement)) if placement.deployment in estimates and not placement.api else None
        if gpu is not None:
            precisions = {times[member].variant_on(gpu).precision for member in placement.members if member in times}
            unmeasured |= {(gpu.name, precision) for precision in precisions if not RATES.is_measured(gpu, precision)}

    for name, precision in sorted(unmeasured):
        yield Note(
            "gpu_unmeasured",
            f"coe has no published measurement of the {name} in {precision}, so its speed is estimated from its "
            f"datasheet alone. To time the models on it, run: {Command('plan', '--measure', 'auto')}",
        )


def uncounted_operators(plan: Plan, times: Mapping[str, CoreTimes]) -> Iterator[Note]:
    """Yield a warning for each model whose estimate on a planned GPU includes operators that could not be counted."""
    estimates = timing_estimates(plan.profile_origins)
    on_gpus = (p for p in plan.placements if p.deployment in estimates and not p.api and gpu_of(plan.device(p)))

    for model in sorted({member for placement in on_gpus for member in placement.members} & times.keys()):
        work = times[model].work
        if work is not None and work.unknown_operators:
            yield Note(
                "operators_uncounted",
                f"{model} spends much of its time in {', '.join(work.unknown_operators)}, which coe cannot count. That "
                f"part is scaled from this CPU, so its GPU time may be off by a factor of {SCALED_ERROR:g} instead of "
                f"{COUNTED_ERROR:g}. To measure it, run: {Command('plan', '--measure', 'auto')}",
            )
