"""Messages on how a cluster's nodes match a plan: what is missing, and how the others are priced and scaled."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from coe.cost.machines import HERE, name_of
from coe.cost.pods import describe_price
from coe.errors import Unavailable
from coe.router.scaling import node_bounds
from coe.serving.cluster.autoscaler import NO_AUTOSCALER
from coe.serving.cluster.gpu_nodes import start_commands
from coe.serving.cluster.labels import ACCELERATOR_LABEL, NODE_TYPE_LABEL
from coe.serving.cluster.nodes import Matching, Node, lists_nodes, relative_size, required_labels
from coe.serving.cluster.small_nodes import memory_warnings, obstacles
from coe.types import Offer

ENLARGE_NODES = "give the nodes more resources, add nodes, or lower `promise.load`"


def check_nodes(matching: Matching, notify: Callable[[str], None], *, waits: bool, remedy: str = "") -> None:
    """Describe how a plan matches the nodes.

    Args:
        matching: The plan and its nodes.
        notify: Receives the notes.
        waits: Whether replicas may wait for nodes.
        remedy: The advice for missing nodes.

    Raises:
        Unavailable: Nodes are missing or too small, and replicas may not wait.
    """
    if matching.missing() and not waits:
        raise Unavailable(f"{shortage(matching)} {remedy}".rstrip())
    if matching.missing():
        notify(waiting_note(matching))

    if reasons := "; ".join(obstacles(matching)):
        problem = f"the Ray cluster's nodes are too small: {reasons}. To fix this, {ENLARGE_NODES}."
        if not waits and matching.scaling is None:  # an autoscaled service starts with fewer replicas
            raise Unavailable(problem)
        notify(f"warning: {problem}")

    for note in assumptions(matching):
        notify(note)


def shared_gpu_notes(nodes: Iterable[Node]) -> Iterator[str]:
    """Yield a sentence if some nodes are not used because others have their GPUs."""
    if sharing := [node for node in nodes if node.shares_gpu]:
        addresses = ", ".join(dict.fromkeys(node.address for node in sharing))
        yield f"Time-sliced nodes share a GPU, so only one of them counts. Not used: {len(sharing)} at {addresses}."


def assumptions(matching: Matching) -> Iterator[str]:
    """Yield sentences on autoscaling, on the prices of nodes without the label, and on a head that is not billed."""
    if any(HERE in (offer.node_type, offer.part_of) for offer in matching.plan.offers):
        return  # the price is that of this machine, however Ray divides it
    yield from _autoscaling_notes(matching)
    yield from shared_gpu_notes(matching.all_nodes)
    yield from memory_warnings(matching)
    yield from _size_notes(matching)
    yield from _other_gpu_warnings(matching)

    parts = []
    for node_type, own in matching.nodes.items():
        offer = matching.plan.offer(node_type)
        for hardware in dict.fromkeys(node.hardware for node in own if not node.node_type):
            parts.append(f"{hardware} as {describe_price(offer)}")
    if parts:
        yield (
            f"Ray does not report instance types, so nodes are priced by their hardware: {'; '.join(parts)}. "
            "If your instance types differ, list them in coe.yaml: `machines: {cluster: [TYPE, ...]}`."
        )
    if (head := matching.unplanned_head) is not None:
        yield (
            f"The router runs on the head node ({head.hardware}), whose cost is NOT included: the plan does not "
            "need that node. To include it, add its instance type to `machines` in coe.yaml, and deploy the project "
            "again."
        )


def _other_gpu_warnings(matching: Matching) -> Iterator[str]:
    """Yield a warning for each GPU model that stands in for a planned one."""
    for node_type, nodes in matching.nodes.items():
        for model in dict.fromkeys(node.gpu_model for node in nodes if matching.offer_of(node) is None):
            yield (
                f"Some nodes have the {model} instead of the {matching.plan.offer(node_type).accelerator} of "
                f"{node_type}, so their price, speed and memory are NOT as planned. Add their type to `machines`."
            )


def _size_notes(matching: Matching) -> Iterator[str]:
    """Yield how nodes are billed that are only a part of their machine."""
    for node_type, nodes in matching.nodes.items():
        offer = matching.plan.offer(node_type)
        if others := dict.fromkeys(node.hardware for node in nodes if relative_size(node, offer) != 1):
            yield (
                f"The plan was not made for nodes with {', or '.join(others)}. Their shares are added up, and billed "
                f"as whole nodes of {node_type}. A deployment with the project's data plans for their size, if the "
                "load fits on them."
            )
        elif offer.machine_share < 1:
            yield f"Each {node_type} costs {describe_price(offer)}. The rest of that machine is not included."


def _autoscaling_notes(matching: Matching) -> Iterator[str]:
    """Yield what `service.scaling` does to the nodes of this cluster."""
    if matching.scaling is None:
        return
    if not matching.has_autoscaler:
        yield (
            f"Replicas follow the load, but {NO_AUTOSCALER}. No node is released, so autoscaling saves no rent. "
            "The cluster files of `coe plan --write cluster` include the autoscaler."
        )
        return

    ranges = []
    for node_type, (minimum, maximum) in node_bounds(matching.plan, matching.scaling).items():
        running = len(matching.nodes.get(node_type, ()))
        if minimum == maximum <= running:
            continue

        label = _needed_label(matching, node_type)
        if node_type not in matching.nodes:
            ranges.append(f"up to {maximum} x {node_type} (as a fallback; {label})")
        elif matching.can_grow(node_type):
            ranges.append(f"{minimum} to {maximum} x {node_type} ({running} running; {label})")
        else:
            yield f"The cluster cannot add nodes of {node_type}: that needs the {label}."
    if ranges:
        yield (
            f"Ray's autoscaler rents nodes as the load requires: {', '.join(ranges)}. Each node group must declare "
            "its label under `labels`, and allow that many nodes. Deploying does not change the groups; the files "
            "of `coe plan --write cluster` do."
        )


def shortage(matching: Matching) -> str:
    """Return one line on the missing nodes, and on what the cluster has instead."""
    wanted = ", ".join(
        f"{count} x {name} ({_hardware(matching.plan.offer(name))})" for name, count in matching.missing().items()
    )
    used = {node.id for own in matching.nodes.values() for node in own}
    unused = dict.fromkeys(_why_unused(matching, node) for node in matching.all_nodes if node.id not in used)
    others = f" Its other nodes: {'; '.join([*unused][:8])}." if unused else ""
    if matching.scaling is not None and not matching.has_autoscaler:
        others += f" It needs all nodes for the peak load: {NO_AUTOSCALER}."
    return f"the Ray cluster is missing nodes that the plan needs: {wanted}.{others}{_how_to_start_parts(matching)}"


def _how_to_start_parts(matching: Matching) -> str:
    """Return the commands for missing nodes of machines with several GPU types; empty if there are none."""
    parts = [offer for offer in map(matching.plan.offer, matching.missing()) if offer.part_of]
    if not parts:
        return ""
    commands = " and ".join(f"`{command}`" for command in start_commands(parts, head_address="HEAD:6379"))
    return f" A machine with several GPU types needs one Ray node per type: {commands}."


def waiting_note(matching: Matching) -> str:
    """Return a line on the nodes that replicas wait for, with the labels that an autoscaler needs to add them."""
    needs = [f"{count} x {name} ({_needed_label(matching, name)})" for name, count in matching.missing().items()]
    return (
        f"Waiting for nodes: {'; '.join(needs)}. An autoscaler adds them only if their node group declares the "
        "label under `labels`; it does not see the labels that Ray detects when a node starts."
    )


def _needed_label(matching: Matching, node_type: str) -> str:
    """Return what a new node needs to run the replicas of a node type, such as ``label KEY=VALUE``."""
    selector = matching.selector(node_type)
    if lists_nodes(selector):
        machine_type = matching.plan.offer(node_type).machine_type
        return f"label {NODE_TYPE_LABEL}={machine_type} on all nodes of this type, followed by a new deployment"

    labels = required_labels(selector)
    return f"label {labels}" if labels else "no GPU"


def _why_unused(matching: Matching, node: Node) -> str:
    names = [name_of(offer) if offer.provider else offer.node_type for offer in matching.possible_offers[node.id]]
    if node.node_type:
        return node.node_type
    if len(names) > 1:
        remedy = f"start it with --labels {NODE_TYPE_LABEL}=TYPE, or remove the types that you lack from `machines`"
        return f"{node.hardware}, which could be {' or '.join(names)}: {remedy}"
    if node.gpus and not (node.gpu_model or node.accelerator):
        return f"{node.hardware}: start it with --labels {ACCELERATOR_LABEL}=TYPE"
    return f"{node.hardware}, {f'identified as {names[0]}' if names else 'which matches nothing under `machines`'}"


def _hardware(offer: Offer) -> str:
    return f"{offer.accelerators_per_node} {offer.accelerator}" if offer.accelerators_per_node else "no GPU"
