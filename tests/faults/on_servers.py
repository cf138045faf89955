"""Inject faults into self-hosted LLM servers under steady load, and check the bill for that time.

The server runs as both tiers of a route, with two replicas each, on two Ray nodes of this machine; a third node is
spare. The client is OpenAI's, without retries. Half of the requests go to the expensive tier alone, and half of all
requests are streamed.

`LLM_SERVER` must hold the command of a small server, such as
`llama-server -m smollm2.gguf --threads 1 --port {port}`.
"""

from __future__ import annotations

import itertools
import os
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest
from openai import OpenAI

import coe
from coe.cost import machines
from coe.deploy.server_status import ServerWatch
from coe.errors import Unavailable
from coe.gateway.project import bills as gateway_bills
from coe.gateway.project.bench import made_up
from coe.gateway.project.deployment import HEAD_HERE
from coe.io.storage import files
from coe.members.servers.status import ServerStatus
from coe.serving.cluster import local_cluster, service
from coe.serving.cluster.connection import connected
from coe.types import Fleet, FleetNode

pytestmark = pytest.mark.serving

MACHINE, NAME = "aws/c7i.xlarge", "failures"
PATIENCE_S, AFTER_S = 600.0, 5.0
MAX_PER_S = 2.0
MAX_UNBILLED_S = 30.0
"""The most by which the bill may differ from the clock: a gateway starts and ends some seconds apart from its servers."""


@dataclass
class Phase:
    """The requests that ended after one event, and before the next."""

    name: str
    may_cut: bool = False
    latencies_s: list[float] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    cut: int = 0
    cheap: int = 0


class Trial:
    """The project on its cluster, and its client."""

    def __init__(self, folder: Path, cluster: local_cluster.ClusterState, command: str) -> None:
        self.folder, self.cluster, self.command, self.port = folder, cluster, command, local_cluster.free_port()
        self.client = OpenAI(base_url=f"http://127.0.0.1:{self.port}/v1", api_key="none", max_retries=0)
        self.phases = [Phase("until the route is certified")]
        self.watch = ServerWatch(NAME)

    def deploy(self, revision: int, more: str = "") -> None:
        """`coe up` with this revision of the large model. more: arguments for it."""
        small = {"serve": self.command, "gpus": 0, "replicas": 2, "parameters": "135M", "machines": MACHINE}
        large = small | {"serve": f"REVISION={revision} {self.command} {more}", "cpus": 3}
        content = {
            "name": NAME,
            "models": {"small": small, "large": large},
            "machines": [MACHINE],
            "routes": {"chat": {"ask": ["small"], "else": "large", "worse": "at most 30%", "answers": "number"}},
            "service": {"port": self.port},
        }
        files.write_text(self.folder / "coe.yaml", files.to_yaml(content))
        coe.open(self.folder).up(address=self.cluster.address)

    def deploy_broken(self) -> None:
        """Deploy a command that ends at once."""
        try:
            self.deploy(9, "--port=none")
        except Unavailable as error:
            print(error)
        else:
            raise AssertionError("a server that does not start was deployed")

    def ready(self) -> list[ServerStatus]:
        """The servers that answer."""
        return [status for status in self.watch.statuses() if status.state == "ready"]

    def server(self, model: str) -> psutil.Process:
        """One of a model's servers."""
        return psutil.Process(next(status.pid for status in self.ready() if status.model == model))

    def take_machine(self) -> None:
        """Kill all that runs on the node of a large server."""
        session = os.getsid(self.server("large").pid)
        for pid in local_cluster.processes(self.cluster):
            with suppress(ProcessLookupError):
                if os.getsid(pid) == session:
                    os.kill(pid, 9)

    def is_whole(self) -> bool:
        """True where all four servers run."""
        with suppress(psutil.Error):
            states = [psutil.Process(status.pid).status() for status in self.ready()]
            return len(states) == 4 and not {"zombie", "stopped"} & {*states} and service.rollout(NAME).is_complete
        return False

    def ask(self, number: int) -> None:
        """Send a request, and count it."""
        began_s, has_begun, is_stream = time.monotonic(), False, number % 4 < 2
        only = {"x-coe-only": "expensive"} if number % 2 else {}
        try:
            create = self.client.chat.completions.with_raw_response.create
            reply = create(model="chat", stream=is_stream, extra_headers=only, **made_up(number))
            has_begun = is_stream
            parts = list(reply.parse()) if is_stream else [reply.parse()]
            assert any(choice.finish_reason for part in parts for choice in part.choices), "no whole reply"
        except Exception as error:
            if has_begun and self.phases[-1].may_cut:
                self.phases[-1].cut += 1
            else:
                self.phases[-1].failed.append(repr(error))
        else:
            self.phases[-1].cheap += reply.headers["x-coe-tier"] == "1"
            self.phases[-1].latencies_s.append(time.monotonic() - began_s)

    def sustainable_per_s(self) -> float:
        """Return a load that this machine carries. Overloaded servers save nothing, so no route would be certified."""
        for number in range(8):
            self.ask(number)
        return min(MAX_PER_S, 0.5 / statistics.median(self.phases[0].latencies_s))

    @contextmanager
    def load(self, per_s: float) -> Iterator[None]:
        """A block in which requests leave at a steady rate."""
        done = threading.Event()

        def send() -> None:
            for number in itertools.count():
                if done.wait(1 / per_s):
                    return
                threads.submit(self.ask, number)

        with ThreadPoolExecutor(500) as threads:
            threads.submit(send)
            try:
                yield
            finally:
                done.set()

    def report_when(self, is_over: Callable[[], object], began_s: float) -> None:
        """Wait for the end of the latest phase, and print its line."""
        while not is_over():
            assert time.monotonic() - began_s < PATIENCE_S, f"no end: {self.phases[-1].name}"
            time.sleep(0.2)
        took_s, p = time.monotonic() - began_s, self.phases[-1]
        time.sleep(AFTER_S)
        counts = f"{len(p.latencies_s)} | {p.cheap} | {len(p.failed)} | {p.cut}"
        print(f"| {p.name} | {counts} | {max(p.latencies_s, default=0):.1f} s | {took_s:.0f} s |", flush=True)


def run(trial: Trial, usd_per_hour: float) -> None:
    """Inject all faults, and check the requests and the bill. `usd_per_hour` is the price of the two nodes."""
    events: list[tuple[Phase, Callable[[], None]]] = [
        (Phase("cheap server, kill -9", True), lambda: trial.server("small").kill()),
        (Phase("expensive server, kill -9", True), lambda: trial.server("large").kill()),
        (Phase("expensive server frozen", True), lambda: trial.server("large").suspend()),
        (Phase("a node removed", True), trial.take_machine),
        (Phase("a broken command deployed"), trial.deploy_broken),
        (Phase("a changed model deployed, without a spare node"), lambda: trial.deploy(2)),
    ]
    trial.deploy(1)
    since_s = min(status.since_s for status in trial.ready())
    print(
        "| | answered | by the cheap tier | failed | streams cut | slowest | recovered after |\n|---|--:|--:|--:|--:|--:|--:|"
    )
    with trial.load(trial.sustainable_per_s()):
        trial.report_when(lambda: trial.phases[0].cheap, time.monotonic())
        for phase, cause in events:
            trial.phases.append(phase)
            began_s = time.monotonic()
            cause()
            trial.report_when(trial.is_whole, began_s)
    project, clock_s = coe.open(trial.folder), time.time() - since_s
    project.down()
    report = gateway_bills.report(project)
    billed_s = 3600 * sum(server.usd for server in report.servers) / usd_per_hour
    failed = [error for phase in trial.phases for error in phase.failed]
    print(f"\nBilled: {billed_s:.0f} s of two nodes; elapsed: {clock_s:.0f} s.", *failed, sep="\n")
    print(gateway_bills.in_words(report))
    assert failed == []
    assert billed_s == pytest.approx(clock_s, abs=MAX_UNBILLED_S)


@pytest.mark.skipif("LLM_SERVER" not in os.environ, reason="needs the command of an LLM server in LLM_SERVER")
def test_only_streams_on_a_lost_server_fail_and_all_node_time_is_billed(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    offer = machines.offers([MACHINE]).offers[0]
    nodes = (FleetNode(offer=HEAD_HERE, count=1, cpu_share=1), FleetNode(offer=offer, count=3, cpu_share=1))
    state = tmp_path_factory.mktemp("state")
    try:
        cluster = local_cluster.up(Fleet(name=NAME, nodes=nodes), state)
        with connected(cluster.address):
            trial = Trial(tmp_path, cluster, os.environ["LLM_SERVER"])
            run(trial, usd_per_hour=2 * offer.usd_per_hour)
    finally:
        local_cluster.down(state)
