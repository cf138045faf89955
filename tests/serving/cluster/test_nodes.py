"""Nodes of a Ray cluster are matched with the instance types of a plan, and Ray's own scheduler agrees with our selectors."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace

import pytest
import ray
from ray._private.label_utils import validate_label_selector
from ray._raylet import node_labels_match_selector

import coe
from coe.errors import InvalidInput
from coe.serving.cluster import node_notes, service
from coe.serving.cluster.labels import ACCELERATOR_LABEL, NODE_TYPE_LABEL
from coe.serving.cluster.nodes import HEAD, Matching, is_selected, living, possible_offers
from coe.serving.occupancy import reserved_cpus
from coe.types import Placement, Plan, PlannedNodes, RouterPlacement, Scaling
from tests.serving.cluster.nodes_case import node
from tests.support import factories


def plan_on(counts: dict[str, int], router: str = "c7i.large") -> Plan:
    offers = coe.machines([f"aws/{name}" if "/" not in name else name for name in counts]).offers[: len(counts)]
    nodes = [
        PlannedNodes.model_construct(node_type=o.node_type, count=n)
        for o, n in zip(offers, counts.values(), strict=True)
    ]
    return Plan.model_construct(offers=offers, nodes=nodes, placements=(), router=RouterPlacement(node_type=router))


def selected(found: Matching, nodes: list[dict], node_type: str) -> set[str]:
    """The nodes that Ray itself finds for a selector."""
    selector = found.selector(node_type)
    assert validate_label_selector(selector) is None
    by_ray = {each.id for each in living(nodes) if node_labels_match_selector(dict(each.labels), selector)}
    assert by_ray == {each.id for each in living(nodes) if is_selected(each.labels, selector)}
    return by_ray


PLAN = plan_on({"c7i.large": 1, "g4dn.xlarge": 2, "g6.xlarge": 1})


def test_rays_own_labels_are_enough() -> None:
    nodes = [node("head", cpus=0), node("t1", "T4"), node("t2", "T4"), node("l", "L4"), node("other", "A10G")]
    found = Matching(PLAN, living(nodes))
    assert not found.missing()
    later = [*nodes, node("t3", "T4")]
    assert [selected(found, later, n.node_type) for n in PLAN.nodes] == [{"head"}, {"t1", "t2", "t3"}, {"l"}]
    assert found.router_options(1)["num_cpus"] == 0, "as on KubeRay, where the head declares none"
    assert "1 T4 and 4 CPUs as g4dn.xlarge ($0.526 per hour)" in next(node_notes.assumptions(found))


def test_nodes_with_our_label_are_used_as_before() -> None:
    labelled = [
        node(name, gpu, labels={NODE_TYPE_LABEL: kind})
        for name, gpu, kind in [
            ("head", "", "c7i.large"),
            ("t1", "T4", "g4dn.xlarge"),
            ("t2", "T4", "g4dn.xlarge"),
            ("l", "L4", "g6.xlarge"),
        ]
    ]
    found = Matching(PLAN, living([*labelled, node("of-others", "T4")]))
    assert [found.selector(n.node_type) for n in PLAN.nodes] == [{NODE_TYPE_LABEL: n.node_type} for n in PLAN.nodes]
    assert not list(node_notes.assumptions(found))


@pytest.mark.parametrize("cpus", [0, 1, 2, 3, 8])
def test_an_unlabeled_head_of_any_size_is_the_node_that_was_added_for_the_router(cpus):
    plan = plan_on({"c7i.xlarge": 1, "c6a.large": 1}, router="c6a.large")
    offers = (plan.offers[0], plan.offers[1].model_copy(update={"for_routers": True}))
    nodes = living([node("head", cpus=cpus), node("worker")])

    found = Matching(plan.model_copy(update={"offers": offers}), nodes, coe.machines(["aws/c7i.large"]).offers[:1])

    assert found.nodes == {"c6a.large": [nodes[0]], "c7i.xlarge": [nodes[1]]}
    assert possible_offers(nodes[0], offers, "c6a.large") == [offers[1]]


@pytest.mark.parametrize(
    ("gpu", "cpus", "smaller", "larger"),
    [("", 3, "c7i.large", "c7i.xlarge"), ("T4", 6, "g4dn.xlarge", "g4dn.12xlarge")],
)
def test_a_node_between_two_types_is_a_pod_of_the_larger_unless_the_plan_needs_the_smaller(gpu, cpus, smaller, larger):
    """A stored plan may have taken it for the smaller type, and must still find its nodes."""
    nodes = living([node("head", "L4"), node("worker", gpu, cpus=cpus)])
    offers = coe.machines([f"aws/{smaller}", f"aws/{larger}"]).offers[:2]

    for planned in (smaller, larger):
        assert Matching(plan_on({"g6.xlarge": 1, planned: 1}, "g6.xlarge"), nodes, offers).nodes[planned] == [nodes[1]]
    assert [offer.node_type for offer in possible_offers(nodes[1], offers)] == [larger]


def test_a_node_that_could_be_a_pod_of_several_types_is_the_one_that_it_fills():
    offers = coe.machines(["aws/c7i.large", "aws/c7i.xlarge", "aws/c7i.2xlarge"]).offers[:3]

    assert possible_offers(*living([node("worker", cpus=3)]), offers) == [offers[0]]


def test_instance_types_with_the_same_gpu_are_told_apart_or_not_used() -> None:
    larger = coe.machines(["aws/g4dn.2xlarge"]).offers[:1]
    nodes = [
        node("head"),
        node("small", "T4"),
        node("big", "T4", cpus=8),
        node("odd", "T4", cpus=3),
        node("four", "T4", gpus=4),
    ]
    found = Matching(PLAN, living(nodes), larger)
    assert selected(found, nodes, "g4dn.xlarge") == {"small"}
    assert found.missing() == {"g4dn.xlarge": 1, "g6.xlarge": 1}
    assert "1 T4 and 3 CPUs, which could be aws/g4dn.xlarge or aws/g4dn.2xlarge" in node_notes.shortage(found)
    assert "\n" not in node_notes.shortage(found)


@pytest.mark.parametrize(
    ("machine", "label"), [("gcp/a2-ultragpu-1g", "A100"), ("aws/p5.4xlarge", "H100"), ("aws/p3.2xlarge", "V100")]
)
def test_rays_names_of_gpus_leave_out_the_memory(machine: str, label: str) -> None:
    nodes = [node("head"), node("gpu", label)]
    found = Matching(plan_on({"c7i.large": 1, machine: 1}), living(nodes))
    assert selected(found, nodes, machine.partition("/")[2]) == {"gpu"}


def test_a_gpu_that_is_stated_as_a_resource_counts() -> None:
    nodes = [node("head"), node("old", GPU=1, **{"accelerator_type:L4": 1}), node("unknown", GPU=1)]
    found = Matching(plan_on({"c7i.large": 1, "g6.xlarge": 1}), living(nodes))
    assert (selected(found, nodes, "g6.xlarge"), selected(found, nodes, "c7i.large")) == ({"old"}, {"head"})


def test_a_single_router_stays_on_the_head_and_leaves_the_workers_to_models() -> None:
    found = Matching(plan_on({"c7i.large": 3}), living([node("head", cpus=2), node("a", cpus=2), node("b", cpus=2)]))
    assert not found.missing()
    assert HEAD in found.router_options(1)["resources"]
    assert "resources" not in found.router_options(2)


def test_the_prices_of_a_stock_cluster_are_never_guessed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "connected", lambda _: nullcontext())
    monkeypatch.setattr(
        ray, "nodes", lambda: [node("head", cpus=2), node("t1", "T4"), node("t2", "T4"), node("l", "L4")]
    )
    with pytest.raises(InvalidInput, match=r"cluster: \[aws/c6a.large, aws/g4dn.xlarge, aws/g6.xlarge\]") as refused:
        service.offers_of_cluster("a:1")
    assert len(refused.value.problems) == 1
    named = coe.machines(["aws/c6a.large", {"aws/g4dn.xlarge": 0.2}, "aws/g6.xlarge"]).offers
    found = {
        offer.node_type: (offer.quota, offer.usd_per_hour) for offer in service.offers_of_cluster("a:1", named).offers
    }
    assert found == {"c6a.large": (1, 0.0765), "g4dn.xlarge": (2, 0.2), "g6.xlarge": (1, 0.8048)}


def shared_plan(counts: dict[str, int], replicas: int = 1, *, routers: int = 1) -> Plan:
    """A plan whose routers take one vCPU on nodes of the first type, beside replicas that take one device each."""
    node_type = next(iter(counts))
    placement = Placement.model_construct(member="large", node_type=node_type, replicas=replicas, share=1.0, api=None)
    router = RouterPlacement(node_type=node_type, replicas=routers, vcpus=1)
    return plan_on(counts).model_copy(
        update={"router": router, "placements": (placement,), "workload": factories.workload()}
    )


def test_one_gpu_machine_is_a_whole_cluster() -> None:
    matching = Matching(shared_plan({"g4dn.xlarge": 1}), living([node("head", "T4")]))

    assert not matching.missing()
    assert matching.router_options(1) == {"num_cpus": 1, "num_gpus": 0, "resources": {HEAD: 0.001}}
    assert matching.unplanned_head is None


@pytest.mark.parametrize(
    ("cpus", "replicas", "reserved", "scaling", "claim"),
    [
        pytest.param([2], 1, 0, None, 1, id="planned-room"),
        pytest.param([1], 1, 0, None, 0, id="node-declares-fewer-cpus"),
        pytest.param([2], 1, 0.5, None, 0.5, id="other-application"),
        pytest.param([2, 2], 3, 0, None, 0, id="replicas-can-fill-the-head"),
        pytest.param([2], 1, 0, Scaling(max_replicas=4), 0, id="autoscaled-replicas-can-fill-the-head"),
    ],
)
def test_a_router_reserves_only_cpus_that_replicas_cannot_take_first(cpus, replicas, reserved, scaling, claim) -> None:
    labels = {NODE_TYPE_LABEL: "c7i.large"}
    head, *workers = living(node(name, cpus=n, labels=labels) for name, n in zip(["head", "a"], cpus, strict=False))
    nodes = [replace(head, reserved_cpus=reserved), *workers]

    matching = Matching(shared_plan({"c7i.large": len(cpus)}, replicas), nodes)

    assert matching.router_options(1, scaling)["num_cpus"] == claim


def test_a_cpu_head_runs_the_router_of_a_gpu_plan_and_is_reported_as_unbilled() -> None:
    matching = Matching(shared_plan({"g4dn.xlarge": 1}), living([node("head", cpus=0), node("worker", "T4")]))

    assert not matching.missing()
    assert [each.id for each in matching.router_nodes(1)] == ["head"]
    assert matching.router_options(1) == {"num_cpus": 0, "num_gpus": 0, "resources": {HEAD: 0.001}}
    assert "head node (no GPU and 0 CPUs), whose cost is NOT included" in [*node_notes.assumptions(matching)][-1]


def test_several_routers_run_on_the_planned_nodes() -> None:
    nodes = [node("head"), node("a", "T4"), node("b", "T4")]
    matching = Matching(shared_plan({"g4dn.xlarge": 2}, 2, routers=2), living(nodes))

    assert matching.router_options(2) == {"num_cpus": 1, "num_gpus": 0, "label_selector": {ACCELERATOR_LABEL: "in(T4)"}}
    assert matching.unplanned_head is None


@pytest.mark.parametrize(
    ("labels", "needed"),
    [({}, f"{ACCELERATOR_LABEL}=T4"), ({NODE_TYPE_LABEL: "c7i.large"}, f"{NODE_TYPE_LABEL}=g4dn.xlarge")],
)
def test_the_waiting_note_names_the_label_that_replicas_select(labels, needed) -> None:
    matching = Matching(shared_plan({"g4dn.xlarge": 1}), living([node("head", labels=labels)]))

    assert f"1 x g4dn.xlarge (label {needed})" in node_notes.waiting_note(matching)
    assert is_selected(dict([needed.split("=")]), matching.selector("g4dn.xlarge"))


def test_cpus_of_the_plan_that_is_replaced_count_as_free() -> None:
    def application(name: str, config: dict) -> dict:
        return {"deployments": {name: {"deployment_config": config, "replicas": [{"node_id": "head"}] * 2}}}

    applications = {
        "ours": application("router", {"user_config": {"plan": {"name": "shop"}}}),
        "other-plan": application("router", {"user_config": {"plan": {"name": "bank"}}}),
        "other": application("Echo", {"ray_actor_options": {"num_cpus": 0.25}}),
    }

    assert reserved_cpus(applications, "shop") == reserved_cpus(applications, "shop", "ours") == {"head": 2.5}
    assert reserved_cpus(applications, "shop", "staging") == {"head": 4.5}


@pytest.mark.parametrize("other_gpu", ["A100-80GB", "A100-40GB-MIG-3g.20gb"])
@pytest.mark.parametrize(("count", "used"), [(1, {"right"}), (2, {"right", "other"})])
def test_another_gpu_behind_the_same_label_is_a_last_resort_with_a_warning(other_gpu, count, used) -> None:
    entries = [node("right", "A100", cpus=12), node("other", "A100", cpus=12)]
    nodes = [replace(n, reported_gpu=other_gpu if n.id == "other" else "A100-40GB") for n in living(entries)]

    matching = Matching(plan_on({"gcp/a2-highgpu-1g": count}, router="a2-highgpu-1g"), nodes)

    assert not matching.missing()
    assert selected(matching, entries, "a2-highgpu-1g") == used
    assert (f"{other_gpu} instead of the A100-40GB" in " ".join(node_notes.assumptions(matching))) == ("other" in used)
