"""The plans that an application's routers were last given, which can be read even while Ray Serve rebuilds it."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

import ray
from ray.serve import Deployment

from coe.router.balancing import ROUTER
from coe.serving.cluster import applications
from coe.serving.cluster.applications import Served
from coe.serving.cluster.cancellation import raise_if_cancelled
from coe.serving.cluster.deployment_names import SEPARATOR, planned_name
from coe.serving.cluster.serve_state import deployment_statuses, replica_counts
from coe.types import Plan

OUTCOME_TIMEOUT_S = 180.0
POLL_S = 0.5
_UNFINISHED = {"UPDATING", "DEPLOY_FAILED"}


def served_applications() -> dict[str, Served]:
    """Return the connected cluster's applications, each with its plans; none without a connection."""
    running = applications.applications() if ray.is_initialized() else {}
    return {name: served if served.has_deployments else _with_plans(name, served) for name, served in running.items()}


def _with_plans(application: str, served: Served) -> Served:
    configs = [router.user_config for router in routers_of(application)]
    if not configs:
        return served

    plan, *further = (config["plan"] for config in configs)
    return replace(served, plan=plan, further_plans=tuple(further), is_bound="is_bound" in configs[0])


def routers_of(application: str) -> list[Deployment]:
    """Return the router of each cascade in an application."""
    # A user's own deployment may also be called `router`.
    named = (d for d in applications.submitted_deployments(application) if planned_name(d.name) == ROUTER)
    return [d for d in named if isinstance(d.user_config, dict) and "plan" in d.user_config]


def plan_in(application: str, project: str) -> Plan | None:
    """Return the named project's plan in an application, if it has one."""
    served = served_applications().get(application)
    plan = None if served is None else served.for_project(project).plan
    return None if plan is None or plan["name"] != project else Plan.model_validate(plan)


def prefix_in(application: str, project: str) -> str:
    """Return the prefix of a project's deployments in an application; see `coe.serving.cluster.deployment_names`."""
    prefix = project + SEPARATOR
    return prefix if prefix + ROUTER in replica_counts(application) else ""


def plan_of(router: Deployment) -> Plan:
    """Return a router's plan."""
    return Plan.model_validate(router.user_config["plan"])


def is_ready_with(application: str, fingerprint: str) -> bool:
    """Return whether an application has the plan with this fingerprint, and its last update has succeeded."""
    if application not in served_applications():
        return False

    has_plan = any(plan_of(router).fingerprint() == fingerprint for router in routers_of(application))
    return has_plan and _UNFINISHED.isdisjoint(deployment_statuses(application).values())


def wait_for_outcome(application: str, notify: Callable[[str], None]) -> None:
    """Wait while Ray Serve deploys an application. There is a limit, since the caller may bring its repair."""

    def is_deploying() -> bool:
        details = applications.serve_details().get("applications", {}).get(application, {})
        return bool(details.get("status") == "DEPLOYING")

    if not is_deploying():
        return

    notify(f"waiting up to {OUTCOME_TIMEOUT_S:.0f} s for Ray Serve, which is still deploying {application}")
    deadline_s = time.monotonic() + OUTCOME_TIMEOUT_S
    while is_deploying() and time.monotonic() < deadline_s:
        raise_if_cancelled()
        time.sleep(POLL_S)
