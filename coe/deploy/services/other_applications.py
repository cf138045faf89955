"""The place of a service among a cluster's applications, and what a command says before it takes that place."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from coe.cost.money import dollars, monthly
from coe.deploy.flow import Log, Mount, choose_mount
from coe.deploy.services.identity import Identity, Intent
from coe.deploy.services.recognition import name_of_folder
from coe.errors import Command, Unavailable
from coe.io.storage.proposed_keys import Keys
from coe.project.file import FILE
from coe.serving.cluster import applications
from coe.serving.cluster.applications import Served
from coe.types import Plan

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder


def announce_update(identity: Identity, log: Log) -> None:
    """Name the service if it is running, and the cluster whose history it continues."""
    if identity.served is not None:
        log(f"updating the running {identity.describe(identity.served.route_prefix)}")

    if identity.predecessor is not None and not identity.predecessor.is_at(identity.service.cluster):
        log(f"this cluster replaces {identity.predecessor.cluster}, and continues the releases of its service")


def announce_start(identity: Identity, route_prefix: str | None, log: Log) -> None:
    """Name a new service on a cluster, or the new route of a running one."""
    if identity.served is None and identity.service.cluster:
        log(f"starting the {identity.describe(route_prefix)}")
    elif identity.served is not None and route_prefix not in (None, identity.served.route_prefix):
        log(f"moving it from {identity.served.route_prefix} to {route_prefix}")


def warn_of_second_fleet(identity: Identity, plan: Plan, replaced: Collection[str], intent: Intent, log: Log) -> None:
    """Give the price of a new service beside one that serves this project, or may do so."""
    beside = [name for name in identity.relatives if name not in replaced]
    if identity.served is None and beside:
        log(
            f"warning: this starts a second fleet, for about {dollars(monthly(plan).usd)} a month, beside the "
            f"application {' and '.join(beside)}. To update {beside[0]} instead, use: {intent.command_for(beside[0])}"
        )


def find_place(
    project: ProjectFolder, identity: Identity, address: str, route_prefix: str | None, *, replace: bool
) -> Mount:
    """Return the place at which `coe up` deploys a service. A `route_prefix` of None keeps that of a running one.

    Raises:
        Unavailable: Another application has its name or route prefix, and `replace` is false.
    """
    running = applications.applications()
    name = identity.service.application
    if identity.served is not None and identity.served.is_bound and not replace:
        raise Unavailable(
            f"{project.name} is bound inside the application {name}, so deploy that application to update it. "
            f"To replace the whole application, with its ingress: {Command('up', '--replace', '--address', address)}"
        )

    ours = [] if identity.served is None else [name]
    mount = choose_mount(running, ours, name=name, route_prefix=route_prefix, project=project.name, replace=replace)

    if mount.replaced and not replace:
        target = ["--address", address] if identity.service.cluster else ["--local"]
        raise Unavailable(_conflict_message(mount, running, address, Command("up", "--replace", *target)))
    return mount


def _conflict_message(mount: Mount, running: Mapping[str, Served], address: str, replace_command: Command) -> str:
    """Describe a conflict, with the keys that give the project a free name and route prefix."""
    other = mount.replaced[0]
    other_project = _project_of(running[other])
    owner = f"the project {other_project}" if other_project else f"the application {other}"
    conflict = f"is also named {other}" if other == mount.name else f"already uses the route {mount.route_prefix}"

    keys = []
    if other == mount.name:
        keys.append(Keys(name=mount.free_name))
    if mount.route_owner:
        keys.append(Keys(service={"route_prefix": mount.free_route}))

    sentences = [
        f"the Ray cluster at {address} serves {owner}, and it {conflict}.",
        f"To run both, write in {FILE}: {' and '.join(map(str, keys))}.",
    ]
    if other_project:
        sentences.append(f"If {other_project} is this same project, write {Keys(name=other_project)} there instead.")
    sentences.append(f"To stop and replace {' and '.join(mount.replaced)}: {replace_command}")
    return " ".join(sentences)


def _project_of(served: Served) -> str:
    """The name of the project that an application serves; empty for those that are not ours."""
    if served.plan is not None:
        return str(served.plan["name"])
    return name_of_folder(Path(served.folder)) if served.folder else ""
