"""Serves an ensemble on Ray at its planned load, and kills each voter and then a voter's node."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from typing import Any, NamedTuple

import httpx
import numpy as np
import psutil
import yaml

import coe
from coe.serving.cluster.labels import ACCELERATOR_LABEL, NODE_TYPE_LABEL, SERVE_ENV
from coe.serving.cluster.local_cluster import free_port
from tests.support import factories
from tests.support.stock_cluster import HTTP_OPTIONS, START_NODE, StockCluster, stock_cluster

VOTERS = ("small", "middle", "other")
ROWS = 4000
LOAD_PER_S = 12
SLO_S = 2.0
LARGE_S = 0.3
LOAD_S = 12
NODE_OUTAGE_S = 30

MODELS = f"""
import os, pathlib, time
import numpy as np

PROBS = np.load(pathlib.Path(__file__).with_name("probs.npy"))
ON_GPU = bool(os.environ.get("CUDA_VISIBLE_DEVICES"))
time.sleep({LOAD_S} * ON_GPU)

def small(rows): return PROBS[rows[:, 0].astype(int), 0]
def middle(rows): return PROBS[rows[:, 0].astype(int), 1]
def other(rows): return PROBS[rows[:, 0].astype(int), 2]

def large(rows):
    time.sleep({LARGE_S} * len(rows) * ON_GPU)
    return PROBS[rows[:, 0].astype(int), 3]
"""


class Reply(NamedTuple):
    """One query as the client saw it. `body` is the item's part of the response, or empty if there was none."""

    row: int
    sent_s: float
    latency_s: float
    body: dict[str, Any]

    @property
    def is_good(self) -> bool:
        """Whether it has a certified answer within the SLO."""
        return bool(self.body) and not self.body["degraded"] and self.latency_s <= SLO_S


def write_project(folder: Path, port: int) -> None:
    """Write the models, their rows and `coe.yaml`."""
    table = factories.table(n=ROWS, seed=21)
    np.save(folder / "probs.npy", table.probs)
    (folder / "models.py").write_text(MODELS)
    (folder / "rows.csv").write_text("row,label\n" + "".join(f"{n},{y}\n" for n, y in enumerate(table.labels)))

    timings = {name: {"core": {1: "60 s"}, "T4": {1: "5 ms"}} for name in VOTERS}
    gpu_node = {"vcpus": 4, "memory_gib": 64, "accelerator": "T4", "accelerators_per_node": 1, "usd_per_hour": 0.5}
    settings = {
        "name": "voters",
        "models": {name: f"models:{name}" for name in table.members},
        "data": "rows.csv",
        "machines": [{"t4box": gpu_node}],
        "timings": timings | {"large": {"core": {1: "60 s"}, "T4": {1: f"{LARGE_S} s"}}},
        "memory_gib": dict.fromkeys(table.members, 10),
        "cascade": [{"ask": list(VOTERS), "answer_if": "all agree"}, "large"],
        "promise": {"accuracy": "within 3% of large", "p99": f"{SLO_S} s", "load": f"{LOAD_PER_S}/s"}
        | {"survive_node_loss": True},
        "service": {"port": port, "access": {"anyone": True}},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


class Service:
    """The running project, with a client and the faults."""

    def __init__(self, cluster: StockCluster, folder: Path, port: int) -> None:
        self._cluster = cluster
        self._folder = folder
        self._url = f"http://127.0.0.1:{port}"
        self._replies: list[Reply] = []

        project = coe.open(folder)
        self.plan = project.plan()
        table = project.predictions()
        by_row = np.argsort(project.stages.students.data.x[:, 0])
        cascades = {"": self.plan.cascade} | {outage.label: outage.cascade for outage in self.plan.outages}
        self._offline = {label: coe.route(cascade, table).answer[by_row] for label, cascade in cascades.items()}

    def report(self) -> dict[str, Any]:
        """Return the JSON of `coe report`."""
        return json.loads(self._cluster.output("coe", "report", "--json", cwd=self._folder))

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Send Poisson arrivals at the planned load during the block."""
        is_over = Event()
        rng = np.random.default_rng(0)

        with httpx.Client(**HTTP_OPTIONS | {"timeout": 30}) as client, ThreadPoolExecutor(200) as threads:

            def send(row: int) -> None:
                sent_s = time.monotonic()
                body = {}
                with suppress(httpx.HTTPError):
                    response = client.post(f"{self._url}/predict", json={"items": [{"input": [row]}]})
                    (body,) = response.raise_for_status().json()["answers"]
                self._replies.append(Reply(row, sent_s, time.monotonic() - sent_s, body))

            def send_all() -> None:
                due_s = time.monotonic()
                while not is_over.wait(due_s - time.monotonic()):
                    threads.submit(send, int(rng.integers(ROWS)))
                    due_s += rng.exponential(1 / LOAD_PER_S)

            sender = threads.submit(send_all)
            try:
                yield
            finally:
                is_over.set()
                sender.result()

    def kill_voter(self, voter: str) -> dict[str, object]:
        """Kill a voter's replica, and wait until the whole cascade answers again."""
        start_s = time.monotonic()
        psutil.Process(self._replicas(voter)[0]["pid"]).kill()

        _wait_for(lambda: self._latest_names(voter))
        _wait_for(lambda: self._replicas(voter) and not self._latest_names(voter))
        return self._outcome(f"{voter} is killed", voter, start_s)

    def kill_node(self) -> tuple[str, dict[str, object]]:
        """Kill the node of a voter that has neither the head nor a router. Return the voter and the outcome."""
        kept = {replica["node_id"] for replica in self._replicas("router")}
        voter = next(name for name in VOTERS if self._raylet(name) and self._replicas(name)[0]["node_id"] not in kept)
        raylet = self._raylet(voter)
        assert raylet is not None

        start_s = time.monotonic()
        for process in (raylet, *raylet.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                process.kill()

        time.sleep(NODE_OUTAGE_S)
        return voter, self._outcome(f"the node of {voter} is lost", voter, start_s)

    def restart_routers(self, voter: str) -> dict[str, object]:
        """Kill all routers while a voter is away, and measure from the moment at which a new one is ready."""
        old = {replica["pid"] for replica in self._replicas("router")}
        for pid in old:
            psutil.Process(pid).kill()

        _wait_for(lambda: len({replica["pid"] for replica in self._replicas("router")} - old) == len(old))
        _wait_for(self._is_ready)
        start_s = time.monotonic()
        time.sleep(LOAD_S)
        return self._outcome("then new routers start", voter, start_s)

    def _is_ready(self) -> bool:
        with suppress(httpx.HTTPError):
            return httpx.get(f"{self._url}/readyz", **HTTP_OPTIONS).is_success
        return False

    def _replicas(self, name: str) -> list[dict[str, Any]]:
        deployments = self._cluster.applications()[self.plan.name]["deployments"]
        own = (deployment for key, deployment in deployments.items() if key.partition("@")[0] == name)
        return [replica for deployment in own for replica in deployment["replicas"] if replica["state"] == "RUNNING"]

    def _raylet(self, voter: str) -> psutil.Process | None:
        """Return the raylet of a voter's node, or None if that is the head."""
        raylet = next(p for p in psutil.Process(self._replicas(voter)[0]["pid"]).parents() if p.name() == "raylet")
        return None if "--head" in raylet.cmdline() else raylet

    def _latest_names(self, voter: str) -> bool:
        return any(reply.body.get("without") == [voter] for reply in self._replies[-LOAD_PER_S:])

    def _outcome(self, fault: str, voter: str, start_s: float) -> dict[str, object]:
        end_s = time.monotonic()
        time.sleep(2 * SLO_S)

        replies = [reply for reply in self._replies if start_s <= reply.sent_s < end_s]
        reduced = [reply for reply in replies if reply.body.get("without") == [voter]]
        noticed_s = min((reply.sent_s + reply.latency_s for reply in reduced), default=end_s)
        after = [reply for reply in replies if reply.sent_s >= noticed_s]
        return {
            "fault": fault,
            "noticed after s": round(noticed_s - start_s, 1),
            "lost or late before": sum(not reply.is_good for reply in replies if reply.sent_s < noticed_s),
            "queries after": len(after),
            "certified in time": sum(reply.is_good for reply in after) / max(1, len(after)),
            "by the reduced cascade": len(reduced),
            "differ from offline": sum(reply.body["class"] != self._offline[voter][reply.row] for reply in reduced),
        }


def _wait_for(condition: Callable[[], object], timeout_s: float = 240) -> None:
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"not within {timeout_s} s")
        time.sleep(1)


def measure() -> tuple[list[dict[str, object]], dict[str, Any]]:
    """Deploy the project and inject the faults. Return their outcomes, and the report before the node is lost."""
    node = ["--num-cpus=4", "--num-gpus=1", f"--labels={NODE_TYPE_LABEL}=t4box,{ACCELERATOR_LABEL}=T4"]
    settings = {name: value for name, value in SERVE_ENV.items() if "PACK" in name}
    port = free_port()

    with tempfile.TemporaryDirectory() as temporary, stock_cluster(head_options=node, settings=settings) as cluster:
        folder = Path(temporary)
        write_project(folder, port)
        print(cluster.output("coe", "check", cwd=folder), flush=True)

        service = Service(cluster, folder, port)
        for _ in range(service.plan.nodes[0].count - 1):
            cluster.output(*START_NODE, f"--address={cluster.address}", *node)
        cluster.output("serve", "run", "--non-blocking", "--name=voters", "coe.serve:app", "project=.", cwd=folder)

        with service.traffic():
            time.sleep(2 * SLO_S)
            rows = [service.kill_voter(voter) for voter in VOTERS]
        report = service.report()

        with service.traffic():
            voter, node_loss = service.kill_node()
            rows += [node_loss, service.restart_routers(voter)]
    return rows, report
