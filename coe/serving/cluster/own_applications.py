"""The applications in which `coe` runs a user's bound deployments.

A bound deployment is an application of its own, so it keeps its own scaling and its own ingress, and an update of the
cascade does not restart it. Its name begins with that of the cascade's application, which `coe down` relies on.
"""

from __future__ import annotations

import time

from ray import serve
from ray.serve import Application, RunTarget

from coe.errors import Unavailable

START_TIMEOUT_S = 1800.0
_POLL_S = 0.2
_UNSCHEDULED = "to be scheduled"
"""Part of Serve's message about a replica that has found no node for 30 seconds."""


def name_prefix(application: str, caller: str) -> str:
    """Return the start of the names of all versions of a bound deployment, given the deployment that calls it."""
    return f"{application}~{caller}~"


def own_name(application: str, caller: str, fingerprint: str | None) -> str:
    """Return the application name of one version of a bound deployment."""
    return name_prefix(application, caller) + (fingerprint or "")[:12]


def start_application(bound: Application, name: str, *, waits_for_nodes: bool = True) -> None:
    """Run a bound deployment without an HTTP route, and wait until it is ready.

    Raises:
        Unavailable: It has failed to start, or does not fit on the nodes and `waits_for_nodes` is false.
    """
    serve.run_many([RunTarget(bound, name=name, route_prefix=None)], wait_for_applications_running=False)
    wait_until_running(name, waits_for_nodes=waits_for_nodes)


def wait_until_running(name: str, *, waits_for_nodes: bool = True) -> None:
    """Wait for an application to start; see `start_application`."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while (status := serve.status().applications[name]).status != "RUNNING":
        message = " ".join(filter(None, (entry.message for entry in status.deployments.values()))) or status.message
        lacks_nodes = not waits_for_nodes and _UNSCHEDULED in message
        if status.status == "DEPLOY_FAILED" or lacks_nodes or time.monotonic() > deadline_s:
            raise Unavailable(f"the bound deployment did not start: {' '.join(message.split())[-500:]}")
        time.sleep(_POLL_S)
