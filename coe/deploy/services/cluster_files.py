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
from coe.serving.cluster.node_groups import TOKENS_THERE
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
    tokens = settings.access.tokens
    beside = None if tokens is None or Path(tokens).expanduser().is_absolute() else project.folder / tokens
    contents = travelling(project, named, folder.resolve(), tokens or "")
    check_uploads(project, contents.travelling, named, partial(announce, project))

    staged = stage(project.folder, project.cache.path(STAGED), contents, most_bytes=None)
    add_files(staged, samples.texts, is_private=samples.are_private)
    if settings.code is None and (not isinstance(plan, Plan) or is_too_large(staged)):
        value = "none, so the nodes would read the project from their image"
        capabilities.NODE_FOLDERS.require("coe.yaml: service.code", value, USE_BUCKET)

    code = PROJECT_URI if settings.code is None else publish(staged, settings.code)
    content = config(code, TOKENS_THERE if beside else None)
    setup = setup_here(
        machine_image=settings.machine_image, is_traced=settings.tracing is not None, redis=settings.redis
    )
    setup = dataclasses.replace(
        setup,
        tags=settings.billing.tags,
        built_image=settings.image,
        report_settings=report_settings,
        trial=trial,
        kubernetes=settings.kubernetes,
        needs_lasting_state="ledger_volume" not in settings.kubernetes.model_fields_set,
        hub_token=needed_token(_downloaded_models(project, plan), project.folder),
    )
    clients = None if beside is None else files.read(beside, BearerTokens)
    return (*contents.notes(), *write_folder(plan, content, folder, setup, staged, clients))
