"""The notes of a pickled `Check`: plain strings, the classes of release 0.8.0, and codes that no longer occur."""

from __future__ import annotations

from typing import Any, ClassVar

from coe.types.notes import SEVERITIES, Note, NoteCode

_RETIRED_CODES: dict[str, NoteCode] = {
    "automatic_target": "tip_from_earlier_release",
    "fast_preprocessing": "tip_from_earlier_release",
    "float16": "tip_from_earlier_release",
    "item_sizes": "remark_from_earlier_release",
    "model_waits": "remark_from_earlier_release",
    "vnni_may_be_faster": "remark_from_earlier_release",
    "answers_may_degrade": "remark_from_earlier_release",
}
"""The tips and remarks that have ended. Every other code that no longer exists was a warning."""


class Remark:
    """A note of release 0.8.0 that needs no action."""

    code: ClassVar[NoteCode] = "remark_from_earlier_release"
    text: str

    def __str__(self) -> str:
        return self.text


class Tip(Remark):
    """A tip of release 0.8.0."""

    code = "tip_from_earlier_release"


class Opportunity(Remark):
    """A note of release 0.8.0 on a plan that may be more accurate."""

    code = "more_accurate_cascade"


class UnusedGpu(Remark):
    """A note of release 0.8.0 on GPUs that run no model."""

    code = "unused_gpu"


class Ceiling(Remark):
    """A note of release 0.8.0 on the highest rent."""

    code = "cost_ceiling"


class NoStandby(Remark):
    """A note of release 0.8.0 on models without a standby."""

    code = "no_standby"


class Flags(Remark):
    """A note of release 0.8.0 on the labels that flag a text."""

    code = "moderation_flags"


def migrate_check(state: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes of an unpickled `Check`, with today's notes."""
    notes = state.get("notes", state.get("warnings", ()))  # their name in releases 0.4.0 and 0.5.0
    return state | {"notes": tuple(map(_migrate_note, notes))}


def _migrate_note(note: str | Remark) -> Note:
    if isinstance(note, Remark):
        return Note(note.code, **vars(note))
    if not isinstance(note, Note):  # a plain string was a warning
        return Note("from_earlier_release", note)
    if note.code not in SEVERITIES:
        return Note(_RETIRED_CODES.get(note.code, "from_earlier_release"), note.text, saved_usd=note.saved_usd)
    return note
