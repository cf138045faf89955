"""Replicas with the planner's fitted shares start on Ray's logical GPUs, and answer."""

import time

import pytest

from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.serving.sleeping_case import replica_states, servers, traffic, write_project

pytestmark = [pytest.mark.serving, pytest.mark.long]


@pytest.mark.parametrize(
    ("memory_gib", "nodes", "gpus"),
    [
        pytest.param(dict.fromkeys(("a", "b", "c", "d", "e", "large"), 4.2), 2, 1, id="thirds on two nodes"),
        pytest.param({"a": 9.8, "b": 5.3, "c": 3.4, "large": 7.6}, 1, 2, id="different shares on one node"),
    ],
)
def test_models_that_fill_two_gpus_start(tmp_path, memory_gib, nodes, gpus):
    """With standard shares, neither project has a plan."""
    port = free_port()
    voters = [name for name in memory_gib if name != "large"]
    settings = {"memory_gib": memory_gib, "service": {"port": port}}
    folder = write_project(tmp_path / "shop", voters, gpus=gpus, nodes=nodes, rate_per_s=1, **settings)

    with servers(nodes, gpus=gpus) as cluster:
        cluster.output("serve", "run", "--non-blocking", "coe.serve:app", "project=.", cwd=folder)
        wait_until(lambda: replica_states(cluster) == {(name, "RUNNING"): 1 for name in memory_gib})

        with traffic(f"http://127.0.0.1:{port}/predict", 2) as queries:
            time.sleep(3)

    assert set(queries) == {("easy", "right"), ("hard", "right")}
