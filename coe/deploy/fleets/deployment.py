"""`coe up` for a fleet. Each project is its own Ray Serve application, and is deployed in turn."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator

from coe.cost import machines
from coe.deploy.fleets.folder import FleetFolder, naming_project
from coe.deploy.fleets.tenancy import JointPlanning, Tenant
from coe.deploy.services.resolution import stated_route
from coe.deploy.up.up import up
from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.io.storage.proposed_keys import Keys
from coe.project.cluster_choice import recall_service
from coe.project.file import FILE
from coe.project.folder import Notify, location
from coe.serving.cluster.connection import connected
from coe.serving.inventory import read_nodes
from coe.serving.occupancy import match_connected
from coe.types.fleets import FleetPlan

SHARED_KEYS = ("host", "port", "grpc_port")
"""The keys of `service` that belong to Ray Serve's proxy, which all applications share."""


def up_fleet(fleet: FleetFolder, *, local: bool, address: str | None, replace: bool, notify: Notify) -> dict[str, str]:
    """Deploy a fleet to a cluster, and return the URL of each project once all of them answer.

    A project that fails ends the command. The others keep running with the plans that they have by then.

    Raises:
        Unavailable: There is no cluster, or it lacks planned nodes.
    """
    on_this_machine = shlex.join(["serve", "run", "coe.serve:app", f"project={fleet.folder}"])
    if local or fleet.file.machines == (machines.LAPTOP,) or machines.is_here(fleet.file.machines):
        rule = "lists several projects, for which `coe up` starts no Ray on this machine"
        raise InvalidInput(Problem(str(fleet.folder / FILE), rule, remedy=f"run: {on_this_machine}"))

    address = address or os.environ.get("RAY_ADDRESS")
    if not address:
        raise Unavailable(
            f"no Ray cluster is specified (RAY_ADDRESS). The fleet needs {_node_list(fleet.plan().node_counts)}: "
            f"{_write_files()}, or try it on this machine with `{on_this_machine}`"
        )

    for project in fleet.projects.values():
        recall_service(project, address)

    urls = {}
    with connected(address):
        for tenant in tenants_to_deploy(fleet, is_local=False, needs_nodes=True):
            notify(f"deploying {tenant.name}")
            with naming_project(tenant.folder):
                urls[tenant.name] = up(tenant, address=address, replace=replace, notify=notify).url
    return dict(sorted(urls.items()))


def tenants_to_deploy(fleet: FleetFolder, *, is_local: bool, needs_nodes: bool) -> list[Tenant]:
    """Plan a fleet for the connected cluster, and return its projects in the order of their deployment."""
    check_addresses(fleet)
    joint = JointPlanning(fleet, is_local=is_local)

    if needs_nodes and not is_local and (missing := missing_nodes(joint.plan())):
        raise Unavailable(
            f"the fleet needs {_node_list(joint.plan().min_nodes)}, and the cluster lacks {_node_list(missing)}. "
            f"Nothing was changed. coe does not launch cloud instances: {_write_files()}"
        )

    joint.remember()
    return joint.tenants()


def missing_nodes(plan: FleetPlan) -> dict[str, int]:
    """Return the number of nodes that the connected cluster lacks for a fleet's minimum, by instance type."""
    nodes = tuple(n.model_copy(update={"count": plan.min_nodes.get(n.node_type, 0)}) for n in plan.nodes)
    any_part = next(iter(plan.tenants.values())).plan
    whole = any_part.model_copy(update={"nodes": nodes, "offers": plan.offers})
    return match_connected(whole, read_nodes(), (), None).missing()


def check_addresses(fleet: FleetFolder) -> None:
    """Raise `InvalidInput` unless the projects can be served on one port, each at a route of its own."""
    if problems := list(_address_problems(fleet)):
        raise InvalidInput(problems)


def _address_problems(fleet: FleetFolder) -> Iterator[Problem]:
    first = next(iter(fleet.projects.values()))
    owners: dict[str, str] = {}

    for project in fleet.projects.values():
        for key in SHARED_KEYS:
            value, wanted = getattr(project.file.service, key), getattr(first.file.service, key)
            if value != wanted:
                rule = f"must be that of {first.name}, because a fleet's projects share one proxy"
                remedy = "remove it" if wanted is None else f"write {Keys(service={key: wanted})}"
                yield Problem(location(project, f"service.{key}"), rule, str(value), remedy)

        route = stated_route(project) or f"/{project.name}"
        if (owner := owners.setdefault(route, project.name)) != project.name:
            remedy = f"write {Keys(service={'route_prefix': f'/{project.name}-2'})}"
            yield Problem(location(project, "service.route_prefix"), f"must differ from that of {owner}", route, remedy)


def _node_list(counts: dict[str, int]) -> str:
    return ", ".join(f"{count} x {node_type}" for node_type, count in counts.items() if count)


def _write_files() -> str:
    return f"generate cluster files with `{Command('plan', '--write', 'cluster')}`"
