"""The Ray Serve config for a project of classifiers, and the cluster files of `coe plan --write` that contain it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from coe.deploy.build import serve_config
from coe.deploy.package_reuse import content_digests
from coe.deploy.services.cluster_files import refuse_own_folder, write_files
from coe.deploy.services.deployable import Deployable, with_results
from coe.deploy.up.check_samples import can_check_log, sample_files
from coe.deploy.up.deployed_project import report_settings
from coe.deploy.up.sample_origin import keeps_deployed_rows
from coe.errors import InvalidInput, Problem
from coe.members.checks.self_check import Samples
from coe.members.hub.quantization import missing_package_warning
from coe.members.hub.source import Source
from coe.members.parts import ModelParts, is_relative
from coe.members.server_entry import server_of
from coe.members.servers.command import Command
from coe.project.approval import Approved, approve
from coe.project.check.scaling_notes import ceiling_notes, deployment_notes
from coe.project.code_packages import not_served, travelling
from coe.project.file import FILE
from coe.project.offers import named_offers
from coe.project.running import Where
from coe.project.services import Service, on_nodes
from coe.project.store_entries import LEDGER
from coe.router.scaling import node_bounds
from coe.serving.cluster.deployment_packages import file_references as file_references
from coe.serving.cluster.needed_files import REQUIREMENTS
from coe.serving.cluster.node_groups import ALL_ADDRESSES, LOOPBACKS, api_keys, listens_on
from coe.serving.cluster.package import IN_IMAGE, left_out
from coe.types import Offer, Plan
from coe.types.loads import LoadCurve

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject


def project_serve_config(
    source: Deployable,
    plan: Plan,
    where: Where,
    code: Mapping[str, str] | str | None,
    *,
    is_apart: bool = False,
    tokens: str | None = None,
    has_http: bool = True,
    service: Service | None = None,
) -> dict[str, Any]:
    """Return the content of `serve.yaml` for a plan, with the project's `service` settings.

    Args:
        source: The plan and its settings.
        plan: That plan, fitted to the nodes.
        where: Whether the service runs on a cluster or on this machine.
        code: The URI of the code and weights, or one URI per deployment.
        is_apart: Whether a router may run on a node other than the head.
        tokens: The path of the tokens file on the nodes, if it is not uploaded with the code.
        has_http: Whether the routers take HTTP requests themselves.
        service: The service whose ledger they write. By default, it is the project's first one.

    Raises:
        InvalidInput: A file that the service needs would not be uploaded.
    """
    settings = source.file.service
    is_cluster = where == "cluster"

    access = settings.access
    if tokens is not None:
        access = access.model_copy(update={"tokens": tokens})

    parts = {name: ModelParts(plan.pool.member(name), source.folder) for name in plan.cascade.members}
    required_files = {f"models.{name}": model.files_to_upload() for name, model in parts.items()}
    if is_cluster and access.tokens is not None and is_relative(access.tokens):
        required_files["service.access.tokens"] = [access.tokens]
    _check_files_are_uploaded(source, required_files)

    if not is_cluster and access.tokens is not None:
        # Read the original file instead of a copy, so that revoking a token takes effect immediately.
        access = access.model_copy(update={"tokens": str((source.folder / access.tokens).resolve())})

    scaling = settings.scaling
    if not is_cluster and scaling is not None:
        # On one machine, several proxies would compete for the same port.
        scaling = scaling.model_copy(update={"max_routers": 1})

    max_routers = max(plan.router.replicas, (scaling and scaling.max_routers) or 1)
    is_apart = is_apart or max_routers > plan.router.replicas
    host = settings.host if "host" in settings.model_fields_set else None
    if host is None and is_cluster and plan.router.replicas > 1 and not access.is_local:
        host = ALL_ADDRESSES  # clients must not lose the service if its routers move onto one node

    service = service or Service(project=source.project.name, application=source.project.name)
    ledger_dir = str(source.cache.path(LEDGER))
    if is_cluster or service.cluster:  # Any clone may update a service on a running Ray, and needs its whole bill.
        ledger_dir = on_nodes(service.project, service.ledger_subfolder, LEDGER)

    ledger = settings.ledger
    if ledger.parquet is not None:
        ledger = ledger.model_copy(update={"parquet": service.ledger_store(ledger.parquet)})

    return serve_config(
        plan,
        package=code if isinstance(code, str) else None,
        code=code if isinstance(code, Mapping) else None,
        name=source.project.name,
        route_prefix=settings.route_prefix,
        is_everywhere=is_cluster and (max_routers > plan.router.per_node or (is_apart and scaling is not None)),
        logs=settings.logs,
        folder=source.folder,
        ledger_dir=ledger_dir,
        ledger=ledger,
        access=access,
        scaling=scaling,
        audits=source.record.audits,
        tracing=settings.tracing,
        host=listens_on(host, access, is_apart=is_apart and has_http),
        port=settings.port,
        grpc_port=settings.grpc_port,
        readiness=settings.readiness,
        clients=source.record.clients,
        machines=_lookalike_offers(source, plan) if is_cluster else (),
    )


def write_cluster_files(project: ClassifierProject, folder: Path, trial: Offer | None = None) -> tuple[str, ...]:
    """Write the files that launch the plan's nodes and serve it, and return notes for the user."""
    refuse_own_folder(project, folder)
    source = with_results(project, project.deployment_record(project.plan()))
    approved = approve(source, "files_with_rows" if can_check_log(source) else "files")
    return _write_approved(approved, project, folder, trial)


def _write_approved(
    approved: Approved[Deployable], project: ClassifierProject, folder: Path, trial: Offer | None
) -> tuple[str, ...]:
    source = approved.source
    plan = approved.plan
    if trial is not None and not any(offer.accelerators_per_node for offer in plan.offers):
        rule = "needs a plan with GPUs, because the nodes' image has no GPU packages otherwise"
        raise InvalidInput(Problem("--trial", rule, trial.node_type, "put a model on that type under `placement`"))

    # A single router that shares its node with models stays on the head.
    router = plan.router
    max_nodes = node_bounds(plan, source.file.service.scaling)[router.node_type].maximum
    if router.shares_node:
        is_apart = router.replicas > 1 and max_nodes > 1
    else:
        is_apart = next(node.count for node in plan.nodes if node.node_type == router.node_type) > 1

    def config(code: str, tokens: str | None) -> dict[str, Any]:
        return project_serve_config(source, plan, "cluster", code, is_apart=is_apart, tokens=tokens)

    notes: list[str] = []
    samples = sample_files(source, plan, notes.append, is_written=True)

    references = list(file_references(plan).values())
    notes += write_files(project, plan, references, config, folder, samples, report_settings(project), trial=trial)
    return (*notes, *server_notes(source, plan), *ceiling_notes(plan, source.file.service.scaling))


def server_notes(source: Deployable, plan: Plan) -> Iterator[str]:
    """Yield what the nodes need for the plan's language models, and cannot get from the files."""
    for member in plan.pool.members:
        if member.traits.is_server and not (source.folder / REQUIREMENTS).is_file():
            program = Command.read(server_of(member).serve or "").words[0]
            yield f"the nodes need {program} for {member.name}: list its package in the project's {REQUIREMENTS}"
        runs_in_torch = member.traits.loads_hub_model and member.name in plan.cascade.members
        if runs_in_torch and (warning := missing_package_warning(Source(member, source.folder))):
            yield warning
        if member.traits.is_api and urlsplit(member.options["base_url"]).hostname in LOOPBACKS:
            yield f"the routers' nodes must reach {member.name} at {member.options['base_url']}, which is local to each"
        if member.traits.is_deployment and member.name in plan.cascade.members:
            name = member.options.get("application")
            what = "node groups for the replicas" if name is None else f"application '{name}'"
            yield f"the files contain no {what} of {member.name}: add yours, since it must run on the same cluster"
    if keys := api_keys(plan):
        yield f"the files contain no API keys: the routers' nodes need {', '.join(keys)} before Ray starts"


def fleet_notes(source: Deployable, plan: Plan) -> Iterator[str]:
    """Yield what a deploying command says about the load and the size of the fleet."""
    load = source.results.stages.requirements.load if source.results else LoadCurve.constant(plan.workload.rate_per_s)
    return deployment_notes(plan, source.file.service.scaling, load)


def project_digests(source: Deployable, plan: Plan, where: Where, samples: Samples) -> dict[str, str]:
    """Return a digest of each deployment's content; none if the files are in the user's own image."""
    settings = source.file.service
    if (settings.code or "").startswith(IN_IMAGE):
        return {}

    tokens = settings.access.tokens
    not_uploaded = [] if where == "cluster" or tokens is None else [tokens]
    contents = travelling(source, [*file_references(plan, tokens).values()], *not_uploaded)
    return content_digests(
        plan,
        source.folder,
        contents.travelling,
        samples.texts,
        tokens,
        samples.origin,
        keeps_deployed_rows=keeps_deployed_rows(source),
    )


def _lookalike_offers(source: Deployable, plan: Plan) -> list[Offer]:
    """Return the project's instance types that the plan does not use, but whose nodes could be taken for the plan's."""
    planned_types = {offer.node_type for offer in plan.offers}
    planned_gpu_counts = {offer.accelerators_per_node for offer in plan.offers}
    planned_gpus = {offer.accelerator for offer in plan.offers}
    return [
        offer
        for offer in named_offers(source.file, source.record.prices)
        if offer.node_type not in planned_types
        and (offer.accelerators_per_node in planned_gpu_counts or offer.accelerator in planned_gpus)
    ]


def _check_files_are_uploaded(source: Deployable, paths: Mapping[str, list[str]]) -> None:
    """Raise `InvalidInput` for files that would not be uploaded with the project. `paths` is keyed as in `coe.yaml`."""
    if (source.file.service.code or "").startswith(IN_IMAGE):
        return

    excluded = left_out(source.folder, chain(*paths.values()), not_served(source))
    first_by_key = {key: next((path for path in needed if path in excluded), None) for key, needed in paths.items()}

    rule = "must be in the project folder, and not hidden or part of the data, to be uploaded to the nodes"
    remedy = "move it there, or use a symbolic link (ln -s)"
    if problems := [Problem(f"{FILE}: {key}", rule, path, remedy) for key, path in first_by_key.items() if path]:
        raise InvalidInput(problems)
