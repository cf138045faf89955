"""The notes on the timings and the GPUs that a plan rests on."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from coe.cost.applications import baseline_application, describe_scaling, planned_applications
from coe.cost.capacity import IN_FLIGHT_PER_REPLICA
from coe.cost.estimate import COUNTED_ERROR, SCALED_ERROR, CoreTimes, gpu_of
from coe.cost.fees import HOSTED, deployment_placements
from coe.cost.gpu_rates import RATES
from coe.cost.machines import gpus_here, is_here
from coe.errors import Command
from coe.members.devices import local_hardware
from coe.members.devices.fitness import GpuFitness
from coe.members.profiling.timing_sample import SAMPLE_ROWS
from coe.placement.corrections import MEASURED_BY_SERVICE
from coe.placement.request import PlanRequest
from coe.project.check.precision_notes import precision_notes
from coe.project.folder import ProjectFolder
from coe.project.offers import named_offers
from coe.project.stages.deployments import measurement_file
from coe.project.stages.pipeline import Stages
from coe.project.stages.pricing import PROFILES_FILE
from coe.project.stages.unused_gpus import UnusedGpus, hidden_gpus
from coe.serving.cluster.gpu_packages import build_warnings
from coe.types import Plan, Profiles
from coe.types.base import significant
from coe.types.notes import Note
from coe.types.provenance import timing_estimates


def timing_notes(project: ProjectFolder, stages: Stages, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield the notes. Those about a model are limited to the plan's models and the reference model."""
    used_models = {*plan.cascade.members, plan.workload.reference}
    nodes = stages.plans.timings_for([plan.cascade, *request.cascades]).node_profiles()

    for server in stages.timings.servers():
        if server.member.name in used_models:
            yield from server.notes(stages.timings.profiles().profiles)

    yield from _deployment_notes(project, plan, request)
    yield from stages.pricing.deployments.notes(plan)
    yield from nodes.ignored_entry_notes()

    fitness = stages.timings.gpu_fitness()
    yield from _unused_gpu_notes(project, stages, plan, [name for name in fitness if fitness[name].verdict == "fails"])

    if nodes.hardware.real_gpus:
        for model in sorted(used_models & fitness.keys()):
            yield from fitness_notes(plan, model, fitness[model], request.profiles)
        yield from nodes.variant_notes(used_models)
        yield from unmeasured_gpus(plan, nodes.cpu_times)
        yield from uncounted_operators(plan, nodes.cpu_times)
        yield from build_notes(plan, project.folder, request.profiles)
        yield from precision_notes(plan, stages.timings)

    for profile in stages.timings.profiles().profiles:
        if profile.member in used_models and profile.accelerator == HOSTED and profile.row_length is None:
            yield Note(
                "timing_unrepresentative",
                f"{profile.member} was timed on the first {SAMPLE_ROWS} rows, whose lengths are not representative. "
                f"To time it again, delete {project.cache.path(PROFILES_FILE)} and run: {Command('check', '--yes')}",
            )


def _deployment_notes(project: ProjectFolder, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Advise on the replicas of each Ray Serve deployment, and say where its speed and its scaling come from."""
    for placement in deployment_placements(plan):
        name = placement.member
        replica = plan.api(str(placement.api)).servers
        profile = request.profiles.find(name, HOSTED)
        assert replica is not None
        assert profile is not None

        # Little's law: requests in flight = throughput x latency.
        timing = profile.timings[-1]
        ongoing = math.ceil(replica.rate_per_s * timing.latency_p99_s)
        needs = f"{name} needs {placement.servers} replica{'s' * (placement.servers != 1)} at the peak"
        if plan.cascade.shadow_of == name:
            needs += " in shadow mode"
        elif plan.baseline is not None and plan.baseline.member == name:
            needs += f" ({plan.baseline.servers} alone)"

        advice = ""
        if "batch" not in plan.pool.member(name).options:
            limit = IN_FLIGHT_PER_REPLICA * timing.batch_size
            advice = f" That suits `target_ongoing_requests={ongoing}` and `max_ongoing_requests={limit}`"
            advice += ", if `batch_wait_timeout_s` lets batches fill." if timing.batch_size > 1 else "."
        yield Note(
            "deployment_replicas",
            f"{needs}, each for {significant(replica.rate_per_s, 2)} queries/s.{advice} coe does not scale it, so the "
            "saving is real only once its own settings do.",
        )

        if profile.origin == "measured" and MEASURED_BY_SERVICE not in profile.source:
            path = project.cache.path(measurement_file(name))
            yield Note(
                "deployment_timing",
                f"A replica of {name} takes {significant(1000 * timing.latency_p50_s, 2)} ms for {timing.batch_size} "
                f"items, estimated from {profile.source}. Other clients make it look slower, and the saving larger. To "
                f"time it again, delete {path}.",
            )

    applications = filter(None, [*planned_applications(plan), baseline_application(plan)])
    for application in {application.model: application for application in applications}.values():
        yield Note("deployment_scaling", describe_scaling(application))


def _unused_gpu_notes(project: ProjectFolder, stages: Stages, plan: Plan, unfit: Collection[str]) -> Iterator[Note]:
    """Name each GPU that the plan leaves out, with the reason."""
    file = project.file
    hardware = stages.pricing.hardware
    unused = UnusedGpus(
        plan,
        stages.timings.profiles(),
        [member for member in stages.pricing.gpu_capable_members() if member.name not in unfit],
        is_here=is_here(file.machines),
        is_pinned=bool(file.placement),
    )
    if unused.is_here:
        detected = gpus_here(file.machines[0], local_hardware.hardware())
        yield from unused.without_offer([gpus for gpus in detected if gpus.accelerator not in hardware.gpus])
        yield from hidden_gpus()
    yield from unused.of_offers(named_offers(file, hardware.prices))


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
