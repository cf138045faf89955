"""The node time of an autoscaled service: the lifetimes of its nodes, including the time in which they are empty.

A node of one of the plan's instance types is billed to the service in three cases:

- It holds one of the service's replicas.
- It is empty, and the service used it last. It is then waiting for its idle timeout.
- Nothing has used it yet, and either a replica waits for such a node or the cluster has no other application.

Nodes of another size than planned, such as pods, count by their share of the machine.

Routers keep a checkpoint in Ray. After a crash, the next router bills the time since that checkpoint.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from coe.cost.pods import nodes_filled
from coe.router.scaling import node_bounds
from coe.serving.cluster.nodes import Node, is_selected, possible_offers, relative_size
from coe.serving.cluster_snapshot import ClusterSnapshot, NodeLifetime
from coe.types import Offer, Plan, Scaling
from coe.types.hardware import ALWAYS_PAID
from coe.types.records import NodeSpan

FOREIGN_AFTER_S = 5.0
"""The time that an empty node of ours must stay busy to count as another workload's. Ray frees resources late."""


@dataclass
class _BilledNode:
    node_type: str
    size: float
    start_s: float
    end_s: float = math.inf


class NodeMeter:
    """Follows a cluster's nodes, and returns the node time of one service.

    Args:
        plan: The plan whose nodes are billed.
        scaling: Its autoscaling settings.
        claims: The nodes that an earlier router of the service was billing, as in the attribute `claims`.
    """

    def __init__(self, plan: Plan, scaling: Scaling, claims: Mapping[str, str] | None = None) -> None:
        self._plan = plan
        self._bounds = node_bounds(plan, scaling)
        self._node_type_of = {p.deployment: p.node_type for p in plan.all_placements if p.api is None}
        self._inherited = {node: name for node, name in (claims or {}).items() if name in self._bounds}

        self._open: dict[str, _BilledNode] = {}  # by node ID
        self._closed: list[_BilledNode] = []
        self._foreign: set[str] = set()
        self._busy_since_s: dict[str, float] = {}
        self._updated_s = -math.inf

    @property
    def claims(self) -> dict[str, str]:
        """The instance type of each node that is billed now, by node ID."""
        return {node_id: node.node_type for node_id, node in self._open.items()}

    def update(self, snapshot: ClusterSnapshot, now_s: float) -> None:
        """Start and stop billing nodes according to the cluster's current state."""
        live = {entry.node.id: entry for entry in snapshot.nodes if entry.end_s == math.inf}
        in_use = self._nodes_in_use(snapshot, live)

        for node_id, entry in live.items():
            if node_id in in_use:
                self._busy_since_s.pop(node_id, None)
                self._start_billing(entry, in_use[node_id], now_s)
            elif self._is_used_by_others(entry.node, snapshot, now_s):
                self._foreign.add(node_id)
                self._stop_billing(node_id, now_s)
            elif node_id in self._inherited:
                self._start_billing(entry, self._inherited[node_id], now_s)

        for node_id in self._open.keys() - live.keys():
            self._stop_billing(node_id, now_s)
        self._foreign &= live.keys()
        self._busy_since_s = {node_id: at_s for node_id, at_s in self._busy_since_s.items() if node_id in live}

        self._claim_unused_nodes(snapshot, live.values(), now_s)
        if self._updated_s == -math.inf:
            self._bill_departed_nodes(snapshot)

        self._inherited = {}
        self._updated_s = now_s

    def take_spans(self, start_s: float, end_s: float) -> list[NodeSpan]:
        """Return the node time of a period, and forget the nodes that left before its end.

        The spans of each instance type cover the period without gaps, with a count of zero if it had no nodes.
        """
        billed = [*self._closed, *self._open.values()]
        self._closed = [node for node in self._closed if node.end_s > end_s]

        spans = []
        for planned in self._plan.rentable_nodes:
            nodes = [node for node in billed if node.node_type == planned.node_type]
            changes_s = {at_s for node in nodes for at_s in (node.start_s, node.end_s) if start_s < at_s < end_s}
            minimum = planned.count if planned.market in ALWAYS_PAID else 0

            for from_s, to_s in pairwise([start_s, *sorted(changes_s), end_s]):
                count = nodes_filled(node.size for node in nodes if node.start_s <= from_s < node.end_s)
                spans.append(NodeSpan(planned.node_type, max(minimum, count), planned.usd_per_hour, from_s, to_s))
        return spans

    def _nodes_in_use(self, snapshot: ClusterSnapshot, live: Mapping[str, NodeLifetime]) -> dict[str, str]:
        """Return the instance types of the nodes that hold our replicas, by node ID."""
        in_use = {}
        for name, deployment in snapshot.deployments.items():
            for node_id in deployment.nodes & live.keys():
                if name in self._node_type_of:
                    in_use[node_id] = self._node_type_of[name]
                elif node_type := self._identify(live[node_id].node):  # a router may run on a head outside the plan
                    in_use.setdefault(node_id, node_type)
        return in_use

    def _identify(self, node: Node) -> str:
        """Return the plan's instance type that a node has, or an empty string."""
        offers = _offers_of(node, self._plan.offers, self._plan.router.node_type)
        offers = offers or _offers_of(node, self._plan.standby_offers)
        return offers[0].node_type if len(offers) == 1 and offers[0].node_type in self._bounds else ""

    def _is_used_by_others(self, node: Node, snapshot: ClusterSnapshot, now_s: float) -> bool:
        """Return whether another application or job uses a node that holds none of our replicas."""
        if node.id in snapshot.foreign_nodes:
            return True

        # A replica reserves its resources some time before Ray Serve learns its node.
        if node.id not in snapshot.busy_nodes or _count_pending(node, snapshot):
            self._busy_since_s.pop(node.id, None)
            return False

        if node.id not in self._open and node.id not in self._inherited:
            return True
        return now_s - self._busy_since_s.setdefault(node.id, now_s) >= FOREIGN_AFTER_S

    def _claim_unused_nodes(self, snapshot: ClusterSnapshot, live: Iterable[NodeLifetime], now_s: float) -> None:
        """Start billing nodes that nothing has used yet, up to the most that the service can need."""
        counts = Counter(node.node_type for node in self._open.values())
        occupied = {node_id for deployment in snapshot.deployments.values() for node_id in deployment.nodes}
        empty = Counter(node.node_type for node_id, node in self._open.items() if node_id not in occupied)

        for entry in live:
            if entry.node.id in self._open or entry.node.id in self._foreign:
                continue
            node_type = self._usable_type(entry.node, snapshot)
            if not node_type or counts[node_type] >= self._bounds[node_type].maximum:
                continue

            is_awaited = empty[node_type] < _count_pending(entry.node, snapshot)
            is_planned = any(nodes.node_type == node_type for nodes in self._plan.nodes)
            if is_awaited or (is_planned and not snapshot.is_shared):
                self._start_billing(entry, node_type, now_s)
                counts[node_type] += 1
                empty[node_type] += 1

    def _bill_departed_nodes(self, snapshot: ClusterSnapshot) -> None:
        """Add the nodes that left before the first snapshot, which matter if the service had no router for a while."""
        for entry in snapshot.nodes:
            if entry.end_s == math.inf:
                continue

            node_type = self._inherited.get(entry.node.id, "")
            if not node_type and not snapshot.is_shared:
                node_type = self._usable_type(entry.node, snapshot)
            if node_type:
                size = relative_size(entry.node, self._plan.offer(node_type))
                self._closed.append(_BilledNode(node_type, size, entry.start_s, entry.end_s))

    def _usable_type(self, node: Node, snapshot: ClusterSnapshot) -> str:
        """Return a node's instance type if one of our deployments could run on it, or else an empty string."""
        selectors = (deployment.selector for deployment in snapshot.deployments.values() if deployment.selector)
        is_usable = any(is_selected(node.labels, selector) for selector in selectors)
        return self._identify(node) if is_usable else ""

    def _start_billing(self, entry: NodeLifetime, node_type: str, now_s: float) -> None:
        if entry.node.id in self._open:
            return

        # The node's own clock gave its start time, and may be ahead.
        start_s = now_s if entry.node.id in self._foreign else min(entry.start_s, now_s)
        self._foreign.discard(entry.node.id)
        size = relative_size(entry.node, self._plan.offer(node_type))
        self._open[entry.node.id] = _BilledNode(node_type, size, start_s)

    def _stop_billing(self, node_id: str, now_s: float) -> None:
        if (node := self._open.pop(node_id, None)) is not None:
            node.end_s = now_s
            self._closed.append(node)


def _offers_of(node: Node, offers: Sequence[Offer], router_type: str = "") -> list[Offer]:
    """Like `possible_offers`, but an unlabeled worker of another size may be of a type that the plan does not know."""
    candidates = possible_offers(node, offers, router_type)
    return [offer for offer in candidates if node.node_type or node.is_head or relative_size(node, offer) == 1]


def _count_pending(node: Node, snapshot: ClusterSnapshot) -> int:
    """Return the number of our replicas that wait for a node and could run on this one."""
    deployments = snapshot.deployments.values()
    return sum(len(d.pending) for d in deployments if d.selector and is_selected(node.labels, d.selector))
