"""Decides whether the self-check may deploy rows of a project's data, and how private their copies must be."""

from __future__ import annotations

from coe.deploy.ignore_file import IGNORE
from coe.members.checks.self_check import FOLDER, Origin, sample_file
from coe.project.classifiers.deployable import Deployable
from coe.storage.permissions import are_public


def choose_origin(source: Deployable) -> tuple[Origin, str]:
    """Return the source of the self-check's inputs, and the reason if they are synthetic."""
    data = source.data
    if any(data.is_ignored(source.folder / sample_file(model)) for model in source.file.models):
        return "synthetic", f"{IGNORE} excludes {FOLDER}"
    if data.withheld_reason:
        return "synthetic", data.withheld_reason
    if data.missing:
        return "synthetic", f"{data.missing} is not on this machine"
    if source.results is None and source.kept_samples is None:
        return "synthetic", "another clone has this release's rows"
    if are_public(data.row_files):
        return "data", ""

    # A file's mode does not decide who can read a bucket or pull an image.
    for key in ("code", "image"):
        if getattr(source.file.service, key) is not None:
            return "synthetic", f"the data is not readable by all users, and others may have access to service.{key}"
    return "private data", ""
