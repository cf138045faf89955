"""The common part of all cluster files: the nodes of a plan, the one that is the head, and the reasons to refuse a plan."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from coe.errors import Command, InvalidInput, Problem
from coe.io.web.open_files import ON_NODES, proxy_setting
from coe.members.parts import package_extras
from coe.router.scaling import Bounds, node_bounds, within_family_quotas
from coe.serving.cluster.gpu_nodes import start_commands
from coe.serving.cluster.hub_token import HubToken
from coe.serving.cluster.labels import SERVE_ENV, label_value
from coe.types import Access, Offer, Plan, Scaling
from coe.types.hardware import ALWAYS_PAID
from coe.types.kubernetes import KubernetesSettings
from coe.types.servers import AnyPlan, ServerPlan


@dataclass(frozen=True)
class ClusterSetup:
    """Versions, images and places. None leaves a field to Ray's defaults.

    ray_version: of the nodes, ``2.60.0``.      python: as in the tags of Ray's images, ``py314``.
    machine_image: AMI or source image of the machines.
    is_traced: True where routers send spans, which needs OpenTelemetry.
    redis: host:port of the Redis in which Ray keeps what its head knows; None: the service ends with the head.
    content: of our own image, as a hash: its tag. Empty: it is worked out from the files.
    tags: the user's own, for cost allocation.
    max_routers: for which Ray's autoscaler may rent machines, if that is more than the plan has.
    scaling: the service's autoscaling settings; None for a fixed fleet.
    built_image: the name under which the user pushes the image of the generated Dockerfile; `ray up` then uses it too.
    packages_bring_cuda: True if the Python packages include all the CUDA libraries that the models need.
    report_settings: the text of the file that lets `coe report` run on a node; empty for none.
    kubernetes: the options of the Kubernetes files.
    needs_lasting_state: True if there is no rayservice.yaml unless the ledger outlives its pods.
    uses_hub: True if models come from the Hugging Face Hub.
    hub_token: the token that `ray up` brings to the nodes; None if no model needs one.
    trial: an instance type of which Ray's autoscaler may rent one more node, to measure it.
    extras: further extras of `coe` that the nodes need.
    """

    ray_version: str
    python: str
    machine_image: str | None = None
    is_traced: bool = False
    redis: str | None = None
    content: str = ""
    tags: Mapping[str, str] = field(default_factory=dict, hash=False)
    max_routers: int = 1
    scaling: Scaling | None = field(default=None, hash=False)
    built_image: str | None = None
    packages_bring_cuda: bool = False
    report_settings: str = ""
    kubernetes: KubernetesSettings = field(default_factory=KubernetesSettings)
    needs_lasting_state: bool = False
    uses_hub: bool = False
    hub_token: HubToken | None = None
    trial: Offer | None = None
    extras: tuple[str, ...] = ()

    @property
    def cpu_image(self) -> str:
        """The container image of nodes without accelerators."""
        return f"rayproject/ray:{self.ray_version}-{self.python}"

    @property
    def gpu_image(self) -> str:
        """The container image of nodes with accelerators."""
        if self.packages_bring_cuda:
            return self.cpu_image
        return f"rayproject/ray:{self.ray_version}-{self.python}-gpu"


FOLDER = "/home/ray/deploy"
"""The place of the built folder on every node; it is on the import path, since it contains the program and the gate files."""

MARK = "# Written by coe from plan "
"""The beginning of the first line of every cluster file that we write; any other file is not ours."""

TOKENS = "tokens.yaml"
"""The file with the tokens of the service's clients, beside the cluster files."""
TOKENS_THERE = f"{FOLDER}/{TOKENS}"
"""The same file on every node that `ray up` starts."""

MAX_NAME = 30
"""The longest name of a cluster: Google's instances and KubeRay's services add to it, within 63 characters."""

GATE_SCHEME = "gate"
"""The prefix of rules for trained gates; see `coe.methods.gates`."""

LOOPBACK = "127.0.0.1"
LOOPBACKS = (LOOPBACK, "localhost", "::1")
ALL_ADDRESSES = "0.0.0.0"

_SLUG_LENGTH = 40
_HASH_DIGITS = 6
_PLAIN_FOLDER = re.compile(r"/[\w.+/-]+")


@dataclass(frozen=True)
class NodeGroup:
    """Nodes of one offer. `count` is the minimum, and includes the head of the cluster if it is one of them."""

    offer: Offer
    count: int
    is_head: bool
    more: int = 0
    """Further nodes that are rented while they are needed."""

    @property
    def workers(self) -> int:
        """Nodes that are not the head."""
        return self.count - self.is_head


def node_groups(plan: AnyPlan, max_routers: int = 1, scaling: Scaling | None = None) -> tuple[NodeGroup, ...]:
    """One group per node type of the plan; the first is the router's, one of whose nodes is the head of the cluster.

    With `scaling`, a group ranges from the nodes for the minimum replicas to those for the maximum, and
    standbys get groups that start empty.

    Raises `InvalidInput` with everything about the plan that cluster files cannot express: serverless offers, and
    names that are no labels.
    """
    if isinstance(plan, Plan) and (problems := list(_unfit(plan))):
        raise InvalidInput(problems)
    head = plan.router.node_type if isinstance(plan, Plan) else plan.nodes[0].node_type
    bounds = _bounds(plan, scaling) if isinstance(plan, Plan) else {}

    extra_routers = 0
    if isinstance(plan, Plan) and not router_shares_gpu_node(plan):
        extra_routers = max(0, max_routers - plan.router.replicas)

    groups = []
    for nodes in plan.rentable_nodes if isinstance(plan, Plan) else plan.nodes:
        offer = plan.offer(label_value(nodes.node_type))
        is_head = nodes.node_type == head
        minimum, maximum = bounds.get(nodes.node_type, Bounds(nodes.count, nodes.count))

        if scaling is not None and not scaling.rent_beyond_plan:
            maximum = max(minimum, nodes.count)
        if offer.market in ALWAYS_PAID:
            minimum = max(minimum, nodes.count)
        if is_head:
            maximum += extra_routers
        if isinstance(plan, Plan):
            maximum = max(nodes.count, within_family_quotas(maximum, offer, plan, scaling))
            minimum = min(minimum, maximum)
        if offer.quota is not None:
            minimum = min(minimum, max(offer.quota, nodes.count))
            maximum = min(maximum, max(offer.quota, nodes.count))

        if maximum:
            groups.append(NodeGroup(offer, minimum, is_head, more=max(0, maximum - minimum)))

    return tuple(sorted(groups, key=lambda group: not group.is_head))


def _bounds(plan: Plan, scaling: Scaling | None) -> dict[str, Bounds]:
    if plan.tenancy is None:
        return node_bounds(plan, scaling)
    return {nodes.offer.node_type: Bounds(nodes.min_count, nodes.max_count) for nodes in plan.tenancy.nodes}


def cluster_groups(plan: AnyPlan, setup: ClusterSetup) -> tuple[NodeGroup, ...]:
    """Return the groups of a cluster file: those of the plan, with room for the node of a trial."""
    groups = {group.offer.node_type: group for group in node_groups(plan, setup.max_routers, setup.scaling)}
    if setup.trial is not None:
        group = groups.get(setup.trial.node_type, NodeGroup(setup.trial, 0, is_head=False))
        groups[setup.trial.node_type] = replace(group, more=group.more + 1)
    return tuple(groups.values())


def router_shares_gpu_node(plan: AnyPlan) -> bool:
    """Return whether the routers run beside models on GPU nodes, which are too expensive to rent for a router alone."""
    if not isinstance(plan, Plan) or not plan.router.shares_node:
        return False
    return plan.offer(plan.router.node_type).accelerators_per_node > 0


def check_whole_machines(plan: AnyPlan) -> None:
    """Raise `InvalidInput` if the plan uses a machine with several GPU types.

    Such a machine runs one Ray node for each GPU type. Cluster files start one node per machine, and Kubernetes cannot
    give a pod a particular type among the whole GPUs of one machine.
    """
    machines: dict[str, list[NodeGroup]] = {}
    for group in node_groups(plan):
        if group.offer.part_of is not None:
            machines.setdefault(group.offer.part_of, []).append(group)

    rule = "has several GPU types and needs one Ray node for each, but these files start one node per machine"
    problems = []
    for name, parts in machines.items():
        head_address = None if parts[0].is_head else "HEAD:6379"
        commands = start_commands([part.offer for part in parts], head_address=head_address)
        remedy = "\n  ".join(["start its nodes as follows, then use `serve run serve.yaml`:", *commands])
        problems.append(Problem(f"machine {name}", rule, remedy=remedy))

    if problems:
        raise InvalidInput(problems)


def api_keys(plan: AnyPlan) -> list[str]:
    """Return the environment variables with the keys of a classifier's hosted models, which the routers' nodes need."""
    hosted = [p.member for p in plan.placements if p.api is not None] if isinstance(plan, Plan) else []
    variables = (plan.pool.member(name).options.get("api_key_env") for name in hosted if isinstance(plan, Plan))
    return sorted(set(filter(None, variables)))


def check_no_api_keys(plan: AnyPlan) -> None:
    """Raise `InvalidInput` if the nodes need an API key, which `ray up` could take only from its file."""
    if keys := api_keys(plan):
        rule = "has a hosted model with a key, but generated files never contain API keys"
        remedy = "use rayservice.yaml, or start Ray yourself with that variable set on the routers' nodes"
        raise InvalidInput(Problem("plan", rule, ", ".join(keys), remedy))


def check_one_site(plan: AnyPlan) -> None:
    """Raise `InvalidInput` if the nodes are at several sites, which neither `ray up` nor KubeRay can start."""
    if not isinstance(plan, Plan):
        return

    ingress = "" if plan.workload.sites is None else plan.workload.sites.ingress
    sites = sorted({plan.offer(nodes.node_type).site or ingress for nodes in plan.nodes})
    if len(sites) > 1:
        found = ", ".join(site or "where queries arrive" for site in sites)
        remedy = "start the nodes with ray-head.service and ray-worker@.service"
        raise InvalidInput(Problem("plan: nodes", "must all be at one site", found, remedy))


def _unfit(plan: Plan) -> Iterator[Problem]:
    offers = {n.node_type: plan.offer(n.node_type) for n in plan.nodes}
    for name, offer in offers.items():
        if offer.market == "serverless":
            rule = "is serverless and cannot join a cluster as a node"
            yield Problem(f"plan: nodes: {name}", rule, "market serverless", "plan with node offers only")
    if plan.python_path and not _PLAIN_FOLDER.fullmatch(plan.python_path):
        rule = "must be an absolute path of letters, digits, '.', '_', '+', '-' and '/', so that it can be copied to other nodes"
        yield Problem("plan: python_path", rule, plan.python_path, "move the folder of the pool file and plan again")
    if plan.router.node_type not in offers:
        rule = "must be among the plan's nodes"
        yield Problem("plan: router.node_type", rule, plan.router.node_type, f"plan again: {Command('plan')}")


def slug(text: str, fallback: str = "coe") -> str:
    """`text` as a name that Kubernetes and Google accept: lower-case letters, digits and dashes, a letter first."""
    plain = re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")
    named = plain if re.match(r"[a-z]", plain) else f"{fallback}-{plain}"
    return named[:_SLUG_LENGTH].strip("-")


def slugs(names: Sequence[str]) -> tuple[str, ...]:
    """A slug for every name, all different."""
    taken: list[str] = []
    for name in names:
        plain = slug(name, "node")
        number = 1
        found = plain
        while found in taken:
            number += 1
            found = f"{plain}-{number}"
        taken.append(found)
    return tuple(taken)


def listens_on(asked: str | None, access: Access, *, is_apart: bool) -> str:
    """The address on which the service listens: `asked`, or the loopback; all addresses where the loopback cannot work.

    is_apart: a router may run on another machine than the head, whose proxy calls the router's own port. Raises `InvalidInput`
    where another address was asked for then, and where strangers could ask.
    """
    if asked is not None:
        check_reached(asked)
    if not is_apart:
        return asked or LOOPBACK
    if asked not in (None, ALL_ADDRESSES):
        rule = "must be an address that routers on worker nodes can listen on"
        raise InvalidInput(Problem("service.host", rule, asked, f"remove it, or use {ALL_ADDRESSES}"))
    check_guarded(access, "service.host", "a router on a worker node must listen on all interfaces")
    return ALL_ADDRESSES


def check_reached(host: str) -> None:
    """Raise `InvalidInput` for an address of which Ray Serve's proxy cannot reach the router behind it."""
    if host == "::1":
        rule = "is not supported by Ray Serve, whose proxy connects to routers at 127.0.0.1"
        raise InvalidInput(Problem("service.host", rule, host, "remove it"))


def check_guarded(access: Access, where: str, reach: str) -> None:
    """Raise `InvalidInput` for a service that other machines can reach without a token, unless `anyone` allows that.

    where, reach: the option or file that opens the service, and the same in words.
    """
    if access.is_local:
        remedy = (
            "set `service: {access: {tokens: FILE}}` (`coe token new` creates one), or `anyone: true` for open access"
        )
        raise InvalidInput(Problem(where, f"{reach}, so anyone could send queries at your expense", remedy=remedy))


def cluster_name(plan: AnyPlan) -> str:
    """The plan's name in the form that a cluster's name must have.

    One that had to be changed ends with a part of its hash: Ray and Kubernetes would take two clusters of one name for the same.
    """
    plain = slug(plan.name)
    if plain == plan.name and len(plain) <= MAX_NAME:
        return plain
    digest = hashlib.sha256(plan.name.encode()).hexdigest()[:_HASH_DIGITS]
    return f"{plain[: MAX_NAME - _HASH_DIGITS - 1].strip('-')}-{digest}"


WITHOUT_HEAD_S = 3600
"""Seconds for which a machine goes on serving when its head is gone. Ray's own 60 are less than a head needs to start again."""


def environment(plan: AnyPlan, *, is_head: bool = False) -> dict[str, str]:
    """Environment variables that every node needs before Ray starts there."""
    patience = {} if is_head else {"RAY_gcs_rpc_server_reconnect_timeout_s": str(WITHOUT_HEAD_S)}
    path = ":".join([FOLDER, *filter(None, [plan.python_path])])
    return {**SERVE_ENV, **proxy_setting(ON_NODES), **patience, "PYTHONPATH": path}


def extras(plan: AnyPlan) -> list[str]:
    """The extras of `coe` for the plan's members, and torch where a gate is read from safetensors."""
    if isinstance(plan, ServerPlan):
        return []
    members = [plan.pool.member(name) for placement in plan.placements for name in placement.members]
    needed = {extra for member in members for extra in package_extras(member, plan.pool)}
    if plan.pool.token_limits and "transformers" not in needed:
        needed.add("students")  # the routers need its `tokenizers`
    if (plan.pool.is_picture or plan.pool.is_pixels) and "transformers" not in needed:  # which includes Pillow
        needed.add("images")
    return sorted(needed | ({"torch"} if gate_files(plan) else set()))


def gate_digests(plan: AnyPlan) -> tuple[tuple[str, str], ...]:
    """File and digest of every gate that the cascade names; the digest is empty where it names none."""
    found = []
    for tier in plan.cascade.tiers if isinstance(plan, Plan) else ():
        scheme, _, named = tier.rule.partition(":")
        if scheme == GATE_SCHEME:
            name, _, digest = named.rpartition("#") if "#" in named else (named, "", "")
            found.append((name, digest))
    return tuple(dict.fromkeys(found))


def gate_files(plan: AnyPlan) -> tuple[str, ...]:
    """The gate files of the cascade, as it names them."""
    return tuple(dict.fromkeys(name for name, _ in gate_digests(plan)))
