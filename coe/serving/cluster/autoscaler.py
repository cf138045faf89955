"""The state of Ray's autoscaler on the connected cluster.

Ray publishes what the autoscaler is doing, but not its node groups. Whether a group has a given label therefore shows
only once a replica asks for it.
"""

from __future__ import annotations

import math
import re
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from coe.serving.cluster import private_api
from coe.serving.cluster.capabilities import uses_private_apis

TIMEOUT_S = 10.0
MAX_REASON_CHARS = 200
RECENT_FAILURE_S = 120.0
"""Ray keeps listing failed launches, but retries within seconds. An older failure is therefore over."""
UNGRANTED_S = 30.0
"""The time after which a requested node counts as refused. Clouds grant or refuse nodes within seconds, but if they
grant only some, Ray reports no failure and waits ten minutes for the others."""

GROUP_LABEL = "ray.io/node-group"
NO_AUTOSCALER = "the cluster cannot grow, because Ray's autoscaler (v2) is not running"


@dataclass(frozen=True)
class GroupState:
    """The launches of one node group.

    Attributes:
        name: The group's name.
        labels: The labels of one of its nodes; empty if it has never had any.
        booting: The nodes that the cloud has granted, and that have not joined yet.
        failed_s: The time of the latest failed launch; the present while the cloud withholds a requested node.
    """

    name: str
    labels: Mapping[str, str]
    booting: int = 0
    failed_s: float = -math.inf

    def is_named_after(self, node_type: str) -> bool:
        """Return whether the group has an instance type's name, as in the generated cluster files."""
        words = re.findall(r"[a-z0-9]+", node_type.lower())
        return re.fullmatch(r"\W".join(words) + r"(-\d+)?", self.name.lower()) is not None


@dataclass(frozen=True)
class AutoscalerState:
    """The state of Ray's autoscaler: unmet requests, starting nodes and failed launches.

    Attributes:
        infeasible: The label selectors of the requests for which no group can add a node, as values by key.
        starting: The groups of the nodes that have been requested and have not joined yet.
        failures: The cloud's error for a recently failed launch, by group. Ray often leaves it empty.
        groups: The groups that have booting nodes or failed launches.
    """

    infeasible: tuple[Mapping[str, frozenset[str]], ...] = ()
    starting: tuple[str, ...] = ()
    failures: tuple[tuple[str, str], ...] = ()
    groups: tuple[GroupState, ...] = field(default=(), compare=False)

    def cannot_add(self, selector: Mapping[str, str]) -> bool:
        """Return whether no group can add a node for the pending requests with this label selector."""
        return self.count_infeasible(selector) > 0

    def count_infeasible(self, selector: Mapping[str, str]) -> int:
        """Return the number of pending requests with this label selector for which no group can add a node."""
        values = {key: frozenset(selected_values(expression)) for key, expression in selector.items()}
        return self.infeasible.count(values)

    def is_blocked(self, selector: Mapping[str, str]) -> bool:
        """Return whether no node is on its way for these requests, because none can be added or launches fail."""
        return self.cannot_add(selector) or (bool(self.failures) and not self.starting)


def selected_values(expression: str) -> list[str]:
    """Return the values in an expression of a label selector: ``a``, ``!a``, ``in(a,b)`` or ``!in(a,b)``."""
    return expression.removeprefix("!").removeprefix("in(").removesuffix(")").split(",")


def read_autoscaler() -> AutoscalerState | None:
    """Return the state of the connected cluster's autoscaler, or None if it has none that can add nodes."""
    if not uses_private_apis():
        import ray

        # Public APIs show only that the nodes belong to groups, not what the autoscaler is doing.
        return AutoscalerState() if any(node["Labels"].get(GROUP_LABEL) for node in ray.nodes()) else None

    client = private_api.internal_kv_get_gcs_client()
    status = private_api.GetClusterStatusReply.FromString(client.get_cluster_status(timeout_s=TIMEOUT_S))
    return parse_cluster_status(status)


def parse_cluster_status(status: Any) -> AutoscalerState | None:
    """Return the autoscaler's state in Ray's `GetClusterStatusReply`, or None if it cannot add nodes."""
    state = status.autoscaling_state

    # A head from a plain `ray start` may run a read-only autoscaler, whose nodes belong to no group.
    has_groups = any(node.ray_node_type_name for node in status.cluster_resource_state.node_states)
    if not has_groups or not state.last_seen_cluster_resource_state_version:
        return None

    infeasible = tuple(
        {constraint.label_key: frozenset(constraint.label_values) for constraint in selector.label_constraints}
        for request in state.infeasible_resource_requests
        for selector in request.label_selectors
    )
    now_s = time.time()

    # A request that is still queued in Ray has no time.
    requests = state.pending_instance_requests
    ungranted = [request for request in requests if 0 < request.request_ts < now_s - UNGRANTED_S]
    starting = (*(request for request in requests if request not in ungranted), *state.pending_instances)

    failed = sorted(state.failed_instance_requests, key=lambda request: request.failed_ts)
    recent = [request for request in failed if now_s - request.failed_ts < RECENT_FAILURE_S]
    failures = {request.ray_node_type_name: "" for request in ungranted}
    failures |= {request.ray_node_type_name: request.reason[:MAX_REASON_CHARS] for request in recent}

    labels = {node.ray_node_type_name: node.labels for node in status.cluster_resource_state.node_states if node.labels}
    booting = Counter(node.ray_node_type_name for node in state.pending_instances)
    failed_s = {request.ray_node_type_name: request.failed_ts for request in failed}
    failed_s |= {request.ray_node_type_name: now_s for request in ungranted}
    groups = tuple(
        GroupState(name, dict(labels.get(name, {})), booting[name], failed_s.get(name, -math.inf))
        for name in sorted({*booting, *failed_s})
    )
    return AutoscalerState(
        infeasible, tuple(node.ray_node_type_name for node in starting), tuple(failures.items()), groups
    )
