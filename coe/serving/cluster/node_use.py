"""Compares the nodes that a service's replicas really use with its plan, and with those of other services."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.pods import nodes_filled
from coe.cost.shared_nodes import price_fractions
from coe.router.balancing import ROUTER
from coe.serving.cluster.labels import PACKING_ENV
from coe.serving.cluster.nodes import Node, possible_offers, relative_size
from coe.serving.cluster.pending import DeploymentState
from coe.types import Offer, Plan

Deployments = Mapping[str, DeploymentState]
"""A service's deployments, by their names in its plan."""
OtherServices = Mapping[str, Sequence[DeploymentState]]
"""The deployments of other cascades, by their services' names."""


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
    plan: Plan, own: Deployments, others: OtherServices, nodes: Iterable[Node]
) -> dict[str, float]:
    """Return the part of a service's nodes that other services pay for, in planned nodes of each type.

    Services split the price of a node's GPUs by the GPUs that they reserve on it, and that of its vCPUs by the vCPUs.
    A resource that none of them reserves is split like the other one, or else equally.
    """

    def share_of_others(node: Node, offer: Offer) -> float:
        tenants = _tenants_of(node, others)
        if not tenants:
            return 0.0

        theirs = [state for name in tenants for state in others[name]]
        shares = {}
        for resource in ("GPU", "CPU"):
            if reserved := _reserved([*own.values(), *theirs], node, resource):
                shares[resource] = _reserved(theirs, node, resource) / reserved

        otherwise = next(iter(shares.values()), len(tenants) / (len(tenants) + 1))
        price = price_fractions(offer)
        return price.gpus * shares.get("GPU", otherwise) + price.vcpus * shares.get("CPU", otherwise)

    paid = {}
    for node_type, used in _nodes_by_type(plan, own, nodes, with_routers=True).items():
        offer = plan.offer(node_type)
        paid[node_type] = sum(share_of_others(node, offer) * relative_size(node, offer) for node in used)
    return paid


def other_tenants(plan: Plan, own: Deployments, others: OtherServices, nodes: Iterable[Node]) -> set[str]:
    """Return the names of the services with which a service splits the price of a node."""
    by_type = _nodes_by_type(plan, own, nodes, with_routers=True)
    return {name for used in by_type.values() for node in used for name in _tenants_of(node, others)}


def _tenants_of(node: Node, others: OtherServices) -> list[str]:
    return [name for name, states in others.items() if any(node.id in state.nodes for state in states)]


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
