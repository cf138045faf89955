"""The end of a project's service. Ray takes seconds to import, so it is imported only where a service runs."""

from __future__ import annotations

import json
import logging
import shlex
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from coe.deploy.services.on_cluster import collect, delete_expired_inputs, follow_environment
from coe.deploy.services.stop_requests import describe_process, locked_ahead
from coe.errors import Command, InvalidInput, Problem, Unavailable, command_application
from coe.project.cluster_choice import check_cluster_choice, recall_service
from coe.project.folder import Notify
from coe.project.running import RunningService, running
from coe.project.store_entries import STATE
from coe.serving.cluster import local_cluster
from coe.serving.cluster.reachability import is_reachable

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

log = logging.getLogger("coe")

LOCK_TIMEOUT_S = 30.0
"""The time to wait for the service's lock. A round does not give way."""


def down(project: ProjectFolder, address: str | None = None, notify: Notify = lambda _: None) -> bool:
    """Stop the service that `up` started, with the cluster if it started that too. Return whether one was running.

    With `--name`, it does not matter which command or clone has deployed the service. If the cluster of `up` does not
    answer, the service is only forgotten.
    """
    recall_service(project, address)
    check_cluster_choice(project, address, "down")

    with locked_ahead(project, address, "down"):
        if address is None:
            follow_environment(project)

        state = running(project)
        if address is None and state is not None and not state.owns_cluster:
            address = state.address
        if address is None and command_application.get() is not None:
            address = local_cluster.default_address()
            if address is None:
                raise InvalidInput(Problem("--name", "needs a cluster", remedy="add --address, or set RAY_ADDRESS"))

        if address is None:
            return stop_local_cluster(project)

        state_path = project.cache.path(STATE)
        try:
            return _stop_application(project, address, notify)
        except Unavailable as error:
            if state is None or not _is_lost(state, address):
                raise

            state_path.unlink(missing_ok=True)
            stop = Command("down", "--name", state.application, "--address", address)
            log.warning("%s, so coe now treats it as gone. If it comes back, stop its service with: %s", error, stop)
            return False


def _is_lost(state: RunningService, address: str) -> bool:
    """Return whether a command means the service that `up` started, and its cluster does not answer."""
    is_meant = state.address == address and command_application.get() in (None, state.application)
    return is_meant and not state.owns_cluster and not is_reachable(address)


def stop_local_cluster(project: ProjectFolder) -> bool:
    """Stop the cluster of `coe up --local` with its service, and return whether it was running."""
    delete_expired_inputs(project)

    state = running(project)
    if state is not None and state.owns_cluster:
        try:
            _stop_application(project, state.address, lambda _: None)
        except Exception as error:
            log.warning(
                "the service did not shut down cleanly, so its last second may be missing from the cost report: %s",
                error,
            )

    has_stopped = local_cluster.down(project.cache.folder) > 0
    if state is None or state.owns_cluster:
        project.cache.path(STATE).unlink(missing_ok=True)
    return has_stopped


def _stop_application(project: ProjectFolder, address: str, notify: Notify) -> bool:
    """Let a service finish its queries and close its ledger, and return whether it was running."""
    from coe.deploy.head_folder import head_folder
    from coe.deploy.services.identity import Intent
    from coe.deploy.services.resolution import resolve_service
    from coe.serving.cluster import applications  # imports Ray
    from coe.serving.cluster.connection import connected

    recalled = running(project), project.cache.path(STATE)

    with connected(address), ExitStack() as stack:
        identity = resolve_service(project, Intent("change", lambda name: Command("down", "--name", name), address))
        service = identity.service

        # A service on another head may have inherited this one's files while its cluster was unreachable.
        state, state_path = recalled
        if state is None or (state.address, state.application) != (address, service.application):
            state, state_path = running(project), project.cache.path(STATE)

        is_from_up = state is not None and state.owns_cluster == (not service.cluster)
        has_name = service.has_default_name or (state is not None and state.application == service.application)
        if not (is_from_up and has_name) and command_application.get() is None:
            return False

        served = None if identity.served is None or identity.served.is_bound else identity.served
        if served is not None:
            notify(f"stopping the {identity.describe(served.route_prefix)}")

        if service.id:  # An update from another clone would start the application again.
            head = stack.enter_context(head_folder(service.record_folder))
            with suppress(OSError):  # a read-only disk
                head.lock(describe_process("coe down"), notify, ends_update=True, timeout_s=LOCK_TIMEOUT_S)
            collect(project, address=address)

        has_stopped = served is not None and applications.end(service.application)

    if is_from_up:
        state_path.unlink(missing_ok=True)
    return has_stopped


def served_as(project: ProjectFolder, state: RunningService) -> str:
    """Return the name of the project's application on the connected cluster, or an empty string."""
    from coe.deploy.services.identity import Intent
    from coe.deploy.services.resolution import resolve_service

    identity = resolve_service(project, Intent(address=state.address))
    return "" if identity.served is None else identity.service.application


def describe_other_service(project: ProjectFolder, address: str | None = None) -> str:
    """Name a service of the project that `down` leaves running, and say how to stop it. Empty if none is found."""
    from coe.deploy.services.foreground import find_foreground

    if (foreground := find_foreground(project.cache)) is not None:
        return f"{foreground}. `coe down` leaves it running; to stop it, {foreground.how_to_stop}"

    address = address or local_cluster.default_address()
    if address is None or not is_reachable(address):
        return ""

    from coe.deploy.services.identity import Intent
    from coe.deploy.services.resolution import resolve_service
    from coe.serving.cluster.connection import connected  # imports Ray

    try:
        with connected(address):
            identity = resolve_service(project, Intent(address=address))
    except Unavailable:
        return ""
    if identity.served is None:
        return ""

    name = identity.service.application
    stop: object = Command("down", "--name", name, "--address", address)
    if identity.served.is_bound:
        stop = shlex.join(["python", "-c", f"from ray import serve; serve.delete({json.dumps(name)})"])
    return (
        f"the application {name} on {address} is serving this project. `coe down` leaves it running, because another "
        f"command or clone has deployed it. To stop it: {stop}"
    )
