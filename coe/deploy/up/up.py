"""`coe up` for classifiers: deploys a project's plan and waits until the service answers.

Nothing is rented. The plan is deployed to an existing Ray cluster, and an error names any planned nodes that the
cluster lacks. With `local`, every model runs on this machine, and the costs are estimates for the planned nodes.
"""

from __future__ import annotations

import dataclasses
import os
import shlex
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, suppress
from typing import Any

from coe.cost import machines
from coe.deploy.build import header
from coe.deploy.flow import stop_conflicts
from coe.deploy.http_proxy import proxy_of, running_proxy
from coe.deploy.package_reuse import reuse_packages, running_envs, submitted_envs, with_kept_envs
from coe.deploy.services.deployable import Deployable, missing_data
from coe.deploy.services.deployed_files import has_file_record
from coe.deploy.services.deployment_record import RECORD_FILE
from coe.deploy.services.foreground import find_foreground
from coe.deploy.services.identity import Identity, Intent
from coe.deploy.services.other_applications import announce_update, find_place
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.resolution import resolve_service, stated_route
from coe.deploy.services.rollout import (
    CONFIG,
    change_to,
    cluster_here,
    environment,
    missing_nodes_remedy,
    no_cluster,
    refuse_taken_ports,
    service_of,
)
from coe.deploy.services.service_record import SharedRecord
from coe.deploy.services.shared_serve import join_serve
from coe.deploy.services.stop_requests import locked_ahead
from coe.deploy.up.deployment import Deployment, fit, locked_service, package
from coe.deploy.up.entrance import Entrance
from coe.deploy.up.other_entrances import switch_in_place
from coe.deploy.up.rollback import release_to_deploy
from coe.deploy.up.serve_config import project_serve_config
from coe.deploy.up.target_nodes import Target
from coe.deploy.up.this_machine import local_fleet, plan_for_new_nodes, stop_nodes_with_other_gpus
from coe.errors import CoeError, Command, InvalidInput, Problem, Unavailable, command_application
from coe.io.storage import files
from coe.io.web.tokens import TokenList
from coe.members.base import make_runner
from coe.members.deployment_entry import running_applications
from coe.project.cluster_choice import check_cluster_choice, recall_service
from coe.project.code_packages import forget_packages
from coe.project.file import FILE, read_kept_settings
from coe.project.folder import Notify, ProjectFolder, locked
from coe.project.history import pin_notice, read_history
from coe.project.kind import Switch
from coe.project.release_files import stored_path
from coe.project.running import RunningService, Where, running
from coe.project.store_entries import STATE
from coe.serving.cluster import node_notes, service
from coe.serving.cluster.connection import connected
from coe.types import Fleet, Plan

KEYS = frozenset({"route_prefix", "host", "port"})


def up(
    project: ClassifierProject,
    *,
    local: bool = False,
    address: str | None = None,
    replace: bool = False,
    switch: Switch | None = None,
    notify: Notify = lambda _: None,
) -> RunningService:
    """Update the plan, deploy it, and return once the service answers. It is safe to call this repeatedly.

    Args:
        project: The project to serve.
        local: Run every model on this machine. Without an address, a service that already runs this way stays here.
        address: The Ray cluster's address. Defaults to `RAY_ADDRESS`.
        replace: Stop other applications that have this one's name or route prefix.
        switch: Roll back to the previous release, or end the pin of a rollback. Without an address, either one
            applies to the running service.
        notify: Receives progress messages.

    Raises:
        InvalidInput: There is no previous release, or something that it needs is gone.
        Unavailable: There is no cluster, or it lacks nodes that the plan needs.
    """
    options = [] if switch is None else [f"--{switch}"]
    recall_service(project, address)
    if local:
        project.cache.service = None
    elif switch is not None:
        check_cluster_choice(project, address, "up", *options)

    with locked_ahead(project, address, "up", *options) if switch == "rollback" else locked(project, "coe up"):
        typed = ["--address", address] if address else []
        address = address or os.environ.get("RAY_ADDRESS")
        state = running(project)
        is_running_here = state is not None and state.where == "local"

        entrance = Entrance(
            " ".join(["coe up", *options]),
            Intent(
                "change" if switch == "rollback" else "deploy",
                command_for=lambda name: Command("up", *options, *typed, "--name", name),
                address=address,
            ),
            is_local=local or _has_machines_here(project) or (address is None and is_running_here),
            node_remedy=f"{missing_nodes_remedy()}.",
            asks_about_rent=True,
            ends_pin=switch == "resume",
            is_rollback=switch == "rollback",
            awaits_ray_serve=switch != "rollback",
            reads_local_files=True,
            assumes_direct_ingress=True,
        )

        if switch is not None:
            address = address or (None if state is None else state.address)
            may_be_another_commands = not (local or replace or (state is not None and state.owns_cluster))
            if may_be_another_commands and (switched := switch_in_place(project, entrance, switch, address, notify)):
                return switched
            if address is None or entrance.is_local:
                _refuse_foreground(project, switch)

        if entrance.is_local:
            return _deploy_here(project, entrance, switch, replace=replace, notify=notify)
        return _deploy_to_cluster(project, entrance, switch, address, replace=replace, notify=notify)


def _has_machines_here(project: ClassifierProject) -> bool:
    return project.file.machines == (machines.LAPTOP,) or machines.is_here(project.file.machines)


def _refuse_foreground(project: ClassifierProject, switch: Switch) -> None:
    if (foreground := find_foreground(project.cache)) is not None:
        raise Unavailable(
            f"{foreground}, on a Ray that only it can change. To stop it, {foreground.how_to_stop}. Then run: "
            f"{Command('up', '--local', f'--{switch}')}"
        )


def _deploy_to_cluster(
    project: ClassifierProject,
    entrance: Entrance,
    switch: Switch | None,
    address: str | None,
    *,
    replace: bool,
    notify: Notify,
) -> RunningService:
    if address is None:
        with release_to_deploy(project, entrance, switch, SharedRecord(project), notify) as (approved, _):
            raise Unavailable(no_cluster({node.node_type: node.count for node in approved.plan.nodes}))

    # Planning may read the ledger of another cluster, and its errors come first. Only a fresh clone needs the record.
    has_own_plan = switch is None and not missing_data(project) and not pin_notice(project.cache)
    if has_own_plan and project.cache.path(RECORD_FILE).exists():
        project.plan()

    with ExitStack() as stack:
        try:
            stack.enter_context(connected(address))
        except Unavailable:
            if has_own_plan:
                project.plan()
            raise

        record = stack.enter_context(locked_service(project, entrance, notify))
        approved, restored = stack.enter_context(release_to_deploy(project, entrance, switch, record, notify))

        packaged = package(approved, fit(approved.source, entrance, notify), entrance, record.identity, notify)
        return _submit(
            Deployment(packaged, record, notify, restored), address, "cluster", replace=replace, notify=notify
        )


def _deploy_here(
    project: ClassifierProject, entrance: Entrance, switch: Switch | None, *, replace: bool, notify: Notify
) -> RunningService:
    """Deploy to a cluster on this machine, and start that cluster if it is not running."""
    if (name := command_application.get()) is not None:
        raise InvalidInput(Problem("--name", "does not apply to a service on this machine", name, "remove it"))

    project.cache.service = None
    entrance = dataclasses.replace(entrance, intent=None)
    refuse_taken_ports(project)

    with (
        locked_service(project, entrance, notify) as record,
        release_to_deploy(project, entrance, switch, record, notify) as (approved, restored),
    ):
        source = approved.source
        where: Where = "simulated" if source.file.machines == (machines.LAPTOP,) else "local"
        plan = source.plan if where == "simulated" else plan_for_new_nodes(source, notify)
        _check_prerequisites(source, plan, where)

        fleet = _planned_nodes(plan) if where == "simulated" else local_fleet(source)
        if where == "local":
            stop_nodes_with_other_gpus(source, fleet, notify)

        with cluster_here(project, fleet, notify) as address, connected(address):
            matching = service.matching(plan)
            if matching.missing():
                raise Unavailable(f"{node_notes.shortage(matching)} {entrance.node_remedy}")

            record.identity = resolve_service(project, Intent("deploy", is_temporary=True))
            announce_update(record.identity, notify)

            packaged = package(approved, Target(matching.plan, matching, is_local=True), entrance, None, notify)
            return _submit(
                Deployment(packaged, record, notify, restored), address, where, replace=replace, notify=notify
            )


def _submit(deployment: Deployment, address: str, where: Where, *, replace: bool, notify: Notify) -> RunningService:
    """Deploy as an application that `coe down` stops, and return once it answers."""
    project = deployment.packaged.source.project
    plan = deployment.packaged.target.plan
    config = deployment.blueprint.config
    assert config is not None

    previous = running(project)
    identity = deployment.identity
    kept = kept_keys(project, identity, deployment.packaged.replaced)
    mount = find_place(project, identity, address, route_for(project, identity, kept), replace=replace)
    stop_conflicts(mount, notify)

    name = mount.name
    application = config["applications"][0]
    application |= {"name": name, "route_prefix": mount.route_prefix, "runtime_env": environment()}
    keep_proxy_options(project, config, kept)

    # These are read first, because Ray Serve may have to restart.
    kept_envs = {} if identity.served is None else submitted_envs(name)
    join_serve(project, config, address, replace=replace, notify=notify)

    # Unchanged deployments keep the packages that they are running from.
    args = application["args"]
    args |= reuse_packages(plan, deployment.blueprint.args.code, deployment.blueprint.digests, running_envs(name))
    args["runtime_envs"] = with_kept_envs(args["runtime_envs"], kept_envs)

    deployment.begin(mount.route_prefix, mount.replaced)
    notify("deploying the models and the router")
    state = service_of(config, address, where, owns_cluster=where != "cluster")
    has_previous = previous is not None and previous.address == address
    state = _roll_out(project, plan, config, state, notify, has_previous=has_previous)
    forget_packages(project, args["code"])

    deployment.finish(name)
    return state


def _roll_out(
    project: ProjectFolder,
    plan: Plan,
    config: dict[str, Any],
    state: RunningService,
    notify: Notify,
    *,
    has_previous: bool,
) -> RunningService:
    """Write a Serve config to `.coe` and deploy it. The previous one is restored if its plan keeps serving."""
    paths = [project.cache.path(name) for name in (CONFIG, STATE)] if has_previous else []
    backup = {path: path.read_text(encoding="utf-8") for path in paths if path.exists()}

    code = config["applications"][0]["args"]["code"]
    comment = "".join(f"# {line}\n" for line in [*header(plan).splitlines(), *_portability_notes(code)])
    files.write_text(project.cache.path(CONFIG), comment + files.to_yaml(config))

    try:
        return change_to(project, config, state, notify)
    except Unavailable:
        if backup and _is_ready(state):
            for path, text in backup.items():
                files.write_text(path, text)
        raise


def _check_prerequisites(source: Deployable, plan: Plan, where: Where) -> None:
    """Raise `InvalidInput` if the settings cannot be served, or if the tokens file or an API key is missing."""
    project_serve_config(source, plan, where, None)

    if (tokens := source.file.service.access.tokens) is not None:
        TokenList(source.folder / tokens)

    for placement in plan.placements:
        if placement.api is not None and not placement.calls_deployment:
            make_runner(plan.pool.member(placement.member), plan.pool, source.folder).load()  # sends no request

    for member in running_applications(plan):
        raise Unavailable(
            f"{member.name} is the application '{member.options['application']}' of another Ray cluster than the one "
            f"that coe would start here. Deploy to that cluster: `{Command('up', '--address', 'ADDRESS')}`, or on one "
            f"machine `serve run coe.serve:app project={shlex.quote(str(source.project.folder))} local=true`"
        )


def _is_ready(state: RunningService) -> bool:
    status = service.ask(f"{state.url}/readyz", from_head=service.head() != "")[0]
    return status == 200


def _portability_notes(code: Mapping[str, str]) -> Iterator[str]:
    """Yield comment lines on which clusters can run a Serve config whose deployments have their code at these URIs."""
    if any(uri.startswith("gcs://") for uri in code.values()):
        yield (
            "Code and weights are stored in the cluster that `coe up` deployed to. To run this file on other clusters,"
        )
        yield f"set a shared location in {FILE}: `service: {{code: s3://bucket/coe}}`"
    elif code:
        yield f"It runs on any Ray cluster whose nodes can read {', '.join(sorted(set(code.values())))}"


def _planned_nodes(plan: Plan) -> Fleet:
    """Return only the simulated nodes that the plan uses, because every node takes a second to start."""
    fleet = machines.laptop()
    counts = {node.node_type: node.count for node in plan.nodes}
    nodes = tuple(
        node.model_copy(update={"count": counts[node.offer.node_type]})
        for node in fleet.nodes
        if node.offer.node_type in counts
    )
    return fleet.model_copy(update={"nodes": nodes})


def kept_keys(project: ProjectFolder, identity: Identity, served: Plan | None) -> frozenset[str]:
    """Return the keys of `service` whose running values stay. One that this folder has removed gets its default."""
    if served is None or identity.served is None or not identity.service.cluster:
        return frozenset()

    stated = set(project.file.service.model_fields_set)
    if has_file_record(project, served):
        for release in read_history(project.cache, is_local=False).releases[-1:]:
            with suppress(CoeError, OSError):  # another clone has deployed it
                kept = read_kept_settings(stored_path(project.cache, release.files[FILE]))
                stated |= kept.service.model_fields_set
    return KEYS - stated


def route_for(project: ProjectFolder, identity: Identity, kept: Collection[str]) -> str | None:
    """Return the route prefix to deploy at, or None for the running one."""
    if "route_prefix" in kept or identity.keeps_route_from(stated_route(project)):
        return None

    # The project's route is that of its first service, even while that is stopped.
    service = identity.service
    if service.is_additional and not service.has_default_name:
        return f"/{service.application}" if identity.served is None else None
    return project.file.service.route_prefix


def keep_proxy_options(project: ProjectFolder, config: dict[str, Any], kept: Collection[str]) -> None:
    """Write the running host and port into a Serve config, unless that would expose or hide the service."""
    proxy = running_proxy() if kept else None
    if proxy is None or not proxy.is_enabled:
        return

    if "port" in kept:
        config["http_options"]["port"] = proxy.port

    is_unsuitable = project.file.service.access.is_local if proxy.is_exposed else proxy_of(config).is_exposed
    if "host" in kept and not is_unsuitable:
        config["http_options"]["host"] = proxy.host
