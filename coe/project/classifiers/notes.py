"""The classes that a pickled `Check` of release 0.8.0 refers to. New code uses `coe.types.notes.Note`."""

from __future__ import annotations

from typing import ClassVar

from coe.types.notes import Note, NoteCode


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


def upgraded(note: str | Remark) -> Note:
    """Convert an unpickled note of any release. A plain string was a warning."""
    if isinstance(note, Remark):
        return Note(note.code, **vars(note))
    return note if isinstance(note, Note) else Note("from_earlier_release", note)
