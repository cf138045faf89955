"""Decides whether the self-check may deploy rows of a project's data, and how private their copies must be."""

from __future__ import annotations

from coe.deploy.services.deployable import Deployable
from coe.io.storage.permissions import are_public
from coe.members.checks.self_check import FOLDER, Origin, sample_file
from coe.serving.cluster.ignore_file import IGNORE


def choose_origin(source: Deployable, *, is_written: bool = False) -> tuple[Origin, str]:
    """Return the source of the self-check's inputs, and the reason if they are synthetic.

    With `is_written`, they go into a cluster folder, from which images are built.
    """
    if reason := _reason_for_no_rows(source):
        return "synthetic", reason

    settings = source.file.service
    is_published = is_written or settings.code is not None or settings.image is not None
    if is_published and settings.self_check != "rows":
        return "synthetic", "others may read an image or a bucket; for real rows, write `service: {self_check: rows}`"
    return "data" if are_public(source.data.row_files) else "private data", ""


def may_publish_rows(source: Deployable) -> bool:
    """Return whether `self_check: rows` would put rows of the data into a cluster folder."""
    return not _reason_for_no_rows(source)


def _reason_for_no_rows(source: Deployable) -> str:
    data = source.data
    if _ignores_samples(source):
        return f"{IGNORE} excludes {FOLDER}"
    if data.withheld_reason:
        return data.withheld_reason
    if data.missing:
        return f"{data.missing} is not on this machine"
    return "another clone has this release's rows" if _is_from_another_clone(source) else ""


def keeps_deployed_rows(source: Deployable) -> bool:
    """Return whether running models may keep their rows: this deployment has none, but the user has withdrawn none."""
    data = source.data
    if not source.file.service.self_check or _ignores_samples(source):
        return False
    if data.withheld_reason:
        return data.is_live_sample
    return bool(data.missing) or _is_from_another_clone(source)


def _ignores_samples(source: Deployable) -> bool:
    return any(source.data.is_ignored(source.folder / sample_file(model)) for model in source.file.models)


def _is_from_another_clone(source: Deployable) -> bool:
    return source.results is None and source.kept_samples is None
