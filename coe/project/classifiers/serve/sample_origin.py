"""Decides whether the self-check may deploy rows of a project's data, and how private their copies must be."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coe.deploy.ignore_file import IGNORE
from coe.members.checks.self_check import FOLDER, Origin, sample_file
from coe.storage.permissions import are_public

if TYPE_CHECKING:
    from coe.project.classifiers.project import ClassifierProject


def choose_origin(project: ClassifierProject) -> tuple[Origin, str]:
    """Return the source of the self-check's inputs, and the reason if they are synthetic."""
    data = project.list_data()
    if any(data.is_ignored(project.folder / sample_file(model)) for model in project.file.models):
        return "synthetic", f"{IGNORE} excludes {FOLDER}"
    if data.withheld_reason:
        return "synthetic", data.withheld_reason
    if data.missing:
        return "synthetic", f"{data.missing} is not on this machine"
    if are_public(data.row_files):
        return "data", ""

    # A file's mode does not decide who can read a bucket or pull an image.
    for key in ("code", "image"):
        if getattr(project.file.service, key) is not None:
            return "synthetic", f"the data is not readable by all users, and others may have access to service.{key}"
    return "private data", ""
