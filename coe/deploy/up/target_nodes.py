"""The plan that a project serves on the connected Ray cluster, and the nodes that run it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from coe.cost import machines
from coe.cost.model import node_lines
from coe.cost.money import with_extra_rent
from coe.deploy.manifests.systemd import LINK_OUTAGE, SUPERVISE, remote_node_types
from coe.deploy.services.deployable import Deployable
from coe.deploy.up.other_sizes import describe_replacement, plan_on_pods, plan_with_other_sizes
from coe.deploy.up.this_machine import plan_for_running_nodes
from coe.errors import Infeasible, InvalidInput, Unavailable
from coe.project.check.plan_text import node_list
from coe.project.folder import Notify
from coe.project.offers import is_cluster, named_offers
from coe.serving.cluster import node_notes, service
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import default_address
from coe.serving.cluster.node_types import declared_offer, declared_offers
from coe.serving.cluster.nodes import Matching, Node, Places, possible_offers
from coe.serving.cluster.small_nodes import needs_new_placement, obstacles
from coe.serving.occupancy import connected_nodes, match_connected
from coe.types import Offer, Plan, PlannedNodes

ADD_NODES = "Add them, or pass local=true to run every model on one machine."


@dataclass(frozen=True)
class Target:
    """A plan with the nodes that run it.

    Attributes:
        plan: The plan to serve and bill.
        places: The nodes of its replicas.
        is_local: Whether everything runs on this machine.
        may_be_apart: Whether a router may run on another machine than the head.
    """

    plan: Plan
    places: Places
    is_local: bool
    may_be_apart: bool = False


def choose_target(
    source: Deployable, *, is_local: bool, needs_nodes: bool, notify: Notify, remedy: str = ADD_NODES
) -> Target:
    """Fit a project's plan to the connected cluster.

    Args:
        source: The plan and its settings.
        is_local: Whether to run every model on this machine, as `machines: here` always does.
        needs_nodes: Whether missing nodes are an error. Otherwise, replicas wait for them.
        notify: Receives notes for the user.
        remedy: The advice for missing nodes.

    Raises:
        Unavailable: If the cluster cannot run the plan.
    """
    if is_local or machines.is_here(source.file.machines):
        return _local_target(source, notify)

    matching = match_cluster(source, notify)
    node_notes.check_nodes(matching, notify, waits=not needs_nodes, remedy=remedy + replanning_advice(matching))
    if remote := remote_node_types(matching.plan):
        notify(f"{LINK_OUTAGE}. Unless something restarts Ray on {', '.join(remote)}, {SUPERVISE}")
    return Target(matching.plan, matching, is_local=False, may_be_apart=service.routers_may_be_apart(matching))


def _local_target(source: Deployable, notify: Notify) -> Target:
    nodes = connected_nodes(source.plan.name)
    this_node = next(node for node in nodes if node.id == service.own_node_id())
    on_machine = sorted((node for node in nodes if node.address == this_node.address), key=lambda n: not n.is_head)

    # The operator of a cluster has declared its GPUs; on a Ray that started just now, they were merely detected.
    plan, places = plan_for_running_nodes(source, on_machine, notify, checks_gpus=default_address() is None)
    return Target(plan, places, is_local=True)


def match_cluster(source: Deployable, notify: Notify = lambda _: None) -> Matching:
    """Match a plan to the connected cluster.

    The result's plan is for the sizes that the nodes declare, and includes the head node if that runs the router.
    """
    plan = source.plan
    resolved = source.project.cache.service
    nodes = connected_nodes(plan.name, None if resolved is None else resolved.application)
    scaling = source.file.service.scaling
    listed = _types_in_cluster(source, nodes)
    matching = match_connected(plan, nodes, listed, scaling)

    results = source.results if plan.tenancy is None else None  # a fleet's projects are only placed together
    if results and not is_cluster(source.file) and (declared := _pods_to_plan_for(matching, listed)):
        try:
            plan = plan_on_pods(results.stages.plans, plan, declared)
        except (Infeasible, InvalidInput) as error:
            notify(f"warning: no placement meets the requirements with what the nodes declare: {error}")
        else:
            notify(
                f"The nodes declare less than their machines have, so the models were placed again: {node_list(plan)}."
            )
            listed = declared
            matching = match_connected(plan, nodes, listed, scaling)

    if matching.missing() and results and (fitted := plan_with_other_sizes(results.stages.plans, matching)):
        notify(describe_replacement(plan, fitted))
        plan = fitted
        matching = match_connected(plan, nodes, listed, scaling)

    _check_router_site(matching)
    head = matching.unplanned_head
    if head is None or matching.missing():
        return matching

    # The head's label may name a type from the price list that `machines` lacks. It is billed all the same.
    labeled = (offer for offer in machines.price_list().offers if offer.node_type == head.node_type)
    offer = matching.offer_of(head) or next(labeled, None)
    offer = offer and declared_offer(matching, head, offer)
    if offer is None or any(node.node_type == offer.node_type for node in plan.nodes):
        return matching
    return match_connected(with_router_on(plan, offer), nodes, listed, scaling)


def _pods_to_plan_for(matching: Matching, listed: Sequence[Offer]) -> list[Offer]:
    """Return the cluster's node types if its pods call for a new placement, and otherwise none."""
    plan = matching.plan
    if any(offer.pod for offer in plan.offers) or not (matching.missing() or needs_new_placement(matching)):
        return []

    types = {offer.node_type: offer for offer in (*listed, *plan.standby_offers, *plan.offers)}
    declared = declared_offers(matching.all_nodes, [*types.values()], can_grow=matching.has_autoscaler)
    has_pods = any(offer.pod and not offer.for_routers for offer in declared)
    return declared if has_pods or any(obstacles(matching)) else []


def _check_router_site(matching: Matching) -> None:
    """Raise `Unavailable` if the router would run at another site than planned, as a single one does on the head."""
    plan = matching.plan
    if plan.workload.sites is None:
        return

    planned = plan.workload.sites.ingress
    for node in matching.router_nodes(plan.router.replicas):
        offer = matching.offer_of(node)
        if offer is None or offer.site not in ("", planned):
            found = "is none of your `machines`" if offer is None else f"is at {offer.site}"
            raise Unavailable(
                f"The plan has its router at {planned}, but it would run on Ray's head node, which {found}. Start the "
                f"head on a {plan.router.node_type}, with `--labels {NODE_TYPE_LABEL}={plan.router.node_type}`."
            )


def _types_in_cluster(source: Deployable, nodes: Sequence[Node]) -> list[Offer]:
    """Return the instance types that `machines` names, and those of its patterns that a node clearly has."""
    available = [offer for offer in source.record.prices.offers if not offer.for_routers]
    candidates_by_node = (possible_offers(node, available) for node in nodes)
    identified = [candidates[0] for candidates in candidates_by_node if len(candidates) == 1]
    return list(dict.fromkeys([*named_offers(source.file, source.record.prices), *identified]))


def with_router_on(plan: Plan, head: Offer) -> Plan:
    """Return a plan with its router on an additional node, which the baseline would need on this cluster too."""
    router = plan.router.model_copy(update={"node_type": head.node_type})
    nodes = (PlannedNodes.of(head), *plan.nodes)
    fees = [line for line in plan.allocation_lines if line.unit != "node-h"]

    changes = {
        "router": router,
        "nodes": nodes,
        "offers": (head, *(offer for offer in plan.offers if offer.node_type != head.node_type)),
        "allocation_lines": (*node_lines(nodes, router, head), *fees),
        "loads": (),  # computed without the head
    }
    return with_extra_rent(plan, head.usd_per_hour).model_copy(update=changes)


def replanning_advice(matching: Matching) -> str:
    """Return a sentence on how to plan for the nodes that the cluster has; empty if none is of a listed type."""
    if not (names := matching.listed_types()):
        return ""
    return (
        f" To plan for the nodes that are running, keep only {', '.join(names)} in `machines`, and nest the list "
        "like this: `machines: {cluster: [...]}`."
    )
