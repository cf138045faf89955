"""`up` for routes between language models: the gateway on the cluster's head, and the servers that `coe` runs for it."""

from __future__ import annotations

import dataclasses
import os
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from coe.cost import machines
from coe.deploy import applications, local_cluster, service
from coe.deploy.applications import GATEWAY
from coe.deploy.connection import connected
from coe.deploy.node_groups import check_reached
from coe.deploy.ray_llm import CLAIMED_CPUS, bring_companions, check_llm_config, end_companions
from coe.deploy.server_status import ServerWatch
from coe.errors import Unavailable
from coe.gateway.config import GatewayConfig
from coe.project.file import FILE
from coe.project.gateway.access_notes import access_notes
from coe.project.gateway.prompts import who_gets_prompts
from coe.project.gateway.routes import complete_config
from coe.project.other_applications import find_place
from coe.project.rollout import (
    CONFIG,
    Tell,
    change_to,
    cluster_here,
    environment,
    fleet_here,
    missing_machines,
    no_cluster,
    offer_here,
    packages,
    refuse_taken_ports,
    restart_serve,
    service_of,
)
from coe.project.running import RunningService, running
from coe.project.served_entries import SERVED_PLAN
from coe.project.servers.plan import served_models, server_plan
from coe.project.servers.serve_config import files_of_servers, routes_file
from coe.servers.replica import LOGS
from coe.storage import files
from coe.types import Fleet, FleetNode
from coe.types.servers import ServerPlan

if TYPE_CHECKING:
    from coe.project.classifiers.results import ProjectResults

HEAD_HERE = offer_here("gateway", 1, 0.0, "this machine", "2026-01-01")


def up_routes(
    project: ProjectResults, *, local: bool, address: str | None, replace: bool, tell: Tell
) -> RunningService:
    """Deploy them, and return when every server has generated a token. Keys are read from the head's environment."""
    config, named = complete_config(project), project.file.machines
    check_reached(project.file.service.host)
    local = local or local_cluster.current(project.cache.folder) is not None
    plan = None
    if project.has_servers:
        local = local or named == (machines.LAPTOP,) or machines.is_here(named)
        plan = _checked_plan(project, config, local=local)
    if local:
        refuse_taken_ports(project)
        with cluster_here(project, _fleet(project, plan), tell) as own:
            return _deployed(project, config, plan, own, owns_cluster=True, replace=replace, tell=tell)
    address = address or os.environ.get("RAY_ADDRESS")
    if address is None:
        alone = "no Ray cluster is named (RAY_ADDRESS); to run the gateway on this machine: coe up --local"
        raise Unavailable(alone if plan is None else no_cluster(_machines(plan)))
    return _deployed(project, config, plan, address, owns_cluster=False, replace=replace, tell=tell)


def _checked_plan(project: ProjectResults, config: GatewayConfig, *, local: bool) -> ServerPlan:
    """The plan, after all refusals that need no cluster."""
    plan = server_plan(project, local=local)
    routes_file(project, config, plan, project.name, {})
    for name, model in served_models(project).items():
        if model.ray_llm is not None:
            check_llm_config(f"{FILE}: models.{name}.ray_llm", model.ray_llm)
    return plan


def _machines(plan: ServerPlan) -> Counter[str]:
    """Node type -> the machines that the servers need."""
    return Counter({each.offer.node_type: each.count for each in plan.machines})


def _fleet(project: ProjectResults, plan: ServerPlan | None) -> Fleet:
    """The nodes on this machine. A head has no card; where the servers need none either, one node is enough."""
    claimed = CLAIMED_CPUS * sum(model.replicas for model in served_models(project).values() if model.ray_llm)
    nodes = [
        FleetNode(offer=m.offer.model_copy(update={"vcpus": max(m.offer.vcpus, claimed)}), count=m.count, cpu_share=1.0)
        for m in (plan.machines if plan else ())
        if m.count
    ]
    if [node.count for node in nodes] == [1] and not nodes[0].offer.accelerators_per_node:
        return fleet_here(nodes[0].offer)
    head = fleet_here(HEAD_HERE)
    return head.model_copy(update={"nodes": (*head.nodes, *nodes)})


def _deployed(
    project: ProjectResults,
    config: GatewayConfig,
    plan: ServerPlan | None,
    address: str,
    *,
    owns_cluster: bool,
    replace: bool,
    tell: Tell,
) -> RunningService:
    """Deploy on the cluster at `address`.

    Raises `Unavailable` where its head is another machine: keys, tokens and the evidence of the routes are read and written here.
    """
    project.cache.make_folder()
    with connected(address):
        if there := service.head():
            remedy = f"copy this folder to {there} and run `coe up` there, or run the gateway here: coe up --local"
            raise Unavailable(f"the gateway runs where its folder is, and this cluster's head is {there}; {remedy}")
        if plan is not None and (missing := _machines(plan) - service.node_types()):
            raise Unavailable(missing_machines(plan, missing, service.unlabelled_nodes()))
        name = find_place(project, address, None, running(project), replace=replace)
        code = _code(project, config, None if owns_cluster else plan, tell)
        deployed = routes_file(project, config, plan, name, environment(project), code, is_here=owns_cluster)
        restart_serve(deployed, name, address, replace=replace, tell=tell)
        state = service_of(deployed, address, "gateway", owns_cluster=owns_cluster)
        for note in (who_gets_prompts(config), *access_notes(config)):
            tell(note)
        tell("deploying the gateway" + ("" if plan is None else f" and {_in_a_line(plan, is_here=owns_cluster)}"))
        state = (change_to if plan is None else _change_with_servers)(project, deployed, state, tell)
        end_companions(name, deployed["applications"])
    files.write_text(project.cache.path(CONFIG), files.to_yaml(deployed))
    if plan is not None:
        files.write(project.cache.path(SERVED_PLAN), plan)
    return state


def _in_a_line(plan: ServerPlan, *, is_here: bool) -> str:
    servers = ", ".join(f"{each.replicas} x {each.model} on {each.node_type}" for each in plan.placements)
    rent = f"${plan.usd_per_hour:.3f} an hour, busy or idle{' (an estimate: nothing is rented)' if is_here else ''}"
    return f"{servers}: {rent}. Logs: {LOGS if is_here else 'those of the replicas in Ray Serve'}"


def _code(project: ProjectResults, config: GatewayConfig, plan: ServerPlan | None, tell: Tell) -> dict[str, str]:
    """Deployment -> the URI of its files. plan: None where no server runs on another machine."""
    texts = [text for route in config.read_routes().values() for text in (route.judge, route.answers)]
    functions = [text for text in texts if isinstance(text, str) and ":" in text]
    code = packages(project, "gateway", {GATEWAY: functions}, tell) if functions else {}
    named = {} if plan is None else files_of_servers(project, plan)
    return code | (packages(project, "cluster", named, tell) if named else {})


def _change_with_servers(
    project: ProjectResults, deployed: Mapping[str, Any], state: RunningService, tell: Tell
) -> RunningService:
    """Bring a `serve.yaml` into service. Where a server does not start, the version before is deployed again."""
    applications.start_serve(deployed)
    first, *companions = deployed["applications"]
    own, before = {**deployed, "applications": [first]}, applications.deployed(state.application)
    bring_companions(deployed, companions, tell)
    try:
        return change_to(project, own, state, tell, ServerWatch(state.application, tell).is_working)
    except Unavailable as error:
        why = str(error).rpartition("\n")[0] or str(error)  # without its line on who answers: a gateway always does
        if before:
            applications.send(dataclasses.replace(applications.built(own), deployments=before))
        then = "The version before is deployed again. " if before else ""
        raise Unavailable(f"{why}\n{then}When the cause is mended: coe up") from None
