"""Updates of a service under load, on nodes that Ray's real autoscaler starts and stops.

The tests share one cluster, and each continues with the service that the previous one left. Run with `-s` to see the
queries and the additional node time of each update.
"""

from __future__ import annotations

import json
import re
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import httpx
import psutil
import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.serving.cluster.local_cluster import free_port
from tests.serving.autoscaler_case import L4, MODELS, PROJECT, SCALING, Client, wait_for, write_project
from tests.support.autoscaling_cluster import AutoscalingCluster, autoscaling_cluster
from tests.support.stock_cluster import HTTP_OPTIONS

pytestmark = [pytest.mark.serving, pytest.mark.long]

# `serve deploy` reaches the controller through Ray's dashboard, which this cluster does not run.
SERVE_DEPLOY = """
import json, os, sys, time, yaml
from ray.serve.schema import ServeDeploySchema
from coe.serving.cluster import applications, connection

connection.connect(os.environ["RAY_ADDRESS"])
config = yaml.safe_load(open(sys.argv[1]))
applications.start_serve(config)
applications.submit_config(ServeDeploySchema.model_validate(config).applications)
while True:
    time.sleep(0.5)
    details = applications.serve_details()["applications"]["elastic"]
    assert details["status"] != "DEPLOY_FAILED", details["message"]
    if (details["status"], details["source"]) == ("RUNNING", "declarative"):
        break
print(json.dumps({name: d["replicas"] for name, d in details["deployments"].items()}))
"""
COMMANDS = {
    "up": ("coe", "up"),
    "run": ("serve", "run", "--non-blocking", "coe.serve:app"),
    "deploy": ("python", "-c", SERVE_DEPLOY, "cluster/serve.yaml"),
}
EVERY_PAIR = ("up", "run", "run", "deploy", "deploy", "up", "deploy", "run", "up")
"""After a first `coe up`, each command follows each command once."""


@dataclass
class Service:
    cluster: AutoscalingCluster
    folder: Path
    url: str

    def deploy(self, command):
        """Deploy the project, and return what the command printed."""
        if command == "deploy":
            self.cluster.output("coe", "plan", "--write", "cluster", cwd=self.folder)

        done = self.cluster.run(*COMMANDS[command], cwd=self.folder)
        output = done.stdout + done.stderr
        assert done.returncode == 0, output
        assert "Traceback" not in output
        return " ".join(output.split())

    def processes(self, model):
        """Return the process IDs of a model's replicas."""
        pids = set()
        for node in psutil.process_iter(["cmdline"]):
            with suppress(psutil.Error):
                if f"--temp-dir={self.cluster.folder}/" in " ".join(node.info["cmdline"] or ()):
                    pids |= {child.pid for child in node.children(recursive=True)}

        # A title is incomplete while Ray rewrites it, so each is read several times.
        titles = [
            (p.pid, " ".join(p.info["cmdline"] or ())) for _ in range(3) for p in psutil.process_iter(["cmdline"])
        ]
        return {pid for pid, title in titles if pid in pids and f"ServeReplica:elastic:{model}@" in title}

    def change_model(self, model):
        with (self.folder / f"{model}.py").open("a") as file:
            file.write(f"\nVERSION = {time.time_ns()}\n")

    @contextmanager
    def losing_no_query(self):
        client = Client(self.url)
        try:
            yield
        finally:
            outcomes = client.stop()

        print(dict(outcomes))
        assert outcomes.keys() == {"right"}


@pytest.fixture(scope="module")
def service(tmp_path_factory):
    """A service at one replica per model. The group of `large` may have two nodes; `small` has only the head."""
    folder = tmp_path_factory.mktemp("updates")
    port = free_port()
    write_project(folder, port)
    (folder / "small.py").write_text(MODELS)
    (folder / "large.py").write_text(MODELS)
    settings = PROJECT | {
        "models": {"small": "small:small", "large": "large:large"},
        "timings": PROJECT["timings"] | {"small": {"T4": {1: "5 ms"}}},
        "service": {
            "port": port,
            "scaling": SCALING | {"upscale_delay_s": 600, "peak_window_s": 600},
            "self_check": "rows",  # a folder with synthetic inputs would replace the replicas that hold rows
        },
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    write_cluster_files(coe.open(folder), folder / "cluster")

    launcher = yaml.safe_load((folder / "cluster/aws.yaml").read_text())
    groups = launcher["available_node_types"]
    head = groups.pop(launcher["head_node_type"])
    groups = {name: group for name, group in groups.items() if L4 in group["labels"].values()}

    with autoscaling_cluster(groups, head=head, idle_s=SCALING["node_idle_s"]) as cluster:
        service = Service(cluster, folder, f"http://127.0.0.1:{port}")
        service.deploy("up")
        yield service


def test_a_new_slo_restarts_no_model_whichever_commands_deploy_it(service):
    path = service.folder / "coe.yaml"
    before = service.processes("small") | service.processes("large")
    assert len(before) == 2

    with service.losing_no_query():
        for p99_s, command in enumerate(EVERY_PAIR, start=100):
            old_plan = httpx.get(f"{service.url}/plan", **HTTP_OPTIONS).json()
            path.write_text(re.sub(r"p99: \d+", f"p99: {p99_s}", path.read_text()))
            output = service.deploy(command)

            assert httpx.get(f"{service.url}/plan", **HTTP_OPTIONS).json() != old_plan
            assert service.processes("small") | service.processes("large") == before, f"{command}: {output}"

    assert len(service.cluster.lifetimes()) == 1


@pytest.mark.parametrize("command", ["up", "deploy"])
def test_the_only_replica_of_a_changed_model_stops_after_its_successor_runs(service, command):
    cluster = service.cluster
    small = service.processes("small")
    large = service.processes("large")

    with service.losing_no_query():
        service.change_model("large")
        service.deploy(command)
        wait_for(lambda: len(cluster.workers()) == 1, cluster, "the release of the old node")

    assert service.processes("small") == small
    assert service.processes("large").isdisjoint(large)
    *_, old_node, new_node = cluster.lifetimes()
    print(f"additional node time: {old_node.ended_s - new_node.launched_s:.0f} s")


def test_a_model_whose_node_group_is_full_restarts_in_place(service):
    small = service.processes("small")
    large = service.processes("large")

    service.change_model("small")
    assert "the cluster added no node for small" in service.deploy("up")
    assert service.processes("small").isdisjoint(small)
    assert service.processes("large") == large


def test_the_config_for_kuberay_runs_only_once_it_has_the_planned_replicas(service):
    service.cluster.output("coe", "down", cwd=service.folder)
    path = service.folder / "coe.yaml"
    for_pods = "service:\n  access: {anyone: true}\n  kubernetes: {ledger_volume: null}\n"
    path.write_text(path.read_text().replace("service:\n", for_pods))
    service.cluster.output("coe", "plan", "--write", "cluster", cwd=service.folder)

    spec = yaml.safe_load((service.folder / "cluster/rayservice.yaml").read_text())["spec"]
    config = yaml.safe_load(spec["serveConfigV2"].replace("/home/ray/deploy", str(service.folder / "cluster")))
    config |= {"proxy_location": "HeadOnly", "http_options": config["http_options"] | {"host": "127.0.0.1"}}
    (service.folder / "cluster/kuberay.yaml").write_text(yaml.safe_dump(config))

    output = service.cluster.output("python", "-c", SERVE_DEPLOY, "cluster/kuberay.yaml", cwd=service.folder)
    replicas = json.loads(output.splitlines()[-1])[f"large@{L4}"]
    assert [replica["state"] for replica in replicas] == ["RUNNING", "RUNNING"], output
