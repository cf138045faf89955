"""A job on a cluster whose GPU group starts at zero nodes, under Ray's real autoscaler."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from tests.scoring import case
from tests.support.autoscaling_cluster import autoscaling_cluster, node_group

pytestmark = [pytest.mark.slow, pytest.mark.serving]

SETTINGS = """
machines: [aws/c7i.large, aws/g4dn.xlarge]
timings: {small: {core: {1: 0.1 ms, 64: 1 ms}}, large: {core: {1: 90 s, 64: 5760 s}, T4: {1: 1 s, 64: 64 s}}}
"""


@pytest.mark.long
def test_the_pass_of_the_reference_model_makes_the_autoscaler_add_a_gpu_node(log):
    rows = case.table(4000)
    case.write_project(Path(), SETTINGS)
    case.write_parts(Path("reviews"), rows)
    head = node_group({NODE_TYPE_LABEL: "c7i.large"}, cpus=2)
    gpus = node_group({NODE_TYPE_LABEL: "g4dn.xlarge"}, cpus=4, gpus=1, max_workers=1)

    with autoscaling_cluster({"gpus": gpus}, head=head, idle_s=600) as cluster:
        assert not cluster.lifetimes()
        options = [*case.FLAGS, "--deadline", "6h", "--address", cluster.address, "--yes", "--json"]
        done = cluster.run("coe", "score", "reviews", "-o", "scored", *options)

        assert done.returncode == 0, done.stderr + cluster.logs()
        assert [node.group for node in cluster.lifetimes()] == ["gpus"]

    case.assert_scored(Path("scored"), rows)
    job = json.loads(done.stdout)
    assert {line["node_type"] for line in job["lines"] if line["tier"] == 2} == {"g4dn.xlarge"}
    assert {name for name, gpu, _ in map(json.loads, log.read_text().splitlines()) if gpu} == {"large"}
