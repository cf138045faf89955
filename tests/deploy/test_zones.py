"""Pods can prefer one zone, and a plan prices the traffic between zones."""

from dataclasses import replace

import pytest

from coe.cost.network import zone_advice
from coe.deploy.manifests.kuberay import ray_service
from coe.project.check.bottlenecks import zone_warnings
from coe.types.kubernetes import KubernetesSettings
from coe.types.workloads import Payload
from tests.support.fleet_case import SETUP, aws_plan, shared_router_plan, snapshot


def test_pods_may_spread_by_default():
    assert "podAffinity" not in str(ray_service(aws_plan(), {"http_options": {"port": 8000}}, SETUP))


def test_every_pod_prefers_the_zone_of_the_others():
    setup = replace(SETUP, kubernetes=KubernetesSettings(prefer_one_zone=True))
    cluster = ray_service(aws_plan(), {"http_options": {"port": 8000}}, setup)["spec"]["rayClusterConfig"]
    pods = [group["template"] for group in (cluster["headGroupSpec"], *cluster["workerGroupSpecs"])]

    for pod in pods:
        (rule,) = pod["spec"]["affinity"]["podAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
        labels = rule["podAffinityTerm"]["labelSelector"]["matchLabels"]

        assert rule["podAffinityTerm"]["topologyKey"] == "topology.kubernetes.io/zone"
        assert all(labels.items() <= other["metadata"]["labels"].items() for other in pods)


@pytest.mark.parametrize("is_apart", [True, False])
def test_only_calls_to_other_nodes_are_priced(is_apart):
    plan = shared_router_plan(snapshot("g4dn.xlarge"), workers=snapshot("g5.xlarge") if is_apart else None)
    payload = Payload(request_bytes=100_000, item_bytes=100_000)
    workload = plan.workload.model_copy(update={"rate_per_s": 1000 / plan.stats.calls["large"], "payload": payload})

    plan = plan.model_copy(update={"workload": workload})
    advice = zone_advice(plan)

    # 0.1 GB/s for 730 hours, at $0.01 on each side.
    assert "$5,256 a month" in advice if is_apart else advice == ""
    assert [note.code for note in zone_warnings(plan)] == ["zone_traffic"] * is_apart
