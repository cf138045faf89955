"""The new cluster of an upgrade, on nodes that Ray's real autoscaler starts while the cloud is short of them.

KubeRay does not run. The tests submit the RayService's Serve config as it would, and read the status by which it
switches traffic. Run with `-s` to see the times.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.serving.cluster.autoscaler import UNGRANTED_S
from coe.serving.cluster.local_cluster import free_port
from coe.serving.cluster.node_groups import FOLDER
from tests.serving.autoscaler_case import L4, PROJECT, SCALING, T4, Client, wait_for, write_project
from tests.support.autoscaling_cluster import autoscaling_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

A10G = "g5.xlarge"

WATCH_STATUS = """
import json, sys, time
import ray
from ray import serve
from ray.serve.scripts import run

ray.init("auto", log_to_driver=False)
run.main([sys.argv[1], "--non-blocking"], standalone_mode=False)
while True:
    (application,) = serve.status().applications.values()
    running = {name: entry.replica_states.get("RUNNING", 0) for name, entry in application.deployments.items()}
    with open(sys.argv[2], "a") as file:
        print(json.dumps({"status": application.status.value, "running": running}), file=file)
    time.sleep(0.5)
"""


class NewCluster:
    """A cluster whose large model needs three L4 nodes."""

    def __init__(self, folder, cluster, port):
        self.cluster = cluster
        self.url = f"http://127.0.0.1:{port}"
        self._folder = folder

    def history(self):
        """Return the application's status and running replicas, twice a second."""
        path = self._folder / "statuses"
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    def running(self):
        return Counter(self.history()[-1]["running"] if self.history() else {})

    def wait_for_replicas(self, **replicas):
        expected = {f"large@{L4}": replicas.get("l4", 0), f"large@{A10G}": replicas.get("a10g", 0), "router": 1}
        wait_for(lambda: all(self.running()[name] == n for name, n in expected.items()), self.cluster, expected)

    def wait_for_switch(self):
        """Return the running replicas at the moment when KubeRay would switch the traffic."""
        wait_for(lambda: any(entry["status"] == "RUNNING" for entry in self.history()), self.cluster, "RUNNING")
        return next(entry["running"] for entry in self.history() if entry["status"] == "RUNNING")


@contextmanager
def new_cluster(folder, machines, scaling, retry_s=600):
    """Start the cluster. The cloud grants one L4 node until `sold_out` is closed; Ray asks again after `retry_s`."""
    port = free_port()
    write_project(folder, port)
    timing = {1: "450 ms"}
    settings = PROJECT | {
        "machines": [f"aws/{T4}", *machines],
        "timings": {"small": {"T4": {1: "5 ms"}}, "large": {"L4": timing, "A10G": timing, "core": {1: "60 s"}}},
        "placement": {"small": PROJECT["placement"]["small"]},
        "promise": PROJECT["promise"] | {"p99": "10 s", "load": "7/s"},
        "service": {
            "port": port,
            "access": {"anyone": True},
            "kubernetes": {"ledger_volume": None},
            "scaling": SCALING | {"node_start_s": 600} | scaling,
        },
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    write_cluster_files(coe.open(folder), folder / "cluster")

    service = yaml.safe_load((folder / "cluster/rayservice.yaml").read_text())
    config = service["spec"]["serveConfigV2"].replace(FOLDER, str(folder / "cluster"))
    (folder / "submitted.yaml").write_text(config.replace("0.0.0.0", "127.0.0.1").replace("EveryNode", "HeadOnly"))

    launcher = yaml.safe_load((folder / "cluster/aws.yaml").read_text())
    groups = {name: group | {"min_workers": 0} for name, group in launcher["available_node_types"].items()}
    head = groups.pop(launcher["head_node_type"])

    retry = {"RAY_AUTOSCALER_RECONCILE_REQUEST_STATUS_TIMEOUT_S": str(retry_s)}
    with autoscaling_cluster(groups, head=head, settings=retry) as cluster, ExitStack() as sold_out:
        sold_out.enter_context(cluster.sold_out(L4, after=1))
        command = [sys.executable, "-c", WATCH_STATUS, folder / "submitted.yaml", folder / "statuses"]
        with subprocess.Popen(command, env=cluster.environment) as watcher:
            try:
                yield NewCluster(folder, cluster, port), sold_out
            finally:
                watcher.kill()


@pytest.mark.parametrize("policy", ["reach", "ongoing"])
def test_traffic_switches_only_to_the_whole_fleet_which_then_follows_the_load(tmp_path, policy):
    scaling = {"policy": policy, **({"downscale_delay_s": 8} if policy == "ongoing" else {})}
    with new_cluster(tmp_path, [f"aws/{L4}"], scaling, retry_s=20) as (new, sold_out):
        new.wait_for_replicas(l4=1)
        time.sleep(3 * SCALING["peak_window_s"])
        assert {entry["status"] for entry in new.history()} <= {"NOT_STARTED", "DEPLOYING"}

        sold_out.close()
        assert new.wait_for_switch()[f"large@{L4}"] == 3

        client = Client(new.url)
        client.rate_per_s = 1
        try:
            new.wait_for_replicas(l4=1)
        finally:
            assert client.stop().keys() == {"right"}


def test_a_standby_replaces_the_nodes_that_the_cloud_silently_withholds(tmp_path):
    with new_cluster(tmp_path, [f"aws/{L4}", f"aws/{A10G}"], {"max_cost": "3x"}) as (new, _):
        running = new.wait_for_switch()

        granted, standby, *_ = new.cluster.lifetimes()
        delay_s = standby.launched_s - granted.launched_s
        print(f"the standby was launched {delay_s:.0f} s after the partial grant")

        assert delay_s > UNGRANTED_S, "the autoscaler reported a failure, so the grant was not partial"
        assert (running[f"large@{L4}"], running[f"large@{A10G}"]) == (1, 2)
