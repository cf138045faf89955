"""The notes in `coe check` on a plan's GPUs: fitness, changed decisions, unmeasured rates, and float16's saving."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import numpy as np

from coe.cascade.evaluate import route
from coe.cost.capacity import REPLICA_CALL_S
from coe.cost.estimate import COUNTED_ERROR, SCALED_ERROR, CoreTimes, extended_to, gpu_of
from coe.cost.gpu_rates import RATES
from coe.cost.money import dollars, monthly
from coe.errors import Command, Infeasible, InvalidInput
from coe.members.base import BatchReply
from coe.members.devices.fitness import GpuFitness
from coe.members.profiling.estimate import profiles_on
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.project.check import cheaper_options
from coe.serving.cluster.gpu_packages import build_warnings
from coe.types import Member, Plan, Pool, Profiles
from coe.types.notes import Note
from coe.types.provenance import timing_estimates
from coe.types.tables import PredictionTable

MIN_SAVING = 0.05
"""The smallest saving that is worth a note, as a fraction of the bill."""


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


def changed_decisions(plan: Plan, certified: PredictionTable, reruns: Mapping[str, BatchReply], gpu: str) -> Note:
    """Describe how the cascade's decisions on a GPU type differ from those that were certified.

    Args:
        plan: The plan whose cascade decides.
        certified: The predictions that the certificate is based on.
        reruns: Some models' outputs for the same rows on the GPU, by model name.
        gpu: The GPU type.
    """
    before = route(plan.cascade, certified)
    after = route(plan.cascade, _with_reruns(certified, reruns))
    changed_answers = np.sum(before.answer != after.answer)
    changed_tiers = np.sum(before.tier != after.tier)

    setting = f"With {', '.join(reruns)} on {gpu}"
    if not changed_answers and not changed_tiers:
        return Note(
            "gpu_same_decisions",
            f"{setting}, all {len(certified):,} certification rows get the same decision as in the certificate.",
        )

    accuracy_before = certified.mean(before.answer == certified.labels)
    accuracy_after = certified.mean(after.answer == certified.labels)
    return Note(
        "gpu_changes_decisions",
        f"{setting}, {changed_answers:,} of {len(certified):,} certification rows get a different answer and "
        f"{changed_tiers:,} end in a different tier: accuracy {accuracy_after:.2%} instead of {accuracy_before:.2%}. "
        "The certificate does not cover this change.",
    )


def _with_reruns(table: PredictionTable, reruns: Mapping[str, BatchReply]) -> PredictionTable:
    """Return a copy of the table in which the reruns replace those models' predictions."""
    answers = table.answers.copy()
    probs = None if table.probs is None else table.probs.copy()
    for member, reply in reruns.items():
        column = table.members.index(member)
        answers[:, column] = np.asarray(reply.answers)
        if probs is not None:
            probs[:, column] = reply.probs
    return replace(table, answers=answers, probs=probs)


def unmeasured_gpus(plan: Plan, times: Mapping[str, CoreTimes]) -> Iterator[Note]:
    """Yield a warning for each of the plan's GPU types and precisions whose estimates rest on a datasheet alone."""
    estimates = timing_estimates(plan.profile_origins)

    unmeasured = set()
    for placement in plan.placements:
        gpu = gpu_of(plan.device(placement)) if placement.deployment in estimates and not placement.api else None
        if gpu is not None:
            precisions = {times[member].precision for member in placement.members if member in times}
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


def float16_notes(
    plan: Plan, times: Mapping[str, CoreTimes], request: PlanRequest, *, is_explicit: bool = False
) -> Iterator[Note]:
    """Yield the estimated saving if the plan's networks on GPUs ran in float16, or the reference model alone did.

    With `is_explicit`, `coe.yaml` has a `cascade`, in which a new variant must be named to be used.
    """
    candidates = _float16_candidates(plan, times, request.pool)
    if not candidates:
        return

    other_profiles = [profile for profile in request.profiles.profiles if profile.member not in candidates]

    def usd_per_month(request: PlanRequest, precision: str) -> float:
        candidate_times = [times[name].model_copy(update={"precision": precision}) for name in candidates]
        estimates = profiles_on(candidate_times, request.prices).profiles

        # As in the project's own profiles, all models accept the largest batch that one of them gains from.
        mixed = (*other_profiles, *(profile.model_copy(update={"call_s": REPLICA_CALL_S}) for profile in estimates))
        largest = max(profile.timings[-1].batch_size for profile in mixed)
        profiles = Profiles(profiles=tuple(extended_to(profile, largest) for profile in mixed))
        return monthly(schedule(replace(request.for_price_only(), profiles=profiles))).usd

    # Estimate both precisions in the same way. Their ratio then applies to the plan, whose timings may be measured.
    same_cascade = request.for_cascades(plan.cascade.unmonitored)
    try:
        estimated_usd = usd_per_month(same_cascade, "float32")
        float32_usd = monthly(plan).usd
        scale = float32_usd / estimated_usd if estimated_usd else 0.0
        float16_usd = scale * usd_per_month(same_cascade, "float16")
    except Infeasible, InvalidInput:
        return

    # The reference model gains from float16 too, and may then beat the cascade.
    reference = plan.workload.reference
    alone_usd = math.inf
    if reference in candidates and plan.cascade.members != (reference,):
        with suppress(Infeasible, InvalidInput):
            alone_usd = scale * usd_per_month(request.for_single_models(reference), "float16")

    if alone_usd <= (1 - cheaper_options.MIN_SAVING) * float32_usd:
        yield _alone_in_float16(reference, alone_usd, float32_usd)
    if float16_usd >= (1 - MIN_SAVING) * float32_usd:
        return

    rival = ""
    if alone_usd <= float16_usd:
        rival = f" But {reference} alone in float16 would cost only {dollars(alone_usd)} a month."

    variants = ", ".join(f"{name}.float16" for name in candidates)
    selection = f", and name {variants} in `cascade`" if is_explicit else ""
    yield Note(
        "float16",
        f"In float16 this cascade would cost about {1 - float16_usd / float32_usd:.0%} less "
        f"(a further {dollars(float32_usd - float16_usd)} a month; estimated, not certified). "
        f"To certify it, add `precision: [float32, float16]` to {', '.join(candidates)}{selection}.{rival}",
        saved_usd=float32_usd - float16_usd,
    )


def _alone_in_float16(reference: str, usd: float, planned_usd: float) -> Note:
    return Note(
        "cheaper_option",
        f"{reference} alone in float16 would cost about {dollars(usd)} (estimated, and not yet certified). To certify "
        f"it, add `precision: [float32, float16]` to {reference}, and write `cascade: [{reference}.float16]`.",
        saved_usd=planned_usd - usd,
    )


def _float16_candidates(plan: Plan, times: Mapping[str, CoreTimes], pool: Pool) -> list[str]:
    """Return the networks that run on GPUs in float32 by default, and whose time in float16 can be estimated."""
    on_gpus = dict.fromkeys(
        member
        for placement in plan.placements
        for member in placement.members
        if not placement.api and gpu_of(plan.device(placement))
    )
    return [
        name
        for name in on_gpus
        if pool.member(name).traits.has_precision
        and pool.member(name).precision is None
        and times[name].work is not None
        and times[name].precision == "float32"
        and not _is_exported_graph(pool.member(name), times[name])
    ]


def _is_exported_graph(member: Member, times: CoreTimes) -> bool:
    """Return whether a transformer was saved as an ONNX graph, whose precision is fixed."""
    return member.traits.loads_hub_model and times.engine != "torch" and "engine" not in member.options
