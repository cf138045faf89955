"""Notes on a project's image files: those that cannot be decoded, and the memory that decoding takes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from coe.cost.capacity import GPU_PROCESS_GIB, decoding_threads
from coe.io.data.images import LARGE_DECODING_BYTES, BadPicture, decode, decoded_pixels, decoding_bytes
from coe.members.images.steps import MIN_DECODED_SIDE
from coe.project.stages.plans import Plans
from coe.types import Placement, Plan, Profiles
from coe.types.notes import Note


def image_notes(plans: Plans, plan: Plan) -> Iterator[Note]:
    """Yield the notes for a plan whose models receive image files."""
    if not plans.students.pool.is_picture:
        return

    is_fast = plans.project.file.preprocessing == "fast"
    min_side = MIN_DECODED_SIDE if is_fast else None
    errors = _decoding_errors(plans, min_side)
    if errors:
        name, reason = next(iter(errors.items()))
        yield Note(
            "undecodable_images",
            f"{len(errors):,} of the images cannot be decoded and get no answer, such as '{name}' ({reason}). "
            "Replace or remove them.",
        )

    memory_bytes = [decoding_bytes(content, min_side) for content in plans.students.data.x[:, 0]]
    yield from memory_warnings(plan, plans.timings.profiles(), memory_bytes, is_fast=is_fast)


def _decoding_errors(plans: Plans, min_side: int | None) -> dict[str, str]:
    """Return the error of each image that cannot be decoded."""
    table = plans.predictions.table()
    unanswered = set(table.items[(table.answers < 0).all(axis=1)].tolist())
    data = plans.students.data

    errors = {}
    for name, content in zip(data.items.tolist(), data.x[:, 0], strict=True):
        try:
            decoded_pixels(content, min_side)  # reads only the header
            if name in unanswered:
                decode(content, min_side)
        except BadPicture as error:
            errors[name] = str(error)
    return errors


def memory_warnings(plan: Plan, profiles: Profiles, decoding_bytes: Sequence[int], *, is_fast: bool) -> Iterator[Note]:
    """Yield a warning for each instance type that may run out of memory, and one if decoding cannot use its threads.

    Args:
        plan: A plan for image files.
        profiles: The profiles that it was made with.
        decoding_bytes: The memory for decoding each image of the data.
        is_fast: Whether the project has fast preprocessing.
    """
    small = [size for size in decoding_bytes if size <= LARGE_DECODING_BYTES]
    large = [size for size in decoding_bytes if size > LARGE_DECODING_BYTES]
    remedy = "Use smaller images" if is_fast else "Write `preprocessing: fast`"
    placements = [placement for placement in plan.placements if placement.api is None]

    models_gib: dict[str, float] = defaultdict(float)
    images_gib: dict[str, float] = defaultdict(float)
    for placement in placements:
        peak_bytes = _threads(plan, placement) * max(small, default=0) + max(large, default=0)
        images_gib[placement.node_type] += placement.replicas * peak_bytes / 2**30
        models_gib[placement.node_type] += placement.replicas * _replica_gib(plan, placement, profiles)

    for nodes in plan.nodes:
        needed_gib = round(images_gib[nodes.node_type] / nodes.count, 1)
        free_gib = max(0.0, plan.offer(nodes.node_type).memory_gib - models_gib[nodes.node_type] / nodes.count)
        if needed_gib > free_gib:
            yield Note(
                "image_memory",
                f"Decoding the largest images may take {needed_gib} GiB on each {nodes.node_type}, but its models "
                f"leave {free_gib:.1f} GiB. {remedy}, or choose `machines` with more memory.",
            )

    # Decoding time is roughly proportional to memory, and one thread does all the work on large images.
    threads = max((_threads(plan, placement) for placement in placements), default=1)
    if threads * sum(large) > sum(decoding_bytes):
        yield Note(
            "serial_image_decoding",
            f"{len(large):,} of the images are so large that a replica decodes them one at a time. The plan assumes "
            f"{threads} threads, so it may not sustain the load. {remedy}.",
        )


def _is_on_gpu(plan: Plan, placement: Placement) -> bool:
    return plan.offer(placement.node_type).accelerators_per_node > 0 and not placement.on_vcpus


def _threads(plan: Plan, placement: Placement) -> int:
    return decoding_threads(plan.offer(placement.node_type), placement.share) if _is_on_gpu(plan, placement) else 1


def _replica_gib(plan: Plan, placement: Placement, profiles: Profiles) -> float:
    """Return the memory of a replica's process and models, outside the GPU."""
    if _is_on_gpu(plan, placement):
        return GPU_PROCESS_GIB

    return sum(
        max((profile.memory_gib for profile in profiles.profiles if profile.member == name), default=0.0)
        for name in placement.members
    )
