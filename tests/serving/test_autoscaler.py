"""A cascade under a load that rises and falls, on nodes that Ray's real autoscaler starts and stops.

The node groups are those of the project's `aws.yaml`. The GPUs are simulated, so a model sleeps for its stated time.
Run with `-s` to see the timeline and the bill.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections import Counter
from dataclasses import dataclass
from statistics import fmean

import numpy as np
import pytest
import yaml

import coe
from coe.deploy.manifests.launcher import SPOT_LOG, watch_spot_notice
from coe.deploy.up.serve_config import write_cluster_files
from coe.placement.simulator.router_run import run_routers
from coe.serving.cluster.local_cluster import free_port
from coe.serving.cluster.node_groups import FOLDER
from coe.serving.cluster.spot_notice import INSTANCE_ENV
from coe.types import Scenario
from tests.serving.autoscaler_case import HIGH_PER_S, L4, LOW_PER_S, T4, TIMEOUT_S, Client, wait_for, write_project
from tests.support.autoscaling_cluster import HEAD, ROOT, AutoscalingCluster, autoscaling_cluster
from tests.support.metadata_mock import metadata_mock
from tests.support.stock_cluster import BIN

pytestmark = pytest.mark.serving

HOLD_S = 10

READ_NODES = """
import json, os
from ray._raylet import GcsClient
nodes = GcsClient(address=os.environ["RAY_ADDRESS"]).get_all_node_info().values()
print(json.dumps([(n.labels["coe.dev/node-type"], n.start_time_ms / 1000, n.end_time_ms / 1000) for n in nodes]))
"""


@dataclass
class Run:
    """The observations of one run. `settled_s` is the end of the rise and fall, before the drains."""

    project: coe.Project
    node_type_of: dict[str, str]
    sent_s: list[float]
    settled_s: float
    outcomes: Counter[str]
    lifetimes: list
    ray_nodes: list
    report: dict


def announce_interruption(cluster: AutoscalingCluster, node, metadata):
    """Start the launcher's watcher for a node, against the mock, and have the mock announce an interruption."""
    command = watch_spot_notice("aws", metadata.url, cluster.address)
    command = command.replace(FOLDER, str(ROOT)).replace(SPOT_LOG, str(cluster.folder / "spot.log"))
    variables = {INSTANCE_ENV: node.instance, "PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}"}
    subprocess.run(["bash", "-c", command], env=cluster.environment | variables, check=True)
    metadata.ends_s = time.time() + TIMEOUT_S


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("elastic")
    port = free_port()
    write_project(folder, port)
    project = coe.open(folder)
    write_cluster_files(project, folder / "cluster")

    launcher = yaml.safe_load((folder / "cluster/aws.yaml").read_text())
    groups = launcher["available_node_types"]
    head = groups.pop(launcher["head_node_type"])
    node_type_of = {name: group["labels"]["coe.dev/node-type"] for name, group in {HEAD: head, **groups}.items()}

    with autoscaling_cluster(groups, head=head, idle_s=60 * launcher["idle_timeout_minutes"]) as cluster:

        def wait_for_nodes(t4, l4):
            def has_nodes():
                counts = Counter(node_type_of[group] for group in [HEAD, *cluster.counts().elements()])
                return (counts[T4], counts[L4]) == (t4, l4)

            wait_for(has_nodes, cluster, f"{t4} T4 and {l4} L4 nodes")

        def replace_a_worker(stop):
            node = cluster.workers()[-1]
            stop(node)
            wait_for(lambda: node.instance not in {n.instance for n in cluster.workers()}, cluster, "the drain")
            wait_for_nodes(1, 1)

        cluster.output("coe", "up", cwd=folder)
        wait_for_nodes(1, 1)

        client = Client(f"http://127.0.0.1:{port}")
        try:
            time.sleep(HOLD_S)
            client.rate_per_s = HIGH_PER_S
            wait_for_nodes(2, 2)
            time.sleep(2 * HOLD_S)

            client.rate_per_s = LOW_PER_S
            wait_for_nodes(1, 1)
            time.sleep(HOLD_S)
            settled_s = time.time()

            # Each drained node holds the only replica of its model.
            replace_a_worker(cluster.terminate)
            with metadata_mock() as metadata:
                replace_a_worker(lambda node: announce_interruption(cluster, node, metadata))
            time.sleep(2)
        finally:
            outcomes = client.stop()

        report = json.loads(cluster.output("coe", "report", "--json", cwd=folder))
        ray_nodes = json.loads(cluster.output("python", "-c", READ_NODES))
        return Run(project, node_type_of, client.sent_s, settled_s, outcomes, cluster.lifetimes(), ray_nodes, report)


def seconds_within(start_s, end_s, window_start_s, window_end_s):
    """Return the part of a lifetime that lies in a window. A node that still runs has no end."""
    return max(0.0, min(end_s or window_end_s, window_end_s) - max(start_s, window_start_s))


def test_no_request_fails_while_nodes_come_and_go(run):
    for node in run.lifetimes:
        times = (node.launched_s, node.joined_s, node.ended_s)
        launched, joined, ended = ("-" if at_s is None else f"{at_s - run.sent_s[0]:.0f} s" for at_s in times)
        print(f"{run.node_type_of[node.group]}: launched {launched}, joined {joined}, ended {ended}")
    print(f"{len(run.sent_s)} requests in {run.sent_s[-1] - run.sent_s[0]:.0f} s")

    assert run.outcomes == {"right": len(run.sent_s)}
    assert {run.node_type_of[node.group] for node in run.lifetimes if node.ended_s} == {T4, L4}


def test_the_report_bills_the_lifetimes_of_the_nodes(run):
    window = run.report["window"]["start_s"], run.report["window"]["end_s"]
    prices = {nodes.node_type: nodes.usd_per_hour for nodes in run.project.plan().nodes}
    expected_usd = sum(prices[name] * seconds_within(*times, *window) / 3600 for name, *times in run.ray_nodes)

    billed_usd = sum(row["usd"] for row in run.report["nodes"])
    peak_usd = run.project.plan().cost.usd_per_hour_allocation * (window[1] - window[0]) / 3600
    print(f"billed ${billed_usd:.5f}, lifetimes ${expected_usd:.5f}, fixed fleet ${peak_usd:.5f}")

    assert billed_usd == pytest.approx(expected_usd, rel=0.03)
    assert sum(hour["usd"] for hour in run.report["timeline"]["hours"]) == pytest.approx(billed_usd, rel=0.01)
    assert run.report["timeline"]["startup"]["nodes"] >= 4


def test_the_simulator_predicts_the_node_hours_of_the_rise_and_fall(run):
    arrival_s = np.array([sent_s for sent_s in run.sent_s if sent_s <= run.settled_s])
    window = arrival_s[0], arrival_s[-1]
    rented_s = window[1] - window[0]  # the head
    rented_s += sum(seconds_within(node.launched_s, node.ended_s, *window) for node in run.lifetimes)

    project = run.project
    node_start_s = fmean(node.joined_s - node.launched_s for node in run.lifetimes if node.joined_s)
    scenario = Scenario(scaling=project.file.service.scaling, node_start_s=node_start_s)

    # As in the run, every second query escalates.
    table = project.predictions()
    confidence = table.only(["small"]).probs.max(axis=(1, 2))
    item = np.resize([confidence.argmax(), confidence.argmin()], len(arrival_s))
    simulated = run_routers(project.plan(), project.profiles(), table, arrival_s - window[0], scenario, item=item)

    simulated_s = 3600 * sum(simulated.figures.node_hours.values())
    print(f"node-seconds from launch to release: {rented_s:.0f}, simulated {simulated_s:.0f}")
    assert simulated_s == pytest.approx(rented_s, rel=0.15)
