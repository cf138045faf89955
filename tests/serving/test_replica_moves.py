"""Every planned replica starts on Ray, and none stops before its successor runs. `pytest -s` prints the figures."""

from __future__ import annotations

import time

import psutil
import pytest

from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.serving.sleeping_case import (
    placed,
    read_loads,
    replica_states,
    servers,
    traffic,
    write_model,
    write_project,
)
from tests.support.autoscaling_cluster import autoscaling_cluster, node_group

pytestmark = [pytest.mark.serving, pytest.mark.long]

SERVE_RUN = ("serve", "run", "--non-blocking", "coe.serve:app", "project=.")


def running(**replicas):
    return {(model, "RUNNING"): count for model, count in replicas.items()}


def test_scaling_up_moves_the_only_replica_of_a_voter_without_losing_a_query(tmp_path):
    """At the floor, two voters share a T4. At the peak, each T4 must hold one voter and one large replica."""
    port = free_port()
    folder = write_project(
        tmp_path / "shop",
        ["a", "b", "c"],
        gpus=3,
        rate_per_s=14,
        load_s=12,
        memory_gib={"large": 10, "a": 3, "b": 3, "c": 3},
        service={"port": port, "scaling": {"look_back_s": 6, "upscale_delay_s": 0, "peak_window_s": 900}},
    )

    with servers(1, gpus=3) as cluster:
        cluster.output(*SERVE_RUN, cwd=folder)
        with traffic(f"http://127.0.0.1:{port}/predict", 13.5) as queries:
            wait_until(lambda: replica_states(cluster) == running(a=1, b=1, c=1, large=3))

    assert sum(model != "large" for model, *_ in read_loads(folder, 1)) > 3, "a voter has moved"
    assert {outcome for kind, outcome in queries if kind == "easy"} == {"right"}


def test_four_replicas_of_over_half_a_gpu_start_on_two_servers_and_are_updated(tmp_path):
    """A server's two gaps add up to a share, so Ray sends it a third replica, and an update a successor."""
    placement = placed(small=(1, 0.125), large=(4, 0.625))
    service = {"port": free_port()}
    folder = write_project(tmp_path / "shop", ["small"], gpus=2, nodes=2, placement=placement, service=service)

    with servers(2, gpus=2) as cluster:
        began_s = time.monotonic()
        cluster.output(*SERVE_RUN, cwd=folder)
        print(f"\nall replicas run after {time.monotonic() - began_s:.0f} s")
        assert replica_states(cluster) == running(small=1, large=4)

        write_model(folder, "large", version=2)
        cluster.output(*SERVE_RUN, cwd=folder)

    assert len(read_loads(folder, 2)) == 4


def test_a_compaction_for_which_no_gpu_has_room_ends_and_replicas_still_start(tmp_path):
    """By their sum, three replicas of 0.625 fit on one server with two GPUs."""
    port = free_port()
    placement = placed(small=(1, 0.125), large=(3, 0.625))
    folder = write_project(tmp_path / "shop", ["small"], gpus=2, nodes=2, placement=placement, service={"port": port})

    with servers(2, gpus=2, RAY_SERVE_NODE_COMPACTION_DELAY_S="10") as cluster:
        cluster.output(*SERVE_RUN, cwd=folder)
        with traffic(f"http://127.0.0.1:{port}/predict", 4) as queries:
            wait_until(lambda: replica_states(cluster)["large", "PENDING_MIGRATION"])
            began_s = time.monotonic()
            wait_until(lambda: replica_states(cluster) == running(small=1, large=3))
            print(f"\nthe compaction ends after {time.monotonic() - began_s:.0f} s")

        # During the next attempt, a replica that is to stay dies.
        wait_until(lambda: replica_states(cluster)["large", "PENDING_MIGRATION"])
        (application,) = cluster.applications().values()
        replicas = application["deployments"]["large@box"]["replicas"]
        loads = len(read_loads(folder, 1))
        psutil.Process(next(replica["pid"] for replica in replicas if replica["state"] == "RUNNING")).kill()

        wait_until(lambda: len(read_loads(folder, 1)) > loads)
        wait_until(lambda: replica_states(cluster) == running(small=1, large=3))

    assert {outcome for _, outcome in queries} == {"right"}


def test_the_autoscaler_adds_a_server_although_the_gaps_add_up_to_a_share(tmp_path):
    placement = placed(small=(1, 0.125), large=(3, 0.625))
    service = {"port": free_port()}
    folder = write_project(tmp_path / "shop", ["small"], gpus=2, nodes=2, placement=placement, service=service)

    labels = {"ray.io/accelerator-type": "T4", "coe.dev/node-type": "box"}
    workers = {"box": node_group(labels, cpus=8, gpus=2, memory_gib=16, max_workers=1)}
    with autoscaling_cluster(workers, head=node_group(labels, cpus=8, gpus=2), idle_s=60) as cluster:
        cluster.output(*SERVE_RUN, "wait_for_nodes=true", cwd=folder)
        assert len(cluster.workers()) == 1

    assert [model for model, *_ in read_loads(folder, 1)].count("large") == 3
