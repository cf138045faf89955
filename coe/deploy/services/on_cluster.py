"""A project's service on a Ray cluster, whoever deployed it: `coe up`, `serve run` or `serve deploy`. Its plan and its ledger.

Ray is imported only where a cluster is known.
"""

from __future__ import annotations

import logging
import os
import shutil
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from coe.deploy.services.deployed_files import outdated_notice
from coe.deploy.services.ledgers import read_store_index
from coe.errors import CoeError, Command, InvalidInput, Problem, Unavailable, command_application
from coe.io.storage import files
from coe.io.storage.permissions import private_folder, private_mode
from coe.ledger import LedgerReader, plans_in
from coe.ledger.part import PLAN
from coe.ledger.unwritten import UNWRITTEN
from coe.project.folder import service_name
from coe.project.retention import expire_samples
from coe.project.running import running
from coe.project.served_plan import PAST, SERVED, last_served
from coe.project.services import add_to_index, on_nodes, read_index
from coe.project.store_entries import LEDGER, SERVICES
from coe.serving.cluster.local_cluster import default_address
from coe.serving.cluster.reachability import is_reachable, require_answer
from coe.types import Plan

if TYPE_CHECKING:
    from coe.project.cache import ProjectCache
    from coe.project.folder import ProjectFolder

log = logging.getLogger("coe")


@dataclass(frozen=True)
class Found:
    """The address and price assumptions of a project's service on a cluster."""

    url: str = ""
    """The address of its service; empty where none runs."""
    notes: tuple[str, ...] = ()
    """The assumptions about the prices of its nodes."""
    outdated: str = ""
    """A notice of the project's files that have changed since the deployment; empty if none has."""
    unreachable: str = ""
    """A notice that its cluster does not answer; empty if it does."""


def remote_ledger(project: ProjectFolder) -> str:
    """The ledger's folder on routers' machines."""
    service = project.cache.service
    return on_nodes(service_name(project), "" if service is None else service.ledger_subfolder, LEDGER)


def follow_environment(project: ProjectFolder) -> None:
    """Turn to the cluster of `RAY_ADDRESS` if it serves the project, although `coe up` has deployed to another one."""
    address = os.environ.get("RAY_ADDRESS")
    state = running(project)
    if (
        state is None
        or state.where != "cluster"
        or not address
        or address == state.address
        or not is_reachable(address)
    ):
        return

    from coe.deploy.services.identity import Intent
    from coe.deploy.services.resolution import resolve_service
    from coe.serving.cluster.connection import connected  # imports Ray

    recalled = project.cache.service
    with suppress(CoeError), connected(address):
        if resolve_service(project, Intent(address=address)).served is not None:
            return
    project.cache.service = recalled


def recall_named_service(project: ProjectFolder) -> None:
    """Find the service of `--name` without its cluster, or raise `InvalidInput`."""
    name = command_application.get()
    if name is None or project.cache.service is not None:
        return

    service = read_index(Path(on_nodes(project.name)).expanduser()).recall(project.name, None)
    with suppress(OSError, Unavailable):
        service = service or read_store_index(project, project.name).recall(project.name, None)
    if service is None:
        raise InvalidInput(
            Problem("--name", "must be an application of this project", name, "set RAY_ADDRESS to its cluster")
        )

    subfolder = read_index(project.cache.folder).free_subfolder(service, may_be_first=False)
    project.cache.service = service.model_copy(update={"subfolder": subfolder})
    project.cache.make_folder()
    add_to_index(project.cache.folder, project.cache.service)


def other_services_notice(project: ProjectFolder) -> str:
    """Return a sentence on the services that a report leaves out, or an empty string if `.coe` knows of none."""
    service = project.cache.service
    others = [
        f"{other.application} on {other.cluster}"
        for other in read_index(project.cache.folder).services
        if service is not None and other.subfolder != service.subfolder
    ]
    if service is None or not others:
        return ""
    return (
        f"This is the application {service.application} on {service.cluster}. For {' or '.join(others)}, use `--name` "
        "and RAY_ADDRESS."
    )


def remember(cache: ProjectCache, plan: Plan) -> None:
    """Keep a plan that is served, or is about to be, for its bill."""
    cache.make_folder()
    private_folder(cache.path(PAST))
    files.write(cache.path(SERVED), plan)
    files.write(cache.path(f"{PAST}/{plan.fingerprint()}.yaml"), plan)


def update_command(project: ProjectFolder) -> Command:
    """Return the command that updates the running service, with the address of the cluster that `collect` reads."""
    if os.environ.get("RAY_ADDRESS"):
        return Command("up")

    state = running(project)
    if state is not None and state.where != "cluster":
        return Command("up")

    address = default_address() if state is None else state.address
    return Command("up") if address is None else Command("up", "--address", address)


def delete_expired_inputs(project: ProjectFolder) -> None:
    """Delete the expired samples of live queries that routers left on this machine."""
    home = Path(on_nodes(service_name(project))).expanduser()
    for folder in (project.cache.path(LEDGER), home / LEDGER, *home.glob(f"{SERVICES}/*/{LEDGER}")):
        expire_samples(folder, time.time())


def collect(
    project: ProjectFolder, *, every_line: bool = False, is_optional: bool = False, address: str | None = None
) -> Found:
    """Bring the served plan and the ledger from the cluster into `.coe`; of a large ledger only the sums, unless `every_line`.

    By default, the cluster is that of `coe up`, or else the one that `serve run` would use. Without any, the ledger may
    still be on this machine. With `is_optional`, a cluster that does not answer at once counts as unavailable.
    """
    delete_expired_inputs(project)

    def from_cluster(address: str) -> Found:
        if is_optional:
            require_answer(address)
        return _from_cluster(project, address, every_line)

    if address is not None:
        return from_cluster(address)

    follow_environment(project)
    state = running(project)
    if state is not None:
        if state.where == "cluster":
            return from_cluster(state.address)
        if command_application.get() in (None, state.application):
            return _describe(project, last_served(project.cache))
    if (address := default_address()) is not None:
        try:
            return from_cluster(address)
        except Unavailable as error:
            if address == os.environ.get("RAY_ADDRESS"):
                log.warning("could not fetch the records that exist only on the cluster: %s", error)

    recall_named_service(project)
    _from_this_machine(project)
    return Found()


def collect_records(project: ProjectFolder, *, every_line: bool = False) -> Found:
    """`collect` for a report, which makes do with the records on this machine if the cluster of `coe up` is gone."""
    try:
        return collect(project, every_line=every_line)
    except Unavailable as error:
        state = running(project)
        if state is None or is_reachable(state.address):
            raise

        _from_this_machine(project)
        notice = (
            f"This report has only the records on this machine, and may lack the latest ones: {error}. "
            f"If that cluster is gone, run: {Command('down')}"
        )
        return Found(unreachable=notice)


def _from_cluster(project: ProjectFolder, address: str, every_line: bool) -> Found:
    from coe.deploy.http_proxy import proxy_of
    from coe.deploy.services.identity import Intent
    from coe.deploy.services.resolution import resolve_service
    from coe.serving.cluster import (
        applications,  # imports Ray
        node_notes,
        service,  # imports Ray
    )
    from coe.serving.cluster.connection import connected

    cache = project.cache
    with connected(address):
        served = resolve_service(project, Intent(address=address)).served
        plan = last_served(cache)
        if served is not None and served.plan is not None:
            before, plan = plan, Plan.model_validate(served.plan)
            if before is None or before.fingerprint() != plan.fingerprint():
                remember(cache, plan)
        known = plans_in(cache.path(LEDGER))
        cache.make_folder()
        routers = None if plan is None or served is None else plan.router.node_type
        service.fetch_ledger(remote_ledger(project), routers, cache.path(LEDGER), every_line)
        if plan is None or served is None:
            _remember_latest(cache, known)
            return Found()
        url = proxy_of(applications.serve_details()).url(served.route_prefix)
        return _describe(project, plan, url, tuple(node_notes.assumptions(service.matching(plan))))


def _describe(project: ProjectFolder, plan: Plan | None, url: str = "", notes: tuple[str, ...] = ()) -> Found:
    """Describe a running service, and compare the project's files with the deployed ones."""
    outdated = "" if plan is None else outdated_notice(project, plan)
    return Found(url, notes, outdated)


def _from_this_machine(project: ProjectFolder) -> None:
    """Copy the ledger that a router left in this user's home."""
    target = project.cache.path(LEDGER)
    originals = sorted(Path(remote_ledger(project)).expanduser().glob("[!.]*"))
    if not originals:
        return

    known = plans_in(target)
    for path in originals:
        copy = target / path.name
        if path.suffix == UNWRITTEN:  # Only its name matters, and a running router renames it.
            project.cache.make_folder()
            private_folder(target)
            copy.touch(private_mode(target))
        elif not copy.exists() or copy.stat().st_size < path.stat().st_size or _is_newer(path, copy):
            project.cache.make_folder()
            private_folder(target)
            shutil.copy2(path, copy)
    _remember_latest(project.cache, known)


def _is_newer(path: Path, copy: Path) -> bool:
    return path.stat().st_mtime_ns > copy.stat().st_mtime_ns


def _remember_latest(cache: ProjectCache, known: frozenset[str]) -> None:
    """Record the plan that started last as the served one, if ledgers of new plans have arrived."""
    folder = cache.path(LEDGER)
    if (fingerprints := plans_in(folder)) <= known:
        return
    readers = {fingerprint: LedgerReader(folder, fingerprint) for fingerprint in fingerprints}
    started_s = {fingerprint: reader.started_s for fingerprint, reader in readers.items() if reader.has_records}
    latest = max(started_s, key=started_s.__getitem__, default="")
    if latest and (path := next(folder.rglob(latest + PLAN), None)) is not None:
        remember(cache, files.read(path, Plan))
