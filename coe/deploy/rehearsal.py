"""Rehearses a plan on this machine, to check that every replica finds its node.

Everything is real except the models: Ray nodes with the labels and devices of the plan's instance types, Ray Serve's
scheduling, the router and HTTP. The cluster has a temporary state folder, so a running local cluster is not affected.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import ray

from coe.cluster.labels import SERVE_ENV
from coe.cluster.nodes import living
from coe.deploy import local_cluster
from coe.deploy.applications import serve_details
from coe.deploy.build import APPLICATION, gate_paths, serve_config
from coe.deploy.connection import connected, token_settings
from coe.deploy.proxy_files import proxy_fallback
from coe.deploy.service import wait_until_running
from coe.errors import InvalidInput, Problem, Unavailable
from coe.members.runners.stand_in_runner import stand_in_input, with_stand_ins
from coe.report.formatting import align_columns
from coe.serving.scaling_policy import ROUTER
from coe.storage.files import to_yaml, write_text
from coe.types import Fleet, FleetNode, Offer, Plan
from coe.web.request_context import TEST_HEADER

NUM_QUERIES = 8

_ANSWER_TIMEOUT_S = 20.0
"""The proxy starts to route a moment after Ray Serve reports that the application is running."""
_CPU_SHARE = 0.5
"""Any share below 1 makes a node simulate its GPUs; with 1, replicas would require real ones."""
_RETRY_S = 0.5
_SHARE_TOLERANCE = 1e-6


@dataclass(frozen=True)
class Check:
    """A comparison of the running service with the plan. `reason` is the error behind a failure, if there is one."""

    subject: str
    planned: str
    actual: str
    passed: bool
    reason: str = ""

    def __str__(self) -> str:
        return f"{self.subject}: planned {self.planned}, found {self.actual}"


class _Deployment(NamedTuple):
    """A planned deployment. `share` is the fraction of a device that each replica takes."""

    name: str
    node_type: str
    replicas: int
    share: float


def rehearse_plan(plan: Plan, *, max_processes: int, time_limit_s: float, notify: Callable[[str], None]) -> list[Check]:
    """Start the plan's nodes, deploy it with stand-in models, inspect and query it, and stop the nodes.

    Args:
        plan: The plan to rehearse.
        max_processes: The maximum number of nodes and replicas together.
        time_limit_s: The time to wait for the replicas. Those that are not running by then fail their check.
        notify: Receives a line for each step.

    Raises:
        InvalidInput: If the plan needs more processes, or cannot be deployed.
        Unavailable: If the cluster or Ray Serve does not start.
    """
    fleet = _local_fleet(plan)
    _check_size(plan, fleet, max_processes)

    port = local_cluster.free_port()
    stand_in_pool = with_stand_ins(plan.pool).model_copy(update={"token_limits": ()})  # no project file is deployed
    stand_in_plan = plan.model_copy(update={"pool": stand_in_pool, "python_path": ""})
    config = serve_config(stand_in_plan, ledger_dir=None, port=port)

    with tempfile.TemporaryDirectory(prefix="coe-rehearsal-") as name, _interrupt_on_sigterm():
        folder = Path(name)
        write_text(folder / "serve.yaml", to_yaml(config))
        gate_paths(plan)  # rejects missing or changed gate files before any node starts

        notify(f"starting the nodes; if this process is killed, run: coe cluster down --state {folder}")
        try:
            address = local_cluster.up(fleet, folder).address

            notify("deploying the plan with stand-in models")
            _run_serve(folder / "serve.yaml", address, time_limit_s)
            return _inspect(plan, address, port, time_limit_s)
        finally:
            local_cluster.down(folder)


def format_checks(checks: Sequence[Check]) -> str:
    """Return a table of the checks, followed by the reasons for failures."""
    rows = [("", "planned", "found", "")]
    rows += [(check.subject, check.planned, check.actual, "ok" if check.passed else "MISSING") for check in checks]

    lines = align_columns(rows, "llll", indent="")
    lines += [check.reason for check in checks if check.reason]
    return "\n".join(lines) + "\n"


# --- Starting ---


def _local_fleet(plan: Plan) -> Fleet:
    """Return the plan's nodes. The router's node is the head if it is a single CPU node; otherwise a head is added."""
    nodes = [FleetNode(offer=plan.offer(node.node_type), count=node.count, cpu_share=_CPU_SHARE) for node in plan.nodes]
    nodes.sort(key=lambda node: node.offer.node_type != plan.router.node_type)

    if nodes[0].count > 1 or nodes[0].offer.accelerators_per_node:
        head = Offer(
            node_type="local-head",
            accelerator="CPU-local",
            accelerators_per_node=0,
            vcpus=1.0,
            memory_gib=1.0,
            usd_per_hour=0.0,
            source="the head of the local cluster, which is not part of the plan",
            date=nodes[0].offer.date,
        )
        nodes.insert(0, FleetNode(offer=head, count=1, cpu_share=1.0))
    return Fleet(name="rehearsal", nodes=tuple(nodes))


def _check_size(plan: Plan, fleet: Fleet, max_processes: int) -> None:
    nodes = sum(node.count for node in fleet.nodes)
    replicas = sum(deployment.replicas for deployment in _deployments(plan))
    if nodes + replicas > max_processes:
        rule = f"allows at most {max_processes} nodes and replicas together"
        remedy = f"pass --max-processes {nodes + replicas}, or rehearse a plan for a lower load"
        raise InvalidInput(Problem("rehearsal", rule, f"{nodes} nodes and {replicas} replicas", remedy))


def _run_serve(config_file: Path, address: str, time_limit_s: float) -> None:
    """Deploy a config file with `serve run`, as a user would."""
    command = [sys.executable, "-c", "from ray.serve.scripts import cli; cli()", "run", "--non-blocking"]
    environment = {**os.environ, **SERVE_ENV, **proxy_fallback(), **token_settings(address), "RAY_ADDRESS": address}
    try:
        result = subprocess.run(
            [*command, "--address", address, str(config_file)],
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=time_limit_s,
        )
    except subprocess.TimeoutExpired:
        raise Unavailable(f"serve run did not finish within {time_limit_s:g} s; raise --time-limit") from None

    if result.returncode:
        raise Unavailable("\n".join(["serve run failed:", *result.stdout.splitlines()[-12:]]))


@contextmanager
def _interrupt_on_sigterm() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that the nodes do not outlive this process."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)


# --- Checking ---


def _inspect(plan: Plan, address: str, port: int, time_limit_s: float) -> list[Check]:
    with connected(address):
        try:
            wait_until_running(address, time_limit_s)
        except Unavailable as error:
            queries = Check("queries", f"{NUM_QUERIES} answers", "none sent", passed=False, reason=str(error))
        else:
            queries = _check_queries(plan, f"http://127.0.0.1:{port}/predict")

        node_types = {node.id: node.node_type for node in living(ray.nodes())}
        return [*check_placement(plan, node_types, _replica_nodes()), queries]


def _replica_nodes() -> dict[str, list[str]]:
    """Return the node ID of every running replica, by deployment."""
    application = serve_details().get("applications", {}).get(APPLICATION, {})
    return {
        name: [replica["node_id"] for replica in deployment["replicas"] if replica["state"] == "RUNNING"]
        for name, deployment in application.get("deployments", {}).items()
    }


def check_placement(plan: Plan, node_types: dict[str, str], replica_nodes: dict[str, list[str]]) -> Iterator[Check]:
    """Compare a cluster with the plan: its nodes, where replicas run, and the devices that they take.

    Args:
        plan: The plan that was deployed.
        node_types: The instance type of every node, by node ID.
        replica_nodes: The node ID of every running replica, by deployment.
    """
    node_counts = Counter(node_types.values())
    for node in plan.nodes:
        count = node_counts[node.node_type]
        yield Check(f"nodes {node.node_type}", str(node.count), str(count), passed=count == node.count)

    devices_in_use = dict.fromkeys(node_types, 0.0)
    for name, node_type, replicas, share in _deployments(plan):
        node_ids = [node_id for node_id in replica_nodes.get(name, []) if node_id in node_types]
        for node_id in node_ids:
            devices_in_use[node_id] += share

        counts = Counter(node_types[node_id] for node_id in node_ids)
        actual = ", ".join(f"{count} on {location}" for location, count in sorted(counts.items())) or "0"
        is_as_planned = dict(counts) == {node_type: replicas}
        yield Check(f"replicas {name}", f"{replicas} on {node_type}", actual, passed=is_as_planned)

    for node in plan.nodes:
        devices = max(1, plan.offer(node.node_type).accelerators_per_node)
        usage = [used for node_id, used in devices_in_use.items() if node_types[node_id] == node.node_type]
        peak = max(usage, default=0.0)
        fits = peak <= devices + _SHARE_TOLERANCE
        yield Check(f"devices of one {node.node_type}", f"at most {devices}", f"{peak:g} in use", passed=fits)


def _deployments(plan: Plan) -> list[_Deployment]:
    models = [
        _Deployment(item.deployment, item.node_type, item.replicas, item.reserved_share) for item in plan.placements
    ]
    router_share = 0.0 if plan.router.shares_node else 1.0
    return [*models, _Deployment(ROUTER, plan.router.node_type, plan.router.replicas, router_share)]


def _check_queries(plan: Plan, url: str) -> Check:
    """Send easy and hard queries in turn, and count the answers by tier."""
    answers_by_tier: Counter[int] = Counter()
    reason = ""
    try:
        for number in range(NUM_QUERIES):
            answers_by_tier[_query_tier(url, stand_in_input(plan.pool, is_hard=number % 2 == 1))] += 1
    except OSError as error:
        reason = f"{url}: {error}"

    actual = ", ".join(f"{count} by tier {tier}" for tier, count in sorted(answers_by_tier.items())) or "0"
    return Check("queries", f"{NUM_QUERIES} answers", actual, passed=not reason, reason=reason)


def _query_tier(url: str, value: Any) -> int:
    """Send one query, retrying for a while, and return the tier that answered it."""
    body = json.dumps({"items": [{"input": value}]}).encode()
    request = urllib.request.Request(url, body, {"content-type": "application/json", TEST_HEADER: "1"})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    deadline_s = time.monotonic() + _ANSWER_TIMEOUT_S
    while True:
        try:
            with opener.open(request, timeout=_ANSWER_TIMEOUT_S) as response:
                return int(json.load(response)["answers"][0]["tier"])
        except OSError:
            if time.monotonic() > deadline_s:
                raise
        time.sleep(_RETRY_S)
