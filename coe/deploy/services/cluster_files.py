"""`coe plan --write`: a project's code, weights and `serve.yaml`, with the files that start its machines."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from coe.deploy.build import setup_here, write_folder
from coe.deploy.hub_weights import hub_members, hub_name
from coe.deploy.image import PROJECT_URI
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.members.checks.self_check import NO_SAMPLES, Samples
from coe.project.captured_data import check_uploads
from coe.project.code_packages import STAGED, travelling
from coe.project.folder import ProjectFolder, announce
from coe.project.server_speeds import command_of
from coe.serving.cluster import capabilities
from coe.serving.cluster.hub_token import needed_token
from coe.serving.cluster.node_groups import TOKENS_THERE, ClusterSetup
from coe.serving.cluster.package import USE_BUCKET, add_files, is_too_large, publish, stage
from coe.types import BearerTokens, Offer, Plan
from coe.types.servers import ServedModel, ServerPlan


def refuse_own_folder(project: ProjectFolder, folder: Path) -> None:
    """Raise `InvalidInput` where cluster files would be written into the project's own folder."""
    if folder.resolve() == project.folder.resolve():
        remedy = f"choose another folder: {Command('plan', '--write', 'cluster')}"
        raise InvalidInput(Problem(str(folder), "is the project folder", remedy=remedy))


def _downloaded_models(project: ProjectFolder, plan: Plan | ServerPlan) -> Iterator[str]:
    """Yield the names of the models that the nodes may download from the Hugging Face Hub."""
    yield from (hub_name(member, project.folder) for member in hub_members(plan, project.folder))

    for entry in project.file.models.values():
        if isinstance(entry, dict) and (entry.get("serve") or entry.get("ray_llm")):
            server = ServedModel(serve=entry.get("serve"), ray_llm=entry.get("ray_llm"))
            yield command_of(server).model or ""


def write_files(
    project: ProjectFolder,
    plan: Plan | ServerPlan,
    named: list[Any],
    config: Callable[[str, str | None], dict[str, Any]],
    folder: Path,
    samples: Samples = NO_SAMPLES,
    report_settings: str = "",
    trial: Offer | None = None,
) -> tuple[str, ...]:
    """Write the files for AWS, Google Cloud and Kubernetes, and return notes for the reader.

    named: the parts of the plan that name files of the project.
    config: makes the content of `serve.yaml` from the URI of the code and the path of the tokens on the cluster.
    samples: the self-check's files, which are deployed with the models.
    report_settings, trial: see `ClusterSetup`.

    Raises `InvalidInput` for a folder with files of others that would be overwritten.
    """
    settings = project.file.service
    staged = project.cache.path(STAGED)
    notes = stage_project(project, named, samples, folder, staged)
    if settings.code is None and (not isinstance(plan, Plan) or is_too_large(staged)):
        value = "none, so the nodes would read the project from their image"
        capabilities.NODE_FOLDERS.require("coe.yaml: service.code", value, USE_BUCKET)

    code = PROJECT_URI if settings.code is None else publish(staged, settings.code)
    beside = tokens_beside(project)
    content = config(code, TOKENS_THERE if beside else None)

    setup = dataclasses.replace(cluster_setup(project, plan), report_settings=report_settings, trial=trial)
    clients = None if beside is None else files.read(beside, BearerTokens)
    return (*notes, *write_folder(plan, content, folder, setup, staged, clients))


def tokens_beside(project: ProjectFolder) -> Path | None:
    """Return the project's tokens file if it is copied beside the cluster files."""
    tokens = project.file.service.access.tokens
    return None if tokens is None or Path(tokens).expanduser().is_absolute() else project.folder / tokens


def stage_project(project: ProjectFolder, named: list[Any], samples: Samples, folder: Path, staged: Path) -> list[str]:
    """Fill `staged` with the files that the nodes get, and return notes on them. See `write_files` for the rest."""
    contents = travelling(project, named, folder.resolve(), project.file.service.access.tokens or "")
    check_uploads(project, contents.travelling, named, partial(announce, project))

    stage(project.folder, staged, contents, most_bytes=None)
    add_files(staged, samples.texts, is_private=samples.are_private)
    return list(contents.notes())


def cluster_setup(project: ProjectFolder, plan: Plan | ServerPlan) -> ClusterSetup:
    """Return the versions, images and places of a project's cluster."""
    settings = project.file.service
    setup = setup_here(
        machine_image=settings.machine_image, is_traced=settings.tracing is not None, redis=settings.redis
    )
    return dataclasses.replace(
        setup,
        tags=settings.billing.tags,
        built_image=settings.image,
        kubernetes=settings.kubernetes,
        needs_lasting_state="ledger_volume" not in settings.kubernetes.model_fields_set,
        hub_token=needed_token(_downloaded_models(project, plan), project.folder),
    )
