"""A lost node and a slow model on Ray's real autoscaler: the answers, the alerts, and their advice.

Run with `-s` to see the outcomes and the alerts.
"""

import json
import os
import signal
import time
from collections import Counter
from contextlib import contextmanager, suppress

import httpx
import psutil
import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.serving.cluster.local_cluster import free_port
from tests.serving.autoscaler_case import PROJECT, SCALING, Client, wait_for, write_project
from tests.support.autoscaling_cluster import autoscaling_cluster
from tests.support.stock_cluster import HTTP_OPTIONS

pytestmark = [pytest.mark.serving, pytest.mark.long]

RATE_PER_S = 6
SLO_S = 10

SLOW_MODEL = """
import os, time
import models

def large(rows):
    while os.path.exists({loading_flag!r}):
        time.sleep(0.1)
    time.sleep(0.5 if os.path.exists({slow_flag!r}) else 0)
    return models.large(rows)
"""


class TimedClient(Client):
    """Counts the outcomes of easy and hard queries separately, and marks late ones."""

    def _send(self, number):
        start_s = time.monotonic()
        outcome = super()._send(number).partition(":")[0]
        is_late = outcome == "right" and time.monotonic() - start_s > SLO_S
        return "hard" if number % 2 else "easy", "late" if is_late else outcome


class Service:
    """A project whose large model has one replica, and can be slowed down or kept from starting."""

    def __init__(self, folder):
        self.folder = folder
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.slow_flag = folder / "is-slow"
        self.loading_flag = folder / "is-loading"

        write_project(folder, self.port)
        source = SLOW_MODEL.format(slow_flag=str(self.slow_flag), loading_flag=str(self.loading_flag))
        (folder / "slowed.py").write_text(source)

    def write_files(self, max_replicas):
        """Write the project and its cluster files, and return the head and the worker groups."""
        scaling = SCALING | {"max_replicas": {"large": max_replicas}, "peak_window_s": 600}
        changes = {
            "models": PROJECT["models"] | {"large": "slowed:large"},
            "promise": PROJECT["promise"] | {"p99": f"{SLO_S} s", "load": f"{RATE_PER_S}/s"},
            "service": {"port": self.port, "degraded": "reject", "scaling": scaling},
        }
        (self.folder / "coe.yaml").write_text(yaml.safe_dump(PROJECT | changes))
        write_cluster_files(coe.open(self.folder), self.folder / "cluster")

        launcher = yaml.safe_load((self.folder / "cluster/aws.yaml").read_text())
        groups = launcher["available_node_types"]
        return groups.pop(launcher["head_node_type"]), groups

    def get(self, path):
        return httpx.get(self.url + path, **HTTP_OPTIONS).raise_for_status()

    def alert(self, kind):
        return " ".join(alert["text"] for alert in self.get("/live.json").json()["alerts"] if alert["kind"] == kind)

    @contextmanager
    def traffic(self, title):
        """Send the planned load. The yielded counter has the outcomes afterwards."""
        outcomes = Counter()
        client = TimedClient(self.url)
        client.rate_per_s = RATE_PER_S
        try:
            yield outcomes
        finally:
            outcomes.update(client.stop())
            print(title, dict(outcomes), *self.get("/live.json").json()["alarms"], sep="\n  ")


def set_node_limits(cluster, limits):
    """Change the file that the autoscaler rereads, as `ray up --no-restart` does."""
    path = cluster.folder / "cluster.json"
    config = json.loads(path.read_text())
    for name, limit in limits.items():
        config["available_node_types"][name]["max_workers"] = limit
    config["max_workers"] = sum(limits.values())

    path.with_suffix(".new").write_text(json.dumps(config))
    path.with_suffix(".new").replace(path)


def kill(node):
    for process in [psutil.Process(node.pid), *psutil.Process(node.pid).children(recursive=True)]:
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def deployed(tmp_path_factory):
    service = Service(tmp_path_factory.mktemp("overload"))
    head, groups = service.write_files(max_replicas=1)
    with autoscaling_cluster(groups, head=head, idle_s=600) as cluster:
        cluster.output("coe", "up", cwd=service.folder)
        yield service, cluster


def test_the_loss_of_the_only_large_node_rejects_only_hard_queries(deployed):
    service, cluster = deployed

    with service.traffic("lost node") as outcomes:
        time.sleep(3)
        kill(*cluster.workers())
        service.loading_flag.touch()  # A quick replacement would answer the queries that wait for it.

        # `get` raises unless the service stays ready.
        wait_for(lambda: service.get("/readyz").json()["missing"], cluster, "the loss")
        wait_for(lambda: service.alert("failed_queries"), cluster, "the rejections")
        service.loading_flag.unlink()
        wait_for(lambda: not service.get("/readyz").json()["missing"], cluster, "the new replica")

    assert outcomes.keys() - {("hard", "late")} == {("easy", "right"), ("hard", "right"), ("hard", "HTTP 503")}
    assert "fix the model" not in service.alert("failed_queries")
    assert 'coe_alerts{kind="failed_queries"' in service.get("/metrics").text


def test_a_slow_model_spares_easy_queries_and_the_advice_ends_the_overload(deployed):
    service, cluster = deployed

    with service.traffic("slow model") as outcomes:
        service.slow_flag.touch()
        slowed_s = time.monotonic()
        wait_for(lambda: "ray up --no-restart" in service.alert("ceiling"), cluster, "the ceiling's alert")
        print(f"noticed after {time.monotonic() - slowed_s:.0f} s")
        wait_for(lambda: "large on g6.xlarge takes" in service.alert("failed_queries"), cluster, "the cause")

    assert outcomes.keys() - {("hard", "late")} == {("easy", "right"), ("hard", "right"), ("hard", "HTTP 503")}

    # Deploying alone adds no node, and the next alert says why.
    _, groups = service.write_files(max_replicas=2)
    cluster.output("coe", "up", cwd=service.folder)
    with service.traffic("following the advice"):
        wait_for(lambda: "ray up --no-restart" in service.alert("pending_replicas"), cluster, "the node group's alert")
        set_node_limits(cluster, {name: group["max_workers"] for name, group in groups.items()})
        wait_for(lambda: service.get("/live.json").json()["startups"], cluster, "the new node")

    def answers_everything():
        with service.traffic("two replicas") as recent:
            time.sleep(3 * SLO_S)
        return recent.keys() == {("easy", "right"), ("hard", "right")}

    wait_for(answers_everything, cluster, "the recovery")
    print(service.get("/live.json").json()["startups"], cluster.lifetimes())
    assert len(cluster.workers()) == 2
