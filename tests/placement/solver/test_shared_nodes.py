"""Routers beside models, and machines that consist of several nodes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coe.cascade.evaluate import evaluate
from coe.errors import Infeasible
from coe.placement.diff import diff
from coe.placement.effort import Effort
from coe.placement.month_search import cheapest_plan
from coe.placement.schedule import peak_plan
from coe.placement.solver.branch_and_bound import solve
from coe.placement.solver.check import check
from coe.placement.solver.packing import pack_nodes
from coe.placement.solver.problem import build_problem
from coe.placement.solver.routers import router_cores, router_vcpus
from coe.router.scaling import node_bounds
from coe.types import Prices, Scaling
from tests.placement.solver.shared_nodes_case import SINGLE_MODEL, cpu, make_plan, make_profiles
from tests.support import factories
from tests.support.plan_case import request_for

GPU = factories.offer("gpu", "T4", 0.5, quota=None)


def nodes(plan):
    return {node.node_type: node.count for node in plan.nodes}


def bill(plan):
    return {line.name: pytest.approx(line.usd) for line in plan.allocation_lines}


def test_one_gpu_machine_is_a_whole_cluster():
    plan = make_plan(cpu(), GPU, profiles=make_profiles("T4"), rate_per_s=50)

    assert nodes(plan) == {"gpu": 1}
    assert bill(plan) == {"nodes: gpu": 0.5}
    assert "on 1 vCPU of a shared gpu" in str(plan)
    assert plan.baseline.cost == plan.cost
    (node,) = pack_nodes(plan)
    assert node.is_router
    assert node.replicas


def test_router_on_a_cpu_node_pays_for_its_vcpu():
    plan = make_plan(cpu(), rate_per_s=50)

    assert bill(plan) == {"router: cpu": 0.05, "nodes: cpu": 0.05}
    assert "router $0.0500 + idle $0.0250" in str(plan)


def test_router_gets_a_node_if_that_is_cheaper_than_a_vcpu_beside_the_models():
    tiny = cpu("tiny", 1.0, 0.01).model_copy(update={"accelerator": "CPU-tiny"})

    assert nodes(make_plan(cpu(), tiny, rate_per_s=50)) == {"cpu": 1}
    full = make_plan(cpu(), tiny, rate_per_s=110)
    assert nodes(full) == {"cpu": 1, "tiny": 1}
    assert not full.router.shares_node


def test_machine_with_one_vcpu_holds_the_router_and_a_model():
    plan = make_plan(cpu(vcpus=1.0, quota=1), rate_per_s=20)

    assert plan.router.vcpus == 0.125
    assert min(pack_nodes(plan)[0].devices) >= 0
    with pytest.raises(Infeasible):
        make_plan(cpu(vcpus=1.0, quota=1), rate_per_s=55)


def test_redundant_routers_run_on_different_nodes():
    plan = make_plan(GPU, rate_per_s=10, router_replicas=2, survive_node_loss=True)

    assert nodes(plan) == {"gpu": 2}
    assert [(node.is_router, bool(node.replicas)) for node in pack_nodes(plan)] == [(True, True)] * 2


def test_routers_stay_off_spot_nodes():
    spot = GPU.model_copy(update={"market": "spot"})
    plan = make_plan(cpu(), spot, profiles=make_profiles("T4"), rate_per_s=50, on_demand_floor=0.0)

    assert nodes(plan) == {"cpu": 1, "gpu": 1}


def test_busy_router_takes_a_second_vcpu_for_its_proxy():
    def vcpus(rate_per_s):
        return router_vcpus(GPU, router_cores(factories.workload(rate_per_s=rate_per_s), [rate_per_s]))

    assert (vcpus(3600), vcpus(3900)) == (1, 2)


@pytest.mark.parametrize(("rate_per_s", "expected"), [(15, {"gpu": 1}), (17, {"cpu": 1, "gpu": 1})])
def test_router_leaves_a_gpu_node_whose_vcpus_are_needed_for_decoding(rate_per_s, expected):
    """At 40 ms per image and 60% utilization, one vCPU decodes 15 images/s."""
    offers = (cpu(), GPU.model_copy(update={"vcpus": 2.0}))
    profiles = make_profiles("T4", host_s=0.04)

    assert nodes(make_plan(*offers, profiles=profiles, rate_per_s=rate_per_s, latency_s=2.0)) == expected


def test_check_rejects_routers_without_room():
    stats = evaluate(SINGLE_MODEL, factories.table(n=400))

    def faults(offer, profiles, **workload):
        problem = build_problem(SINGLE_MODEL, stats, profiles, Prices(offers=(offer,)), factories.workload(**workload))
        solution = solve(problem)
        assert check(problem, solution) == []
        return check(problem, replace(solution, nodes={offer.node_type: 1}))

    assert faults(cpu(), make_profiles("CPU"), rate_per_s=110) == ["the replicas on cpu do not fit beside the routers"]
    assert faults(GPU, make_profiles("T4"), rate_per_s=1, router_replicas=2) == [
        "2 routers need as many gpu nodes, but there are 1"
    ]
    assert faults(
        GPU.model_copy(update={"vcpus": 2.0}), make_profiles("T4", host_s=0.04), rate_per_s=17, latency_s=2.0
    ) == ["the routers leave too few vCPUs for decoding on gpu"]


def test_a_diff_shows_changed_node_sharing():
    shared = make_plan(cpu(), rate_per_s=130)
    dedicated = shared.model_copy(update={"router": shared.router.model_copy(update={"vcpus": None})})

    assert [change.what for change in diff(dedicated, shared).placements] == ["routers"]


PARTS = (
    factories.offer("box-t4", "T4", 0.2, part_of="box"),
    factories.offer("box-l4", "L4", 0.4, part_of="box"),
)


def test_plan_pays_for_all_parts_of_a_machine():
    assert bill(make_plan(*PARTS, rate_per_s=100)) == {"nodes: box-t4": 0.4, "nodes: box-l4": 0.8}
    assert nodes(make_plan(*PARTS, GPU, rate_per_s=50)) == {"gpu": 1}
    assert nodes(make_plan(*PARTS, GPU, profiles=make_profiles("T4", "L4"), rate_per_s=100)) == {
        "box-t4": 1,
        "box-l4": 1,
    }


def test_unlisted_type_is_rented_only_for_more_routers_than_there_are_nodes():
    def fallback(**workload):
        request = request_for(
            make_plan(cpu(quota=1), rate_per_s=1),
            factories.table(),
            make_profiles("CPU"),
            Prices(offers=(cpu(quota=1),)),
        )
        return peak_plan(replace(request, effort=Effort.BOUND, may_add_router_nodes=True).with_workload(**workload))

    assert nodes(fallback(rate_per_s=50, router_s_per_query=0.02)) == {"cpu": 1, "c6a.large": 1}
    with pytest.raises(Infeasible):
        fallback(rate_per_s=110)


SERVER = factories.offer("server", "T4", 8.0, accelerators_per_node=8, vcpus=64.0, memory_gib=256.0, quota=None)
FOUR_ROUTERS = {"rate_per_s": 100, "router_s_per_query": 0.022, "latency_s": 2.0}
"""The routers have 2.2 cores of work."""


@pytest.mark.parametrize("quota", [None, 1])
def test_routers_share_a_server_that_has_room(quota):
    prices = Prices(offers=(SERVER.model_copy(update={"quota": quota}),))
    request = request_for(make_plan(SERVER, **FOUR_ROUTERS), factories.table(), make_profiles("T4"), prices)
    plan = peak_plan(replace(request, may_add_router_nodes=True))

    assert nodes(plan) == {"server": 1}
    assert [node.routers for node in pack_nodes(plan)] == [4]


def test_routers_on_one_node_each_take_their_vcpus_from_the_models():
    assert bill(make_plan(cpu(vcpus=6.0, usd_per_hour=0.6), **FOUR_ROUTERS)) == {"router: cpu": 0.4, "nodes: cpu": 0.2}

    plan = make_plan(cpu(vcpus=5.0), **FOUR_ROUTERS)
    assert [node.routers for node in pack_nodes(plan)] == [2, 2]


def test_routers_of_the_surviving_server_carry_the_load():
    plan = make_plan(SERVER, router_replicas=2, survive_node_loss=True, **FOUR_ROUTERS)

    assert [node.routers for node in pack_nodes(plan)] == [3, 3]


def test_routers_do_not_keep_an_autoscaled_fleet_from_shrinking_to_one_server():
    peak = make_plan(SERVER, rate_per_s=1200, router_s_per_query=0.0014, latency_s=2.0)
    plan = cheapest_plan(request_for(peak, factories.table(), make_profiles("T4"), Prices(offers=(SERVER,))))

    assert [node.routers for node in pack_nodes(peak)] == [1, 1, 1]
    assert node_bounds(plan, Scaling())["server"] == (1, 3)
