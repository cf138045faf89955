"""What the check of a model keeps, so that a model is loaded only for tests that it has not passed yet."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Literal

from coe.members.reading import Reading
from coe.types import Member
from coe.types.notes import Note

ModelTest = Literal["batches", "library", "replies"]


class Records:
    """The results of tests. This base class keeps only the readings, in memory."""

    def __init__(self) -> None:
        self._readings: dict[str, Reading] = {}

    def notes(self, test: ModelTest, member: Member, run: Callable[[], Iterable[Note]]) -> list[Note]:
        """Return the warnings of a test, and run it unless this version of the model has passed it."""
        del test, member
        return list(run())

    def reading(self, member: Member) -> Reading | None:
        """Return how a model's outputs were read, or None if that is unknown."""
        return self._readings.get(member.name)

    def save_reading(self, member: Member, reading: Reading) -> None:
        """Keep the reading of a model that has just run."""
        self._readings[member.name] = reading
