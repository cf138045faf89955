"""What a deployment from a folder would change besides the fleet, as in a checkout that is behind its service."""

from __future__ import annotations

from pathlib import Path

from coe.cascade.certificates import is_certified_on
from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.errors import InvalidInput
from coe.members.code import fingerprint
from coe.project.cache import file_digest
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.history import read_history
from coe.project.release_files import is_stored
from coe.project.stages.pipeline import Stages
from coe.serving.cluster.deployment_packages import file_references, model_files
from coe.types import Plan


def changed_models(project: ProjectFolder, stages: Stages, served: Plan) -> list[str]:
    """Return the served models that the project has in another version, or else its data if that differs."""
    current = {member.name: fingerprint(member, project.folder) for member in stages.students.pool.members}
    if changed := [name for name in served.cascade.members if current.get(name) != served.pool.member(name).sha256]:
        return changed

    rows = stages.predictions.table().split(CERTIFICATION_SPLIT)
    return [] if is_certified_on(served.cascade.unmonitored, rows) else ["its data"]


def changed_files(project: ProjectFolder, served: Plan) -> list[str]:
    """Return the files that the served models read, if they differ from those of the current release.

    `coe.yaml` counts if another clone has deployed that release. In the clone that has, an edit is not a step back.
    """
    try:
        history = read_history(project.cache, is_local=False)
    except InvalidInput:  # `coe up` reports it
        return []

    release = history.releases[-1] if history.releases and history.served == served.fingerprint() else None
    if history.submission is not None and history.submission.plan == served.fingerprint():
        release = history.submission.release
    if release is None:
        return []

    present = [Path(name) for name in release.files if name != FILE and (project.folder / name).is_file()]
    names = sorted(path.as_posix() for path in model_files(project.folder, present, file_references(served)))
    if not is_stored(project.cache, release.files[FILE]):
        names.append(FILE)
    return [name for name in names if file_digest(project.folder / name) != release.files[name]]
