"""Incidents on nodes that Ray's real autoscaler starts and stops, with the node groups of the project's `aws.yaml`.

Run with `-s` to see what each incident cost.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from contextlib import contextmanager

import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.serving.cluster.local_cluster import free_port
from tests.serving.autoscaler_case import L4, MODELS, PROJECT, SCALING, T4, Client, wait_for, write_project
from tests.support.autoscaling_cluster import autoscaling_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

A10G = "g5.xlarge"
SPOT_L4 = f"{L4}-spot"
PEAK_PER_S = 4
CALL_S = 0.45

SLOW_WHILE_FILE_EXISTS = """
def slowing(rows):
    import os, time
    if os.path.exists({path!r}):
        time.sleep({seconds})
    return large(rows)
"""


class Service:
    """A deployed project whose large model needs two nodes at the peak, and one at half of it."""

    def __init__(self, folder, cluster, url, node_type_of):
        self.folder = folder
        self.cluster = cluster
        self.client = Client(url)
        self._url = url
        self._node_type_of = node_type_of

    def wait_for_workers(self, expected):
        def has_workers():
            return Counter(self._node_type_of[node.group] for node in self.cluster.workers()) == expected

        wait_for(has_workers, self.cluster, f"the workers {expected}")

    def wait_for_calls_on(self, node_type):
        def has_calls():
            time.sleep(3)
            return any(row["node_type"] == node_type and row["usd_busy"] for row in self.report()["nodes"])

        wait_for(has_calls, self.cluster, f"calls on {node_type}")

    def take_outcomes(self):
        """Return the outcomes since the last call, without interrupting the load."""
        previous = self.client
        self.client = Client(self._url)
        self.client.rate_per_s = previous.rate_per_s

        outcomes = previous.stop()
        print(f"{outcomes['right']} of {outcomes.total()} right")
        return outcomes

    def wait_until_all_are_right(self):
        def is_calm():
            time.sleep(8)
            return self.take_outcomes().keys() == {"right"}

        wait_for(is_calm, self.cluster, "a period without failures")

    def report(self):
        return json.loads(self.cluster.output("coe", "report", "--json", cwd=self.folder))

    def check_bill(self, node_type):
        """Compare the billed time of an instance type whose nodes have all left with the provider's log."""
        nodes = [node for node in self.cluster.lifetimes() if self._node_type_of[node.group] == node_type]
        (row,) = (row for row in self.report()["nodes"] if row["node_type"] == node_type)
        billed_s = 3600 * row["node_hours"]
        print(f"{node_type}: {billed_s:.0f} node-seconds, ${row['usd']:.4f}")

        slack_s = 10 * len(nodes)
        assert sum(node.ended_s - node.joined_s for node in nodes) - slack_s < billed_s
        assert billed_s < sum(node.ended_s - node.launched_s for node in nodes) + slack_s


@contextmanager
def deployed(folder, machines, **promise):
    port = free_port()
    write_project(folder, port)
    slowing = SLOW_WHILE_FILE_EXISTS.format(path=str(folder / "slow"), seconds=2 * CALL_S)
    (folder / "models.py").write_text(MODELS + slowing)

    timing = {1: f"{CALL_S} s"}
    settings = PROJECT | {
        "models": {"small": "models:small", "large": "models:slowing"},
        "machines": [f"aws/{T4}", *machines],
        "timings": {"small": {"T4": {1: "5 ms"}}, "large": {"L4": timing, "A10G": timing, "core": {1: "60 s"}}},
        "placement": {"small": PROJECT["placement"]["small"]},
        "promise": PROJECT["promise"] | {"p99": "10 s", "load": f"{PEAK_PER_S}/s", **promise},
        # With this start-up time, only the autoscaler's failed launches can trigger a fallback.
        "service": {"port": port, "scaling": SCALING | {"look_back_s": 8, "node_start_s": 600, "max_cost": "$3.2/h"}},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    write_cluster_files(coe.open(folder), folder / "cluster")

    launcher = yaml.safe_load((folder / "cluster/aws.yaml").read_text())
    groups = launcher["available_node_types"]
    head = groups.pop(launcher["head_node_type"])
    node_type_of = {name: group["labels"]["coe.dev/node-type"] for name, group in groups.items()}

    with autoscaling_cluster(groups, head=head, idle_s=60 * launcher["idle_timeout_minutes"]) as cluster:
        cluster.output("coe", "up", cwd=folder)
        service = Service(folder, cluster, f"http://127.0.0.1:{port}", node_type_of)
        try:
            yield service
        finally:
            service.client.stop()


def test_a_sold_out_gpu_type_and_then_a_slow_model_cost_dollars(tmp_path):
    with deployed(tmp_path, [f"aws/{L4}", f"aws/{A10G}"]) as service:
        with service.cluster.sold_out(L4):
            service.client.rate_per_s = PEAK_PER_S
            service.wait_for_workers({L4: 1, A10G: 1})
            service.wait_for_calls_on(A10G)
            service.wait_until_all_are_right()

        service.wait_for_workers({L4: 2})
        assert service.take_outcomes().keys() == {"right"}
        service.check_bill(A10G)

        # The plan has two nodes, and the ceiling allows three.
        (tmp_path / "slow").touch()
        service.wait_for_workers({L4: 3})
        service.take_outcomes()
        service.wait_until_all_are_right()
        assert len(service.cluster.workers()) == 3


def test_on_demand_nodes_replace_spot_nodes_until_those_return(tmp_path):
    with deployed(tmp_path, [f"aws/{L4}", {f"aws/{SPOT_L4}": 0.35}], spot=1.0) as service:
        with service.cluster.sold_out(SPOT_L4):
            for node in service.cluster.workers():
                service.cluster.kill(node)
            service.wait_for_workers({L4: 1})
            service.wait_for_calls_on(L4)
            service.wait_until_all_are_right()

        service.wait_for_workers({SPOT_L4: 1})
        assert service.take_outcomes().keys() == {"right"}
        service.check_bill(L4)
