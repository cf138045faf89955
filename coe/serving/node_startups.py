"""Measures how long new nodes take to start, so that users can replace the assumed time.

Ray does not record when a node was requested. The time therefore runs from when a replica began to wait until the node
that it got joined the cluster. Replicas are read every few seconds, which limits the precision.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from statistics import median

from coe.ledger.report.live.types import ObservedStartup
from coe.serving.cluster_snapshot import ClusterSnapshot
from coe.types import Plan, Scaling
from coe.types.scenarios import start_key

log = logging.getLogger("coe.router")

MAX_NODES = 20
"""The latest nodes of each instance type that count."""


class NodeStartups:
    """The start-up times of the nodes that were requested while this router was running."""

    def __init__(self, plan: Plan, scaling: Scaling | None) -> None:
        self._plan = plan
        self._scaling = scaling or Scaling()
        self._node_type_of = {placement.deployment: placement.node_type for placement in plan.all_placements}

        self._previous: ClusterSnapshot | None = None
        self._requested_s: dict[str, float] = {}
        """When each pending replica began to wait; minus infinity if that was before the first snapshot."""
        self._joined_s: dict[str, float] = {}
        """When each live node first appeared."""
        self._durations_s: dict[str, deque[float]] = {}  # by instance type

    def update(self, snapshot: ClusterSnapshot, now_s: float) -> None:
        """Time the nodes on which replicas have stopped waiting, and note the replicas that wait now."""
        self._joined_s = {entry.node.id: self._joined_s.get(entry.node.id, now_s) for entry in snapshot.nodes}
        if self._previous is not None:
            self._time_new_nodes(self._previous, snapshot)

        first_seen_s = -math.inf if self._previous is None else now_s
        latest_join_s = max(self._unused_nodes(snapshot).values(), default=-math.inf)

        requested_s = {}
        for deployment in snapshot.deployments.values():
            # Waiting for a sold-out type, or for a higher node limit, is not start-up.
            is_blocked = snapshot.autoscaler is not None and snapshot.autoscaler.is_blocked(deployment.selector)
            for replica in deployment.pending:
                since_s = self._requested_s.get(replica, first_seen_s)
                may_have_node = latest_join_s > since_s  # a replica stays pending for a while after its node has joined
                requested_s[replica] = now_s if is_blocked and not may_have_node else since_s

        self._requested_s = requested_s
        self._previous = snapshot

    def observed(self) -> tuple[ObservedStartup, ...]:
        """Return the times of each instance type that has started a node."""
        return tuple(map(self._summarize, self._durations_s))

    def _unused_nodes(self, snapshot: ClusterSnapshot) -> dict[str, float]:
        """Return the joining time of each live node that has no replica in a snapshot."""
        used = snapshot.foreign_nodes.union(*(deployment.nodes for deployment in snapshot.deployments.values()))
        return {node: joined_s for node, joined_s in self._joined_s.items() if node not in used}

    def _time_new_nodes(self, previous: ClusterSnapshot, snapshot: ClusterSnapshot) -> None:
        joined_s = self._unused_nodes(previous)

        for name in self._node_type_of.keys() & previous.deployments.keys() & snapshot.deployments.keys():
            placed = previous.deployments[name].pending - snapshot.deployments[name].pending
            if not placed:
                continue

            requested_s = min(self._requested_s[replica] for replica in placed)
            for node in snapshot.deployments[name].nodes & joined_s.keys():
                duration_s = joined_s.pop(node) - requested_s
                if 0 < duration_s < math.inf:
                    self._record(self._node_type_of[name], duration_s)

    def _record(self, node_type: str, duration_s: float) -> None:
        self._durations_s.setdefault(node_type, deque(maxlen=MAX_NODES)).append(duration_s)
        log.info("%s", self._summarize(node_type).text)

    def _summarize(self, node_type: str) -> ObservedStartup:
        offer = self._plan.offer(node_type)
        nodes = len(self._durations_s[node_type])
        median_s = median(self._durations_s[node_type])
        assumed_s = self._scaling.start_s_of(offer)

        text = (
            f"New {node_type} nodes started in about {median_s:,.0f} s (median of {nodes}); "
            f"{start_key(offer)} assumes {assumed_s:,.0f} s."
        )
        return ObservedStartup(node_type=node_type, nodes=nodes, median_s=median_s, assumed_s=assumed_s, text=text)
