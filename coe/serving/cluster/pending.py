"""Replicas that wait for a node, and the reason why they have none. Independent of Ray."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from coe.serving.cluster.autoscaler import NO_AUTOSCALER, AutoscalerState
from coe.serving.cluster.nodes import required_labels

UPDATE_NODE_GROUPS = (
    "run coe plan --write cluster, and update the node groups and the service as the header of your cluster file says "
    "(ray up --no-restart, or kubectl apply)"
)
"""The step after raising a limit. Deploying alone does not change the maximum size of a node group."""


class DeploymentState(NamedTuple):
    """The replicas of one deployment.

    Attributes:
        selector: The label selector of its replicas.
        nodes: The IDs of the nodes that hold its replicas, including starting and stopping ones.
        pending: The IDs of the replicas that have no node yet.
        placed: The number of replicas that have a node and will stay on it.
        replica_nodes: The node of each of these.
        resources: The CPUs and GPUs that one replica reserves.
    """

    selector: Mapping[str, str]
    nodes: frozenset[str] = frozenset()
    pending: frozenset[str] = frozenset()
    placed: int = 0
    replica_nodes: tuple[str, ...] = ()
    resources: Mapping[str, float] = MappingProxyType({})


def deployment_states(application: Mapping[str, Any]) -> dict[str, DeploymentState]:
    """Return the state of each deployment in an application's entry of Ray Serve's details."""
    states = {}
    for name, deployment in application.get("deployments", {}).items():
        options = deployment["deployment_config"].get("ray_actor_options") or {}
        replicas = deployment["replicas"]
        staying = [r for r in replicas if r.get("node_id") and r["state"] not in ("STOPPING", "PENDING_MIGRATION")]
        states[name] = DeploymentState(
            selector=options.get("label_selector") or {},
            nodes=frozenset(replica["node_id"] for replica in replicas if replica.get("node_id")),
            pending=frozenset(r["replica_id"] for r in replicas if r["state"] == "STARTING" and not r.get("node_id")),
            placed=len(staying),
            replica_nodes=tuple(replica["node_id"] for replica in staying),
            resources={"CPU": options.get("num_cpus") or 0.0, "GPU": options.get("num_gpus") or 0.0},
        )
    return states


def describe_missing_node(node_type: str, selector: Mapping[str, str], autoscaler: AutoscalerState | None) -> str:
    """Return the node that pending replicas need and the likely cause, for use after "waiting for"."""
    labels = required_labels(selector)
    node = (f"a node of type {node_type}" if node_type else "a node") + (f" (label {labels})" if labels else "")
    return f"{node}: {_likely_cause(selector, autoscaler)}"


def next_step(*, is_infeasible: bool) -> str:
    """Return what to do about pending replicas, by whether the autoscaler has reported that it cannot add a node."""
    return UPDATE_NODE_GROUPS if is_infeasible else "ray status"


def _likely_cause(selector: Mapping[str, str], autoscaler: AutoscalerState | None) -> str:
    if autoscaler is None:
        return NO_AUTOSCALER

    causes = []
    if autoscaler.cannot_add(selector):
        causes.append(
            "the cluster cannot grow, because no node group declares that under `labels` and has enough resources, "
            "or the group is at its maximum size"
        )
    elif autoscaler.starting:
        causes.append(f"the autoscaler is starting nodes of {', '.join(sorted(set(autoscaler.starting)))}")

    for group, reason in autoscaler.failures:
        if reason:
            causes.append(f"the last failed launch of {group} said: {reason.rstrip('.')}")
        else:
            causes.append(f"a launch of {group} failed, so it may be sold out or over quota (see Ray's monitor.log)")
    return "; ".join(causes) or "the autoscaler has not added one"
