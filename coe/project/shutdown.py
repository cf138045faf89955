"""The end of a project's service. Ray takes seconds to import, so it is imported only where a service runs."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from coe.deploy import local_cluster
from coe.deploy.reachability import require_answer
from coe.errors import Unavailable
from coe.project.on_cluster import collect, delete_expired_inputs, last_served
from coe.project.running import STATE, RunningService, running

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

log = logging.getLogger("coe")


def down(project: ProjectFolder) -> bool:
    """Stop the service that `up` started, and the cluster if `up` started that, too. False where nothing was running."""
    state = running(project)
    if state is not None:
        collect(project)
    else:
        delete_expired_inputs(project)

    ended = state is not None and _stopped(project, state)
    if state is None or state.owns_cluster:
        ended = local_cluster.down(project.cache.folder) > 0
    project.cache.path(STATE).unlink(missing_ok=True)
    return ended


def _stopped(project: ProjectFolder, state: RunningService) -> bool:
    """Let the service finish what it is doing and close its ledger; False where it was not running."""
    from coe.deploy import applications  # imports Ray
    from coe.deploy.connection import connected

    try:
        with connected(state.address):
            name = served_as(project, state)
            return bool(name) and not applications.applications()[name].is_bound and applications.end(name)
    except Exception as error:
        if not state.owns_cluster:
            raise
        log.warning(
            "the service did not shut down cleanly, so its last second may be missing from the cost report: %s", error
        )
        return False


def served_as(project: ProjectFolder, state: RunningService) -> str:
    """The name of the application that serves this project on the connected cluster; empty where none does."""
    from coe.project import other_applications

    return other_applications.own_application(project, last_served(project.cache), state)


def describe_other_service(project: ProjectFolder) -> str:
    """Name a service of the project that `down` leaves running, and say how to stop it. Empty if none is found."""
    from coe.project.foreground import find_foreground

    if (foreground := find_foreground(project.cache)) is not None:
        return f"{foreground}. `coe down` leaves it running; to stop it, {foreground.how_to_stop}"

    address = local_cluster.default_address()
    if address is None or not (name := _application_on(project, address)):
        return ""
    return (
        f"the application {name} on {address} is serving this project. `coe down` leaves it running, because another "
        f"command or clone has deployed it. To stop it: python -c \"from ray import serve; serve.delete('{name}')\""
    )


def _application_on(project: ProjectFolder, address: str) -> str:
    try:
        require_answer(address)
        from coe.deploy.connection import connected  # imports Ray
        from coe.project.other_applications import own_application

        with connected(address):
            return own_application(project, last_served(project.cache), None)
    except Unavailable:
        return ""
