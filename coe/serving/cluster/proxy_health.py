"""Finds out why Ray Serve's proxy does not start. Serve itself retries forever, and only logs the cause."""

from __future__ import annotations

import time

import ray
from ray import serve
from ray.exceptions import ActorDiedError, GetTimeoutError, RayActorError, RayTaskError

from coe.errors import Command, Unavailable
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.private_api import serve_controller

START_S = 120.0
"""Seconds that a proxy may take on a busy machine, where Serve replaces those that are late."""
POLL_S = 0.5


def recover_from_failed_start(error: Exception) -> None:
    """Wait for the proxy of a Ray Serve that this process has just tried to start.

    Args:
        error: The error of that attempt. If the proxy was merely slow, Serve may still bring one up.

    Raises:
        Unavailable: If the proxy cannot start. Serve, which has no applications yet, is then shut down, so that the
            next attempt does not mistake it for a working one.
    """
    deadline_s = time.monotonic() + START_S
    cause = _cause_of_failure(error)
    while not cause and time.monotonic() < deadline_s:
        try:
            if _are_proxies_ready():
                return
        except (GetTimeoutError, RayActorError, RayTaskError) as later:
            cause = _cause_of_failure(later)
        time.sleep(POLL_S)

    if not serve.status().applications:
        serve.shutdown()
    raise Unavailable(f"Ray Serve's proxy cannot start: {cause or error}{_remedy(cause)}")


def _are_proxies_ready() -> bool:
    """Return whether the proxies run. Only through private APIs does a failed one raise its error."""
    if not uses_private_apis():
        return set(serve.status().proxies.values()) == {"HEALTHY"}

    proxies = ray.get(serve_controller().get_proxies.remote())
    return bool(ray.get([proxy.ready.remote() for proxy in proxies.values()], timeout=START_S / 4))


def _cause_of_failure(error: Exception) -> str:
    """Return the exception that the proxy raised; empty if it was only late or was replaced."""
    has_raised = isinstance(error, RayTaskError) or (isinstance(error, ActorDiedError) and error.actor_init_failed)
    return str(error).strip().splitlines()[-1] if has_raised else ""


def _remedy(cause: str) -> str:
    if "/tmp/haproxy-serve" not in cause:
        return ""
    return (
        ". Another user of this machine owns that folder: remove it, or restart Ray with RAY_SERVE_ENABLE_HA_PROXY=0, "
        f"or let `{Command('up', '--local')}` start Ray"
    )
