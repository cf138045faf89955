"""The nodes of the connected cluster, with the CPUs that other applications have reserved on them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import ray

from coe.router.balancing import ROUTER
from coe.serving.cluster.autoscaler import read_autoscaler
from coe.serving.cluster.deployment_names import planned_name, prefix_of
from coe.serving.cluster.nodes import Matching, Node
from coe.serving.cluster.serve_state import application_details
from coe.serving.inventory import read_nodes
from coe.types import Offer, Plan, Scaling


def match_connected(plan: Plan, nodes: Sequence[Node], others: Sequence[Offer], scaling: Scaling | None) -> Matching:
    """Match a plan to the connected cluster, including the nodes that its autoscaler can add.

    Args:
        plan: The plan.
        nodes: The result of `connected_nodes`.
        others: Further instance types that the project's nodes may have.
        scaling: The service's autoscaling settings. Without them, only the nodes that are running count.
    """
    has_autoscaler = scaling is not None and ray.is_initialized() and read_autoscaler() is not None
    return Matching(plan, nodes, others, scaling=scaling, has_autoscaler=has_autoscaler)


def connected_nodes(plan_name: str, application: str | None = None) -> tuple[Node, ...]:
    """Return the nodes as they are available to a plan; none if this process is not connected to Ray.

    Args:
        plan_name: The plan's name. A running plan of this name is about to be replaced, so its CPUs count as free.
        application: The only application in which it is replaced, if that is known.
    """
    if not ray.is_initialized():
        return ()

    reserved = reserved_cpus(application_details(needs_serve=False), plan_name, application)
    return tuple(replace(node, reserved_cpus=reserved.get(node.id, 0.0)) for node in read_nodes())


def reserved_cpus(applications: Mapping[str, Any], plan_name: str, application: str | None = None) -> dict[str, float]:
    """Return the CPUs that Serve's applications reserve, by node ID, apart from those of the plan that is replaced."""
    reserved: dict[str, float] = defaultdict(float)
    for owner, details in applications.items():
        deployments = details.get("deployments", {})
        replaced = {prefix_of(name) for name, entry in deployments.items() if _plan_name(name, entry) == plan_name}
        for name, deployment in deployments.items():
            if application in (None, owner) and prefix_of(name) in replaced:
                continue
            options = deployment["deployment_config"].get("ray_actor_options") or {}
            for replica in deployment["replicas"]:
                if replica.get("node_id"):
                    reserved[replica["node_id"]] += options.get("num_cpus", 1) or 0
    return dict(reserved)


def _plan_name(deployment: str, entry: Mapping[str, Any]) -> str | None:
    """Return the name of the plan that a router serves; None for other deployments."""
    settings = entry.get("deployment_config", {}).get("user_config") if planned_name(deployment) == ROUTER else None
    plan = settings.get("plan") if isinstance(settings, Mapping) else None
    return plan.get("name") if isinstance(plan, Mapping) else None
