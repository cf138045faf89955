"""Detects deployments for which the cluster cannot add a node, long before their replicas would be overdue."""

from __future__ import annotations

from coe.router.scaling import replicas_per_node
from coe.serving.cluster.autoscaler import RECENT_FAILURE_S, AutoscalerState
from coe.serving.cluster.nodes import is_selected
from coe.serving.cluster.pending import DeploymentState
from coe.serving.cluster_snapshot import ClusterSnapshot
from coe.types import Placement, Plan

CONFIRM_S = 5.0
"""The time for which a shortage must last. A single reading may fall between the end of one node and the next."""


class Shortages:
    """Follows the pending replicas of a plan.

    Attributes:
        obtainable: For each deployment with a shortage, the replicas that have a node, or one that is booting.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._since_s: dict[str, float] = {}
        self.obtainable: dict[str, int] = {}

    def update(self, snapshot: ClusterSnapshot, now_s: float) -> None:
        """Update `obtainable` from the cluster's current state."""
        limits = {}
        for placement in self._plan.all_placements:
            state = snapshot.deployments.get(placement.deployment)
            if state is None or snapshot.autoscaler is None or placement.api is not None:
                continue

            limit = self._limit(placement, state, snapshot, snapshot.autoscaler, now_s)
            if limit < state.placed + len(state.pending):
                limits[placement.deployment] = limit

        self._since_s = {name: self._since_s.get(name, now_s) for name in limits}
        self.obtainable = {name: limit for name, limit in limits.items() if now_s - self._since_s[name] >= CONFIRM_S}

    def _limit(
        self,
        placement: Placement,
        state: DeploymentState,
        snapshot: ClusterSnapshot,
        autoscaler: AutoscalerState,
        now_s: float,
    ) -> int:
        """Return the number of a deployment's replicas that can be expected to get a node."""
        groups = [
            group
            for group in autoscaler.groups
            if group.is_named_after(placement.node_type) or (group.labels and is_selected(group.labels, state.selector))
        ]
        has_failed = any(now_s - group.failed_s <= RECENT_FAILURE_S for group in groups)
        if not has_failed and not autoscaler.cannot_add(state.selector):
            return state.placed + len(state.pending)

        # A node that has just joined holds no replica yet.
        occupied = snapshot.foreign_nodes.union(*(other.nodes for other in snapshot.deployments.values()))
        workers = [entry.node for entry in snapshot.nodes if entry.node.id not in occupied and not entry.node.is_head]
        empty = sum(is_selected(node.labels, state.selector) for node in workers)

        booting = sum(group.booting for group in groups)
        return state.placed + (booting + empty) * replicas_per_node(self._plan, placement)
