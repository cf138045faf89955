"""The project as it would be with a live sample as its data. It is built in a draft; see `coe.project.draft`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from coe.deploy.retraining.data_key import with_data
from coe.deploy.retraining.former_data import ignore_former_data
from coe.deploy.services.deployment_record import RECORD_FILE
from coe.deploy.services.project import ClassifierProject
from coe.io.storage import files
from coe.project.draft import DraftCache
from coe.project.file import FILE, Data
from coe.project.folder import ProjectFolder
from coe.project.project_data import ProjectData
from coe.project.upkeep import tidy
from coe.types.pool import DRAFT_STUDENTS


@dataclass(frozen=True)
class CandidateProject:
    """A project with other data.

    Attributes:
        results: Its students, cascades and plan.
        draft: The store of those results.
        data: The value of `data`.
    """

    results: ClassifierProject
    draft: DraftCache
    data: Mapping[str, Any]

    def commit(self, former: ProjectData) -> list[str]:
        """Write `data` to `coe.yaml`, and return the former data's new entries in `.coeignore`."""
        path = (self.results.folder / FILE).resolve()  # a symbolic link stays one
        settings = with_data(files.read_text(path), self.data)
        self.draft.path(RECORD_FILE).unlink(missing_ok=True)  # its plan names the draft's students

        # This comes first, because the former data would be uploaded as soon as `data` no longer names it.
        ignored = ignore_former_data(former)
        files.write_text(path, settings)
        return ignored


@contextmanager
def drafting(
    project: ProjectFolder, data: Mapping[str, Any], *, shared: tuple[str, ...] = (), released_until_s: float = 0.0
) -> Iterator[CandidateProject]:
    """Yield a candidate, whose results become the project's if it is committed. See `DraftCache` for the options."""
    with_data(files.read_text(project.folder / FILE), data)  # fails before any error budget is spent

    draft = DraftCache(project.folder, shared)
    draft.service = project.cache.service
    results = ClassifierProject(project.folder, project.progress, project.go_on)
    results.file = project.file.model_copy(update={"data": Data.model_validate(data)})
    results.cache = draft
    results.students_folder = DRAFT_STUDENTS

    try:
        draft.begin(data["file"], released_until_s)
        yield CandidateProject(results, draft, data)
    finally:
        tidy(project.folder)
