"""Real `serve` commands on a cluster whose Ray Serve another application has started."""

from __future__ import annotations

import json
import shlex
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import numpy as np
import pytest
import yaml

from coe.serving.cluster.local_cluster import free_port
from tests.project.gateway_case import GATEWAY
from tests.serving.service_case import edit, wait_until
from tests.support.stock_cluster import BIN, HTTP_OPTIONS, TIMEOUT_S, StockCluster, stock_cluster

pytestmark = pytest.mark.serving

PORT = free_port()
URL = f"http://127.0.0.1:{PORT}"

# The host is left unset, and the name and route are Ray's defaults.
HELLO = f"""
import ray
from ray import serve

@serve.deployment(ray_actor_options={{"num_cpus": 0}})
def hello(request):
    return "hello"

ray.init(address="auto")
serve.start(http_options={{"port": {PORT}, "root_path": "/behind-a-proxy"}})
serve.run(hello.bind())
"""
MODELS = """
import numpy as np

def probabilities(score):
    high = 1 / (1 + np.exp(-np.clip(8 * score, -30, 30)))
    return np.stack([high, 1 - high], axis=1).astype(np.float32)

def small(x):
    return probabilities(x[:, 0] + x[:, 1] + 0.8 * x[:, 2])

def large(x):
    return probabilities(x.sum(axis=1))
"""
SETTINGS = """
models: {small: "small:small", large: "large:large"}
data: rows.csv
machines: [aws/c7i.large]
cascade: [{ask: [small], answer_if: confidence >= 0.95}, large]
promise: {accuracy: within 2% of large, p99: 20 s, load: 10/s}
timings:
  small: {core: {1: 0.2 ms, 16: 0.5 ms}}
  large: {core: {1: 9 ms, 4: 36 ms}}
"""
BORDERLINE = [0.5, 0, 0]
"""A row for which the small model's confidence is 0.982."""
HARD = [0.01, 0, 0]


@pytest.fixture(scope="module")
def cluster() -> Iterator[StockCluster]:
    # The head has room for a second replica of a model, without which an update interrupts that model.
    with stock_cluster("T4", head_options=["--num-cpus=4"]) as started:
        started.output("python", "-c", HELLO)
        yield started


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "shop"
    folder.mkdir()
    points = np.random.default_rng(0).normal(size=(1500, 3)).round(4)
    rows = [f"{a},{b},{c},{'high' if a + b + c > 0 else 'low'}" for a, b, c in points]
    (folder / "rows.csv").write_text("\n".join(["a,b,c,label", *rows]) + "\n")
    (folder / "small.py").write_text(MODELS)
    (folder / "large.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(SETTINGS)
    return folder


def predict(row, prefix="/shop"):
    """Return the answer to one row, or the text of any other response."""
    reply = httpx.post(f"{URL}{prefix}/predict", json={"items": [{"input": row}]}, **HTTP_OPTIONS)
    is_answer = reply.status_code == 200 and reply.text != "hello"
    return reply.json()["answers"][0] if is_answer else {"status": f"{reply.status_code} {reply.text}"}


def ask_last_tier():
    answer = predict(HARD)
    return "answered" if answer.get("tier") == 2 and not answer.get("degraded") else str(answer)


def hello():
    return httpx.get(URL, **HTTP_OPTIONS).text


@contextmanager
def always(request, expected):
    """Repeat a request in the background, and assert that it always has the expected result."""
    results = []
    stop = threading.Event()

    def poll():
        while not stop.wait(0.1):
            try:
                results.append(request())
            except httpx.HTTPError as error:
                results.append(repr(error))

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert set(results) == {expected}


def replica_ids(cluster, name):
    deployments = cluster.settled(name)["deployments"]
    return {key.partition("@")[0]: [r["replica_id"] for r in d["replicas"]] for key, d in deployments.items()}


def test_ctrl_c_stops_only_the_project(cluster, folder, tmp_path):
    log = tmp_path / "log"
    with always(hello, "hello"), log.open("w") as output:
        process = subprocess.Popen(
            [BIN / "serve", "run", "coe.serve:app", "project=.", "local=true"],
            cwd=folder,
            env=cluster.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # background jobs ignore it
        )
        try:
            wait_until(lambda: "is ready at" in log.read_text() or process.poll() is not None)
            assert f"'shop' is ready at {URL}/shop/" in log.read_text()
            assert [predict(BORDERLINE).get("tier") for _ in range(3)] == [1, 1, 1]

            process.send_signal(signal.SIGINT)
            assert process.wait(TIMEOUT_S) == 0, log.read_text()
        finally:
            process.kill()

        assert cluster.applications().keys() == {"default"}


@pytest.mark.long
def test_two_clones_of_a_local_service_have_one_bill(cluster, folder, tmp_path):
    edit(folder / "coe.yaml", "data:", "name: cloned\ndata:")
    clones = [folder, shutil.copytree(folder, tmp_path / "clone")]

    def answered(clone):
        bills = json.loads(cluster.output("coe", "report", "--all", "--json", cwd=clone))
        return sum(bill["served"]["answered"] for bill in bills)

    for clone in clones:
        cluster.output("serve", "run", "--non-blocking", "coe.serve:app", "local=true", cwd=clone)
        assert predict(BORDERLINE, "/cloned").get("tier") == 1
    cluster.output("python", "-c", "import ray.serve; ray.init('auto'); ray.serve.delete('cloned')")

    assert [answered(clone) for clone in clones] == [2, 2]


@pytest.mark.long
def test_a_taken_name_is_refused_with_a_command_that_works(cluster, folder):
    edit(folder / "coe.yaml", "data:", "name: default\ndata:")
    with always(hello, "hello"):
        refused = cluster.run("serve", "run", "--non-blocking", "coe.serve:app", "local=true", cwd=folder)
        assert refused.returncode == 1
        assert "another application is named default" in refused.stderr

        command = refused.stderr.partition("To run both:\n")[2].splitlines()[0]
        cluster.output(*shlex.split(command), cwd=folder)
        assert predict(BORDERLINE, "/default-2").get("tier") == 1

    cluster.output("python", "-c", "import ray.serve; ray.init('auto'); ray.serve.delete('default-2')")


@pytest.mark.long
def test_serve_run_of_a_gateway_proposes_coe_up(cluster, tmp_path):
    (tmp_path / "coe.yaml").write_text(GATEWAY)
    refused = cluster.run("serve", "run", "--non-blocking", "coe.serve:app", cwd=tmp_path)

    assert refused.returncode == 1
    assert "describes an LLM gateway; serve it with: coe up" in refused.stderr
    assert cluster.applications().keys() == {"default"}


@pytest.mark.long
def test_an_unchanged_config_file_deploys_the_changed_project_without_an_outage(cluster, folder, tmp_path):
    # Ray Serve runs the builder on the nodes that all deployments of the file select: here, the worker.
    keeper = {
        "name": "packages",
        "ray_actor_options": {"num_cpus": 0, "label_selector": {"ray.io/accelerator-type": "T4"}},
    }
    entry = {"name": "shop", "route_prefix": "/shop", "import_path": "coe.serve:app", "deployments": [keeper]}
    config = tmp_path / "serve.yaml"
    config.write_text(yaml.safe_dump({"applications": [entry | {"args": {"project": str(folder), "local": True}}]}))

    def deploy():
        cluster.output("serve", "deploy", config)
        wait_until(lambda: cluster.applications()["shop"]["source"] == "declarative")
        status = cluster.settled("shop")
        assert status["status"] == "RUNNING", status["message"]

    deploy()
    before = replica_ids(cluster, "shop")
    nodes = cluster.settled("shop")["deployments"]
    node_of = {key.partition("@")[0]: d["replicas"][0]["node_id"] for key, d in nodes.items()}
    assert node_of["small"] != node_of["packages"], "the project was read on the head, where `local` puts the models"
    assert predict(BORDERLINE).get("tier") == 1

    with always(hello, "hello"), always(ask_last_tier, "answered"):
        edit(folder / "coe.yaml", "0.95", "0.995")
        for command in ("doctor", "report"):
            text = " ".join(cluster.run("coe", command, cwd=folder).stdout.split())
            assert "coe.yaml changed after the last deployment" in text

        deploy()
        assert predict(BORDERLINE).get("tier") == 2
        assert replica_ids(cluster, "shop") == before, "a new threshold restarts nothing"

        edit(folder / "large.py", "8 * score", "9 * score")
        edit(folder / "coe.yaml", "data:", "service: {ledger: {keep_days: 30}}\ndata:")
        deploy()
        wait_until(lambda: cluster.settled("shop")["source"] == "declarative")
        after = replica_ids(cluster, "shop")
        assert {name for name in ("small", "large", "router") if after[name] != before[name]} == {"large", "router"}
        assert "changed after" not in cluster.output("coe", "report", "--json", cwd=folder)

        shutil.move(folder, tmp_path / "moved")
        cluster.output("serve", "deploy", config)
        _, reason = cluster.settled("shop")["message"].splitlines()
        assert "must be a folder with coe.yaml" in reason

    config.write_text("applications: []\n")
    cluster.output("serve", "deploy", config)
    wait_until(lambda: cluster.applications().keys() == {"default"})


@pytest.mark.long
@pytest.mark.parametrize(
    "policy", [{"peak_window_s": 5}, {"policy": "ongoing", "downscale_delay_s": 5}], ids=["reach", "ongoing"]
)
def test_a_model_scales_from_zero_and_back(cluster, folder, tmp_path, policy):
    scaling = {"min_replicas": {"large": 0}, "interval_s": 0.5, "look_back_s": 2, **policy}
    edit(folder / "coe.yaml", "data:", yaml.safe_dump({"service": {"scaling": scaling}}) + "data:")
    entry = {"name": "shop", "route_prefix": "/shop", "import_path": "coe.serve:app"}
    config = tmp_path / "serve.yaml"
    config.write_text(yaml.safe_dump({"applications": [entry | {"args": {"project": str(folder), "local": True}}]}))

    # With the second deployment, Ray Serve forgets the policies of all deployments that have not changed.
    for _ in range(2):
        cluster.output("serve", "deploy", config)
        status = cluster.settled("shop")
        assert status["status"] == "RUNNING", status["message"]

    wait_until(lambda: httpx.get(f"{URL}/shop/readyz", **HTTP_OPTIONS).status_code == 200)
    assert predict(BORDERLINE).get("tier") == 1
    assert replica_ids(cluster, "shop")["large"] == []

    replies = []

    def is_answered():
        replies.append(httpx.post(f"{URL}/shop/predict", json={"items": [{"input": HARD}]}, **HTTP_OPTIONS))
        return replies[-1].status_code == 200

    wait_until(is_answered)
    assert (replies[0].status_code, replies[0].headers["retry-after"]) == (503, "10")
    assert "'large' was scaled to zero and is starting" in replies[0].json()["error"]
    assert replies[-1].json()["answers"][0]["tier"] == 2

    wait_until(lambda: replica_ids(cluster, "shop")["large"] == [])
    assert predict(BORDERLINE).get("tier") == 1

    config.write_text("applications: []\n")
    cluster.output("serve", "deploy", config)
    wait_until(lambda: cluster.applications().keys() == {"default"})
