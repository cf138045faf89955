"""A load rises above the reserved nodes and falls again, on Ray's real autoscaler with simulated GPUs."""

import json

import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.serving.cluster.local_cluster import free_port
from tests.serving.autoscaler_case import HIGH_PER_S, L4, LOW_PER_S, Client, wait_for, write_project
from tests.support.autoscaling_cluster import autoscaling_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

RESERVED = f"{L4}-reserved"
CHANGES = {
    "machines": [{f"aws/{L4}": {"market": "reserved", "usd_per_hour": 0.5, "quota": 1}}, f"aws/{L4}"],
    "timings": {"small": {"core": {1: "1 ms"}}, "large": {"L4": {1: "160 ms"}}},
    "placement": {"large": {"machine": "L4", "share": 1}},
}


def test_rented_nodes_start_above_the_reservation_and_return_to_zero(tmp_path):
    port = free_port()
    write_project(tmp_path, port)
    file = yaml.safe_load((tmp_path / "coe.yaml").read_text()) | CHANGES
    file["promise"]["load"] = {"mean": "3/s", "peak": f"{HIGH_PER_S}/s"}
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(file))
    write_cluster_files(coe.open(tmp_path), tmp_path / "cluster")

    launcher = yaml.safe_load((tmp_path / "cluster/aws.yaml").read_text())
    groups = launcher["available_node_types"]
    assert {group["node_config"]["InstanceType"] for group in groups.values()} == {L4}
    head = groups.pop(launcher["head_node_type"])

    with autoscaling_cluster(groups, head=head, idle_s=60 * launcher["idle_timeout_minutes"]) as cluster:
        cluster.output("coe", "up", cwd=tmp_path)
        client = Client(f"http://127.0.0.1:{port}")
        try:
            wait_for(lambda: len(client.sent_s) > 10 * LOW_PER_S, cluster, "ten seconds of low load")
            assert not cluster.lifetimes()

            client.rate_per_s = HIGH_PER_S
            wait_for(cluster.workers, cluster, "a rented node")
            sent = len(client.sent_s)
            wait_for(lambda: len(client.sent_s) > sent + 20 * HIGH_PER_S, cluster, "twenty seconds of high load")

            client.rate_per_s = LOW_PER_S
            wait_for(lambda: not cluster.workers(), cluster, "its release")
        finally:
            outcomes = client.stop()

        result = json.loads(cluster.output("coe", "report", "--json", cwd=tmp_path))
        (rented,) = cluster.lifetimes()

    rows = {row["node_type"]: row for row in result["nodes"]}
    window_s = result["window"]["end_s"] - result["window"]["start_s"]
    assert outcomes == {"right": len(client.sent_s)}
    assert (rows[RESERVED]["market"], rows[L4]["market"]) == ("reserved", "on_demand")
    assert rows[RESERVED]["usd"] == pytest.approx(0.5 * window_s / 3600, rel=0.05)
    assert 0 < rows[L4]["usd"] < 0.81 * (rented.ended_s - rented.launched_s + 10) / 3600
