"""Notes on a project's image files: those that cannot be decoded, and the memory that decoding takes."""

from __future__ import annotations

from collections.abc import Iterator

from coe.io.data.images import BadPicture, decode, decoded_pixels, decoding_bytes
from coe.members.images.steps import MIN_DECODED_SIDE
from coe.project.check.image_memory import memory_warnings
from coe.project.stages.plans import Plans
from coe.types import Plan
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
