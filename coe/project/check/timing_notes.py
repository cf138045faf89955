"""The notes on the timings and the GPUs that a plan rests on."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator

from coe.cost.applications import baseline_application, describe_scaling, planned_applications
from coe.cost.capacity import IN_FLIGHT_PER_REPLICA
from coe.cost.fees import HOSTED, deployment_placements
from coe.cost.machines import gpus_here, is_here
from coe.errors import Command
from coe.members.devices import local_hardware
from coe.members.profiling.timing_sample import SAMPLE_ROWS
from coe.placement.corrections import MEASURED_BY_SERVICE
from coe.placement.request import PlanRequest
from coe.project.check.gpu_notes import (
    build_notes,
    fitness_notes,
    uncounted_operators,
    unmeasured_gpus,
)
from coe.project.check.precision_notes import precision_notes
from coe.project.folder import ProjectFolder
from coe.project.offers import named_offers
from coe.project.stages.deployments import measurement_file
from coe.project.stages.pipeline import Stages
from coe.project.stages.pricing import PROFILES_FILE
from coe.project.stages.unused_gpus import UnusedGpus, hidden_gpus
from coe.types import Plan
from coe.types.base import significant
from coe.types.notes import Note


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
