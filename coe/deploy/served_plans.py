"""The plans that an application's routers were last given, which can be read even while Ray Serve rebuilds it."""

from __future__ import annotations

import time
from collections.abc import Callable

import ray
from ray.serve import Deployment

from coe.cluster.deployment_names import SEPARATOR, planned_name
from coe.cluster.serve_state import deployment_statuses, replica_counts
from coe.deploy import applications
from coe.router.balancing import ROUTER
from coe.types import Plan

OUTCOME_TIMEOUT_S = 180.0
POLL_S = 0.5
_UNFINISHED = {"UPDATING", "DEPLOY_FAILED"}


def application_names() -> list[str]:
    """Return the names of the connected cluster's applications; none without a connection."""
    return list(applications.applications()) if ray.is_initialized() else []


def routers_of(application: str) -> list[Deployment]:
    """Return the router of each cascade in an application."""
    # A user's own deployment may also be called `router`.
    named = (d for d in applications.submitted_deployments(application) if planned_name(d.name) == ROUTER)
    return [d for d in named if isinstance(d.user_config, dict) and "plan" in d.user_config]


def find_router(project: str) -> tuple[str, Deployment] | None:
    """Return the name of the application that serves a project, and the project's router in it."""
    routers = ((name, router) for name in application_names() for router in routers_of(name))
    return next(((name, router) for name, router in routers if router.user_config["plan"]["name"] == project), None)


def prefix_in(application: str, project: str) -> str:
    """Return the prefix of a project's deployments in an application; see `coe.cluster.deployment_names`."""
    prefix = project + SEPARATOR
    return prefix if prefix + ROUTER in replica_counts(application) else ""


def plan_of(router: Deployment) -> Plan:
    """Return a router's plan."""
    return Plan.model_validate(router.user_config["plan"])


def find_ready_plan(fingerprint: str) -> Plan | None:
    """Return the plan with this fingerprint if an application has it, and that one's last update has succeeded."""
    for name in application_names():
        for plan in map(plan_of, routers_of(name)):
            if plan.fingerprint() == fingerprint and _UNFINISHED.isdisjoint(deployment_statuses(name).values()):
                return plan
    return None


def wait_for_outcome(project: str, notify: Callable[[str], None]) -> None:
    """Wait while Ray Serve deploys a project's application. There is a limit, since the caller may bring its repair."""
    found = find_router(project)
    if found is None:
        return
    application, _ = found

    def is_deploying() -> bool:
        details = applications.serve_details().get("applications", {}).get(application, {})
        return bool(details.get("status") == "DEPLOYING")

    if not is_deploying():
        return

    notify(f"waiting up to {OUTCOME_TIMEOUT_S:.0f} s for Ray Serve, which is still deploying {application}")
    deadline_s = time.monotonic() + OUTCOME_TIMEOUT_S
    while is_deploying() and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
