"""The nodes of a Ray cluster, matched with the instance types of a plan.

A node with the label `coe.dev/node-type` runs on that instance type. Any other node is identified by its GPU model, and
by the GPUs and CPUs that it declares, which may be only a part of its machine's. A node that could be on either of two
instance types is not used, since its price would be a guess. `coe.serving.cluster.node_notes` explains the result to
the user.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from coe.cost import accelerators
from coe.cost.machines import HERE, name_of
from coe.cost.mig import mig_profile
from coe.cost.pods import is_divisible, machine_share, machine_size
from coe.router.scaling import deployed_placements, replica_bounds
from coe.serving.cluster.autoscaler import selected_values
from coe.serving.cluster.labels import (
    ACCELERATOR_LABEL,
    NODE_TYPE_LABEL,
    accelerator_resource,
    label_value,
    whole_node_options,
)
from coe.types import Offer, Plan, Scaling

HEAD = "node:__internal_head__"
"""The resource by which Ray marks the head node."""
NODE_ID_LABEL = "ray.io/node-id"
MARKET_LABEL = "ray.io/market-type"
_GPU_TYPES = frozenset(kind.ray_type for kind in accelerators.ACCELERATORS if kind.ray_type)
_RAY_UNITS = 10_000
"""The parts into which Ray divides one CPU."""

Selector = dict[str, str]
Options = dict[str, Any]
"""Ray actor options."""
_Preference = Callable[[Offer], bool]


class Places(Protocol):
    """An assignment of a plan's replicas to nodes."""

    def selector(self, node_type: str) -> Selector:
        """Return the label selector for replicas of a node type."""

    def router_options(self, routers: int, scaling: Scaling | None = None) -> Options:
        """Return the options of one of up to `routers` routers. `scaling` bounds the models' replicas."""

    def includes_head(self, node_type: str) -> bool:
        """Return whether the replicas of a node type may run on the head node."""


@dataclass(frozen=True)
class Node:
    """A living node of a Ray cluster."""

    id: str
    address: str
    labels: Mapping[str, str]
    resources: Mapping[str, float]
    reserved_cpus: float = 0.0
    """The CPUs that other applications have reserved."""
    reported_gpu: str = ""
    """The GPU model that its driver reports, if `coe.serving.inventory` has asked."""
    shares_gpu: bool = False
    """Whether another node has reported one of its GPUs, as under time slicing. Only that node is used and billed."""

    @property
    def node_type(self) -> str:
        """The instance type that its label names; empty without that label."""
        return self.labels.get(NODE_TYPE_LABEL, "")

    @property
    def accelerator(self) -> str:
        """Its GPU type, from Ray's label or Ray's resource; empty where it states none."""
        return self.labels.get(ACCELERATOR_LABEL) or next(iter(self.accelerator_resources), "")

    @property
    def gpu_model(self) -> str:
        """Its exact GPU model, from its driver or from a resource such as ``accelerator_type:A100-80G``; else empty."""
        if self.reported_gpu:
            return self.reported_gpu

        listed = (accelerators.find(name) for name in self.accelerator_resources if name != self.accelerator)
        return next((gpu.name for gpu in listed if gpu and accelerators.is_called(gpu.name, self.accelerator)), "")

    @property
    def accelerator_resources(self) -> list[str]:
        """The GPU types in its resources."""
        prefix = accelerator_resource("")
        return sorted(name.removeprefix(prefix) for name in self.resources if name.startswith(prefix))

    @property
    def memory_gib(self) -> float:
        """The memory that it declares to Ray. KubeRay declares the pod's limit."""
        return self.resources.get("memory", 0.0) / 2**30

    @property
    def gpus(self) -> int:
        """The number of its GPUs."""
        return int(self.resources.get("GPU", 0))

    @property
    def cpus(self) -> int:
        """The number of CPUs that it declares to Ray."""
        return int(self.resources.get("CPU", 0))

    @property
    def free_cpus(self) -> float:
        """The CPUs that other applications leave."""
        return max(0, self.cpus - self.reserved_cpus)

    @property
    def is_head(self) -> bool:
        """True for the head node."""
        return HEAD in self.resources

    @property
    def hardware(self) -> str:
        """``1 T4 and 4 CPUs``."""
        gpus = f"{self.gpus} {self.gpu_model or self.accelerator or 'GPU of unknown type'}" if self.gpus else "no GPU"
        return f"{gpus} and {self.cpus} CPU{'' if self.cpus == 1 else 's'}"


def living(nodes: Iterable[Mapping[str, Any]]) -> tuple[Node, ...]:
    """Return the live nodes in the result of `ray.nodes()`."""
    return tuple(
        Node(n["NodeID"], n["NodeManagerAddress"], {NODE_ID_LABEL: n["NodeID"], **n["Labels"]}, n["Resources"])
        for n in nodes
        if n["Alive"]
    )


def with_shared_gpus_marked(nodes: Sequence[Node], uuids: Mapping[str, Collection[str]]) -> tuple[Node, ...]:
    """Mark all but one of the nodes that have the same GPU, given the UUIDs of each node's GPUs by its ID."""
    taken: set[str] = set()
    sharing = set()
    for node in sorted(nodes, key=lambda node: (not node.is_head, -node.gpus, node.id)):
        if taken.isdisjoint(uuids.get(node.id, ())):
            taken.update(uuids.get(node.id, ()))
        else:
            sharing.add(node.id)
    return tuple(replace(node, shares_gpu=True) if node.id in sharing else node for node in nodes)


def is_selected(labels: Mapping[str, str], selector: Mapping[str, str]) -> bool:
    """Return whether labels satisfy a selector, whose values are ``a``, ``!a``, ``in(a,b)`` or ``!in(a,b)``."""

    def holds(key: str, wanted: str) -> bool:
        return (labels.get(key) in selected_values(wanted)) != wanted.startswith("!")

    return all(holds(key, wanted) for key, wanted in selector.items())


def possible_offers(node: Node, offers: Sequence[Offer], router_type: str = "") -> list[Offer]:
    """Return the offers that describe a node or its machine best. There are several if nothing tells them apart."""
    by_size: list[_Preference] = [
        lambda offer: machine_size(offer)[1] >= node.cpus,
        lambda offer: _has_size_of(node, offer) or (is_divisible(offer) and _size(offer) == declared_size(node, offer)),
        lambda offer: offer.accelerators_per_node == node.gpus,
    ]
    candidates = _best_offers(node, offers, router_type, by_size)

    # A whole machine settles a tie, and a head that runs the router is billed as the router's type.
    whole = _whole_machine_offers(node, offers, router_type)
    if len(whole) == 1 and (len(candidates) > 1 or (node.is_head and whole[0].node_type == router_type)):
        return whole
    return candidates


def _whole_machine_offers(node: Node, offers: Sequence[Offer], router_type: str) -> list[Offer]:
    """Like `possible_offers`, but without taking a node for a pod. It may have more CPUs than its instance type."""

    def is_filled(offer: Offer) -> bool:
        has_cpus = node.gpus > 0 or node.is_head or offer.for_routers or node.cpus >= offer.declared_cpus
        return has_cpus and (node.gpus == offer.accelerators_per_node or offer.node_type == HERE)

    return _best_offers(node, offers if node.node_type else list(filter(is_filled, offers)), router_type)


def _best_offers(
    node: Node, offers: Sequence[Offer], router_type: str, by_size: Sequence[_Preference] = ()
) -> list[Offer]:
    """Return the offers that can host a node, narrowed by each preference that any of them satisfies."""
    if node.shares_gpu:
        return []

    if node.node_type:
        candidates = [offer for offer in offers if node.node_type in (offer.machine_type, offer.node_type)]
    else:
        candidates = [offer for offer in offers if _can_host(offer, node)]

    is_spot = node.labels.get(MARKET_LABEL) == "spot"
    preferences: list[_Preference] = [
        lambda offer: bool(node.gpu_model) and accelerators.is_same(offer.accelerator, node.gpu_model),
        lambda offer: _has_size_of(node, offer),
        *by_size,
        lambda offer: MARKET_LABEL in node.labels and (offer.market == "spot") == is_spot,
        lambda offer: offer.node_type == router_type if node.is_head else not offer.for_routers,
    ]
    for is_preferred in preferences:
        candidates = [offer for offer in candidates if is_preferred(offer)] or candidates
    return candidates


def _has_size_of(node: Node, offer: Offer) -> bool:
    return _size(offer) == (node.gpus, node.cpus)


def _size(offer: Offer) -> tuple[int, int]:
    return offer.accelerators_per_node, offer.declared_cpus


def _can_host(offer: Offer, node: Node) -> bool:
    """Return whether a node without our label can be an offer's machine, or a pod on it."""
    if offer.node_type == HERE and node.is_head:
        return True  # even if the plan does not use its GPUs

    gpus, vcpus = machine_size(offer)
    min_gpus, min_cpus = (1, 1) if is_divisible(offer) else (gpus, vcpus)
    if node.gpus:
        return min_gpus <= node.gpus <= gpus and _has_gpu_of(node, offer)
    return not gpus and (node.is_head or offer.for_routers or node.cpus >= min_cpus)  # a head often declares no CPUs


def _has_gpu_of(node: Node, offer: Offer) -> bool:
    model = node.gpu_model
    if model and accelerators.is_same(offer.accelerator, model):
        return True
    if not node.accelerator or not accelerators.is_called(offer.accelerator, node.accelerator):
        return False
    if not model or not offer.is_in_cloud:
        return True  # users name their own GPUs as they like

    # The model overrules a label that merely shortens it. Any other label is the operator's, as on a logical GPU.
    is_known = accelerators.find(model) is not None or mig_profile(model) is not None
    return not (is_known and accelerators.is_called(model, node.accelerator))


def _without_gpu_model(node: Node) -> Node:
    labels = {**node.labels, ACCELERATOR_LABEL: node.accelerator}
    return Node(node.id, node.address, labels, {"GPU": node.gpus, "CPU": node.cpus})


def declared_size(node: Node, offer: Offer) -> tuple[int, int]:
    """Return the GPUs and CPUs that a node has of an offer's machine. Declaring more than exist adds nothing."""
    gpus, vcpus = machine_size(offer)
    states_size = node.gpus if gpus else node.cpus or node.is_head
    return (min(node.gpus, gpus), min(node.cpus, vcpus)) if states_size and is_divisible(offer) else (gpus, vcpus)


def relative_size(node: Node, offer: Offer) -> float:
    """Return a node's price as a multiple of an offer's, which is on the same instance type."""
    if node.shares_gpu:
        return 0.0

    size = declared_size(node, offer)
    if size == _size(offer):
        return 1.0
    return machine_share(offer, *size) / offer.machine_share


def replica_cpus(plan: Plan, node_types: Iterable[str], scaling: Scaling | None = None) -> float:
    """Return the most CPUs that a plan's replicas reserve on nodes of these types, all together."""
    selected = set(node_types)
    deployed = deployed_placements(plan, scaling)
    on_cpus = [p for p in deployed if p.api is None and not plan.device(p).accelerators_per_node]
    placements = [p for p in on_cpus if p.node_type in selected]
    return sum(p.reserved_share * replica_bounds(plan, p, scaling).maximum for p in placements)


def router_cpus(plan: Plan, node: Node, node_types: Iterable[str], scaling: Scaling | None = None) -> float:
    """Return the CPUs that a router reserves on a node that it shares with the replicas of these node types.

    Ray Serve starts replicas in no fixed order and never moves one to make room. A router therefore reserves only what
    is left even if all replicas start on its node first.
    """
    left = node.free_cpus - replica_cpus(plan, node_types, scaling)
    left_each = round(left * _RAY_UNITS) // plan.router.per_node / _RAY_UNITS
    return round(max(0.0, min(plan.router.vcpus or 0.0, left_each)), 4)


@dataclass(frozen=True)
class FixedNodes:
    """One node for the router and one for each node type of a plan, whatever types the nodes have."""

    plan: Plan
    router: Node
    nodes: Mapping[str, Node]

    def selector(self, node_type: str) -> Selector:
        """Return the label selector for the node of a node type."""
        return {NODE_ID_LABEL: self.nodes[node_type].id}

    def includes_head(self, node_type: str) -> bool:
        """Return whether the node of a node type is the head."""
        return self.nodes[node_type].is_head

    def router_options(self, routers: int, scaling: Scaling | None = None) -> Options:
        """Return the options of the router."""
        del routers
        beside = [node_type for node_type, node in self.nodes.items() if node == self.router]
        cpus = router_cpus(self.plan, self.router, beside, scaling)
        return {"num_cpus": cpus, "num_gpus": 0, "label_selector": {NODE_ID_LABEL: self.router.id}}


class AnyNode:
    """The only node of a cluster that has not started yet."""

    def selector(self, node_type: str) -> Selector:
        del node_type
        return {}

    def includes_head(self, node_type: str) -> bool:
        del node_type
        return True

    def router_options(self, routers: int, scaling: Scaling | None = None) -> Options:
        del routers, scaling
        return {"num_cpus": 0, "num_gpus": 0}


class Matching:
    """The nodes of a cluster on which each node type of a plan runs.

    Nodes without the label `coe.dev/node-type` are used only if those with it are not enough. Of these, nodes of
    another size than planned come later, and those with an unlisted GPU that Ray labels like the planned one come last.
    """

    def __init__(
        self,
        plan: Plan,
        nodes: Sequence[Node],
        others: Sequence[Offer] = (),
        *,
        scaling: Scaling | None = None,
        has_autoscaler: bool = False,
    ) -> None:
        """Match a plan to nodes.

        Args:
            plan: The plan.
            nodes: The cluster's live nodes.
            others: Further instance types that the project's nodes may have.
            scaling: The service's autoscaling settings, if it has any.
            has_autoscaler: Whether Ray's autoscaler can add nodes to the cluster.
        """
        self.scaling = scaling
        self.has_autoscaler = has_autoscaler
        planned = {offer.node_type for offer in plan.offers}
        offers = [*plan.offers, *(offer for offer in others if offer.node_type not in planned)]
        self.plan = plan
        self.all_nodes = nodes
        self.head = next((node for node in nodes if node.is_head), None)
        self.possible_offers = {node.id: possible_offers(node, offers, plan.router.node_type) for node in nodes}
        self.nodes = self._nodes_by_type(offers)
        """Node type of the plan -> its nodes."""

        if self._lacking():
            self._try_whole_machines(offers)

    def _try_whole_machines(self, offers: Sequence[Offer]) -> None:
        """Match every node as a whole machine instead of a pod, if the plan then lacks fewer nodes."""
        as_pods = self.possible_offers, self.nodes
        lacking = sum(self._lacking().values())

        router_type = self.plan.router.node_type
        self.possible_offers = {node.id: _whole_machine_offers(node, offers, router_type) for node in self.all_nodes}
        self.nodes = self._nodes_by_type(offers)

        if sum(self._lacking().values()) >= lacking:
            self.possible_offers, self.nodes = as_pods

    def _nodes_by_type(self, offers: Sequence[Offer]) -> dict[str, list[Node]]:
        by_type = {}
        for wanted in self.plan.nodes:
            planned = self.plan.offer(wanted.node_type)
            own = [n for n in self.all_nodes if [o.node_type for o in self.possible_offers[n.id]] == [wanted.node_type]]
            labelled = [node for node in own if node.node_type]
            as_planned = [node for node in own if node.node_type or relative_size(node, planned) == 1]

            enough = (group for group in (labelled, as_planned, own) if len(group) >= wanted.count)
            by_type[wanted.node_type] = next(enough, own + self._lookalikes(wanted.node_type, offers))
        return by_type

    def _lookalikes(self, node_type: str, offers: Sequence[Offer]) -> list[Node]:
        """Return the nodes that match no offer, but would have a node type if only Ray's label counted."""
        unmatched = (
            node for node in self.all_nodes if node.gpu_model and not (self.possible_offers[node.id] or node.shares_gpu)
        )
        planned = self.plan.offer(node_type)
        return [node for node in unmatched if possible_offers(_without_gpu_model(node), offers) == [planned]]

    def missing(self) -> dict[str, int]:
        """Return the number of nodes that the plan needs beyond those that the cluster has or can add, by type."""
        return {node_type: count for node_type, count in self._lacking().items() if not self.can_grow(node_type)}

    def _lacking(self) -> dict[str, int]:
        shortfalls = {n.node_type: n.count - len(self.nodes[n.node_type]) for n in self.plan.nodes}
        return {node_type: count for node_type, count in shortfalls.items() if count > 0}

    def can_grow(self, node_type: str) -> bool:
        """Return whether the autoscaler adds nodes of a type on demand. It cannot if replicas select nodes by ID."""
        if self.scaling is None or not self.has_autoscaler or self.plan.offer(node_type).part_of:
            return False
        return not lists_nodes(self.selector(node_type))

    def selector(self, node_type: str) -> Selector:
        """Return the label selector for replicas of a node type. It also fits nodes that replace the present ones."""
        if node_type not in self.nodes:
            return self._standby_selector(self.plan.offer(node_type))

        own, offer = self.nodes[node_type], self.plan.offer(node_type)
        if all(node.node_type for node in own) and (
            own or not self.all_nodes or any(n.node_type for n in self.all_nodes)
        ):
            selector = _label_selector(offer)
        elif offer.accelerators_per_node:
            named = {node.accelerator for node in own} or {
                accelerators.ray_type(offer.accelerator) or offer.accelerator
            }
            selector = {ACCELERATOR_LABEL: _one_of(named)}
        else:
            selector = {
                ACCELERATOR_LABEL: "!" + _one_of(_GPU_TYPES | {n.accelerator for n in self.all_nodes if n.gpus} - {""})
            }
        if not all(is_selected(node.labels, selector) for node in own):  # some state their GPU as a resource only
            return {NODE_ID_LABEL: _one_of(node.id for node in own)}
        strangers = [node.id for node in self.all_nodes if node not in own and is_selected(node.labels, selector)]
        return selector | ({NODE_ID_LABEL: "!" + _one_of(strangers)} if strangers else {})

    def _standby_selector(self, offer: Offer) -> Selector:
        """Select a standby's nodes by our label, or in a cluster without it by a GPU type that identifies them."""
        known = {*self.plan.offers, *self.plan.standby_offers, *filter(None, map(self.offer_of, self.all_nodes))}
        is_unique = all(other.accelerator != offer.accelerator or other.node_type == offer.node_type for other in known)
        is_unlabeled = bool(self.all_nodes) and not any(node.node_type for node in self.all_nodes)

        if offer.accelerators_per_node and is_unique and is_unlabeled:
            return {ACCELERATOR_LABEL: _one_of([accelerators.ray_type(offer.accelerator) or offer.accelerator])}
        return _label_selector(offer)

    def includes_head(self, node_type: str) -> bool:
        """Return whether the head is one of a node type's nodes."""
        return self.head in self.nodes[node_type]

    def router_nodes(self, routers: int) -> list[Node]:
        """Return the nodes that routers may run on.

        A single router stays beside Serve's proxy on the head, where it can listen on the loopback interface. If it
        needs a whole node, that requires a head of its type and without our label.
        """
        if routers == 1 and self.plan.router.shares_node and self.head is not None:
            return [self.head]
        own = self.nodes[self.plan.router.node_type]
        return [node for node in own if routers == 1 and node.is_head and not node.node_type] or own

    def router_options(self, routers: int, scaling: Scaling | None = None) -> Options:
        """Return a router's options. Alone on a node, it claims the CPUs of its type, or all that are declared."""
        if self.plan.router.shares_node:
            return self._shared_router_options(routers, scaling)
        node_type, own = self.plan.router.node_type, self.router_nodes(routers)
        options = whole_node_options(self.plan.offer(node_type))
        options["label_selector"] = self.selector(node_type)
        options["num_cpus"] = min([options["num_cpus"], *(node.free_cpus for node in own)])
        return options if own == self.nodes[node_type] else options | {"resources": {HEAD: 0.001}}

    def _shared_router_options(self, routers: int, scaling: Scaling | None) -> Options:
        claims = [router_cpus(self.plan, node, self._types_of(node), scaling) for node in self.router_nodes(routers)]
        options = {"num_cpus": min(claims, default=0.0), "num_gpus": 0}
        if routers == 1:
            return options | {"resources": {HEAD: 0.001}}
        return options | {"label_selector": self.selector(self.plan.router.node_type)}

    def _types_of(self, node: Node) -> list[str]:
        """Return the plan's node types whose replicas may run on a node."""
        return [node_type for node_type, nodes in self.nodes.items() if node in nodes]

    @property
    def unplanned_head(self) -> Node | None:
        """The head node if it runs the router although it is none of the plan's nodes."""
        if self.head is None or self._types_of(self.head):
            return None
        return self.head if self.head in self.router_nodes(self.plan.router.replicas) else None

    def offer_of(self, node: Node) -> Offer | None:
        """Return the instance type of a node, or None if it is unknown or ambiguous."""
        offers = self.possible_offers[node.id]
        return offers[0] if len(offers) == 1 else None

    def listed_types(self) -> list[str]:
        """Return the entries of `machines` for the project's instance types that the cluster's nodes have."""
        offers = [offer for offer in map(self.offer_of, self.all_nodes) if offer is not None and not offer.for_routers]
        return list(
            dict.fromkeys(name_of(offer) if offer.provider else offer.part_of or offer.machine_type for offer in offers)
        )


def required_labels(selector: Mapping[str, str]) -> str:
    """Return labels with which a new node satisfies a selector, as ``KEY=VALUE, ...``; empty if it needs none."""
    required = {key: value for key, value in selector.items() if not value.startswith("!") and key != NODE_ID_LABEL}
    return ", ".join(f"{key}={selected_values(value)[0]}" for key, value in required.items())


def lists_nodes(selector: Selector) -> bool:
    """Return whether a selector accepts only certain node IDs, and so no new node."""
    return NODE_ID_LABEL in selector and not selector[NODE_ID_LABEL].startswith("!")


def _label_selector(offer: Offer) -> Selector:
    """Select nodes by our label. On a pod, it names the machine, unless the pod comes from generated files."""
    values = {label_value(offer.machine_type), label_value(offer.node_type)}
    return {NODE_TYPE_LABEL: _one_of(values) if len(values) > 1 else offer.node_type}


def _one_of(values: Iterable[str]) -> str:
    return f"in({','.join(sorted(values))})"
