"""Servers with several GPUs, on Ray. The GPUs are declared to Ray and simulated on the CPU."""

from __future__ import annotations

import json
import threading
from collections import Counter
from contextlib import contextmanager, suppress

import httpx
import psutil
import pytest

import coe
from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.support.gpu_project import write_gpu_project
from tests.support.stock_cluster import HTTP_OPTIONS, START_NODE, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

RECORD_GPU = """
import json
Path({folder!r}, f"gpu-of-{{os.getpid()}}").write_text(json.dumps(os.environ.get("CUDA_VISIBLE_DEVICES")))
"""


def server(name, gpu, count):
    hardware = {"vcpus": 16, "memory_gib": 64, "accelerator": gpu, "accelerators_per_node": count}
    return {name: {**hardware, "usd_per_hour": 1.0, "quota": 1}}


def node_options(name, gpu, count):
    return [f"--num-gpus={count}", f"--labels=ray.io/accelerator-type={gpu},coe.dev/node-type={name}"]


def running_replicas(cluster):
    """Return the deployment of each running replica of a model, by process ID."""
    return {
        replica["pid"]: name
        for application in cluster.applications().values()
        for name, deployment in application["deployments"].items()
        for replica in deployment["replicas"]
        if "@" in name and replica["state"] == "RUNNING"
    }


@contextmanager
def escalating_load(url):
    stop = threading.Event()

    def send():
        while not stop.wait(0.2):
            with suppress(httpx.HTTPError):
                httpx.post(url, json={"items": [{"input": [0, 0, 0]}] * 4}, **HTTP_OPTIONS)

    threads = [threading.Thread(target=send) for _ in range(4)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def test_every_planned_replica_starts_while_scaling_and_after_losses(tmp_path):
    """At the floor, Ray puts small replicas together. At the peak, each T4 must hold one small and one large."""
    port = free_port()
    memory_gib = {"small": 3, "large": 10}
    folder = write_gpu_project(
        tmp_path / "shop",
        machines=[server("l4box", "L4", 1), server("t4box", "T4", 3)],
        memory_gib=memory_gib,
        timings={"small": {"T4": {1: "1 ms"}}, "large": {"T4": {1: "300 ms"}, "L4": {1: "300 ms"}}},
        placement={
            "small": {"machine": "T4", "replicas": 3, "share": 0.25},
            "large": [{"machine": "T4", "replicas": 3, "share": 0.75}, {"machine": "L4", "replicas": 1}],
        },
        service={"port": port, "scaling": {"min_replicas": {"small": 3}, "look_back_s": 5, "upscale_delay_s": 0}},
    )
    with (folder / "gpu_models.py").open("a") as file:
        file.write(RECORD_GPU.format(folder=str(tmp_path)))
    plan = coe.open(folder).plan()

    def wait_for_plan(lost=()):
        planned = {placement.deployment: placement.replicas for placement in plan.placements}
        wait_until(
            lambda: Counter(name for pid, name in running_replicas(cluster).items() if pid not in lost) == planned
        )

        replicas = running_replicas(cluster)
        used_gib = Counter()
        for pid, deployment in replicas.items():
            model, node_type = deployment.split("@")
            used_gib[node_type, json.loads((tmp_path / f"gpu-of-{pid}").read_text())] += memory_gib[model]
        assert used_gib == {("l4box", "0"): 10, ("t4box", "0"): 13, ("t4box", "1"): 13, ("t4box", "2"): 13}
        return [pid for pid, deployment in replicas.items() if deployment.endswith("t4box")]

    with stock_cluster(head_options=node_options("l4box", "L4", 1)) as cluster:
        start_worker = [*START_NODE, f"--address={cluster.address}", "--num-cpus=1", *node_options("t4box", "T4", 3)]
        cluster.output(*start_worker)
        cluster.output("serve", "run", "--non-blocking", "coe.serve:app", "project=.", cwd=folder)
        assert Counter(running_replicas(cluster).values())["large@t4box"] == 1

        url = f"http://127.0.0.1:{port}/predict"
        with escalating_load(url):
            pids = wait_for_plan()

            psutil.Process(pids[0]).kill()
            pids = wait_for_plan(lost=pids[:1])

            raylet = next(parent for parent in psutil.Process(pids[0]).parents() if parent.name() == "raylet")
            raylet.kill()
            wait_until(lambda: running_replicas(cluster).keys().isdisjoint(pids))
            cluster.output(*start_worker)
            wait_for_plan()

        wait_until(lambda: httpx.post(url, json={"items": [{"input": [0, 0, 0]}]}, **HTTP_OPTIONS).is_success)


def test_second_project_runs_on_the_gpu_that_the_first_leaves(tmp_path):
    port = free_port()
    timings = {model: {"core": {1: "20 s"}, "T4": {1: "5 ms"}} for model in ("small", "large")}

    with stock_cluster(head_options=node_options("box", "T4", 2)) as cluster:
        for name in ("first", "second"):
            service = {"port": port, "route_prefix": f"/{name}"}
            folder = write_gpu_project(
                tmp_path / name, machines=[server("box", "T4", 2)], timings=timings, service=service
            )
            options = ["--non-blocking", f"--name={name}", f"--route-prefix=/{name}"]
            cluster.output("serve", "run", *options, "coe.serve:app", "project=.", cwd=folder)

        assert [cluster.settled(name)["status"] for name in ("first", "second")] == ["RUNNING"] * 2
        assert Counter(running_replicas(cluster).values()) == {"small@box": 2, "large@box": 2}


def test_colocated_replicas_reserve_their_memory_on_one_gpu(tmp_path):
    """The small model needs over half of the memory, and the large one over half of the time."""
    port = free_port()
    memory_gib = {"small": 7.5, "large": 3}
    folder = write_gpu_project(
        tmp_path / "shop",
        machines=[server("box", "T4", 1)],
        memory_gib=memory_gib,
        placement={
            "small": {"machine": "T4", "replicas": 1, "share": 0.125},
            "large": {"machine": "T4", "replicas": 1, "share": 0.625},
        },
        service={"port": port},
    )

    with stock_cluster(head_options=node_options("box", "T4", 1)) as cluster:
        cluster.output("serve", "run", "--non-blocking", "coe.serve:app", "project=.", cwd=folder)
        (application,) = cluster.applications().values()

        for model, gib in memory_gib.items():
            options = application["deployments"][f"{model}@box"]["deployment_config"]["ray_actor_options"]
            assert options["num_gpus"] >= (gib + 0.5) / 15

        url = f"http://127.0.0.1:{port}/predict"
        assert httpx.post(url, json={"items": [{"input": [0, 0, 0]}]}, **HTTP_OPTIONS).is_success
