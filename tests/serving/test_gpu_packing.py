"""When a router restarts a replica to free a GPU. The cluster is a fake."""

from __future__ import annotations

import asyncio

import pytest

from coe.cluster.nodes import Node
from coe.router.balancing import ROUTER
from coe.serving.gpu_packing import INTERVAL_S, START_S, GpuPacking, GpuReservation, GpuUsage
from tests import report_case


def restart_times_s(*, router="a", gpus=2, free_gpus=1.0, state="RUNNING", status="HEALTHY", is_growing=False):
    """Return the restarts within ten minutes in which two halves on different GPUs block a whole replica."""
    plan = report_case.plan()
    large = plan.placements[-1].model_copy(update={"share": 1.0})
    small = large.model_copy(update={"member": "small", "share": 0.5})
    plan = plan.model_copy(update={"placements": (small, large)})

    halves = [{"replica_id": gpu, "state": state, "node_id": "node"} for gpu in "01"]
    deployments = {
        small.deployment: {"deployment_config": {}, "status": status, "replicas": halves},
        large.deployment: {"deployment_config": {}, "replicas": [{"replica_id": "whole", "state": "STARTING"}]},
    }
    usage = GpuUsage(
        {"deployments": deployments}, [Node("node", "", {}, {"GPU": gpus})], {"node": free_gpus}, is_growing
    )
    calls = []

    class Replicas:
        def running(self):
            return {ROUTER: {"a": "node", "b": "node"}}

        async def ask(self, _deployment, replica, method, **_options):
            calls.append(method)
            return GpuReservation("node", replica, 0.5)

        def kill(self, *_replica):
            calls.append("kill")

    async def watch():
        packing = GpuPacking(router, Replicas(), lambda: usage)
        times_s = []
        for now_s in range(0, 600, int(INTERVAL_S)):
            calls.clear()
            await packing.update(plan, now_s)
            if "kill" in calls:
                assert calls[-2:] == ["drain", "kill"]
                times_s.append(now_s)
        return times_s

    return asyncio.run(watch())


def test_restarts_become_rarer_if_they_do_not_help():
    assert restart_times_s() == [5, 25, 125]


def test_unknown_reservation_may_be_that_of_the_pending_replica():
    assert restart_times_s(gpus=3) == [START_S]


@pytest.mark.parametrize(
    "cluster",
    [
        pytest.param({"router": "b"}, id="another router acts"),
        pytest.param({"gpus": 3, "free_gpus": 2.0}, id="a GPU is free"),
        pytest.param({"free_gpus": 0.5}, id="another job fills a gap"),
        pytest.param({"state": "STOPPING"}, id="replicas are stopping"),
        pytest.param({"status": "UPDATING"}, id="an update would fail"),
        pytest.param({"is_growing": True}, id="a node is starting"),
    ],
)
def test_nothing_restarts_if(cluster):
    assert restart_times_s(**cluster) == []
