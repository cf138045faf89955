"""The packages in which a project's code and weights reach the nodes, for a service, a job or a measurement."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from coe.members.checks.self_check import NO_SAMPLES, Samples
from coe.project.captured_data import check_uploads
from coe.project.file import FILE
from coe.project.folder import Notify, ProjectFolder
from coe.project.load.settings import LEDGER
from coe.project.model_files import ModelFiles
from coe.project.progress import Announcement
from coe.project.running import Where
from coe.serving.cluster.contents import Contents, contents
from coe.serving.cluster.deployment_packages import shares
from coe.serving.cluster.package import IN_IMAGE, add_files, check_place, publish, stage, upload
from coe.types.pool import STUDENTS

CODE = "code"
STAGED = "package"
"""The folder in `.coe` in which the files to deploy are collected."""


def packages(
    project: ModelFiles,
    where: Where,
    named: Mapping[str, list[Any]],
    notify: Notify,
    samples: Samples = NO_SAMPLES,
    *,
    warn: Notify | None = None,
    is_local: bool = False,
) -> dict[str, str]:
    """Return the URI from which the connected cluster's nodes get each deployment's code and weights.

    They are put into the place that `service.code` names. Without one, a cluster on this machine reads them from
    `.coe`, and another one gets them through Ray. The self-check's `samples` are added to them.

    named: the texts that name each deployment's files.
    warn: receives the names of data inside the model files; by default, the project's progress does.
    is_local: whether the cluster is only this machine, although the files go through Ray.
    """
    place, staged, own = project.file.service.code, project.cache.path(STAGED), project.cache.path(CODE).resolve()
    if place is not None and place.startswith(IN_IMAGE):
        check_place(place)
        return dict.fromkeys(named, place)
    tokens = project.file.service.access.tokens
    found = travelling(project, [*named.values()], *([] if where == "cluster" or tokens is None else [tokens]))
    for note in found.notes():
        notify(note)
    by_deployment = shares(project.folder, found, named)
    if place is not None or (where == "cluster" and not is_local):
        uploads = sorted({path for share in by_deployment.values() for path in share.travelling})
        check_uploads(
            project, uploads, [*named.values()], warn or (lambda text: project.progress(Announcement(text), 1, 1))
        )

    through_ray = place is None and where == "cluster"
    if through_ray:
        stage(project.folder, staged, found)  # refuses more than Ray keeps
    uris = {}
    for name, share in by_deployment.items():
        texts = samples.by_deployment.get(name, {})
        if not share.travelling and not texts:
            continue
        package = stage(project.folder, staged, share, most_bytes=None)
        add_files(package, texts, is_private=samples.are_private)
        uris[name] = upload(package) if through_ray else publish(package, place or str(own))
    return uris


def forget_packages(project: ProjectFolder, code: Mapping[str, str]) -> None:
    """Delete the packages that the service no longer uses: none of their replicas is left."""
    for old in project.cache.path(CODE).resolve().glob("*.zip"):
        if old.as_uri() not in code.values():
            old.unlink()


def travelling(project: ModelFiles, named: list[Any], *others: str | Path) -> Contents:
    """The files of the project that travel to other machines, without `others`."""
    used = set(re.findall(rf"{STUDENTS}/([\w.-]+)", str(named)))
    unused = (path for path in project.folder.glob(f"{STUDENTS}/*") if path.name not in used)
    skipped = [*not_served(project), *unused, *(project.folder / name for name in others if name)]
    models = [] if project.file.routes else list(project.file.models.values())
    found = contents(project.folder, named, skipped, project.list_data().upload_rule, models)
    if not project.file.service.ledger.history_rows:
        return found

    # Each retraining writes a new record of the student's training, which would restart all models that have code.
    return replace(found, others=tuple(path for path in found.others if path.parts[0] != STUDENTS))


def not_served(project: ModelFiles) -> list[Path]:
    """Files that no model needs, so that a new price or load does not change the package; and files with keys."""
    keys = (form.get("key") for form in project.file.models.values() if isinstance(form, Mapping))
    secrets = [project.folder / key for key in keys if isinstance(key, str) and "/" in key]
    load = None if project.file.promise is None else project.file.promise.varying_load
    load_files = [] if load is None or load.file in (None, LEDGER) else [project.folder / str(load.file)]
    return [*project.data_files, *load_files, project.folder / FILE, *secrets]
