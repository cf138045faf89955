"""The cached results of the checks of a project's models."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import asdict

from coe.io.storage import files
from coe.io.storage.migrations.readings import reading_fields
from coe.members.checks.records import ModelTest, Records
from coe.members.code import fingerprint
from coe.members.reading import Reading
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.project.stages.hub_models import has_passed_comparison
from coe.project.stages.self_contained import packages_fingerprint
from coe.types import Member, Pool
from coe.types.notes import Note


class ModelRecords(Records):
    """The records in `.coe`. A test that another release has run does not count, because this one may be stricter.

    Args:
        project: The project.
        pool: A pool with its classes.
        data_fingerprint: The fingerprint of the rows on which models are tested.
    """

    def __init__(self, project: ProjectFolder, pool: Pool, data_fingerprint: str = "") -> None:
        self._project = project
        self._classes = pool.classes
        self._data_fingerprint = data_fingerprint

    def notes(self, test: ModelTest, member: Member, run: Callable[[], Iterable[Note]]) -> list[Note]:
        """Return the warnings of a test, and run it unless this version of the model has passed it."""
        if test == "library" and has_passed_comparison(self._project, member):
            return []

        name, inputs = self._record(test, member)
        if test != "replies":  # generating them is slow, and they depend on the prompt more than on the rows
            inputs |= {"data": self._data_fingerprint, "packages": packages_fingerprint()}
        return self._project.cache.get_notes(name, inputs, run)

    def reading(self, member: Member) -> Reading | None:
        """Return how a model's outputs were read, or None if that is unknown."""
        name, inputs = self._record("readings", member)
        cache = self._project.cache

        # Only a model that may not be called keeps the record of another release.
        if not cache.is_fresh(name, inputs, survives_upgrade=member.traits.needs_approval):
            return None

        fields = reading_fields(files.read_text(cache.path(name)), self._classes)
        return Reading(tuple(fields["order"]), fields["is_by_name"], fields["example"])

    def save_reading(self, member: Member, reading: Reading) -> None:
        """Keep the reading of one of the user's models that has just run."""
        if member.name in self._project.file.models and reading != self.reading(member):
            self._project.cache.store_text(*self._record("readings", member), json.dumps(asdict(reading)))

    def _record(self, kind: str, member: Member) -> tuple[str, dict[str, str]]:
        inputs = {"model": fingerprint(member, self._project.folder), "classes": digest(self._classes)}
        return f"{kind}/{digest(member.name)[:16]}.txt", inputs
