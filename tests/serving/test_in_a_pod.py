"""A head node that is started with the options and the environment of its pod in `rayservice.yaml`."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.serving.cluster.local_cluster import JOINED, OBJECT_STORE_BYTES, free_port
from coe.serving.cluster.node_groups import FOLDER
from tests.serving.autoscaler_case import PROJECT, Client, write_project
from tests.serving.service_case import wait_until
from tests.support.autoscaling_cluster import HEAD, RAY, _environment
from tests.support.skips import needs_linux
from tests.support.stock_cluster import StockCluster, _kill_all

pytestmark = [pytest.mark.serving, pytest.mark.long, needs_linux("a Ray node with its own ports")]

SUBMIT = """
import json, sys, time
import ray
from ray import serve
from ray.serve.scripts import run

ray.init("auto", log_to_driver=False)
run.main([sys.argv[1], "--non-blocking"], standalone_mode=False)
while (status := next(iter(serve.status().applications.values()))).status != "RUNNING":
    assert status.status != "DEPLOY_FAILED", status
    time.sleep(0.5)
time.sleep(2)
print(json.dumps([ray.cluster_resources()["memory"], ray.available_resources()["memory"]]))
"""


def ports_in_use(pid):
    """Return the listening ports of a process and its descendants to which something is connected."""
    sockets = []
    for process in psutil.Process(pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            sockets += process.net_connections("tcp")

    listening = {entry.laddr.port for entry in sockets if entry.status == psutil.CONN_LISTEN}
    return listening & {entry.laddr.port for entry in sockets if entry.status == psutil.CONN_ESTABLISHED}


def test_a_pod_uses_only_listed_ports_reserves_memory_and_leaves_its_bill_on_the_volume(tmp_path):
    port = free_port()
    write_project(tmp_path, port)
    kubernetes = {"fixed_ports": True, "ledger_volume": {"claim": "ledgers"}}
    settings = PROJECT | {
        "machines": ["aws/c7i.xlarge"],
        "timings": {name: {"core": {1: "1 ms"}} for name in PROJECT["models"]},
        "placement": {},
        "memory_gib": {"large": 0.5},
        "service": {"port": port, "access": {"anyone": True}, "kubernetes": kubernetes},
    }
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))
    written = tmp_path / "cluster"
    write_cluster_files(coe.open(tmp_path), written)

    service = yaml.safe_load((written / "rayservice.yaml").read_text())["spec"]
    config = service["serveConfigV2"].replace(FOLDER, str(written)).replace("0.0.0.0", "127.0.0.1")
    (tmp_path / "submitted.yaml").write_text(config)
    head = service["rayClusterConfig"]["headGroupSpec"]
    container = head["template"]["spec"]["containers"][0]
    listed = {entry["port"] for entry in yaml.safe_load((written / "mesh-service.yaml").read_text())["spec"]["ports"]}

    with tempfile.TemporaryDirectory(prefix="pod-", ignore_cleanup_errors=True) as temporary:
        folder = Path(temporary)
        own = _environment(folder)
        variables = {entry["name"]: entry["value"] for entry in container["env"]}
        (mount,) = container["volumeMounts"]
        volume = Path(mount["mountPath"].replace(variables.pop("HOME"), own["HOME"]))
        del variables["PYTHONPATH"]
        cluster = StockCluster(own | variables)

        gcs_port = int(own["RAY_ADDRESS"].rpartition(":")[2])
        params = head["rayStartParams"] | {"port": gcs_port, "object-store-memory": OBJECT_STORE_BYTES}
        params |= {"temp-dir": folder / HEAD, "labels": ",".join(map("=".join, head["labels"].items()))}
        options = [f"--{name}={value}" for name, value in params.items() if name != "dashboard-host"]
        command = [*RAY, "start", "--head", "--block", "--include-dashboard=false", "--disable-usage-stats", *options]

        with subprocess.Popen(command, env=cluster.environment, stdout=subprocess.DEVNULL) as node:
            try:
                wait_until((folder / HEAD / JOINED).exists)
                declared, free = json.loads(
                    cluster.output("python", "-c", SUBMIT, tmp_path / "submitted.yaml").splitlines()[-1]
                )

                client = Client(f"http://127.0.0.1:{port}")
                wait_until(lambda: len(client.sent_s) > 10)
                in_use = ports_in_use(node.pid)
                outcomes = client.stop()
                wait_until(lambda: sum(path.read_text().count("\n") for path in volume.rglob("*.jsonl")) > 30)
            finally:
                _kill_all(folder)
                node.kill()

        # The next head has the same volume, and nothing else of the old one.
        without_ray = {name: value for name, value in own.items() if name != "RAY_ADDRESS"}
        report = subprocess.run(
            [sys.executable, "-m", "coe", "report", "--json", written], env=without_ray, capture_output=True, check=True
        )

    assert outcomes.keys() == {"right"}
    planned_gib = sum(p.replicas * (p.memory_gib or 0) for p in coe.open(tmp_path).plan().placements)
    assert (declared - free) / 2**30 == pytest.approx(planned_gib, abs=0.01)
    assert planned_gib >= 0.5
    assert in_use - listed - {gcs_port} == set()
    assert in_use & set(range(31001, 31005))
    assert sum(row["usd"] for row in json.loads(report.stdout)["nodes"]) > 0
