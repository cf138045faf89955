"""Alerts on replicas that wait for a node for longer than a node takes to start."""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import NamedTuple

from coe.cost import formatting
from coe.router.balancing import ROUTER
from coe.router.fleet import START_MARGIN
from coe.serving.cluster.pending import describe_missing_node, next_step
from coe.serving.cluster_snapshot import ClusterSnapshot
from coe.types import Plan, Scaling

log = logging.getLogger("coe.router")

MIN_WAIT_S = 30.0
"""The shortest wait that raises an alert. It applies if the cluster cannot add the node, or the cloud refuses it."""


class OverdueReplicas(NamedTuple):
    """The replicas of one deployment that have waited too long, and the alert on them."""

    deployment: str
    node_type: str
    replicas: int
    alert: str


class PendingAlerts:
    """Tracks how long each replica has been pending, and logs when an alert begins and ends.

    Attributes:
        overdue: The current alerts, by deployment.
        waiting: The number of pending replicas, overdue or not, for each deployment that has any.
    """

    def __init__(self, plan: Plan, scaling: Scaling | None) -> None:
        self._node_type_of = {placement.deployment: placement.node_type for placement in plan.all_placements}
        self._node_type_of[ROUTER] = plan.router.node_type
        self._plan = plan
        self._scaling = scaling or Scaling()
        self._since_s: dict[str, float] = {}  # by replica ID
        self.overdue: dict[str, OverdueReplicas] = {}
        self.waiting: dict[str, int] = {}

    def update(self, snapshot: ClusterSnapshot, now_s: float, short: Collection[str] = ()) -> None:
        """Update the alerts from the cluster's current state, and the deployments that are `short` of nodes."""
        pending = (replica for deployment in snapshot.deployments.values() for replica in deployment.pending)
        self._since_s = {replica: self._since_s.get(replica, now_s) for replica in pending}
        self.waiting = {name: len(state.pending) for name, state in snapshot.deployments.items() if state.pending}

        previous = self.overdue
        alerts = (
            self._find_overdue(name, snapshot, now_s, is_short=name in short)
            for name in snapshot.deployments
            if name in self._node_type_of
        )
        self.overdue = {alert.deployment: alert for alert in alerts if alert is not None}

        for name in self.overdue.keys() - previous.keys():
            log.warning("%s", self.overdue[name].alert)
        for name in previous.keys() - self.overdue.keys():
            log.warning("%s no longer has overdue replicas", name)

    def _find_overdue(
        self, name: str, snapshot: ClusterSnapshot, now_s: float, *, is_short: bool
    ) -> OverdueReplicas | None:
        deployment = snapshot.deployments[name]
        autoscaler = snapshot.autoscaler
        node_type = self._node_type_of[name]

        is_infeasible = autoscaler is not None and autoscaler.cannot_add(deployment.selector)
        start_s = self._scaling.start_s_of(self._plan.offer(node_type))
        limit_s = MIN_WAIT_S if is_infeasible or is_short else max(MIN_WAIT_S, START_MARGIN * start_s)

        starts_s = [self._since_s[replica] for replica in deployment.pending]
        overdue = [start_s for start_s in starts_s if now_s - start_s > limit_s]
        if not overdue:
            return None

        model = name.partition("@")[0]
        replicas = f"1 replica of {model} has" if len(overdue) == 1 else f"{len(overdue)} replicas of {model} have"
        need = describe_missing_node(node_type, deployment.selector, autoscaler)
        step = next_step(is_infeasible=is_infeasible)
        alert = f"{replicas} been waiting since {formatting.moment(min(overdue))} for {need}. Next: {step}"
        return OverdueReplicas(name, node_type, len(overdue), alert)
