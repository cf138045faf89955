"""Compares the nodes that a service's replicas really use with its plan, and with those of other services."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.pods import nodes_filled
from coe.router.balancing import ROUTER
from coe.serving.cluster.labels import PACKING_ENV
from coe.serving.cluster.nodes import Node, possible_offers, relative_size
from coe.serving.cluster.pending import DeploymentState
from coe.types import Plan

Deployments = Mapping[str, DeploymentState]
"""A service's deployments, by their names in its plan."""


def spreading_warning(plan: Plan, deployments: Deployments, nodes: Iterable[Node]) -> str:
    """Return a warning if a fixed fleet's replicas occupy more nodes than planned, and otherwise an empty string."""
    in_use = _nodes_by_type(plan, deployments, nodes, with_routers=False)

    extra = {}
    for planned in plan.nodes:
        offer = plan.offer(planned.node_type)
        count = nodes_filled(relative_size(node, offer) for node in in_use[planned.node_type]) - planned.count
        if count > 0:
            extra[planned] = count
    if not extra:
        return ""

    counts = " and ".join(f"{count} more {planned.node_type}" for planned, count in extra.items())
    usd = HOURS_PER_MONTH * sum(count * planned.usd_per_hour for planned, count in extra.items())
    return (
        f"warning: Ray Serve has spread the models over {counts} than planned, which adds ${usd:,.0f} a month to the "
        f"bill. To pack them, set {PACKING_ENV}=1 on the head node, restart Ray, and deploy again."
    )


def nodes_paid_by_others(
    plan: Plan, own: Deployments, others: Iterable[DeploymentState], nodes: Iterable[Node]
) -> dict[str, float]:
    """Return the part of a service's nodes that other services pay for, in planned nodes of each type.

    Services split a node by the GPUs that they reserve on it. If none does, they split it by CPUs, or else equally.
    """
    others = list(others)

    def share_of_others(node: Node) -> float:
        if not any(node.id in state.nodes for state in others):
            return 0.0

        for resource in ("GPU", "CPU"):
            ours, theirs = (_reserved(states, node, resource) for states in (own.values(), others))
            if ours + theirs:
                return theirs / (ours + theirs)
        return 0.5

    return {
        node_type: sum(share_of_others(node) * relative_size(node, plan.offer(node_type)) for node in used)
        for node_type, used in _nodes_by_type(plan, own, nodes, with_routers=True).items()
    }


def _reserved(states: Iterable[DeploymentState], node: Node, resource: str) -> float:
    return sum(state.replica_nodes.count(node.id) * state.resources.get(resource, 0.0) for state in states)


def _nodes_by_type(
    plan: Plan, deployments: Deployments, nodes: Iterable[Node], *, with_routers: bool
) -> defaultdict[str, list[Node]]:
    """Return the nodes that hold a service's replicas. A router may run on a head that the plan does not pay for."""
    node_types = {
        node_id: placement.node_type
        for placement in plan.all_placements
        if placement.api is None and placement.deployment in deployments
        for node_id in deployments[placement.deployment].replica_nodes
    }
    router_nodes = deployments[ROUTER].replica_nodes if with_routers and ROUTER in deployments else ()
    router_type = plan.router.node_type

    by_type = defaultdict(list)
    for node in nodes:
        if node.id in node_types:
            by_type[node_types[node.id]].append(node)
        elif node.id in router_nodes and plan.offer(router_type) in possible_offers(node, plan.offers, router_type):
            by_type[router_type].append(node)
    return by_type
