"""A record of the files that a plan was deployed from, to detect changes that have not been deployed."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

import yaml

from coe.errors import Command
from coe.io.storage.permissions import private_folder
from coe.io.storage.versioned import read_fields, write_fields
from coe.project.cache import digest
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.history import pinned_histories
from coe.types import Plan

RECORDS = "deployed"
"""The folder in `.coe` with one record per plan."""
MAX_NAMES = 3


def record_files(project: ProjectFolder, plan: Plan) -> None:
    """Record the state of `coe.yaml`, and of the code and weights of the plan's models."""
    from coe.members.code import source_files

    folder = project.folder.resolve()
    members = [plan.pool.member(name) for name in plan.cascade.members]
    paths = {Path(os.path.abspath(path)) for member in members for path in source_files(member, folder)}

    states = {}
    for path in sorted(paths):
        name = path.relative_to(folder) if path.is_relative_to(folder) else path
        states[str(name)] = {"modified": _modified(path), "sha256": _sha256(path)}

    project.cache.make_folder()
    private_folder(project.cache.path(RECORDS))
    write_fields(_record_path(project, plan), {"settings": _settings_digest(project), "files": states})


def has_file_record(project: ProjectFolder, plan: Plan) -> bool:
    """Return whether a plan was submitted from this folder."""
    return _record_path(project, plan).exists()


def changed_files(project: ProjectFolder, plan: Plan) -> list[str]:
    """Return the names of the files that differ from their record, or an empty list if the plan has no record."""
    try:
        record = read_fields(_record_path(project, plan))
    except OSError, ValueError:
        return []

    changed = [] if record["settings"] == _settings_digest(project) else [FILE]
    for name, state in record["files"].items():
        path = project.folder / name
        if not path.is_file() or (_modified(path) != state["modified"] and _sha256(path) != state["sha256"]):
            changed.append(name)
    return changed


def outdated_notice(project: ProjectFolder, plan: Plan) -> str:
    """Return a sentence on the files that have changed since the plan was deployed, or an empty string."""
    changed = changed_files(project, plan)
    is_pinned = any(
        history.served == plan.fingerprint() and history.pinned == history.releases[-1]
        for history in pinned_histories(project.cache)
    )
    if not changed or is_pinned:
        return ""

    names = ", ".join(changed[:MAX_NAMES])
    if len(changed) > MAX_NAMES:
        names += f" and {len(changed) - MAX_NAMES} more files"
    return (
        f"{names} changed after the last deployment, so the service is out of date. To update it, repeat "
        f"`{Command('up')}`, "
        "`serve run` or `serve deploy` (with a new `version`, if the config file has one)."
    )


def _record_path(project: ProjectFolder, plan: Plan) -> Path:
    return project.cache.path(f"{RECORDS}/{plan.fingerprint()}.json")


def _settings_digest(project: ProjectFolder) -> str:
    """Return a digest of `coe.yaml` that ignores comments and layout."""
    events = yaml.parse((project.folder / FILE).read_bytes())
    return digest(*((type(event).__name__, getattr(event, "value", None)) for event in events))


def _modified(path: Path) -> list[int]:
    status = path.stat()
    return [status.st_size, status.st_mtime_ns, status.st_ctime_ns]


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
