"""A node is what it declares, has the GPU that its driver reports, and costs its share of its machine."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

import coe
from coe.cost.machines import find_listed
from coe.cost.price_list import bandwidth_gbit_per_s
from coe.deploy.manifests.node_selection import node_selection
from coe.deploy.manifests.provider_names import device_resource
from coe.members.devices.assignment import Device
from coe.serving.cluster.node_types import declared_offers, offers_by_label
from coe.serving.cluster.nodes import living, possible_offers, relative_size, with_shared_gpus_marked
from coe.serving.inventory import own_gpu_model
from coe.serving.member import device_alert
from coe.types import Placement
from coe.types.kubernetes import KubernetesSettings
from tests.serving.cluster.nodes_case import node
from tests.support.nvidia_smi import install_gpus

A100S = ["gcp/a2-highgpu-1g", "gcp/a2-ultragpu-1g"]


def own(name, gpu):
    return {name: {"vcpus": 12, "memory_gib": 64, "accelerator": gpu, "usd_per_hour": 0.4}}


@given(st.lists(st.tuples(st.integers(1, 2), st.integers(0, 24)), min_size=1, max_size=4))
def test_gpu_pods_divide_their_machine_and_each_finds_its_own_type(sizes):
    machine = find_listed("aws/p4d.24xlarge")
    nodes = living(node(f"pod{n}", "A100", gpus=gpus, cpus=cpus) for n, (gpus, cpus) in enumerate(sizes))

    offers = declared_offers(nodes, [machine])

    share = sum(gpus for gpus, _ in sizes) / 8
    assert sum(o.quota * o.invoice_usd_per_hour for o in offers) == pytest.approx(share * machine.invoice_usd_per_hour)
    assert sum(o.quota * bandwidth_gbit_per_s(o) for o in offers) == share * bandwidth_gbit_per_s(machine)
    assert len({offer.node_type for offer in offers}) == len(set(sizes))
    assert [(o.accelerators_per_node, o.declared_cpus) for pod in nodes for o in possible_offers(pod, offers)] == sizes


def test_a_head_without_cpus_runs_no_model_and_shares_the_machine_of_cpu_pods():
    machine = find_listed("aws/m6i.2xlarge")
    nodes = living([node("head", cpus=0), node("a", cpus=3, memory=4 * 2**30), node("b", cpus=3, memory=5 * 2**30)])

    workers, head = declared_offers(nodes, [machine])

    assert (workers.node_type, workers.quota, workers.memory_gib) == ("m6i.2xlarge-3cpu", 2, 4)
    assert head.for_routers
    assert head.usd_per_hour + 2 * workers.usd_per_hour == pytest.approx(7 / 8 * machine.usd_per_hour)


def test_an_autoscaler_adds_workers_like_the_running_ones_but_no_head():
    machines = coe.machines(["aws/m6i.xlarge", {"aws/g5.12xlarge": {"quota": 2}}]).offers

    offers = declared_offers(living([node("head", cpus=2), node("pod", "A10G")]), machines, can_grow=True)

    assert {o.node_type: o.quota for o in offers} == {"m6i.xlarge": None, "m6i.xlarge-2cpu": 1, "g5.12xlarge-1gpu": 8}


def test_pods_of_an_owned_server_select_the_kubernetes_label_of_that_server():
    server = {"vcpus": 12, "memory_gib": 64, "accelerator": "L4", "accelerators_per_node": 2, "usd_per_hour": 1}
    (pod,) = declared_offers(living([node("pod", "L4")]), coe.machines([{"box": server}]).offers)

    assert pod.node_type == "box-1gpu"
    assert node_selection(pod, {}, KubernetesSettings())["nodeSelector"] == {"coe.dev/node-type": "box"}


def test_pods_for_servers_keep_the_name_in_their_label():
    machine = find_listed("aws/g5.12xlarge")

    (offer,) = offers_by_label(living([node("a", "A10G"), node("b", "A10G")]), [machine])

    assert (offer.node_type, offer.quota, offer.usd_per_hour) == ("g5.12xlarge", 2, machine.usd_per_hour / 4)


@pytest.mark.parametrize(
    ("label", "gpus", "machines", "matches"),
    [
        pytest.param("A100", [("NVIDIA A100-SXM4-80GB", 81920)], A100S, ["a2-ultragpu-1g"], id="two-sizes"),
        pytest.param("A100", [("NVIDIA A100-SXM4-80GB", 81920)], A100S[:1], [], id="unlisted-size"),
        pytest.param("A100", [], A100S, ["a2-highgpu-1g", "a2-ultragpu-1g"], id="logical"),
        pytest.param("A100", [("Tesla T4", 15360)], A100S[:1], ["a2-highgpu-1g"], id="logical-on-another-gpu"),
        pytest.param("H100", [("NVIDIA H100 PCIe", 81559)], [own("box", "H100")], ["box"], id="loosely-described"),
        pytest.param(
            "G", [("NVIDIA GeForce RTX 4090", 24564)], [own("a", "RTX-3090"), own("b", "RTX-4090")], ["b"], id="geforce"
        ),
        pytest.param("RTX", [("NVIDIA RTX A6000", 49140)], [own("box", "A6000")], ["box"], id="a6000"),
        pytest.param(
            "RTX",
            [("NVIDIA RTX PRO 6000 Blackwell Server Edition", 97887)],
            ["aws/g7e.4xlarge"],
            ["g7e.4xlarge"],
            id="g7e",
        ),
    ],
)
def test_the_driver_completes_rays_label(tmp_path, monkeypatch, label, gpus, machines, matches):
    install_gpus(tmp_path, monkeypatch, gpus)
    (worker,) = living([node("worker", label, cpus=12)])

    offers = possible_offers(replace(worker, reported_gpu=own_gpu_model()), coe.machines(machines).offers)

    assert [offer.node_type for offer in offers] == matches


def test_rays_resource_gives_the_size_of_a_logical_a100():
    (worker,) = living(
        [node("worker", "A100", cpus=12, **{"accelerator_type:A100": 1, "accelerator_type:A100-80G": 1})]
    )

    assert [offer.node_type for offer in possible_offers(worker, coe.machines(A100S).offers)] == ["a2-ultragpu-1g"]


def test_a_mig_slice_is_not_priced_as_a_whole_gpu():
    (worker,) = living([node("worker", "A100")])

    assert not possible_offers(replace(worker, reported_gpu="A100-40GB-MIG-1g.5gb"), coe.machines(A100S).offers)


@pytest.mark.parametrize(("assigned", "alerts"), [("0", True), ("1", False), ("2", False)], ids=["T4", "L4", "logical"])
def test_a_replica_compares_the_gpu_that_it_was_given(tmp_path, monkeypatch, assigned, alerts):
    install_gpus(tmp_path, monkeypatch, [("Tesla T4", 15360), ("NVIDIA L4", 23034)])
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", assigned)

    alert = device_alert(Placement.model_construct(member="large", node_type="g6.xlarge"), Device("L4"))

    assert bool(alert) == ("T4 instead of the planned L4" in alert) == alerts


def test_time_sliced_pods_have_the_capacity_and_the_price_of_one_gpu():
    machine = find_listed("aws/g4dn.xlarge")
    pods = living(node(name, "T4", gpus=1, cpus=2) for name in "cab")

    marked = with_shared_gpus_marked(pods, {"a": ["GPU-1"], "b": ["GPU-1"], "c": ["GPU-2"]})

    assert [pod.id for pod in marked if possible_offers(pod, [machine])] == ["c", "a"]
    assert sum(relative_size(pod, machine) for pod in marked) == 2
    assert [offer.quota for offer in declared_offers(marked, [machine])] == [2]


@pytest.mark.parametrize(
    ("machine", "profile", "resource", "partition"),
    [
        ("aws/p4d.24xlarge", "1g.5gb", "nvidia.com/mig-1g.5gb", None),
        ("aws/p4d.24xlarge", "1g.5gb+me", "nvidia.com/mig-1g.5gb.me", None),
        ("gcp/a2-highgpu-1g", "1g.5gb", "nvidia.com/gpu", "1g.5gb"),
    ],
)
def test_a_pod_asks_for_a_mig_slice_by_the_name_that_its_platform_uses(machine, profile, resource, partition):
    offer = find_listed(machine).model_copy(update={"accelerator": f"A100-40GB-MIG-{profile}"})

    selector = node_selection(offer, {}, KubernetesSettings())["nodeSelector"]

    assert device_resource(offer) == resource
    assert selector.get("cloud.google.com/gke-gpu-partition-size") == partition
