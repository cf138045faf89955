"""One machine with GPUs is a whole cluster. The GPUs are declared to Ray and simulated on the CPU."""

from __future__ import annotations

import json
import os
import re
import runpy
import shutil
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

import httpx
import numpy as np
import psutil
import pytest
import skops.io
import yaml
from sklearn.datasets import load_digits
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import pairwise_distances

import coe
from coe.cascade.evaluate import route
from coe.serving.cluster import local_cluster
from coe.serving.cluster.labels import CPU_SHARE_ENV
from coe.serving.cluster.local_cluster import free_port
from tests.support.gpu_project import write_gpu_project
from tests.support.nvidia_smi import install_gpus
from tests.support.stock_cluster import HTTP_OPTIONS, StockCluster, stock_cluster

pytestmark = pytest.mark.serving

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text(encoding="utf-8")
NEIGHBOR = """
from ray import serve

@serve.deployment
def hello():
    return "hello"

app = hello.bind()
"""
RESERVATIONS = """
import json, ray
ray.init(address="auto", log_to_driver=False)
print(json.dumps(ray.cluster_resources()["GPU"] - ray.available_resources().get("GPU", 0)))
"""


def write_digits_project(folder):
    """Write the models of the digits example, with its networks as ONNX files. Return the file for real GPUs."""
    torch = pytest.importorskip("torch", reason="needs torch for the example's networks")
    safetensors = pytest.importorskip("safetensors.torch", reason="needs torch for the example's networks")
    example = ROOT / "deployments" / "digits"
    networks = runpy.run_path(str(example / "models.py"))
    networks["write_all"]()

    folder.mkdir()
    file = yaml.safe_load((example / "coe.yaml").read_text())
    del file["timings"], file["memory_gib"]
    for name in ("conv", "recurrent", "large"):
        file["models"][name] = f"{name}.onnx"
        model = networks[name]()
        model.load_state_dict(safetensors.load_file(example / f"{name}.safetensors"))
        if name == "large":  # ONNX gets one view of a digit, and an equivalent of the adaptive pooling layer
            model.network[3] = torch.nn.AvgPool2d(4)
            model = torch.nn.Sequential(torch.nn.Unflatten(1, (1, 8, 8)), model.network)
        options = {"input_names": ["x"], "output_names": ["y"], "dynamic_axes": {"x": [0], "y": [0]}}
        torch.onnx.export(model.eval(), torch.zeros(1, 64), folder / f"{name}.onnx", dynamo=False, **options)
    for name in ("logistic.skops", "digits.csv"):
        shutil.copy(example / name, folder)

    file["machines"] = ["aws/g4dn.xlarge", "aws/g6.xlarge"]
    file["placement"] = {"conv": "T4"}
    file["promise"]["p99"] = "10 s"  # a busy machine must not make the router give up on a vote
    return file


def write_workstation_project(folder):
    """Write two scikit-learn models and the digits example's large network. Return a coe.yaml for one GPU machine."""
    pytest.importorskip("torch", reason="needs torch for the example's networks")
    example = ROOT / "deployments" / "digits"
    runpy.run_path(str(example / "models.py"))["write_all"]()

    folder.mkdir()
    for name in ("models.py", "large.safetensors", "digits.csv"):
        shutil.copy(example / name, folder)

    # The small models learn from the digits that the example does not hold out.
    x, y = load_digits(return_X_y=True)
    table = np.genfromtxt(folder / "digits.csv", delimiter=",", names=True)
    held_out = np.column_stack([table[name] for name in table.dtype.names if name != "label"])
    x *= held_out.max() / x.max()
    is_training = pairwise_distances(x, held_out).min(axis=1) > 1e-3
    for name, model in {"logistic": LogisticRegression(max_iter=2000), "lda": LinearDiscriminantAnalysis()}.items():
        skops.io.dump(model.fit(x[is_training], y[is_training]), folder / f"{name}.skops")

    large = {"torch": "models:large", "weights": "large.safetensors"}
    return {
        "models": {"logistic": "logistic.skops", "lda": "lda.skops", "large": large},
        "data": "digits.csv",
        "cascade": [{"ask": ["logistic", "lda"], "answer_if": "all agree"}, "large"],
        "machines": {"box": {"vcpus": 4, "memory_gib": 16, "accelerator": "T4", "usd_per_hour": 0.5}},
        "promise": {"accuracy": "within 5% of large", "p99": "10 s", "load": "50/s"},
    }


@contextmanager
def polling(url):
    """Request a URL throughout a block, and collect the status codes; 0 if the request fails."""
    statuses, stop = [], threading.Event()

    def poll():
        while not stop.wait(0.2):
            try:
                statuses.append(httpx.get(url, **HTTP_OPTIONS).status_code)
            except httpx.HTTPError:
                statuses.append(0)

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield statuses
    finally:
        stop.set()
        thread.join()


def assert_answers_as_offline(project, url):
    rows, table = project.data.split("test").x, project.predictions().split("test")
    offline = route(project.plan().cascade, table)

    served = []
    for start in range(0, len(rows), 16):
        items = [{"input": row.tolist()} for row in rows[start : start + 16]]
        reply = httpx.post(f"{url}/predict", json={"items": items}, **HTTP_OPTIONS)
        served += [(answer["answer"], answer["tier"]) for answer in reply.raise_for_status().json()["answers"]]

    assert served == [(table.classes[a], tier + 1) for a, tier in zip(offline.answer, offline.tier, strict=True)]
    assert {tier for _, tier in served} == {1, 2}
    return len(served)


@pytest.mark.filterwarnings("ignore")  # those of torch's ONNX exporter
def test_the_readmes_command_serves_on_one_gpu_machine_beside_another_application(tmp_path):
    port, folder = free_port(), tmp_path / "shop"
    file = write_digits_project(folder)
    (folder / "coe.yaml").write_text(yaml.safe_dump(file | {"service": {"port": port}}))
    project = coe.open(folder)
    planned_gpus = sum(p.share * p.replicas for p in project.plan().placements if not p.on_vcpus)

    (tmp_path / "neighbor.py").write_text(NEIGHBOR)
    neighbor = {"name": "hello", "route_prefix": "/hello", "import_path": "neighbor:app"}
    config = {"http_options": {"host": "127.0.0.1", "port": port}, "applications": [neighbor]}
    (tmp_path / "serve.yaml").write_text(yaml.safe_dump(config))

    with stock_cluster(head_options=["--num-gpus=1", "--labels=ray.io/accelerator-type=T4"]) as cluster:
        cluster.output("serve", "run", "--non-blocking", "serve.yaml", cwd=tmp_path)
        assert cluster.settled("hello")["status"] == "RUNNING"

        with polling(f"http://127.0.0.1:{port}/hello") as statuses:
            command = re.search(r"^\$ (serve run .*)", README, flags=re.MULTILINE)[1].split()
            cluster.output(*command, "--non-blocking", cwd=folder)
            answered = assert_answers_as_offline(project, f"http://127.0.0.1:{port}")
            reserved_gpus = json.loads(cluster.output("python", "-c", RESERVATIONS))
            report = json.loads(cluster.output("coe", "report", "--json", cwd=folder))

    assert set(statuses) == {200}
    assert reserved_gpus == pytest.approx(planned_gpus)
    assert report["served"]["answered"] == answered

    (machine,) = report["nodes"]
    hours = (report["window"]["end_s"] - report["window"]["start_s"]) / 3600
    assert machine["node_type"] == "g4dn.xlarge"
    assert machine["usd"] == pytest.approx(hours * coe.machines(["aws/g4dn.xlarge"]).offers[0].usd_per_hour, rel=0.01)


@pytest.mark.long
def test_scikit_learn_tier_runs_on_the_vcpus_of_the_only_gpu_machine(tmp_path):
    port = free_port()
    folder = tmp_path / "digits"
    file = write_workstation_project(folder) | {"service": {"port": port, "scaling": True}}
    (folder / "coe.yaml").write_text(yaml.safe_dump(file, sort_keys=False))
    project = coe.open(folder)
    assert [placement.on_vcpus for placement in project.plan().placements] == [True, True, False]

    with stock_cluster(head_options=["--num-cpus=4", "--num-gpus=1", "--labels=ray.io/accelerator-type=T4"]) as cluster:
        cluster.output("serve", "run", "coe.serve:app", "project=.", "--non-blocking", cwd=folder)
        answered = assert_answers_as_offline(project, f"http://127.0.0.1:{port}")
        report = json.loads(cluster.output("coe", "report", "--json", cwd=folder))

    (machine,) = report["nodes"]
    assert report["served"]["answered"] == answered
    assert machine["node_type"] == "box"
    assert machine["usd"] == pytest.approx(0.5 * machine["node_hours"])


@pytest.mark.long
def test_each_model_runs_on_its_gpu_type_of_a_mixed_machine(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [("Tesla T4", 15360), ("NVIDIA L4", 23034), ("Tesla T4", 15360)])
    monkeypatch.setenv(CPU_SHARE_ENV, "1")
    folder = tmp_path / "shop"
    placement = {"small": {"machine": "L4", "share": 0.5}, "large": {"machine": "T4", "replicas": 2, "share": 1}}
    write_gpu_project(folder, machines={"here": 1.0}, placement=placement, service={"port": free_port()})
    project = coe.open(folder)

    try:
        url = project.up().url
        assert_answers_as_offline(project, url)
        cluster = local_cluster.current(project.cache.folder)
        commands = {pid: " ".join(psutil.Process(pid).cmdline()) for pid in local_cluster.processes(cluster)}
        proxy_files = list(Path(cluster.temp_dir).rglob("haproxy.cfg"))
    finally:
        project.down()

    devices = {path.name for path in tmp_path.glob("ran-*")}
    assert devices >= {"ran-small-on-1", "ran-large-on-0", "ran-large-on-2"}
    assert not devices & {"ran-small-on-0", "ran-small-on-2", "ran-large-on-1"}
    assert proxy_files
    assert not any("/tmp/haproxy-serve" in command for command in commands.values())
    assert {row.node_type for row in project.report().nodes} == {"here-T4", "here-L4"}


@pytest.mark.long
def test_a_proxy_that_cannot_start_is_reported_with_the_cause(tmp_path):
    folder = write_gpu_project(tmp_path / "shop", machines=["aws/g4dn.xlarge"], service={"port": free_port()})
    (tmp_path / "not-a-folder").touch()
    settings = {
        "RAY_SERVE_ENABLE_HA_PROXY": "1",
        "RAY_SERVE_HAPROXY_CONFIG_FILE_LOC": str(tmp_path / "not-a-folder" / "haproxy.cfg"),
    }

    with tempfile.TemporaryDirectory() as sockets:
        machine = StockCluster({"PATH": os.environ["PATH"], "HOME": str(tmp_path), "RAY_TMPDIR": sockets, **settings})
        done = machine.run("serve", "run", "--non-blocking", "coe.serve:app", cwd=folder)

    assert done.returncode == 1
    assert re.search(r"Error: Ray Serve's proxy cannot start: NotADirectoryError: .*not-a-folder", done.stderr)
