"""The value that is deployed: a certified plan, with its settings and the place of its files.

It comes from a check of the project, from the record of an earlier check if the data is absent, or from a kept release
(`coe.deploy.up.kept_release`).
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from coe.deploy.services.deployment_record import (
    RECORD_FILE,
    DeploymentRecord,
    input_digests,
    settings_digests,
    with_current_settings,
)
from coe.errors import Command, InvalidInput, Problem, Stale
from coe.io.storage import files
from coe.members.checks.self_check import Samples
from coe.members.code import check_unchanged
from coe.project.cache import ProjectCache
from coe.project.file import ProjectFile
from coe.project.folder import Progress, ProjectFolder, location
from coe.project.project_data import ProjectData
from coe.serving.cluster.ignore_file import IGNORE
from coe.types import Plan

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject
    from coe.project.stages.logged_reference import LoggedReference

log = logging.getLogger("coe")


@dataclass(frozen=True)
class Deployable:
    """Everything that a deployment reads. It is a `ModelFiles` and a `PlanSource`.

    Attributes:
        project: The project whose service it is.
        record: The plan, and the settings that derive from the rows.
        folder: The folder with the models' files.
        file: The settings of `coe.yaml`.
        data: The files that the plan was certified on, which decide what may be uploaded.
        data_files: The places in `folder` that are never uploaded, because `data` names them.
        results: The rows and predictions behind the plan, if they are at hand.
        kept_samples: The self-check's files, if they were kept with a release.
    """

    project: ProjectFolder
    record: DeploymentRecord
    folder: Path
    file: ProjectFile
    data: ProjectData
    data_files: list[Path]
    results: ClassifierProject | None = None
    kept_samples: Samples | None = None

    @property
    def plan(self) -> Plan:
        """The plan, before it is fitted to any nodes."""
        return self.record.plan

    @property
    def log(self) -> LoggedReference | None:
        """The reference model's log, if there is one and its rows are at hand."""
        return None if self.results is None else self.results.stages.students.log

    @property
    def cache(self) -> ProjectCache:
        """The project's `.coe` folder."""
        return self.project.cache

    @property
    def progress(self) -> Progress:
        """The project's callback for long steps."""
        return self.project.progress

    def list_data(self) -> ProjectData:
        """Return `data`."""
        return self.data


def deployable(project: ClassifierProject) -> Deployable:
    """Return a project's own plan: that of a check if it has its data, and otherwise the recorded one.

    Raises:
        InvalidInput: The data is absent, and there is no record for the current settings and models.
    """
    if missing_data(project):
        record = recorded_deployment(project)
        data = replace(_listed_data(project), found_values=record.found_values)
        return Deployable(project, record, project.folder, project.file, data, project.data_files)

    return with_results(project, project.deployment_record(project.plan()))


def with_results(project: ClassifierProject, record: DeploymentRecord) -> Deployable:
    """Return a plan that was certified on a project's current rows and models."""
    return Deployable(project, record, project.folder, project.file, project.list_data(), project.data_files, project)


def missing_data(project: ProjectFolder) -> str:
    """Return the name of a data file that does not exist, or an empty string."""
    return next((os.path.relpath(path, project.folder) for path in project.data_files if not path.exists()), "")


def has_live_data(project: ProjectFolder) -> bool:
    """Return whether a project's data is a sample of live queries, which only the clone that drew it has."""
    return _listed_data(project).is_live_sample


def recorded_deployment(project: ProjectFolder) -> DeploymentRecord:
    """Return the record of the last check of a project that lacks its data, and warn of edits that it ignores.

    Raises:
        InvalidInput: There is no record, or the settings or models have changed since.
    """
    path = project.cache.path(RECORD_FILE)
    if not path.exists():
        remedy = _remedy(project)
        if not has_live_data(project):
            remedy = f"correct the path; or, to deploy without the data, {remedy}"
        raise InvalidInput(Problem(str(project.folder / missing_data(project)), "does not exist", remedy=remedy))

    record = with_current_settings(files.read(path, DeploymentRecord), project)
    _check_settings(project, record)
    for member in record.members:
        check_unchanged(member, project.folder)

    for warning in _ignored_edits(project, record):
        log.warning(warning)
    return record.renamed(project.name)


def _ignored_edits(project: ProjectFolder, record: DeploymentRecord) -> Iterator[str]:
    """Yield a warning for each price list, trace or other input file that has changed since the plan was made."""
    recorded_s = project.cache.path(RECORD_FILE).stat().st_mtime

    for name, sha256 in input_digests(project).items():
        if record.inputs is None:
            path = project.folder / Path(name).expanduser()
            is_changed = path.is_file() and path.stat().st_mtime > recorded_s
        else:
            is_changed = record.inputs.get(name, sha256) != sha256

        if is_changed:
            yield (
                f"{name} {'may have' if record.inputs is None else 'has'} changed since the plan was made. The plan "
                f"ignores that, because a new one needs {missing_data(project)}: {_remedy(project)}"
            )


def _check_settings(project: ProjectFolder, record: DeploymentRecord) -> None:
    current = settings_digests(project.file)
    rule = f"has changed since the plan was made, and a new plan needs {missing_data(project)}"

    if changed := sorted(key for key in current | record.settings if current.get(key) != record.settings.get(key)):
        remedy = f"restore it, or {_remedy(project)}"
        raise Stale(Problem(location(project, ", ".join(changed)), rule, remedy=remedy))

    # The plan's column examples may hold common categories.
    if record.plan.pool.columns and _listed_data(project).withheld_reason and not record.is_withheld:
        raise Stale(Problem(str(project.folder / IGNORE), rule, remedy=_remedy(project)))


def _listed_data(project: ProjectFolder) -> ProjectData:
    return ProjectData(project.folder, tuple(project.data_files), missing=missing_data(project))


def _remedy(project: ProjectFolder) -> str:
    check = f"run `{Command('check')}` where the data is"
    if has_live_data(project):
        return f"{check} and then here, each time with RAY_ADDRESS set to the service's cluster"
    return f"{check}, and copy .coe/{RECORD_FILE} from there"
