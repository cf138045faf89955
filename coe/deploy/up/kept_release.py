"""Keeps what a deployment needs as a release, and opens a kept release to deploy it again.

The plan, the certificate and the models are the release's. Tokens, the other settings of the service, and the rules for
uploads are always the project's current ones.
"""

from __future__ import annotations

import json
import os
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import numpy as np

from coe.cost.formatting import served_cascade
from coe.cost.money import dollars, monthly
from coe.deploy.services.deployable import Deployable
from coe.deploy.services.deployment_record import (
    PLANNED_SERVICE_KEYS,
    DeploymentRecord,
    input_digests,
    settings_digests,
    with_current_settings,
)
from coe.deploy.services.project import ClassifierProject
from coe.errors import CoeError, InvalidInput, Problem
from coe.io.data.column_examples import with_public_examples
from coe.io.storage import files
from coe.io.storage.migrations.project_file import FILE_VERSION
from coe.io.storage.permissions import private_folder
from coe.io.storage.versioned import VERSION, read_fields
from coe.members.checks.self_check import Origin, Samples
from coe.members.code import fingerprint, forget_folder, make_importable
from coe.project.cache import digest
from coe.project.code_packages import travelling
from coe.project.file import FILE, ProjectFile, read_kept_settings
from coe.project.folder import Notify, ProjectFolder, service_name
from coe.project.history import MAX_RELEASES, RECORD, RELEASES, SAMPLES, SOURCES, History, Release
from coe.project.inherited_keys import inherited_keys
from coe.project.project_data import ProjectData
from coe.project.release_files import delete_unused_files, restore_files, store_file, store_text, stored_path
from coe.project.stages.observations import stored_observations
from coe.serving.cluster.contents import DataRule
from coe.serving.cluster.deployment_packages import file_references, model_files, shares
from coe.serving.cluster.ignore_file import IGNORE
from coe.serving.cluster.package import IN_IMAGE
from coe.types import FrozenModel, Plan
from coe.types.observations import Observations
from coe.types.pool import Column
from coe.utils.release import release_id

RESTORED = f"{RELEASES}/restored"
"""The folder in `.coe` that holds a release's files while it is being deployed."""


class DataRecord(FrozenModel):
    """The parts of a release that derive from its data, and their source files, which a rollback may have to withhold.

    Attributes:
        sources: The files and folders under `data`, relative to the project.
        row_files: The files that the rows came from, likewise.
        samples: The texts of the self-check's files, by their paths.
        origin: The source of their inputs.
        synthetic_columns: The plan's columns, with examples that are no values of the rows.
        file_version: The format version of the release's `coe.yaml`, which states none.
    """

    sources: tuple[str, ...]
    row_files: tuple[str, ...]
    samples: dict[str, str]
    origin: Origin
    synthetic_columns: tuple[Column, ...]
    file_version: int = 1


# --- Keeping ---


def has_files_in_image(file: ProjectFile) -> bool:
    """Return whether the models are in the user's own image, whose files cannot be kept."""
    return (file.service.code or "").startswith(IN_IMAGE)


def try_to_keep(
    source: Deployable, plan: Plan, samples: Samples, notify: Notify, restored: Release | None
) -> Release | None:
    """Store the files and settings with which a plan is deployed. A full disk does not stop a deployment.

    A `restored` release is stored again, so that its copy on a cluster follows the current rules for uploads.
    """
    if has_files_in_image(source.file):
        return None

    try:
        release = _keep(source, plan, samples)
    except OSError as error:
        delete_unused_files(source.cache)
        if restored is None:
            notify(f"warning: this release is not kept, so no rollback can return to it: {error}")
        return restored

    if restored is None:
        return release

    data_records = {name: sha256 for name, sha256 in restored.files.items() if name in (SOURCES, SAMPLES)}
    return restored.model_copy(update={"files": release.files | data_records})


def _keep(source: Deployable, plan: Plan, samples: Samples) -> Release:
    cache = source.cache
    record = source.record.with_plan(plan)
    deployed = {path.as_posix(): store_file(cache, source.folder / path) for path in _deployed_paths(source, plan)}

    data_fields = {"version": VERSION, **_data_record(source, record, samples).model_dump(mode="json")}
    settings = {
        FILE: store_file(cache, source.folder / FILE),
        RECORD: store_text(cache, record.model_dump_json(exclude_none=True)),
        SOURCES: store_text(cache, json.dumps(data_fields | {"samples": {}})),
        SAMPLES: store_text(cache, json.dumps(data_fields)),
    }

    models = _models_digest(source, record, deployed)
    return Release(
        number=0,
        deployed_s=time.time(),
        summary=_summarize(plan),
        models=models,
        content=_content_digest(record, models),
        inputs="" if source.results is None else planning_inputs(source.results),
        files=deployed | settings,
        executables=tuple(name for name in deployed if os.access(source.folder / name, os.X_OK)),
    )


def _models_digest(source: Deployable, record: DeploymentRecord, sha256s: Mapping[str, str]) -> str:
    """Identify a release's models. An uploaded file counts only if their code or settings mention it."""
    paths = model_files(source.folder, _deployed_paths(source, source.plan), file_references(source.plan))
    names = sorted(path.as_posix() for path in paths)
    return digest(sorted(member.model_dump_json() for member in record.members), [sha256s.get(name) for name in names])


def _content_digest(record: DeploymentRecord, models: str) -> str:
    """Identify what a release serves. A new price or forecast must not push the earlier releases out of the history."""
    plan = record.plan
    certificate = plan.cascade.certificate

    cascade = (plan.cascade.tiers, certificate and (certificate.data_fingerprint, certificate.epsilon))
    layout = [(p.deployment, p.members, p.replicas, p.share, p.batch_size) for p in plan.all_placements]
    settings = [record.settings.get(key) for key in ("monitoring", *(f"service.{key}" for key in PLANNED_SERVICE_KEYS))]
    return digest(models, cascade, layout, plan.router.replicas, settings, record.clients)


def with_replaced_files(release: Release, history: History, folder: Path) -> Release:
    """Let a release that counts as the current one keep the files that it replaces, unless they are now withheld."""
    if not history.is_current(release):
        return release

    def is_kept(name: str, sha256: str) -> bool:
        is_withheld = name not in release.files and (folder / name).exists()
        return name not in (FILE, RECORD, SOURCES, SAMPLES) and release.files.get(name) != sha256 and not is_withheld

    current = history.releases[-1]
    versions = []
    for version in (*current.replaced, current.files):
        if kept := {name: sha256 for name, sha256 in version.items() if is_kept(name, sha256)}:
            versions.append(kept)

    del versions[1:-MAX_RELEASES]  # the first is that of the original deployment
    return release.model_copy(update={"replaced": tuple(versions)})


def with_current_digests(history: History, source: Deployable, release: Release | None) -> History:
    """Make the last release comparable with a new one, so that an upgrade of `coe` alone makes no release."""
    if not history.releases or release is None or history.is_current(release):
        return history

    *earlier, last = history.releases
    try:
        record = kept_record(source.project, last)
    except CoeError:
        return history

    models = _models_digest(source, record, last.files)
    if last.models and (models != release.models or not last.files.keys() <= release.files.keys()):
        return history

    record = with_current_settings(record, source.project)
    last = last.model_copy(update={"models": models, "content": _content_digest(record, models)})
    return history.model_copy(update={"releases": (*earlier, last)})


def planning_inputs(project: ClassifierProject) -> str:
    """Return a digest of all that a plan follows from, except for one folder's timings and error budget."""
    settings = (sorted(settings_digests(project.file).items()), sorted(input_digests(project).items()))
    models = [fingerprint(member, project.folder) for member in project.pool.members]
    rows = (project.predictions().fingerprint(), bool(project.list_data().withheld_reason))

    offers = [(offer.node_type, offer.usd_per_hour, offer.quota) for offer in project.prices.offers]
    load = project.stages.requirements.load.rate_per_s.tobytes().hex()
    observations = (stored_observations(project.cache) or Observations()).fingerprint()
    return digest(release_id(), settings, models, rows, offers, load, observations)


def _summarize(plan: Plan) -> str:
    certificate = plan.cascade.certificate
    certified = "" if certificate is None else f"; certified on {certificate.items:,} rows"
    return f"{served_cascade(plan.cascade)}; {dollars(monthly(plan).usd)} a month{certified}"


def _deployed_paths(source: Deployable, plan: Plan) -> list[Path]:
    """Return the files that a plan's replicas get, except for the tokens."""
    references = file_references(plan)
    contents = travelling(source, [*references.values()], source.file.service.access.tokens or "")
    by_deployment = shares(source.folder, contents, references)
    return sorted({*contents.needed, *(path for share in by_deployment.values() for path in share.travelling)})


def _data_record(source: Deployable, record: DeploymentRecord, samples: Samples) -> DataRecord:
    data = source.data

    columns = record.plan.pool.columns
    if columns and not record.is_withheld:
        rows = np.empty((0, 1), dtype=object) if source.results is None else source.results.data.x
        columns = with_public_examples(columns, rows, keeps_categories=False)

    return DataRecord(
        sources=tuple(os.path.relpath(path, data.folder) for path in data.sources),
        row_files=tuple(os.path.relpath(path, data.folder) for path in data.row_files or data.sources),
        samples=samples.texts,
        origin=samples.origin,
        synthetic_columns=columns,
        file_version=FILE_VERSION,
    )


# --- Opening ---


@dataclass(frozen=True, kw_only=True)
class _KeptData(ProjectData):
    """A release's data under the project's current rules. A restored file is judged by its place in the project."""

    restored: Path
    recorded_row_files: tuple[Path, ...]

    @cached_property
    def row_files(self) -> list[Path]:
        return list(self.recorded_row_files)

    def upload_rule(self, path: Path) -> DataRule | None:
        return super().upload_rule(self._in_project(path))

    def is_ignored(self, path: Path) -> bool:
        return super().is_ignored(self._in_project(path))

    def _in_project(self, path: Path) -> Path:
        return self.folder / path.relative_to(self.restored) if path.is_relative_to(self.restored) else path


def kept_record(project: ProjectFolder, release: Release) -> DeploymentRecord:
    """Return a release's plan and derived settings, or raise `InvalidInput` if `.coe` lacks them."""
    path = stored_path(project.cache, release.files[RECORD])
    try:
        return DeploymentRecord.model_validate_json(path.read_bytes()).renamed(service_name(project))
    except OSError, ValueError:
        raise InvalidInput(Problem(str(path), f"cannot be read; it has the plan of release {release.number}")) from None


@contextmanager
def restored_release(project: ProjectFolder, release: Release) -> Iterator[Deployable]:
    """Restore a release's files in `.coe`, and delete them afterward."""
    folder = project.cache.path(RESTORED)
    shutil.rmtree(folder, ignore_errors=True)
    private_folder(folder)

    make_importable(project.folder)  # so that the release's modules replace the project's in this process
    try:
        restore_files(project.cache, release, folder)
        _link_current_files(project, folder)
        yield _open_release(project, folder)
    finally:
        forget_folder(folder)
        shutil.rmtree(folder, ignore_errors=True)


def _open_release(project: ProjectFolder, folder: Path) -> Deployable:
    has_samples = (folder / SAMPLES).exists()
    kept = DataRecord.model_validate(read_fields(folder / (SAMPLES if has_samples else SOURCES)))
    record = files.read(folder / RECORD, DeploymentRecord).renamed(service_name(project))
    data = _KeptData(
        project.folder,
        tuple(project.folder / name for name in kept.sources),
        missing=next((name for name in kept.row_files if not (project.folder / name).exists()), ""),
        found_values=record.found_values or {},  # a rollback must not need the data
        restored=folder,
        recorded_row_files=tuple(project.folder / name for name in kept.row_files),
    )

    if data.withheld_reason:
        pool = record.plan.pool.model_copy(update={"columns": kept.synthetic_columns})
        record = record.with_plan(record.plan.model_copy(update={"pool": pool})).model_copy(
            update={"is_withheld": True}
        )

    current_sources = (os.path.relpath(path, project.folder) for path in project.data_files)
    data_files = [folder / name for name in (*kept.sources, *current_sources)]
    samples = Samples({"": kept.samples}, kept.origin) if has_samples else None
    settings = _settings(project, read_kept_settings(folder / FILE, kept.file_version))
    return Deployable(project, record, folder, settings, data, data_files, kept_samples=samples)


def _settings(project: ProjectFolder, kept: ProjectFile) -> ProjectFile:
    """Return the release's `coe.yaml`, with the current values of the settings that its plan does not depend on."""
    current = project.file
    inherited = inherited_keys(project.folder / FILE).keys() - kept.model_fields_set
    kept = kept.model_copy(update={key: getattr(current, key) for key in inherited})
    if kept.prices is not None:
        kept.prices.resolve_in(project.folder)

    changes = {key: getattr(kept.service, key) for key in PLANNED_SERVICE_KEYS}
    if (tokens := current.service.access.tokens) is not None and not _is_inside(tokens):
        path = os.path.abspath(project.folder / tokens)
        changes["access"] = current.service.access.model_copy(update={"tokens": path})
    return kept.model_copy(update={"name": current.name, "service": current.service.model_copy(update=changes)})


def _link_current_files(project: ProjectFolder, folder: Path) -> None:
    """Add the project's tokens and `.coeignore` to the restored files."""
    for name in (IGNORE, project.file.service.access.tokens):
        if name is not None and _is_inside(name) and (project.folder / name).exists():
            link = folder / name
            private_folder(link.parent)
            link.unlink(missing_ok=True)
            link.symlink_to((project.folder / name).resolve())


def _is_inside(name: str) -> bool:
    """Return whether a path names a file within the project's folder."""
    return not Path(name).is_absolute() and ".." not in Path(name).parts
