"""A project's plan is fitted to the nodes of a running cluster: those of this machine, or a CPU head with workers."""

from __future__ import annotations

import pickle
from dataclasses import replace

import pytest

import coe
from coe.deploy.services.deployable import deployable
from coe.deploy.up import target_nodes, this_machine
from coe.errors import Unavailable
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.nodes import NODE_ID_LABEL, living
from tests.serving.cluster.nodes_case import node
from tests.support.gpu_project import write_gpu_project
from tests.support.nvidia_smi import install_gpus

pytestmark = pytest.mark.slow

T4, L4 = ("Tesla T4", 15360), ("NVIDIA L4", 23034)
ON_T4 = {"small": {"machine": "T4", "share": 0.25}, "large": {"machine": "T4", "replicas": 2, "share": 0.5}}
MIXED = {"small": "L4", "large": "T4"}


@pytest.fixture
def choose(tmp_path, monkeypatch):
    """Return a function from nodes and project settings to the target and the notes for the user."""

    def choose_on(nodes, *, gpus=(), is_local=False, reserved_cpus=0.0, **settings):
        install_gpus(tmp_path, monkeypatch, gpus)
        cluster = [replace(each, address="10.0.0.1", reserved_cpus=reserved_cpus) for each in living(nodes)]
        monkeypatch.setattr(target_nodes, "connected_nodes", lambda *_: cluster)
        monkeypatch.setattr(target_nodes, "default_address", lambda: "10.0.0.1:6379")
        monkeypatch.setattr(target_nodes.service, "own_node_id", lambda: "head")
        monkeypatch.setattr(target_nodes.service, "routers_may_be_apart", lambda _: False)

        project, notes = coe.open(write_gpu_project(tmp_path / "shop", **settings)), []
        target = target_nodes.choose_target(
            deployable(project), is_local=is_local, needs_nodes=True, notify=notes.append
        )
        return pickle.loads(pickle.dumps(target)), "\n".join(notes)

    return choose_on


def replicas(plan):
    return {p.member: (p.replicas, p.share, plan.offer(p.node_type).accelerator) for p in plan.placements}


def test_machines_here_serves_the_planned_replicas_and_shares(choose):
    target, notes = choose([node("head", "T4", gpus=2)], gpus=[T4, T4], machines={"here": 1.0}, placement=ON_T4)

    assert replicas(target.plan) == {"small": (1, 0.25, "T4"), "large": (2, 0.5, "T4")}
    assert target.places.selector("here") == {NODE_ID_LABEL: "head"}
    assert "estimates" not in notes


def test_machines_here_refuses_a_node_with_too_few_gpus(choose):
    with pytest.raises(Unavailable, match=r"CUDA_VISIBLE_DEVICES=0,1 ray start --head --num-cpus \d+ --num-gpus 2"):
        choose([node("head", "T4")], gpus=[T4, T4], machines={"here": 1.0}, placement=ON_T4)


def test_local_keeps_what_fits_on_the_gpu_and_says_what_was_reduced(choose):
    target, notes = choose([node("head", "L4")], is_local=True, machines=["aws/g4dn.xlarge"], placement=ON_T4)

    assert replicas(target.plan) == {"small": (1, 0.25, "L4"), "large": (1, 0.5, "L4")}
    assert "large runs on 1 x 0.5 L4 instead of the planned 2 x 0.5 T4" in notes
    assert [(n.node_type, n.count, n.usd_per_hour) for n in target.plan.nodes] == [("this-machine-L4", 1, 2 * 0.526)]


def test_local_models_leave_the_cpus_of_other_applications(choose):
    nodes = [node("head", cpus=2)]
    target, _ = choose(nodes, is_local=True, reserved_cpus=1.5, machines=["aws/g4dn.xlarge"], placement=ON_T4)

    assert sum(p.replicas * p.share for p in target.plan.placements) == 0.5
    assert target.places.router_options(1)["num_cpus"] == 0


def test_one_node_for_mixed_gpus_is_refused_with_the_commands(choose):
    with pytest.raises(Unavailable) as refusal:
        choose([node("head", "T4", gpus=3)], gpus=[T4, L4, T4], machines={"here": 1.0}, placement=MIXED)

    _, stop, head, worker = str(refusal.value).splitlines()
    assert stop.strip() == "ray stop"
    assert "CUDA_DEVICE_ORDER=PCI_BUS_ID CUDA_VISIBLE_DEVICES=0,2 ray start --head" in head
    assert "--num-gpus 2 --labels coe.dev/node-type=here-T4,ray.io/accelerator-type=T4" in head
    assert "CUDA_VISIBLE_DEVICES=1 ray start --address 127.0.0.1:6379" in worker


def test_each_gpu_type_gets_its_node(choose):
    nodes = [node("head", "T4"), node("second", "L4")]
    target, _ = choose(nodes, gpus=[T4, L4], machines={"here": 1.0}, placement=MIXED)

    chosen = {p.member: target.places.selector(p.node_type)[NODE_ID_LABEL] for p in target.plan.placements}
    assert chosen == {"small": "second", "large": "head"}


@pytest.mark.parametrize(
    ("machines", "labels", "billed"),
    [
        pytest.param(["aws/g4dn.xlarge", "aws/m6i.large"], {}, {"m6i.large": 0.096}, id="listed"),
        pytest.param(["aws/g4dn.xlarge"], {NODE_TYPE_LABEL: "c6a.large"}, {"c6a.large": 0.0765}, id="labeled"),
        pytest.param(["aws/g4dn.xlarge"], {}, {}, id="unknown"),
    ],
)
def test_a_cpu_head_is_billed_or_named_as_not_included(choose, machines, labels, billed):
    nodes = [node("head", cpus=2, labels=labels), node("worker", "T4")]
    target, notes = choose(nodes, machines=machines, placement={"small": "T4", "large": "T4"})

    plan = target.plan
    assert {n.node_type: n.count * n.usd_per_hour for n in plan.nodes} == {"g4dn.xlarge": 0.526, **billed}
    assert plan.cost.usd_per_hour_allocation == pytest.approx(0.526 + sum(billed.values()))
    assert sum(line.usd for line in plan.allocation_lines) == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert plan.baseline.cost.usd_per_hour_allocation == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert ("NOT included" in notes) == (not billed)


def test_missing_nodes_name_the_listed_hardware_that_the_cluster_has(choose):
    with pytest.raises(Unavailable, match=r"1 x g4dn.xlarge .* keep only aws/g6.xlarge in `machines`"):
        choose([node("head", "L4")], machines=["aws/g4dn.xlarge", "aws/g6.xlarge"], placement={"large": ["T4", "L4"]})


def test_models_that_cannot_use_the_gpu_run_on_the_cpu_with_local(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [T4])
    project = coe.open(write_gpu_project(tmp_path / "shop", machines=["aws/g4dn.xlarge"], placement=ON_T4))
    load = this_machine.loaded_on

    def load_without_small(device, member, *arguments):
        if member.name == "small":
            raise Unavailable("small has no CUDA build")
        return load(device, member, *arguments)

    monkeypatch.setattr(this_machine, "loaded_on", load_without_small)
    notes = []
    plan = this_machine.plan_for_new_nodes(deployable(project), notes.append)

    assert replicas(plan) == {"small": (1, 1.0, "CPU-here"), "large": (2, 0.5, "T4")}
    assert {"small has no CUDA build", "small runs on the CPU instead of the planned 1 x 0.25 T4"} <= set(notes)
    assert {n.node_type for n in plan.nodes} == {
        n.offer.node_type for n in this_machine.local_fleet(deployable(project)).nodes
    }


def test_with_a_whole_cloud_unlabeled_nodes_are_taken_for_the_planned_types(choose):
    nodes = [node("head", cpus=2), node("worker", "T4", cpus=4)]
    target, notes = choose(nodes, machines="aws", placement={"small": "aws/c6a.*", "large": "T4"})

    assert {planned.node_type for planned in target.plan.nodes} == {"c6a.large", "g4dn.xlarge"}
    assert "no GPU and 2 CPUs as c6a.large" in notes


def test_with_a_whole_cloud_a_larger_gpu_node_is_not_billed_as_the_planned_one(choose):
    target, notes = choose([node("head", "T4", cpus=16)], machines="aws", placement={"small": "T4", "large": "T4"})

    assert [(planned.node_type, planned.usd_per_hour) for planned in target.plan.nodes] == [("g4dn.4xlarge", 1.204)]
    assert "larger nodes than planned" in notes


def labeled(name, node_type, cpus):
    return node(name, cpus=cpus, labels={NODE_TYPE_LABEL: node_type})


ON_CPUS = {"machines": ["aws/c7i.large"], "placement": {"small": {"share": 1}, "large": {"replicas": 4}}}


@pytest.mark.parametrize(
    ("types", "billed"),
    [
        pytest.param(["c7i.xlarge", "c7i.large"], {"c7i.xlarge": 1, "c7i.large": 1}, id="a larger head"),
        pytest.param(["c7i.2xlarge"], {"c7i.2xlarge": 1}, id="one node for all"),
    ],
)
def test_larger_nodes_replace_missing_ones_at_their_own_price(choose, tmp_path, types, billed):
    offers = coe.machines([f"aws/{name}" for name in types]).offers
    nodes = [labeled("worker" if n else "head", o.node_type, int(o.vcpus)) for n, o in enumerate(offers)]
    target, _ = choose(nodes, **ON_CPUS)

    plan, planned = target.plan, coe.open(tmp_path / "shop").plan()
    assert [(planned_nodes.node_type, planned_nodes.count) for planned_nodes in planned.nodes] == [("c7i.large", 3)]
    assert {planned_nodes.node_type: planned_nodes.count for planned_nodes in plan.nodes} == billed
    assert plan.cost.usd_per_hour_allocation == pytest.approx(sum(offer.usd_per_hour for offer in offers))
    assert sum(p.replicas for p in plan.placements if p.member == "large") == 4
    assert (plan.baseline, plan.cascade) == (planned.baseline, planned.cascade)
    assert not target.places.missing()


def test_the_smaller_nodes_of_an_earlier_plan_still_serve(choose, tmp_path):
    nodes = [labeled(name, "c7i.large", 2) for name in ("head", "worker", "another")]
    target, notes = choose(nodes, **ON_CPUS | {"machines": ["aws/c7i.large", "aws/c7i.xlarge"]})

    assert "c7i.xlarge" in {planned.node_type for planned in coe.open(tmp_path / "shop").plan().nodes}
    assert [(planned.node_type, planned.count) for planned in target.plan.nodes] == [("c7i.large", 3)]
    assert "smaller nodes than planned" in notes
    assert not target.places.missing()


def test_a_larger_node_on_which_the_replicas_do_not_fit_is_refused(choose):
    with pytest.raises(Unavailable, match=r"missing nodes that the plan needs: 3 x c7i.large"):
        choose([labeled("head", "c7i.xlarge", 4)], **ON_CPUS)
