"""`coe plan --write` for a fleet: one cluster and one image, and a Serve config with an application for each project.

The files for nodes and images are written for a single plan. They get one that has all nodes and models of the fleet.
"""

from __future__ import annotations

import dataclasses
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from coe.deploy.build import write_folder
from coe.deploy.fleets.deployment import check_addresses
from coe.deploy.fleets.folder import FleetFolder, naming_project
from coe.deploy.fleets.tenancy import JointPlanning
from coe.deploy.image import PROJECT_URI
from coe.deploy.services.cluster_files import cluster_setup, stage_project, tokens_beside
from coe.deploy.services.deployable import Deployable, with_results
from coe.deploy.up.check_samples import can_check_log, sample_files
from coe.deploy.up.serve_config import file_references, project_serve_config, server_notes
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.members.remote import is_uri
from coe.project.approval import Approved, approve
from coe.project.code_packages import STAGED
from coe.project.folder import location
from coe.serving.cluster.needed_files import LOCK, REQUIREMENTS
from coe.serving.cluster.node_groups import TOKENS_THERE, extras, gate_files
from coe.types import BearerTokens, Member, Placement, Plan
from coe.types.fleets import FleetPlan

CLUSTER_KEYS = ("image", "machine_image", "redis", "kubernetes")
"""The keys of `service` that describe the whole cluster."""
NO_REPORTS = (
    "coe report needs the fleet's own folder: run it in a copy on the head node before the cluster ends, or set "
    "`service.ledger.parquet` in each project"
)


def write_fleet_files(fleet: FleetFolder, folder: Path) -> list[str]:
    """Write the files that launch a fleet's nodes and serve its projects, and return notes for the user."""
    is_in_project = any(folder.resolve().is_relative_to(each.folder.resolve()) for each in fleet.projects.values())
    if is_in_project or folder.resolve() == fleet.folder.resolve():
        rule = "must not be the fleet's folder, or within a project's"
        remedy = f"choose another folder: {Command('plan', '--write', 'cluster')}"
        raise InvalidInput(Problem(str(folder), rule, remedy=remedy))
    check_addresses(fleet)

    joint = JointPlanning(fleet)
    approved = []
    for tenant in joint.tenants():
        with naming_project(tenant.folder):
            source = with_results(tenant, tenant.deployment_record(tenant.plan()))
            approved.append(approve(source, "files_with_rows" if can_check_log(source) else "files"))

    if problems := list(_unsupported([each.source for each in approved])):
        raise InvalidInput(problems)

    notes = _write_approved(approved, joint.plan(), folder, fleet.cache.path(STAGED))
    joint.remember()
    return notes


def _write_approved(approved: Sequence[Approved[Deployable]], plan: FleetPlan, folder: Path, staged: Path) -> list[str]:
    sources = [each.source for each in approved]
    shutil.rmtree(staged, ignore_errors=True)

    notes: list[str] = []
    configs = []
    for source in sources:
        name = source.plan.name
        own_notes: list[str] = []
        with naming_project(source.folder):
            samples = sample_files(source, source.plan, own_notes.append, is_written=True)
            references = list(file_references(source.plan).values())
            own_notes += stage_project(source.project, references, samples, folder, staged / name)
            configs.append(_serve_config(source, plan))
        notes += [f"{name}: {note}" for note in (*own_notes, *server_notes(source, source.plan))]

    requirements = (path.read_text(encoding="utf-8") for path in sorted(staged.glob(f"*/{REQUIREMENTS}")))
    lines = dict.fromkeys(line for text in requirements for line in text.splitlines())
    files.write_text(staged / REQUIREMENTS, "".join(f"{line}\n" for line in lines))

    setups = [cluster_setup(source.project, source.plan) for source in sources]
    setup = dataclasses.replace(
        setups[0],
        is_traced=any(each.is_traced for each in setups),
        tags={key: tag for key, tag in setups[0].tags.items() if all(each.tags.get(key) == tag for each in setups)},
        hub_token=next(filter(None, (each.hub_token for each in setups)), None),
        extras=tuple(sorted({extra for source in sources for extra in extras(source.plan)})),
    )

    tokens = next(filter(None, (tokens_beside(source.project) for source in sources)), None)
    clients = None if tokens is None else files.read(tokens, BearerTokens)
    notes += write_folder(_whole_plan(plan, sources), _merged(configs), folder, setup, staged, clients)
    return [*notes, NO_REPORTS]


def _serve_config(source: Deployable, fleet: FleetPlan) -> dict[str, Any]:
    router = source.plan.router
    is_apart = fleet.node_counts[router.node_type] > 1 and (router.replicas > 1 or not router.shares_node)
    tokens = TOKENS_THERE if tokens_beside(source.project) else None
    code = f"{PROJECT_URI}/{source.plan.name}"
    return project_serve_config(source, source.plan, "cluster", code, is_apart=is_apart, tokens=tokens)


def _merged(configs: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return one Serve config with all applications, whose proxy suits each of them."""
    slowest = max(configs, key=lambda config: config["http_options"]["request_timeout_s"])
    is_everywhere = any(config["proxy_location"] == "EveryNode" for config in configs)
    applications = sorted((config["applications"][0] for config in configs), key=lambda entry: entry["name"])

    if len(hosts := {config["http_options"]["host"] for config in configs}) > 1:
        rule = "must be the same for all projects, and one has routers on several nodes"
        remedy = "write `service: {host: 0.0.0.0, access: {tokens: FILE}}` in each project"
        raise InvalidInput(Problem("service.host", rule, " and ".join(sorted(hosts)), remedy))
    return slowest | {"proxy_location": "EveryNode" if is_everywhere else "HeadOnly", "applications": applications}


def _whole_plan(fleet: FleetPlan, sources: Sequence[Deployable]) -> Plan:
    """Return a plan with the fleet's nodes and all its models. It only describes the cluster, and cannot be served."""
    plans = [source.plan for source in sources]
    base = max(plans, key=lambda plan: (plan.router.node_type == fleet.head, plan.router.replicas))
    members = tuple(_member_of(plan.name, member) for plan in plans for member in plan.pool.members)
    rent_usd_per_hour = sum(nodes.count * nodes.usd_per_hour for nodes in fleet.nodes)

    changes = {
        "name": fleet.name,
        "nodes": fleet.nodes,
        "offers": fleet.offers,
        "pool": base.pool.model_copy(update={"members": members}),
        "placements": tuple(_placement_of(plan.name, placement) for plan in plans for placement in plan.placements),
        "apis": tuple(api for plan in plans for api in plan.apis),
        "cost": base.cost.model_copy(update={"usd_per_hour_allocation": rent_usd_per_hour}),
    }
    return base.model_copy(update=changes)


def _member_of(project: str, member: Member) -> Member:
    """Return a model with a name of its own in the fleet, and with its weights in its project's subfolder."""
    weights = member.weights
    if weights is not None and not is_uri(weights) and not weights.startswith("~"):
        weights = str(Path(project, weights))
    return member.model_copy(update={"name": f"{project}.{member.name}", "weights": weights})


def _placement_of(project: str, placement: Placement) -> Placement:
    shared = tuple(model.model_copy(update={"member": f"{project}.{model.member}"}) for model in placement.shared)
    return placement.model_copy(update={"member": f"{project}.{placement.member}", "shared": shared})


def _unsupported(sources: Sequence[Deployable]) -> Iterator[Problem]:
    """Yield whatever one set of cluster files cannot do for all projects."""
    first = sources[0]
    with_up = f"deploy the fleet with `{Command('up')}` instead"
    first_tokens = next(filter(None, (tokens_beside(source.project) for source in sources)), None)

    for source in sources:
        project, settings = source.project, source.file.service
        for key in CLUSTER_KEYS:
            if getattr(settings, key) != getattr(first.file.service, key):
                rule = f"must be as in {first.project.name}, because the projects share a cluster"
                yield Problem(location(project, f"service.{key}"), rule, remedy="write the same in both")

        if (settings.ledger.parquet is None) != (first.file.service.ledger.parquet is None):
            rule = "must be set in all projects of a fleet or in none, or its bill would have gaps"
            yield Problem(location(project, "service.ledger.parquet"), rule, remedy="give each project a store")

        tokens = tokens_beside(project)
        if tokens and first_tokens and files.read(tokens, BearerTokens) != files.read(first_tokens, BearerTokens):
            rule = f"must have the same tokens as {first_tokens}, because cluster files hold one list"
            remedy = f"give it an absolute path that every node has, or {with_up}"
            yield Problem(location(project, "service.access.tokens"), rule, settings.access.tokens or "", remedy)

        if settings.code is not None:
            rule = "does not apply to a fleet's cluster files, whose image holds the models"
            yield Problem(location(project, "service.code"), rule, settings.code, f"remove it, or {with_up}")
        if (project.folder / LOCK).exists():
            yield Problem(str(project.folder / LOCK), "cannot lock a fleet's image", remedy=f"delete it, or {with_up}")
        if gates := gate_files(source.plan):
            rule = "has a trained gate, which a fleet's cluster files cannot hold"
            yield Problem(location(project, "cascade"), rule, gates[0], with_up)
