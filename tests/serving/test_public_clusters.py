"""`serve run` and the report on Ray nodes that declare what those of public cluster files do."""

from __future__ import annotations

import json
import os
import time
import zlib
from contextlib import contextmanager

import httpx
import pytest
import yaml

from coe.serving.cluster.labels import ACCELERATOR_LABEL
from coe.serving.cluster.local_cluster import free_port
from tests.serving.autoscaler_case import HIGH_PER_S, Client, wait_for, write_project
from tests.support.autoscaling_cluster import autoscaling_cluster, node_group
from tests.support.nvidia_smi import install_gpus
from tests.support.public_clusters import A100_40, CLUSTERS, GI, machines_of, write_filling_project
from tests.support.stock_cluster import HTTP_OPTIONS, LEAN, START_NODE, TIMEOUT_S, StockCluster, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

SERVE_RUN = ("serve", "run", "--non-blocking", "coe.serve:app")


def install_driver(folder, gpu, count):
    """Write a node's `nvidia-smi`, and return the PATH that has it. Equal UUIDs would mean time-sliced GPUs."""
    folder.mkdir(parents=True, exist_ok=True)
    with pytest.MonkeyPatch.context() as patch:
        install_gpus(folder, patch, [(gpu.name, gpu.memory_mib)] * count, host=f"{zlib.crc32(bytes(folder)):x}")
        return os.environ["PATH"]


def resources(group):
    return [f"--num-cpus={group.cpus}", *([f"--memory={group.memory}"] if group.memory else [])]


@contextmanager
def running(groups, folder):
    head, *workers = groups
    options = [*resources(head), "--include-dashboard=false"]
    with stock_cluster(head_options=options, is_simulated=False, settings=LEAN) as cluster:
        for group in workers:
            gpus = [f"--num-gpus={group.gpus}", f"--labels={ACCELERATOR_LABEL}={group.gpu.label}"]
            for number in range(group.count):
                path = install_driver(folder / group.machine / str(number), group.gpu, group.gpus)
                host = StockCluster(cluster.environment | {"PATH": path})
                host.output(*START_NODE, f"--address={cluster.address}", *resources(group), *gpus)
        yield cluster


def report_after_queries(cluster, folder, port, *, awaits=""):
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        items = [{"input": [0, 0, 0]}] * 64
        httpx.post(f"http://127.0.0.1:{port}/predict", json={"items": items}, **HTTP_OPTIONS).raise_for_status()

        done = cluster.run("coe", "report", "--json", cwd=folder)
        if done.returncode == 0 and awaits in done.stdout:
            return json.loads(done.stdout)
        assert time.monotonic() < deadline_s, done.stderr


def usd_per_hour(report):
    hours = (report["window"]["end_s"] - report["window"]["start_s"]) / 3600
    return sum(row["usd"] for row in report["nodes"]) / hours


def test_a_plain_list_is_served_updated_and_billed_on_pods(tmp_path):
    groups, port = CLUSTERS["ray-service.high-throughput-llm"], free_port()
    folder = write_filling_project(tmp_path / "shop", groups, machines=machines_of(groups), service={"port": port})

    with running(groups, tmp_path) as cluster:
        cluster.output(*SERVE_RUN, cwd=folder)
        report = report_after_queries(cluster, folder, port)
        diagnosis = cluster.output("coe", "doctor", "--address", cluster.address, cwd=folder)

        with (folder / "gpu_models.py").open("a") as file:
            file.write("\nVERSION = 2\n")
        cluster.output(*SERVE_RUN, cwd=folder)
        updated = report_after_queries(cluster, folder, port)

    expected = sum(group.usd_per_hour for group in groups)
    assert [*map(usd_per_hour, (report, updated))] == pytest.approx([expected] * 2)
    assert updated["plan_fingerprint"] != report["plan_fingerprint"]
    assert "6 CPUs, 1 × L4, priced as 50% of a g2-standard-24" in diagnosis


def test_nodes_are_asked_once_and_a_replica_on_another_gpu_is_reported(tmp_path):
    groups, port = CLUSTERS["aviary-cluster"], free_port()
    placement = {"large": [{"machine": group.machine, "replicas": 1, "share": 1} for group in groups[1:]]}
    settings = {"machines": {"cluster": machines_of(groups)}, "placement": placement, "service": {"port": port}}
    folder = write_filling_project(tmp_path / "shop", groups, **settings)

    with running(groups, tmp_path) as cluster:
        cluster.output("coe", "check", cwd=folder)
        install_driver(tmp_path / "aws/p4de.24xlarge/0", A100_40, 8)  # if asked again, the node would no longer match

        cluster.output(*SERVE_RUN, cwd=folder)
        report = report_after_queries(cluster, folder, port, awaits="A100-40GB instead of the planned A100-80GB")
        alerts = httpx.get(f"http://127.0.0.1:{port}/live.json", **HTTP_OPTIONS).json()["alerts"]

    assert usd_per_hour(report) == pytest.approx(sum(group.usd_per_hour for group in groups))
    assert [alert["subject"] for alert in alerts if alert["kind"] == "device"] == ["large@p4de.24xlarge"]


def test_autoscaled_pods_are_billed_their_share_for_their_lifetimes(tmp_path):
    head, pod = CLUSTERS["stable-diffusion-rayserve-gpu"]
    port = free_port()
    write_project(tmp_path, port)
    settings = yaml.safe_load((tmp_path / "coe.yaml").read_text()) | {
        "machines": [head.machine, pod.machine],
        "timings": {"small": {"core": {1: "1 ms"}}, "large": {"core": {1: "200 s"}, "A10G": {1: "160 ms"}}},
        "placement": {"large": {"machine": pod.machine, "share": 1, "batch_size": 1}},
    }
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))

    labels = {ACCELERATOR_LABEL: pod.gpu.label}
    pods = node_group(labels, cpus=pod.cpus, gpus=1, memory_gib=pod.memory // GI, min_workers=1, max_workers=4)
    with autoscaling_cluster(
        {"gpu": pods}, head=node_group({}, cpus=head.cpus, memory_gib=head.memory // GI)
    ) as cluster:
        wait_for(cluster.workers, cluster, "the first pod")
        cluster.output(*SERVE_RUN, cwd=tmp_path)

        client = Client(f"http://127.0.0.1:{port}")
        try:
            client.rate_per_s = HIGH_PER_S
            wait_for(lambda: len(cluster.workers()) > 1, cluster, "a second pod")
            client.rate_per_s = 1
            wait_for(lambda: len(cluster.workers()) == 1, cluster, "its release")
        finally:
            outcomes = client.stop()

        report = json.loads(cluster.output("coe", "report", "--json", cwd=tmp_path))
        lifetimes = cluster.lifetimes()

    rows = {row["node_type"]: row for row in report["nodes"]}
    prices = {"m6i.2xlarge-2cpu": head.usd_per_hour, "g5.12xlarge-1gpu": pod.usd_per_hour}
    assert {name: row["usd_per_hour"] for name, row in rows.items()} == pytest.approx(prices)
    assert set(outcomes) == {"right"}

    # Ray registers a node between its launch and the end of `ray start`. The router looks once a second.
    start_s, end_s = report["window"]["start_s"], report["window"]["end_s"]
    joined_s = sum(min(life.ended_s or end_s, end_s) - max(life.joined_s, start_s) for life in lifetimes)
    starting_s = sum(life.joined_s - life.launched_s for life in lifetimes[1:])
    billed_s = 3600 * rows["g5.12xlarge-1gpu"]["node_hours"]
    print(f"billed {billed_s:.1f} s for {joined_s:.1f} s of {len(lifetimes)} pods")
    assert billed_s == pytest.approx(joined_s, abs=starting_s + len(lifetimes))
