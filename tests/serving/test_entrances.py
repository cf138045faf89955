"""Every way to deploy takes a service through the same life on a stock Ray cluster, from two clones."""

import json
import shutil
import signal
import subprocess
from pathlib import Path

import httpx
import numpy as np
import pytest
import yaml

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import BIN, HTTP_OPTIONS, StockCluster, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

MODEL = """\
import numpy as np

def predict(x):
    score = np.where(x[:, 0] > 100, {beyond_the_data}, x[:, 0])
    high = 1 / (1 + np.exp(-2 * score))
    return np.stack([high, 1 - high], axis=1).astype(np.float32)
"""
APPLICATION = """\
import ray
from ray import serve

import coe

@serve.deployment(ray_actor_options={"num_cpus": 0})
class Api:
    def __init__(self, cascade):
        self.cascade = cascade

    async def __call__(self, request):
        return await self.cascade.predict.remote(await request.json())

project = coe.open()
ray.init()
serve.start(http_options={"port": project.file.service.port})
serve.run(Api.bind(project.bind(prefix_names=True)), name=project.name, route_prefix=project.file.service.route_prefix)
"""


@pytest.fixture(scope="module")
def cluster():
    with stock_cluster(head_options=["--num-cpus=8", f"--labels={NODE_TYPE_LABEL}=box"]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def port():
    return free_port()


def write_project(folder, name, port):
    folder.mkdir()
    rows = np.random.default_rng(0).normal(size=(1000, 2))
    np.savetxt(folder / "rows.csv", rows, fmt="%.4f", delimiter=",", header="a,b", comments="")
    for model in ("small", "large"):
        (folder / f"{model}.py").write_text(MODEL.format(beyond_the_data=9))

    settings = {
        "name": name,
        "models": {"small": "small:predict", "large": "large:predict"},
        "data": {"file": "rows.csv", "classes": ["high", "low"]},
        "cascade": [{"ask": ["small"], "answer_if": "confidence >= 0.9"}, "large"],
        "machines": [{"box": {"vcpus": 8, "memory_gib": 32, "usd_per_hour": 0.4, "quota": 1}}],
        "promise": {"differs": "at most 2% from large", "p99": "30 s", "load": "5/s"},
        "timings": {"small": {"core": {1: "0.2 ms"}}, "large": {"core": {1: "2 ms"}}},
        "service": {"port": port, "route_prefix": f"/{name}"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    return folder


def coe_up(cluster, folder, _name, _port):
    cluster.output("coe", "up", "--address", cluster.address, cwd=folder)


def serve_run(cluster, folder, _name, _port):
    cluster.output("serve", "run", "--non-blocking", "coe.serve:app", "project=.", cwd=folder)


def serve_deploy(cluster, folder, name, port):
    entry = {"name": name, "route_prefix": f"/{name}", "import_path": "coe.serve:app", "args": {"project": str(folder)}}
    config = {"http_options": {"host": "127.0.0.1", "port": port}, "applications": [entry]}
    (folder.parent / "serve.yaml").write_text(yaml.safe_dump(config))
    cluster.output("serve", "deploy", folder.parent / "serve.yaml")

    # Between the steps of an update, the application runs without its config.
    while (application := cluster.settled(name))["source"] != "declarative":
        assert application["status"] == "RUNNING", application["message"]
    assert application["status"] == "RUNNING", application["message"]


def bind(cluster, folder, _name, _port):
    cluster.output("python", "-c", APPLICATION, cwd=folder)


@pytest.mark.parametrize("deploy", [serve_run, coe_up, serve_deploy, bind])
def test_deploy_redeploy_update_and_rollback(cluster, port, tmp_path, request, deploy):
    request.addfinalizer(cluster.shut_down_serve)
    name = deploy.__name__
    first = write_project(tmp_path / "first", name, port)
    second = shutil.copytree(first, tmp_path / "second")

    def answer():
        body = {"items": [{"input": [200, 0]}]}
        reply = httpx.post(f"http://127.0.0.1:{port}/{name}/predict", json=body, **HTTP_OPTIONS).raise_for_status()
        return reply.json()["answers"][0]["answer"]

    def replicas(part):
        deployments = cluster.applications()[name]["deployments"]
        return {replica["replica_id"] for key in deployments if part in key for replica in deployments[key]["replicas"]}

    deploy(cluster, first, name, port)
    models = replicas("@")
    large = replicas("large@")
    assert (answer(), len(models), len(large)) == ("high", 2, 1)

    deploy(cluster, second, name, port)
    assert replicas("@") == models

    (second / "small.py").write_text(MODEL.format(beyond_the_data=-9))
    deploy(cluster, second, name, port)
    assert (answer(), replicas("large@")) == ("low", large)

    shutil.copy(second / "small.py", first)
    shutil.rmtree(first / ".coe")
    cluster.output("coe", "up", "--rollback", cwd=first)
    assert (answer(), replicas("large@")) == ("high", large)

    history = json.loads(Path(cluster.environment["HOME"], ".coe", name, "record/record.json").read_text())["history"]
    assert [[release["number"] for release in history[key]] for key in ("releases", "undone")] == [[1], [2]]
    assert "leaves it running" in " ".join(cluster.run("coe", "down", cwd=first).stderr.split())


def test_the_lock_of_a_killed_deployment_is_released(cluster):
    script = (
        "import ray, sys; from coe.deploy.head_folder import head_folder; ray.init()\n"
        "with head_folder('~/.coe/killed') as head:\n"
        "    head.lock('a deployment', print); print('locked'); sys.stdin.read()"
    )
    options = {"env": cluster.environment, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

    with subprocess.Popen([BIN / "python", "-uc", script], **options) as first:
        assert "locked\n" in first.stdout
        with subprocess.Popen([BIN / "python", "-uc", script], **options) as second:
            assert second.stdout.readline().startswith("waiting for a deployment")
            first.kill()
            assert "locked\n" in second.stdout


def test_commands_find_a_serve_run_that_has_started_its_own_ray(tmp_path, monkeypatch):
    folder = write_project(tmp_path / "shop", "shop", free_port())
    monkeypatch.setenv("HOME", str(tmp_path))
    shell = StockCluster(None)

    def said(*command):
        done = shell.run("coe", *command, cwd=folder)
        return " ".join((done.stdout + done.stderr).split())

    command = [BIN / "serve", "run", "--address", "local", "coe.serve:app"]
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True) as service:
        try:
            assert any("is ready at" in line for line in service.stderr)
            assert "queries answered" in said("bench", "--seconds", "2")
            assert f"kill -INT {service.pid}" in said("down")
            assert "coe up --local --rollback" in said("up", "--rollback")
        finally:
            service.send_signal(signal.SIGINT)
            service.communicate()

    assert "nothing was running" in said("down")
