"""A service on a Ray cluster: the machines for it, the wait until it answers, and its ledger."""

from __future__ import annotations

import json
import logging
import os
import re
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import Any

import ray

from coe.cost.catalog import bundled_catalog
from coe.cost.machines import name_of, price_list
from coe.errors import InvalidInput, Problem, Unavailable
from coe.serving.cluster.autoscaler import read_autoscaler
from coe.serving.cluster.cancellation import raise_if_cancelled
from coe.serving.cluster.connection import connected
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.ledger_files import fetch_ledger as fetch_ledger
from coe.serving.cluster.node_notes import shared_gpu_notes
from coe.serving.cluster.node_types import declared_offers, machine_in_label, offers_by_label
from coe.serving.cluster.nodes import HEAD as HEAD
from coe.serving.cluster.nodes import Matching, Node, living, possible_offers, relative_size
from coe.serving.cluster.pending_replicas import PendingReplicas
from coe.serving.cluster.serve_state import serve_details, statuses
from coe.serving.cluster.smoke_check import exception_in
from coe.serving.inventory import read_nodes
from coe.serving.llm_servers.heartbeats import node_types as node_types
from coe.types import Offer, Plan, Prices

log = logging.getLogger("coe")

READY_S = 180.0
"""Seconds without progress after which a service does not come up."""
LOADING_S = 1800.0
"""The same while a replica starts: it may load its weights over a slow network."""
TELL_S = 30.0
POLL_S = 0.25
DETAILS_S = 5.0
"""Seconds between two looks at all replicas while no status changes. Each takes CPU time that starting replicas need."""
ON_HEAD = {"num_cpus": 0, "resources": {HEAD: 0.001}}
"""Ray's options for a task or an actor that must run on the head."""
_COLORS = re.compile(r"\x1b\[[0-9;]*m")


def offers_of_cluster(
    address: str, named: Sequence[Offer] = (), *, autoscales: bool = False, by_label: bool = False
) -> Prices:
    """Return the node types of the connected cluster, or else of that at `address`; see `declared_offers`.

    Args:
        address: The cluster's address.
        named: The instance types of nodes without our label. Nodes that are like none of them are left out.
        autoscales: Whether the service does. If the cluster does too, the types without a node count as well: those
            that are named, and those that released nodes had in their label.
        by_label: Whether replicas select their nodes only by our label; see `offers_by_label`.

    Raises:
        InvalidInput: The instance type of a node, and so its price, is unknown.
    """
    known = {offer.node_type for offer in (*named, *price_list().offers)}
    with nullcontext() if ray.is_initialized() else connected(address):
        labels = {machine_in_label(entry["Labels"].get(NODE_TYPE_LABEL, ""), known) for entry in ray.nodes()}
        nodes = [_with_label(node, machine_in_label(node.node_type, known)) for node in read_nodes()]
        can_grow = autoscales and read_autoscaler() is not None

    for note in shared_gpu_notes(nodes):
        log.warning("%s", note)
    nodes = [node for node in nodes if not node.shares_gpu]

    labeled = [offer for offer in price_list().offers if offer.node_type in labels]
    by_name = {offer.node_type: offer for offer in reversed([*named, *labeled])}
    machines = [by_name[name] for name in sorted(by_name)]

    identified = _identified_nodes(nodes, named, machines)
    offers = (offers_by_label if by_label else declared_offers)(identified, machines, can_grow=can_grow)
    if not all(offer.for_routers for offer in offers):
        return Prices(offers=tuple(offers))

    if unused := [node for node in nodes if node not in identified]:
        problems = [_unknown_type(node, possible_offers(node, named), nodes, named) for node in unused]
        raise InvalidInput(dict.fromkeys(problems))

    log.warning("no node declares CPUs or GPUs, so the plan assumes a worker of the head's type; start one to deploy")
    return Prices(offers=tuple(offers_by_label(identified, machines, can_grow=can_grow)))


def _with_label(node: Node, node_type: str) -> Node:
    return replace(node, labels={**node.labels, NODE_TYPE_LABEL: node_type})


def _identified_nodes(nodes: Sequence[Node], named: Sequence[Offer], machines: Sequence[Offer]) -> list[Node]:
    """Return the nodes whose instance type is known, each with that type in its label."""
    identified, problems, warnings = [], [], []
    for node in nodes:
        candidates = possible_offers(node, machines if node.node_type else named)
        if len(candidates) == 1:
            identified.append(_with_label(node, candidates[0].node_type))
        elif candidates and all(relative_size(node, offer) < 1 for offer in candidates):
            warnings.append(_unknown_type(node, candidates, nodes))  # it may be a smaller type that is not listed
        elif candidates or node.node_type or not named:
            problems.append(_unknown_type(node, candidates, nodes))

    if problems:
        raise InvalidInput(dict.fromkeys(problems))
    for warning in dict.fromkeys(warnings):
        log.warning("%s, so it is left out; %s", warning.rule, warning.remedy)
    return identified


def _unknown_type(node: Node, possible: Sequence[Offer], nodes: Sequence[Node], named: Sequence[Offer] = ()) -> Problem:
    """The problem of a node without a price, with a line for `coe.yaml` that fits the cluster's hardware."""
    if node.node_type:
        gpus = f", accelerator: {node.accelerator}, accelerators_per_node: {node.gpus}" if node.gpus else ""
        own = f"{{{node.node_type}: {{vcpus: {max(1, node.cpus)}, memory_gib: 32{gpus}, usd_per_hour: 0.40}}}}"
        remedy = f"describe it, as in `machines: {{cluster: [{own}]}}`"
        return Problem("machines: cluster", f"node type '{node.node_type}' is not in the price list", "", remedy)
    if possible:
        rule = f"a node with {node.hardware} could be {' or '.join(map(name_of, possible))}"
        return Problem(
            "machines: cluster", rule, remedy=f"label each node with {NODE_TYPE_LABEL}, or list only one of them"
        )
    if named:
        rule = f"a node with {node.hardware} fits none of the listed instance types"
        return Problem("machines: cluster", rule, remedy="add the type of the machine that it runs on")

    on_aws = (o for o in price_list().offers if o.market == "on_demand" and o.provider == "aws")
    rentable = list(filter(bundled_catalog().is_candidate, on_aws))
    alike = (possible_offers(each, rentable) for each in nodes if not each.node_type)
    names = dict.fromkeys(name_of(min(offers, key=lambda o: o.usd_per_hour)) for offers in alike if offers)
    rule = "Ray does not report the instance types of its nodes, so their prices are unknown"
    return Problem("machines: cluster", rule, remedy=f"list them, as in `machines: {{cluster: [{', '.join(names)}]}}`")


def matching(plan: Plan, others: Sequence[Offer] = ()) -> Matching:
    """The nodes of the connected cluster for each node type of a plan. others: further instance types that nodes may have."""
    return Matching(plan, read_nodes(), others)


def unlabelled_nodes() -> dict[str, str]:
    """Addresses of the connected cluster's nodes without the label of a node type -> their accelerator, empty for none."""
    return {node.address: node.accelerator for node in living(ray.nodes()) if not node.node_type}


def routers_may_be_apart(found: Matching) -> bool:
    """True where the plan's routers may run on other machines than the head."""
    nodes = found.router_nodes(found.plan.router.replicas)
    routers_wait_for_nodes = len(nodes) < found.plan.router.nodes and not found.missing()
    return routers_wait_for_nodes or not {node.address for node in nodes} <= {_address_of_head()}


def has_direct_ingress() -> bool:
    """True where Serve's proxy calls a router's own port, as with the settings of our cluster files, and not through Ray."""
    setting = os.environ.get("RAY_SERVE_ENABLE_DIRECT_INGRESS", os.environ.get("RAY_SERVE_THROUGHPUT_OPTIMIZED"))
    return "1" in (setting, os.environ.get("RAY_SERVE_ENABLE_HA_PROXY"))


def own_node_id() -> str:
    """The node on which this process runs."""
    return str(ray.get_runtime_context().get_node_id())


def is_on_head() -> bool:
    """Return whether this process runs on the connected cluster's head node."""
    return any(node.is_head and node.id == own_node_id() for node in living(ray.nodes()))


def head() -> str:
    """Address of the connected cluster's head, where Serve's proxy listens; empty where that is this machine."""
    address = _address_of_head()
    return "" if address in ("127.0.0.1", ray.util.get_node_ip_address()) else address


def _address_of_head() -> str:
    return next(str(node["NodeManagerAddress"]) for node in ray.nodes() if node["Alive"] and HEAD in node["Resources"])


def wait_until_ready(
    name: str,
    url: str,
    *,
    is_partial: bool = False,
    from_head: bool = False,
    notify: Callable[[str], None] = lambda _: None,
    is_working: Callable[[], bool] = lambda: False,
    command: str = "coe up",
) -> dict[str, float]:
    """Return when the latest deployment of an application has replaced the one before, and `/readyz` says that every tier can
    answer: the models that were not ready, with the seconds that they took.

    Needs a connection to the cluster. is_partial: more changes follow, so do not ask `/readyz`. from_head: ask from the cluster's
    head, since the service may listen for that machine alone. notify: gets a line when another model is ready, and at times in
    between. Raises `Unavailable` with the reason where the service does not come up: a model may take `LOADING_S` to start, all
    else `READY_S`. There is no limit while `is_working` returns True. command: the one to repeat after a failure.
    An empty `url` stands for a Ray Serve without an HTTP proxy, where only the replicas are awaited.
    """

    def asked() -> tuple[int, str]:
        return ask(f"{url}/readyz", from_head=from_head)

    def given_up(why: str) -> Unavailable:
        reason = f"{url or name} is not ready: {why}"
        advice = f"After fixing the cause, run: {command}"
        if url:
            old = "The previous version is still serving" if asked()[0] == 200 else "Nothing is being served there"
            advice = f"{old}. {advice}"
        return Unavailable(f"{reason}\n{advice}", reason=reason)

    before, told, why = None, "", "no response"
    began_s = changed_s = told_s = time.monotonic()
    late, took_s = set[str](), dict[str, float]()
    pending = PendingReplicas(name, notify)
    while True:
        seen, now = statuses(name), rollout(name)
        if now.failure:
            raise given_up(now.failure)
        late.update(now.waiting)
        took_s |= {name: time.monotonic() - began_s for name in late & {*now.ready} - took_s.keys()}
        if now.is_complete:
            if is_partial or not url:
                return took_s
            status, why = asked()
            if status == 200 and not json_object(why).get("missing"):
                return took_s
        if (hopeless := pending.check()) and not is_working():
            raise given_up(hopeless)
        now_s = time.monotonic()
        if is_working() or now != before:
            before, changed_s = now, now_s
        elif now_s - changed_s > (LOADING_S if now.is_starting else READY_S):
            raise given_up(f"{now} (no progress for {now_s - changed_s:.0f} s); {why}")
        if str(now) != told or now_s - told_s > TELL_S:
            told, told_s = str(now), now_s
            notify(told)
        raise_if_cancelled()
        _wait_for_change(name, seen, POLL_S if now.is_complete else DETAILS_S)


def _wait_for_change(name: str, seen: list[str], timeout_s: float) -> None:
    """Return when an application's `statuses` are no longer those seen, or the time is over."""
    due_s = time.monotonic() + timeout_s
    time.sleep(POLL_S)
    while time.monotonic() < due_s and statuses(name) == seen:
        time.sleep(POLL_S)


@dataclass(frozen=True)
class Rollout:
    """The progress of the latest deployment."""

    ready: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()
    is_starting: bool = False
    """True while a replica starts."""
    is_complete: bool = False
    """True where Serve runs all replicas that the application should have."""
    failure: str = ""
    """The reason where Serve has given up."""

    def __str__(self) -> str:
        count = len(self.ready) + len(self.waiting)
        if not count:
            return "the service is starting"
        waiting = f", waiting for {', '.join(self.waiting)}" if self.waiting else ""
        return f"{len(self.ready)} of {count} models are ready{waiting}"


def rollout(name: str) -> Rollout:
    """The state of an application on the connected cluster."""
    application = _details_of(name)
    if application is None:
        return Rollout()
    if application["status"] == "DEPLOY_FAILED":
        return Rollout(failure=_why_failed(application))

    # The other deployments are routers or gateways.
    models = {name: d for name, d in application["deployments"].items() if "@" in name}
    late = {name.partition("@")[0] for name, d in models.items() if not _is_ready(d)}
    return Rollout(
        ready=tuple(sorted({name.partition("@")[0] for name in models} - late)),
        waiting=tuple(sorted(late)),
        is_starting=any(_has_replica(d, "STARTING") for d in application["deployments"].values()),
        is_complete=application["status"] == "RUNNING",
    )


def _details_of(name: str) -> dict[str, Any] | None:
    """Return an application's entry in Serve's details. `serve.status()` would pickle a class for each deployment."""
    application: dict[str, Any] | None = serve_details().get("applications", {}).get(name)
    return application


def _has_replica(deployment: dict[str, Any], state: str) -> bool:
    return any(replica["state"] == state for replica in deployment["replicas"])


def _is_ready(deployment: dict[str, Any]) -> bool:
    """Return whether a deployment is healthy, or is serving while autoscaling changes its number of replicas."""
    is_scaling = deployment["status"] in ("UPSCALING", "DOWNSCALING")
    return deployment["status"] == "HEALTHY" or (is_scaling and _has_replica(deployment, "RUNNING"))


def ask(url: str, *, from_head: bool = False) -> tuple[int, str]:
    """HTTP status (0 where nothing answers) and text of the response. from_head: ask from the connected cluster's head."""
    if not from_head:
        return _response(url)
    found: tuple[int, str] = ray.get(ray.remote(_response).options(**ON_HEAD).remote(url))
    return found


def _response(url: str) -> tuple[int, str]:
    if url.startswith("/"):
        return 0, "Ray Serve runs without an HTTP proxy"

    # The certificate is for the cluster's public name, and these status requests carry no secret.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    try:
        with opener.open(url, timeout=5) as response:
            return int(response.status), response.read().decode(errors="replace")
    except urllib.error.HTTPError as error:
        return error.code, error.read(300).decode(errors="replace")
    except OSError as error:
        return 0, str(error)


def _why_failed(application: dict[str, Any]) -> str:
    """The message for a deployment that Serve has given up, with the exceptions of its models."""
    broken = {
        name.partition("@")[0]: _reason(_COLORS.sub("", d["message"]))
        for name, d in application["deployments"].items()
        if d["status"] in ("DEPLOY_FAILED", "UNHEALTHY") and d["message"]
    }
    reasons = [error if error.startswith(f"{name} ") else f"{name}: {error}" for name, error in broken.items()]
    return "the service could not be deployed:\n" + ("\n".join(reasons) or _last_lines(application["message"]))


def _reason(message: str) -> str:
    """The exception in a deployment's message; one of ours with all its lines."""
    exception = exception_in(message)
    if not exception.startswith("coe.errors."):
        return exception
    return message[message.rindex(exception) :].partition(": ")[2].strip()


def _last_lines(message: str, lines: int = 12) -> str:
    """The end of a message, which has the cause, without terminal colours."""
    return "\n".join(_COLORS.sub("", message).strip().splitlines()[-lines:])


def json_object(body: str) -> dict[str, Any]:
    """Return the JSON object in a response, or an empty one for anything else."""
    try:
        value = json.loads(body)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}
