"""The end of a project's service. Ray takes seconds to import, so it is imported only where a service runs."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from coe.deploy import local_cluster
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
