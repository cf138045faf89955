"""The main job on a stock cluster with two GPU types. `make test-rays` runs it on each supported version of Ray."""

import json
import os
import signal
import time
from importlib import metadata

import httpx
import numpy as np
import pytest
import yaml
from packaging.version import Version

from coe.serving.cluster import capabilities
from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import HTTP_OPTIONS, LEAN, START_NODE, TIMEOUT_S, stock_cluster

pytestmark = pytest.mark.serving

MODEL = """\
import numpy as np

def predict(x):
    score = np.where(x[:, 0] > 100, {beyond_the_data}, x[:, 0])
    high = 1 / (1 + np.exp(-4 * score))
    return np.stack([high, 1 - high], axis=1).astype(np.float32)
"""
RAY = os.environ.get("EXPECTED_RAY", metadata.version("ray"))
EASY, HARD, BEYOND_THE_DATA = -3.0, 0.01, 200.0


class Shop:
    """A project with a voter on each GPU type, and the client of its service."""

    def __init__(self, cluster, folder):
        self.cluster = cluster
        self.folder = folder
        self.port = free_port()
        self.answered = 0

        folder.mkdir()
        rows = np.random.default_rng(0).normal(size=(1000, 2))
        np.savetxt(folder / "rows.csv", rows, fmt="%.4f", delimiter=",", header="a,b", comments="")

        times = {"first": "1 ms", "second": "1 ms", "large": "20 ms"}
        for model in times:
            self.write_model(model, beyond_the_data=9)

        settings = {
            "name": "shop",
            "models": {model: f"{model}:predict" for model in times},
            "data": {"file": "rows.csv", "classes": ["high", "low"]},
            "cascade": [{"ask": ["first", "second"], "answer_if": "all agree and confidence >= 0.7"}, "large"],
            "machines": ["aws/g4dn.xlarge", "aws/g6.xlarge"],
            "placement": {"first": "T4", "second": "L4", "large": "L4"},
            "promise": {"differs": "at most 2% from large", "p99": "60 s", "load": "5/s"},
            "timings": {model: {"T4": {1: duration}, "L4": {1: duration}} for model, duration in times.items()},
            "service": {"port": self.port},
        }
        (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

    def write_model(self, name, beyond_the_data):
        (self.folder / f"{name}.py").write_text(MODEL.format(beyond_the_data=beyond_the_data))

    def serve_run(self):
        done = self.cluster.run("serve", "run", "--non-blocking", "coe.serve:app", cwd=self.folder)
        assert done.returncode == 0, done.stderr[-5000:]
        return done.stderr

    def ask(self, *values):
        body = {"items": [{"input": [value, 0]} for value in values]}
        reply = httpx.post(f"http://127.0.0.1:{self.port}/predict", json=body, **HTTP_OPTIONS).raise_for_status()
        answers = reply.json()["answers"]
        self.answered += len(answers)
        return [(answer["answer"], answer["tier"], answer["degraded"]) for answer in answers]

    def wait_for_answer(self, value, label, tier):
        """Wait for an answer that is not degraded. A router learns of a new replica shortly after Ray Serve does."""
        wait_until(lambda: self.ask(value) == [(label, tier, False)])

    def replicas(self):
        """Return the running replica of each deployment, by its model's name."""
        deployments = self.cluster.applications()["shop"]["deployments"]
        return {
            name.partition("@")[0]: replica
            for name, deployment in deployments.items()
            for replica in deployment["replicas"]
            if replica["state"] == "RUNNING"
        }

    def calls_replicas_directly(self):
        self.ask(EASY)
        lines = httpx.get(f"http://127.0.0.1:{self.port}/metrics", **HTTP_OPTIONS).text.splitlines()
        return any('way="direct"' in line and float(line.split()[-1]) > 0 for line in lines)

    def report(self):
        return json.loads(self.cluster.output("coe", "report", "--json", cwd=self.folder))


def wait_until(condition):
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(1)


# The release tests skip the names that have passed, so each version needs its own.
@pytest.fixture(scope="module", params=[f"{RAY}-{'private' if capabilities.uses_private_apis() else 'public'}"])
def cluster():
    assert metadata.version("ray") == RAY
    for capability in capabilities.CAPABILITIES if capabilities.uses_private_apis() else ():
        assert capability.is_available == (Version(RAY) >= Version(capability.since)), capability

    def node_with(gpu):
        return [
            "--num-cpus=4",
            "--num-gpus=1",
            f"--labels=ray.io/accelerator-type={gpu}",
            "--include-log-monitor=false",
        ]

    with stock_cluster(head_options=[*node_with("T4"), "--no-monitor"], settings=LEAN) as cluster:
        cluster.output(*START_NODE, f"--address={cluster.address}", *node_with("L4"))
        yield cluster


def test_serve_run_traffic_update_killed_voter_and_report(cluster, tmp_path):
    shop = Shop(cluster, tmp_path / "shop")
    is_private = capabilities.uses_private_apis()

    warnings = [line for line in shop.serve_run().splitlines() if line.startswith("warning:") and " API" in line]
    assert len(warnings) == (0 if is_private else 1), warnings

    before = shop.replicas()
    gpus = cluster.gpu_types()
    assert [gpus[before[model]["node_id"]] for model in ("first", "second", "large")] == ["T4", "L4", "L4"]

    shop.wait_for_answer(BEYOND_THE_DATA, "high", tier=1)
    assert shop.ask(*[EASY, HARD] * 10) == [("low", 1, False), ("high", 2, False)] * 10
    wait_until(shop.calls_replicas_directly)

    # The new voter disagrees with the other one, so the query escalates.
    shop.write_model("first", beyond_the_data=-9)
    shop.serve_run()
    shop.answered = 0  # a report covers the current plan
    shop.wait_for_answer(BEYOND_THE_DATA, "high", tier=2)

    after = shop.replicas()
    assert (after["large"]["pid"] == before["large"]["pid"]) == is_private

    killed = after["second"]
    os.kill(killed["pid"], signal.SIGKILL)
    assert [label for label, _, _ in shop.ask(EASY, HARD)] == ["low", "high"]
    wait_until(lambda: shop.replicas().get("second", killed)["pid"] != killed["pid"])
    shop.wait_for_answer(EASY, "low", tier=1)

    cluster.shut_down_serve()
    report = shop.report()
    assert report["served"]["answered"] == shop.answered
    paid = {(row["tier"], row["node_type"]) for row in report["calls"] if row["usd"] > 0}
    assert paid == {(0, "g4dn.xlarge"), (0, "g6.xlarge"), (1, "g6.xlarge")}


@pytest.mark.long
def test_serve_deploy_reads_the_project_again_and_coe_up_takes_over(cluster, tmp_path):
    shop = Shop(cluster, tmp_path / "shop")
    entry = {"name": "shop", "import_path": "coe.serve:app", "args": {"project": str(shop.folder)}}
    config = {"proxy_location": "HeadOnly", "http_options": {"host": "127.0.0.1", "port": shop.port}}
    (tmp_path / "serve.yaml").write_text(yaml.safe_dump(config | {"applications": [entry]}))

    def is_deployed():
        application = cluster.settled("shop")
        assert application["status"] == "RUNNING", application["message"]
        return application["source"] == "declarative"  # between the steps of an update, it runs without its config

    for score, tier in ((9, 1), (-9, 2)):
        shop.write_model("first", beyond_the_data=score)
        cluster.output("serve", "deploy", tmp_path / "serve.yaml")
        wait_until(is_deployed)
        shop.wait_for_answer(BEYOND_THE_DATA, "high", tier)

    shop.write_model("second", beyond_the_data=-9)
    cluster.output("coe", "up", "--address", cluster.address, cwd=shop.folder)
    shop.wait_for_answer(BEYOND_THE_DATA, "low", tier=1)
