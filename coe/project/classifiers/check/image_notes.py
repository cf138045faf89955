"""Notes on a project's image files: those that cannot be decoded, and what `preprocessing: fast` would save."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import asdict, replace
from statistics import fmean

from coe.cost.estimate import GIVEN_MACHINE
from coe.data.images import BadPicture, decode, decoded_pixels, decoding_bytes
from coe.errors import CoeError
from coe.members.code import fingerprint
from coe.members.images.steps import MIN_DECODED_SIDE
from coe.profiling.fast_preprocessing import ModeTimes, time_modes, with_fast_steps
from coe.project.cache import digest
from coe.project.classifiers.check.image_memory import memory_warnings
from coe.project.classifiers.stages.plans import Plans
from coe.report.money import dollars, monthly
from coe.scheduler.request import PlanRequest
from coe.scheduler.schedule import schedule
from coe.storage import files
from coe.types import Member, Plan, Profiles
from coe.types.base import significant
from coe.types.notes import Note

MIN_SAVED_SHARE = 0.2
"""Fast preprocessing is proposed if it saves this share of the preprocessing time."""
MIN_PIXELS = 10_000
"""It is not timed if all images are smaller than this, because they cost little in either mode."""


def image_notes(plans: Plans, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield the notes for a plan of these cascades."""
    file = plans.project.file
    pool = plans.students.pool
    if not pool.is_picture:
        if file.preprocessing == "fast" and not file.has_table_value("preprocessing"):
            remedy = "Add `resize` to the ONNX and torch models, or remove it." if pool.is_pixels else "Remove it."
            yield Note(
                "preprocessing_unused",
                f"`preprocessing: fast` has no effect, because the models receive no image files. {remedy}",
            )
        return

    is_fast = file.preprocessing == "fast"
    min_side = MIN_DECODED_SIDE if is_fast else None
    max_pixels, errors = _inspect_images(plans, min_side)
    if errors:
        name, reason = next(iter(errors.items()))
        yield Note(
            "undecodable_images",
            f"{len(errors):,} of the images cannot be decoded and get no answer, such as '{name}' ({reason}). "
            "Replace or remove them.",
        )

    memory_bytes = [decoding_bytes(content, min_side) for content in plans.students.data.x[:, 0]]
    yield from memory_warnings(plan, plans.timings.profiles(), memory_bytes, is_fast=is_fast)

    if "preprocessing" not in file.model_fields_set and max_pixels >= MIN_PIXELS:
        yield from _propose_fast_preprocessing(plans, plan, request)


def _inspect_images(plans: Plans, min_side: int | None) -> tuple[int, dict[str, str]]:
    """Return the pixels of the largest image, and the error of each image that cannot be decoded."""
    table = plans.predictions.table()
    unanswered = set(table.items[(table.answers < 0).all(axis=1)].tolist())
    data = plans.students.data

    max_pixels = 0
    errors = {}
    for name, content in zip(data.items.tolist(), data.x[:, 0], strict=True):
        try:
            max_pixels = max(max_pixels, decoded_pixels(content, min_side))
            if name in unanswered:
                decode(content, min_side)
        except BadPicture as error:
            errors[name] = str(error)
    return max_pixels, errors


def _propose_fast_preprocessing(plans: Plans, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    members = [plans.students.pool.member(name) for name in plan.cascade.members]
    modes = {
        member.name: _mode_times(plans, member)
        for member in members
        if member.traits.decodes_images and member.preprocessing == "standard"
    }
    if not modes:
        return

    standard_ms = 1000 * fmean(times.standard_s for times in modes.values())
    fast_ms = 1000 * fmean(times.fast_s for times in modes.values())
    if fast_ms >= (1 - MIN_SAVED_SHARE) * standard_ms:
        return

    advice = (
        f"Add `preprocessing: fast` to decode and resize an image in {significant(fast_ms, 2)} ms instead of "
        f"{significant(standard_ms, 2)} ms"
    )
    caveat = "A few answers may change, so the models are run and certified again."
    usd = monthly(plan).usd
    fast_usd = _monthly_usd(plans, plan, request, modes)

    if fast_usd is None:
        yield Note("fast_preprocessing", f"{advice}; the saving is unknown until the models are timed again. {caveat}")
    elif round(fast_usd) >= round(usd):
        yield Note("fast_preprocessing", f"{advice}; at this load, that frees no node. {caveat}")
    else:  # shown even if another tip would save more
        yield Note(
            "fast_preprocessing_saves",
            f"{advice}, for an estimated {dollars(fast_usd)} a month instead of {dollars(usd)}. {caveat} "
            "To keep them, write `preprocessing: standard`.",
        )


def _mode_times(plans: Plans, member: Member) -> ModeTimes:
    project = plans.project
    return project.cache.get(
        f"preprocessing/{digest(member.name)[:16]}.json",
        {"model": fingerprint(member, project.folder), "data": plans.students.data_fingerprint},
        compute=lambda: time_modes(member, plans.students.pool, project.folder, plans.students.data.x),
        read=lambda path: ModeTimes(**json.loads(files.read_text(path))),
        write=lambda path, times: files.write_text(path, json.dumps(asdict(times))),
    )


def _monthly_usd(plans: Plans, plan: Plan, request: PlanRequest, modes: Mapping[str, ModeTimes]) -> float | None:
    """Return the cost of the same cascade with fast preprocessing, or None if it cannot be estimated."""
    nodes = plans.timings.node_profiles()
    profiles = {(profile.member, profile.accelerator): profile for profile in plans.timings.profiles().profiles}

    # Timings that were given, or measured on a cluster, cannot be adjusted.
    is_given = any(nodes.cpu_times[name].machine == GIVEN_MACHINE for name in modes)
    affected = [profile for profile in profiles.values() if profile.member in modes]
    if is_given or not all(profile.origin == "estimated" or profile.is_timed_locally for profile in affected):
        return None

    def replan() -> float | None:
        fast_times = {name: with_fast_steps(nodes.cpu_times[name], times) for name, times in modes.items()}
        estimates = replace(nodes, cpu_times={**nodes.cpu_times, **fast_times}).merge()
        faster = {(profile.member, profile.accelerator): profile for profile in estimates if profile.member in modes}

        fast = replace(request, profiles=Profiles(profiles=tuple((profiles | faster).values())))
        try:
            return monthly(schedule(fast.for_cascades(plan.cascade.unmonitored).for_price_only())).usd
        except CoeError:  # the project's own plan is unaffected
            return None

    if request.is_hypothetical:
        return replan()
    return plans.project.cache.get(
        "preprocessing/monthly-cost.json",
        {"plan": plan.fingerprint(), "times": digest(*modes.values())},
        compute=replan,
        read=lambda path: json.loads(files.read_text(path)),
        write=lambda path, usd: files.write_text(path, json.dumps(usd)),
    )
