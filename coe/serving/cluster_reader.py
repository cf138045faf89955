"""Reads a router's `ClusterSnapshot` from Ray, and stores its checkpoints there. All calls block."""

from __future__ import annotations

import json
import math
import time
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import ray

from coe.io.web.clock import now_s
from coe.router.balancing import ROUTER
from coe.serving.cluster import private_api
from coe.serving.cluster.autoscaler import TIMEOUT_S, read_autoscaler
from coe.serving.cluster.deployment_names import SEPARATOR, planned_name, prefix_of, with_prefix
from coe.serving.cluster.nodes import NODE_ID_LABEL, Node, living
from coe.serving.cluster.pending import DeploymentState, deployment_states
from coe.serving.cluster.serve_state import application_details
from coe.serving.cluster_snapshot import Checkpoint, ClusterSnapshot, NodeLifetime
from coe.serving.inventory import with_known_gpus

DETAILS_INTERVAL_S = 10.0
"""The time between readings of all replicas, which are expensive for Serve's controller."""

SETTLING_S = 5.0
"""The time after a node joins or leaves during which every snapshot reads the replicas."""

_NAMESPACE = b"coe-node-meter"
_DRIFT_NAMESPACE = b"coe-drift"


class ClusterReader:
    """The connected cluster, as one cascade sees it. Other cascades of its application count as foreign."""

    def __init__(self, application: str, prefix: str = "") -> None:
        self._application = application
        self._prefix = prefix
        self._key = f"{application}/{prefix}" if prefix else application
        self._latest: ClusterSnapshot | None = None
        self._details_s = -math.inf
        self._changed_s = -math.inf

    def read_snapshot(self, *, with_departed: bool = False) -> ClusterSnapshot:
        """Return the cluster's current nodes, with replicas that are at most `DETAILS_INTERVAL_S` old.

        Args:
            with_departed: Whether to include the nodes that have left.
        """
        nodes = self._read_nodes(with_departed)

        now_s = time.monotonic()
        if self._latest is not None and _live_ids(nodes) != _live_ids(self._latest.nodes):
            self._changed_s = now_s

        is_recent = now_s - self._details_s < DETAILS_INTERVAL_S and now_s - self._changed_s > SETTLING_S
        if self._latest is not None and is_recent:
            self._latest = replace(self._latest, nodes=nodes)
        else:
            self._latest = self._read_usage(nodes)
            self._details_s = now_s
        return self._latest

    def _read_usage(self, nodes: tuple[NodeLifetime, ...]) -> ClusterSnapshot:
        applications = application_details()
        states = deployment_states(applications.pop(self._application, {}))
        deployments = with_prefix(self._prefix, states)

        neighbors = {application: deployment_states(details) for application, details in applications.items()}
        neighbors[self._application] = {name: s for name, s in states.items() if prefix_of(name) != self._prefix}
        foreign = [state for neighbor in neighbors.values() for state in neighbor.values()]

        # Serve lists no deployments while it rebuilds an application from a config, although the replicas run.
        if not deployments and self._latest is not None:
            deployments = dict(self._latest.deployments)

        available = self._read_free_resources()
        return ClusterSnapshot(
            nodes=nodes,
            deployments=deployments,
            foreign_nodes=frozenset(node_id for state in foreign for node_id in state.nodes),
            other_services=_cascades_in(neighbors),
            busy_nodes=frozenset(entry.node.id for entry in nodes if _is_busy(entry.node, available)),
            is_shared=bool(applications or foreign),
            autoscaler=read_autoscaler(),
        )

    def alive_nodes(self) -> set[str]:
        """Return the IDs of the nodes that are up."""
        return {node["NodeID"] for node in ray.nodes() if node["Alive"]}

    def load_checkpoint(self) -> Checkpoint | None:
        """Return the checkpoint that a router of this application stored last, if any."""
        stored = self._load(_NAMESPACE, self._key)
        return None if stored is None else Checkpoint(**json.loads(stored))

    def store_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint in Ray, where it outlives this router."""
        self._store(_NAMESPACE, self._key, json.dumps(checkpoint._asdict()).encode())

    def load_drift_state(self, key: str) -> bytes | None:
        """Return the drift state that a router of this application last stored under a key, if any."""
        return self._load(_DRIFT_NAMESPACE, f"{self._key}/{key}")

    def store_drift_state(self, key: str, content: bytes) -> None:
        """Store a drift state in Ray, where it outlives this router's node."""
        self._store(_DRIFT_NAMESPACE, f"{self._key}/{key}", content)

    def _read_nodes(self, with_departed: bool, /) -> tuple[NodeLifetime, ...]:
        state = None if with_departed else private_api.GcsNodeInfo.GcsNodeState.ALIVE
        infos = private_api.internal_kv_get_gcs_client().get_all_node_info(timeout=TIMEOUT_S, state_filter=state)
        lifetimes = [_lifetime(info) for info in infos.values()]

        # A node that has left shares its GPU with none.
        groups = [[entry.node for entry in lifetimes if entry.end_s == math.inf]]
        groups += [[entry.node] for entry in lifetimes if entry.end_s < math.inf]
        known = {node.id: node for group in groups for node in with_known_gpus(group)}
        return tuple(entry._replace(node=known[entry.node.id]) for entry in lifetimes)

    def _read_free_resources(self) -> dict[str, dict[str, float]]:
        return dict(private_api.available_resources_per_node())

    def _load(self, namespace: bytes, key: str, /) -> bytes | None:
        name = key.encode()
        stored = private_api.internal_kv_get_gcs_client().internal_kv_multi_get([name], namespace, timeout=TIMEOUT_S)
        return bytes(stored[name]) if name in stored else None

    def _store(self, namespace: bytes, key: str, content: bytes, /) -> None:
        private_api.internal_kv_get_gcs_client().internal_kv_put(
            key.encode(), content, True, namespace, timeout=TIMEOUT_S
        )


class PublicClusterReader(ClusterReader):
    """A reader that needs no private API. It stores nothing, and sees neither departed nodes nor jobs outside Serve."""

    def _read_nodes(self, _with_departed: bool, /) -> tuple[NodeLifetime, ...]:
        """Date each node from the first snapshot that has it. The initial ones are older than this router."""
        nodes = living(ray.nodes())
        if self._latest is None:
            return tuple(NodeLifetime(node, 0.0) for node in nodes)

        starts_s = {entry.node.id: entry.start_s for entry in self._latest.nodes}
        return tuple(NodeLifetime(node, starts_s.get(node.id, now_s())) for node in nodes)

    def _read_free_resources(self) -> dict[str, dict[str, float]]:
        return {}

    def _load(self, _namespace: bytes, _key: str, /) -> bytes | None:
        return None

    def _store(self, _namespace: bytes, _key: str, _content: bytes, /) -> None:
        pass


def _cascades_in(applications: Mapping[str, Mapping[str, DeploymentState]]) -> dict[str, list[DeploymentState]]:
    """Return the deployments of each cascade, by its prefix or else its application. Only these have their own bill."""
    cascades = defaultdict(list)
    for application, states in applications.items():
        prefixes = {prefix_of(name) for name in states if "@" in name}
        for name, state in states.items():
            if "@" in name or (planned_name(name) == ROUTER and prefix_of(name) in prefixes):
                cascades[prefix_of(name).removesuffix(SEPARATOR) or application].append(state)
    return dict(cascades)


def _lifetime(info: Any) -> NodeLifetime:
    node_id = info.node_id.hex()
    labels = {NODE_ID_LABEL: node_id, **info.labels}
    node = Node(node_id, info.node_manager_address, labels, dict(info.resources_total))

    is_alive = info.state == private_api.GcsNodeInfo.GcsNodeState.ALIVE
    return NodeLifetime(node, info.start_time_ms / 1000, math.inf if is_alive else info.end_time_ms / 1000)


def _live_ids(nodes: tuple[NodeLifetime, ...]) -> set[str]:
    return {entry.node.id for entry in nodes if entry.end_s == math.inf}


def _is_busy(node: Node, available: dict[str, dict[str, float]]) -> bool:
    # Ray omits a resource that is used up, and a node that has not reported yet.
    free = available.get(node.id)
    return bool(free) and any(available[node.id].get(name, 0) < node.resources.get(name, 0) for name in ("CPU", "GPU"))
