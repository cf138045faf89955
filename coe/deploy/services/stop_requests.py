"""How a rollback or `coe down` gets past an update from the same folder that is waiting.

That update holds the project's lock, so the request is a file in `.coe`. Other clones reach it through the head node.
"""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from coe.errors import CoeError, Command, command_application
from coe.io.storage.versioned import read_fields, write_fields
from coe.project.folder import ProjectFolder, locked
from coe.project.lock import LockState, try_lock
from coe.project.store_entries import STOP_REQUEST
from coe.serving.cluster import local_cluster


def describe_process(command: str) -> str:
    """Return this process as other commands name it."""
    return f"`{command}` (process {os.getpid()} on {socket.gethostname()})"


@contextmanager
def locked_ahead(project: ProjectFolder, address: str | None, *command: str) -> Iterator[None]:
    """Take the project's lock. An update of the command's own service releases it at its next wait."""
    purpose = " ".join(["coe", *command])
    with try_lock(project.cache.folder) as state:
        is_busy = state is LockState.BUSY

    path = project.cache.path(STOP_REQUEST)
    if is_busy:
        service_id = _find_service_id(project, address, command)
        write_fields(path, {"service": service_id, "requester": describe_process(purpose), "time_s": time.time()})

    try:
        with locked(project, purpose):
            yield
    finally:
        if is_busy:
            path.unlink(missing_ok=True)


def watch_requests(project: ProjectFolder) -> Callable[[], str]:
    """Return a function that names the command that has asked, since this call, to end the service's update."""

    def read() -> dict[str, str]:
        with suppress(OSError, ValueError, CoeError):
            return read_fields(project.cache.path(STOP_REQUEST))
        return {}

    stale = read()  # of a command that was killed

    def find_requester() -> str:
        request = read()
        service = project.cache.service
        is_ours = request != stale and request.get("service") == ("" if service is None else service.id)
        return request["requester"] if is_ours else ""

    return find_requester


def _find_service_id(project: ProjectFolder, address: str | None, command: tuple[str, ...]) -> str:
    if address is None and project.cache.service is None and command_application.get() is None:
        return ""

    recalled = project.cache.service and project.cache.service.cluster
    address = address or os.environ.get("RAY_ADDRESS") or recalled or local_cluster.default_address()
    if not address:
        return ""

    from coe.deploy.services.identity import Intent
    from coe.deploy.services.resolution import resolve_service
    from coe.serving.cluster.connection import connected  # imports Ray

    intent = Intent("change", lambda name: Command(command[0], *command[1:], "--name", name), address)
    with connected(address):
        return resolve_service(project, intent).service.id
