"""The project as it would be with a live sample as its data. It is built in a draft; see `coe.project.draft`."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coe.deploy.retraining.data_key import with_data
from coe.deploy.services.deployment_record import RECORD_FILE
from coe.deploy.services.project import ClassifierProject
from coe.io.storage import files
from coe.project.draft import DraftCache
from coe.project.file import FILE, Data
from coe.project.folder import ProjectFolder
from coe.project.project_data import ProjectData
from coe.project.upkeep import tidy
from coe.serving.cluster.contents import files_below
from coe.serving.cluster.ignore_file import IGNORE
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


def ignore_former_data(former: ProjectData) -> list[str]:
    """List the former sources in `.coeignore`, with the images that this does not cover, and return the new entries."""
    folder = former.folder
    is_withheld = bool(former.withheld_reason)
    images = {path for path in files_below(folder, set(map(Path.resolve, former.sources))) if former.upload_rule(path)}

    names = _append_patterns(folder, former.sources)

    current = ProjectData(folder)
    images = {path for path in images if not current.is_ignored(path)}
    uncovered = {path for path in images if current.upload_rule(path) is None}
    withheld = {path for path in images if is_withheld and former.upload_rule(path) == "never"}

    excluded = uncovered | withheld
    parents = {path.parent for path in excluded}
    whole_folders = {parent for parent in parents if excluded.issuperset(files_below(parent, ()))}
    single_files = {path for path in uncovered if path.parent not in whole_folders}
    return names + _append_patterns(folder, sorted(whole_folders | single_files))


def _append_patterns(folder: Path, paths: Iterable[Path]) -> list[str]:
    """Add a pattern for each path and its link's target, and return the names that were not listed yet."""
    names = []
    for path in paths:
        names.append(Path(os.path.relpath(path, folder)).as_posix())
        names.append(Path(os.path.relpath(path.resolve(), folder.resolve())).as_posix())

    ignore_path = (folder / IGNORE).resolve()
    lines = files.read_text(ignore_path).splitlines() if ignore_path.exists() else []

    # Hidden files and those outside the folder are never uploaded.
    new_names = [name for name in dict.fromkeys(names) if not name.startswith(".") and _pattern(name) not in lines]
    if new_names:
        files.write_text(ignore_path, "\n".join([*lines, *map(_pattern, new_names), ""]))
    return new_names


def _pattern(name: str) -> str:
    return "/" + "".join(f"\\{character}" if character in "\\*?[]" else character for character in name)
