"""Resolves which service a command means. Every command that reaches a cluster calls `resolve_service`.

1. `coe.deploy.services.recognition` finds the project's applications.
2. `--name` chooses among them. Without it, the one with a default name is meant, or else the one at the route.
3. The head node's index gives that application its identity, and the index in `.coe` its files.
"""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Literal

from coe.deploy import head_node
from coe.deploy.flow import RAY_DEFAULT_NAME
from coe.deploy.services.ledgers import read_store_index
from coe.deploy.services.recognition import Match, Recognizer
from coe.errors import CoeError, Command, InvalidInput, Problem, command_application
from coe.project.folder import ProjectFolder
from coe.project.layout import SERVICE_INDEX, STATE
from coe.project.running import running
from coe.project.served_plan import last_served
from coe.project.services import (
    LOCAL_FIELDS,
    Service,
    ServiceIndex,
    add_to_index,
    is_default_name,
    narrow,
    on_nodes,
    parse_index,
    read_index,
)
from coe.serving.cluster import local_cluster, served_plans
from coe.serving.cluster.applications import Served
from coe.serving.cluster.reachability import is_reachable
from coe.types import Pool

log = logging.getLogger("coe")


@dataclass(frozen=True)
class Intent:
    """A command's purpose and options, as far as they select its service. The defaults are those of a report.

    Attributes:
        action: Whether it only reads a service, changes a known one, or may also start a new one.
        command_for: Returns its command line for the application of a given name.
        address: The cluster's address as it was given.
        route_prefix: The prefix that a flag asks for.
        is_serve_run: Whether it takes a free name and route for a new application.
        is_builder: Whether it deploys through Ray Serve's own commands or API. A copy of a folder then runs beside the
            original, and a new name continues the project's only service if that has been stopped.
        is_temporary: Whether the cluster ends with this process.
        read_pool: See `Recognizer`.
    """

    action: Literal["read", "change", "deploy"] = "read"
    command_for: Callable[[str], object] = field(default=lambda name: f"--name {name}")
    address: str | None = None
    route_prefix: str | None = None
    is_serve_run: bool = False
    is_builder: bool = False
    is_temporary: bool = False
    read_pool: Callable[[], Pool] | None = None


@dataclass(frozen=True)
class Identity:
    """The service that a command means.

    Attributes:
        service: Its entry on the head node.
        served: Its application, if that is running.
        relatives: The other applications that serve this project, or may do so.
        others: The other applications that may have an entry in the project's indexes. This service replaces none.
        predecessor: The service on another cluster whose history it continues, in the command that finds this out.
    """

    service: Service
    served: Served | None = None
    relatives: Mapping[str, Served] = field(default_factory=dict)
    others: frozenset[str] = frozenset()
    predecessor: Service | None = None

    def keeps_route_from(self, stated: str | None) -> bool:
        """Return whether the route in `coe.yaml` belongs to another service of the project, so this one ignores it."""
        is_taken = stated is not None and any(app.route_prefix == stated for app in self.relatives.values())
        return self.served is not None and is_taken

    def describe(self, route_prefix: str | None) -> str:
        """Name the service, with its route and cluster."""
        route = "without a route" if route_prefix is None else f"at {route_prefix}"
        place = f"the cluster {self.service.cluster}" if self.service.cluster else "this machine"
        return f"application {self.service.application} {route} on {place}"


def resolve_service(project: ProjectFolder, intent: Intent) -> Identity:
    """Return the service that a command means on the connected cluster, and point `project.cache` at its files.

    Raises:
        InvalidInput: The command would change one of several services. Or `--name` names none.
    """
    cluster = head_node.address()
    applications = {name: app.for_project(project.name) for name, app in served_plans.served_applications().items()}
    route_prefix = intent.route_prefix or stated_route(project)
    recognizer = Recognizer(project, intent.read_pool, route_prefix)
    matches = _match_applications(project, recognizer, applications, cluster)
    ours = {name: applications[name] for name in _accept(project, applications, matches, intent)}

    is_private = intent.is_temporary or _is_own_cluster(project, cluster)
    has_index = not (is_private or project.file.routes)
    served_names = [str(app.plan["name"]) for app in ours.values() if app.plan is not None] or [recognizer.name]
    project_name = served_names[0] if has_index and project.name not in served_names else project.name

    index = _read_head_index(project_name) if has_index else ServiceIndex()
    indexed = _indexed_applications(project_name, applications, matches)
    known = [entry for entry in index.services if entry.cluster == cluster or not is_reachable(entry.cluster)]
    name = command_application.get() or _choose_application(
        project, project_name, ours, applications, indexed, known, intent
    )

    service = Service(
        project=project_name,
        application=name,
        cluster="" if is_private else cluster,
        ray_service=head_node.ray_service(),
    )
    relatives = {other: applications[other] for other, match in matches.items() if match and other != name}
    is_strangers = matches.get(name) is Match.FOLDER_NAME and name not in ours
    others = indexed if is_strangers else indexed - {name}

    if intent.action == "deploy" and matches.get(name) is Match.VERSION and not command_application.get():
        _warn_of_guess(name, intent)

    identity = Identity(service, ours.get(name), relatives, others)
    if has_index:
        return _look_up(project, identity, index, known, intent)

    project.cache.service = service
    return identity


def register_service(project: ProjectFolder, service: Service, **changes: object) -> None:
    """Enter the resolved service into the indexes on the head node and in `.coe`, with some changes to its entry."""
    assert project.cache.service is not None
    project.cache.service = project.cache.service.model_copy(update=changes)
    if not service.id:
        return

    _write_local_entry(project, project.cache.service)

    entry = service.model_copy(update=changes).without_local_fields()
    path = on_nodes(service.project, SERVICE_INDEX)
    with suppress(OSError):  # the record, which lies beside it, warns of such a disk
        is_written = False
        while not is_written:
            content = head_node.read_file(path)
            index = parse_index(content, path)
            updated = index.with_service(entry)
            is_written = updated == index or head_node.swap_file(path, content, updated.to_bytes())


def identify_plan(project: str, default_name: str, name: str | None, intent: Intent) -> Identity:
    """Return the service of a saved plan, which has no project folder and no record. `name` is that of `--name`."""
    applications = served_plans.served_applications()
    ours = {key: app for key, app in applications.items() if app.plan is not None and app.plan["name"] == project}
    name = name or (_choose_among(ours, project, intent) if ours else default_name)

    service = Service(project=project, application=name, cluster=head_node.address())
    return Identity(service, ours.pop(name, None), ours)


def _choose_among(candidates: Mapping[str, Served], project: str, intent: Intent) -> str:
    """Return the one of a project's applications that a command without `--name` means."""
    names = narrow(
        list(candidates),
        lambda name: is_default_name(name, project),
        lambda name: intent.route_prefix is not None and candidates[name].route_prefix == intent.route_prefix,
        lambda name: name == project,
    )
    return names[0] if len(names) == 1 else _undecided(candidates, names[0], intent)


# --- The application ---


def _is_own_cluster(project: ProjectFolder, cluster: str) -> bool:
    """Return whether the connected cluster is that of `coe up --local`. Both have a node here, so the port decides."""
    own = local_cluster.current(project.cache.folder)
    return own is not None and own.address.rpartition(":")[2] == cluster.rpartition(":")[2]


def _match_applications(
    project: ProjectFolder, recognizer: Recognizer, applications: Mapping[str, Served], cluster: str
) -> dict[str, Match]:
    if _is_own_cluster(project, cluster):
        return {name: Match.SAME for name, served in applications.items() if served.plan or served.folder}
    return {name: recognizer.match(name, served) for name, served in applications.items()}


def _indexed_applications(
    project_name: str, applications: Mapping[str, Served], matches: Mapping[str, Match]
) -> frozenset[str]:
    """Return the applications that the project's entries can mean. Any other has only taken a free name."""
    namesakes = {name for name, app in applications.items() if app.plan and app.plan["name"] == project_name}
    return frozenset(namesakes | {name for name, match in matches.items() if match})


def _accept(
    project: ProjectFolder, applications: Mapping[str, Served], matches: Mapping[str, Match], intent: Intent
) -> list[str]:
    """Return the applications whose evidence is enough for a command."""
    if intent.is_serve_run:  # it would replace the user's own deployments too
        matches = {name: match for name, match in matches.items() if not applications[name].is_bound}

    def matching(level: Match) -> list[str]:
        return [name for name, match in matches.items() if match == level]

    if (name := command_application.get()) is not None and matches.get(name):
        return [name]

    # Of two applications with default names, each is the first service of its own project.
    same = matching(Match.SAME)
    has_first = any(is_default_name(name, project.name) for name in same)
    same += [name for name in matching(Match.VERSION) if not (has_first and is_default_name(name, project.name))]
    if same:
        return same

    route = stated_route(project)
    candidates = [] if intent.is_builder else matching(Match.COPY)
    copies = [name for name in candidates if route in (None, applications[name].route_prefix)]
    return copies or (matching(Match.FOLDER_NAME) if intent.action == "read" else [])


def stated_route(project: ProjectFolder) -> str | None:
    """Return the route prefix in `coe.yaml`, if it has one."""
    settings = project.file.service
    return settings.route_prefix if "route_prefix" in settings.model_fields_set else None


def _implied_route(project: ProjectFolder, intent: Intent) -> str | None:
    """Return the route at which a command expects its service. Only `coe up` and its services have a default one."""
    if intent.is_builder or (intent.action == "change" and running(project) is None):
        return intent.route_prefix or stated_route(project)
    return project.file.service.route_prefix


def _choose_application(
    project: ProjectFolder,
    project_name: str,
    ours: Mapping[str, Served],
    applications: Mapping[str, Served],
    indexed: frozenset[str],
    known: list[Service],
    intent: Intent,
) -> str:
    """Return the name of the application that a command without `--name` means. It may not be running."""
    additional = {entry.application for entry in known if entry.is_additional and not entry.has_default_name}
    stopped = [entry for entry in known if entry.application not in applications]

    # Staging does not stand in for a production service that has been stopped, or that a new cluster still lacks.
    has_only_additional = ours.keys() <= additional
    lacks_first = intent.action == "deploy" and has_only_additional and all(entry.is_additional for entry in known)
    has_stopped_default = any(entry.has_default_name and entry.application not in indexed for entry in known)

    if any(is_default_name(name, project_name) for name in ours):
        return _choose_among(ours, project_name, intent)
    if ours and not (lacks_first or has_stopped_default):
        intent = replace(intent, route_prefix=_implied_route(project, intent))
        return _undecided(ours, min(ours), intent) if has_only_additional else _choose_among(ours, project_name, intent)

    if stopped and intent.action != "deploy":
        return narrow(stopped, lambda e: e.has_default_name, lambda e: not e.is_additional)[0].application

    takes_rays_name = intent.is_serve_run and project.file.name is None and RAY_DEFAULT_NAME not in applications
    return RAY_DEFAULT_NAME if takes_rays_name else project_name


def _undecided(candidates: Mapping[str, Served], first: str, intent: Intent) -> str:
    """Warn that a reading command gets the first candidate, and reject any other."""
    lines = [f"  {intent.command_for(name)}    # at {app.route_prefix}" for name, app in candidates.items()]
    if intent.action == "read":
        log.warning("this uses the application %s. To choose one, add:\n%s", first, "\n".join(lines))
        return first

    rule = f"is required, because this project has several services on the cluster {head_node.address()}"
    raise InvalidInput(Problem("--name", rule, remedy="\n".join(["nothing was changed. Run one of:", *lines])))


def _warn_of_guess(application: str, intent: Intent) -> None:
    """Warn that an application is taken for a previous version of the project, although it could be another one."""
    log.warning(
        "this project has no `name`, and none of its own models runs in the application %s. That application counts "
        "as a previous version, because it has the folder's name. If it is another project, undo this with `%s`, and "
        "give this one a `name` in coe.yaml.",
        application,
        Command("up", "--rollback", "--name", application, "--address", intent.address or head_node.address()),
    )


# --- The entries ---


def _read_head_index(project: str) -> ServiceIndex:
    path = on_nodes(project, SERVICE_INDEX)
    try:
        return parse_index(head_node.read_file(path), f"{path} on the head node")
    except OSError:
        return ServiceIndex()


def _look_up(
    project: ProjectFolder, identity: Identity, index: ServiceIndex, known: list[Service], intent: Intent
) -> Identity:
    """Complete an identity from the indexes. A running service is entered at once, and a new one when it starts."""
    typed_address = "" if intent.address in (None, "auto") else intent.address
    place = identity.service.model_dump(include={"application", "cluster", "ray_service"})
    place["typed_address"] = typed_address
    _enter_unlisted_service(project, identity, intent)

    predecessor = None
    if (entry := _find_on_head(identity, known, intent)) is not None:
        service = entry.model_copy(update=place)
    else:
        service = identity.service.model_copy(update={**place, "id": uuid.uuid4().hex, "created_s": time.time()})
        predecessor = _find_predecessor(project, service, identity, intent)
        if predecessor is None and identity.served is None and intent.action != "deploy":
            _reject_unknown_name(identity)

        is_additional = _is_additional(identity, known) if predecessor is None else predecessor.is_additional
        subfolder = index.free_subfolder(service, may_be_first=not is_additional)
        ledger = subfolder if identity.served is None else ""
        fields = {"is_additional": is_additional, "subfolder": subfolder, "ledger_subfolder": ledger}
        service = service.model_copy(update=fields)

    project.cache.service = _local_entry(project, service, identity)
    if entry is not None and (entry.application, entry.cluster) == (service.application, service.cluster):
        if identity.served is not None or intent.action != "deploy":
            _write_local_entry(project, project.cache.service)
    elif identity.served is not None:
        register_service(project, service)
    return Identity(service, identity.served, identity.relatives, identity.others, predecessor)


def _find_on_head(identity: Identity, known: list[Service], intent: Intent) -> Service | None:
    service = identity.service
    stopped = [entry for entry in known if entry.application not in identity.others]
    entries = [entry for entry in stopped if entry.is_named_like(service.application)]

    # A project's only service keeps its history if Serve's commands or a config file give it another name.
    is_renamed = identity.served is not None or intent.is_builder
    if not entries and is_renamed and len(known) == 1:
        entries = [entry for entry in stopped if not entry.is_additional]

    entries = narrow(entries, lambda e: e.cluster == service.cluster, lambda e: e.application == service.application)
    return max(entries, key=lambda entry: entry.deployed_s, default=None)


def _find_predecessor(project: ProjectFolder, service: Service, identity: Identity, intent: Intent) -> Service | None:
    """Return the service that a new one replaces, according to `.coe` or to the ledger's store."""
    predecessor = read_index(project.cache.folder).find(service, is_reachable, identity.others)
    if predecessor is None and (intent.action != "read" or command_application.get()):
        with suppress(OSError, CoeError):  # the record warns of such a store
            return read_store_index(project, service.project).find(service, is_reachable, identity.others)
    return predecessor


def _reject_unknown_name(identity: Identity) -> None:
    if (name := command_application.get()) is not None:
        rule = f"must be an application of this project on the cluster {identity.service.cluster}"
        remedy = f"use {' or '.join(identity.relatives)}" if identity.relatives else f"deploy it: {Command('up')}"
        raise InvalidInput(Problem("--name", rule, name, remedy))


def _is_additional(identity: Identity, known: list[Service]) -> bool:
    service = identity.service
    if any(not entry.is_additional for entry in known):
        return True

    # Of the applications that the head's index does not list, one with a default name owns the shared record.
    namesakes = [name for name, app in identity.relatives.items() if app.plan and app.plan["name"] == service.project]
    unknown = set(namesakes) - {entry.application for entry in known}
    if identity.served is None:
        return bool(unknown)
    return not service.has_default_name and any(is_default_name(name, service.project) for name in unknown)


def _local_entry(project: ProjectFolder, service: Service, identity: Identity) -> Service:
    index = read_index(project.cache.folder)
    if (entry := index.find(service, is_reachable, identity.others)) is not None:
        own = entry.model_dump(include={"subfolder", *LOCAL_FIELDS})
        if service.typed_address or entry.cluster != service.cluster:
            own["typed_address"] = service.typed_address
        return service.model_copy(update=own)

    # Files that no entry claims belong to the first service, unless they describe this one's plan.
    last = last_served(project.cache.for_service(None))
    running_plan = None if identity.served is None else identity.served.plan
    is_described = last is None or (running_plan is not None and last == last.model_validate(running_plan))
    subfolder = index.free_subfolder(service, may_be_first=is_described or not service.is_additional)
    return service.model_copy(update={"subfolder": subfolder})


def _enter_unlisted_service(project: ProjectFolder, identity: Identity, intent: Intent) -> None:
    """If `.coe` has no index, enter the service that `coe up` has started elsewhere, so that it keeps its files."""
    state = running(project)
    if state is None or state.where != "cluster" or read_index(project.cache.folder).services:
        return

    is_empty_cluster = identity.served is None and not identity.relatives
    if is_empty_cluster and state.address not in ("auto", intent.address, identity.service.cluster):
        service = Service(id="earlier", project=project.name, application=state.application, cluster=state.address)
        _write_local_entry(project, service)


def _write_local_entry(project: ProjectFolder, service: Service) -> None:
    with suppress(OSError, CoeError):  # a read-only folder
        project.cache.make_folder()
        _forget_replaced_head(project, service)
        add_to_index(project.cache.folder, service)


def _forget_replaced_head(project: ProjectFolder, service: Service) -> None:
    """Delete the state of `coe up` if a service inherits it with a dead address, to which later commands would go."""
    entries = read_index(project.cache.folder).services
    is_heir = any(entry.subfolder == service.subfolder and entry.id != service.id for entry in entries)

    state = running(project)
    if is_heir and state is not None and state.where == "cluster" and not is_reachable(state.address):
        project.cache.path(STATE).unlink()
