"""A service's entries in the indexes. That on the head node gives it an ID, and that in `.coe` its files.

A service on a new cluster takes over the entry in `.coe` of the one that it replaces, and with it the releases.

The ID is random, since addresses change and repeat. The first service keeps the plain paths in `.coe`, so a project
with one service needs no subfolders.
"""

from __future__ import annotations

import time
import uuid
from contextlib import suppress

from coe.deploy import head_node
from coe.deploy.services.identity import Identity, Intent
from coe.deploy.services.ledgers import read_store_index
from coe.errors import CoeError, Command, InvalidInput, Problem, command_application
from coe.project.folder import ProjectFolder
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
from coe.project.store_entries import SERVICE_INDEX, STATE
from coe.serving.cluster.reachability import is_reachable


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


def read_head_index(project: str) -> ServiceIndex:
    """Return a project's index on the connected cluster."""
    path = on_nodes(project, SERVICE_INDEX)
    try:
        return parse_index(head_node.read_file(path), f"{path} on the head node")
    except OSError:
        return ServiceIndex()


def find_entry(project: str, application: str) -> Service | None:
    """Return an application's entry on the connected cluster, for a command that has no project folder."""
    service = Service(project=project, application=application, cluster=head_node.address())
    known = known_services(read_head_index(project), service.cluster)
    return _find_on_head(Identity(service), known, Intent())


def known_services(index: ServiceIndex, cluster: str) -> list[Service]:
    """Return the entries that may mean a service of this cluster. Several clusters may share a home folder."""
    return [entry for entry in index.services if entry.cluster == cluster or not is_reachable(entry.cluster)]


def look_up(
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
