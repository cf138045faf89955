"""The joint planner: shared nodes and GPUs, safe beside a neighbor in overload, and never above the separate plans."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import replace
from unittest.mock import Mock

import numpy as np
import pytest

import coe
from coe.cost.money import monthly
from coe.cost.node_room import model_vcpus
from coe.cost.paid_capacity import idle_nodes
from coe.errors import Infeasible
from coe.placement.joint import layouts, planner, program
from coe.placement.joint.planner import Tenant, plan_fleet
from coe.placement.joint.slots import Processes
from coe.placement.queueing import Estimate
from coe.placement.request import SPLIT, PlanRequest, single_model_cascade
from coe.placement.schedule import schedule
from coe.placement.simulator.shared_gpus import SharedGpu, TimeSlice
from coe.placement.simulator.virtual_clock import run_virtually
from coe.placement.solver.candidates import build_candidate
from coe.placement.solver.packing import pack_nodes
from coe.placement.solver.pins import Pin
from coe.types import Cascade, Profiles, Scaling, Tier
from coe.types.hardware import FamilyQuota
from coe.types.loads import LoadCurve
from tests.support import factories

pytestmark = pytest.mark.slow

T4, CPU = coe.machines(["aws/g4dn.xlarge", "aws/c7i.xlarge"]).offers
T4_USD, CPU_USD = 730 * T4.usd_per_hour, 730 * CPU.usd_per_hour
SAMPLE = factories.table().split(SPLIT)
LARGE = single_model_cascade("large")
CASCADE = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.5), Tier(members=("large",))))
ITEM_S = 0.001


def tenant(name, rate_per_s=20.0, latency_s=0.5, offers=(T4, CPU), cascades=(LARGE,), more=(), **fields) -> Tenant:
    """A project whose large model runs only on a T4, and whose small one only on vCPUs, unless it has more profiles."""
    profiles = [factories.profile("large", "T4", ITEM_S, memory_gib=0.5), *more]
    profiles += [factories.profile("small", o.cpu_side.accelerator, 0.0001, memory_gib=0.2) for o in (T4, CPU)]

    workload = factories.workload(rate_per_s=rate_per_s, latency_s=latency_s)
    inputs = (factories.pool(), SAMPLE, Profiles(profiles=tuple(profiles)), coe.Prices(offers=offers), workload)
    request = PlanRequest(*inputs, cascades=cascades, name=name, has_reasons=False, **fields)
    return Tenant(request, schedule(request))


def planned(*tenants: Tenant, **options):
    """Plan a fleet, and count by other means that it holds its processes in equal slots."""
    fleet = plan_fleet("fleet", {each.alone.name: each for each in tenants}, **options)

    shares = defaultdict(list)
    for plan in (part.plan for part in fleet.tenants.values()):
        pack_nodes(plan)
        assert plan.router.node_type == fleet.head
        shares[fleet.head, False].append(plan.router.vcpus)
        for p in plan.placements:
            shares[p.node_type, plan.device(p).accelerators_per_node > 0] += [p.reserved_share] * p.replicas

    for (node_type, on_gpu), reserved in shares.items():
        per_node = 1 if on_gpu else model_vcpus(fleet.offer(node_type))
        assert sum(reserved) <= per_node * fleet.node_counts[node_type]
        assert len(set(reserved) - ({1.0} if on_gpu else set())) <= 1
    return fleet


def p99_beside_overload_s(rate_per_s: float, batch_size: int, neighbors: int) -> float:
    """Serve Poisson arrivals with one replica, on a GPU whose other processes never rest."""
    arrival_s = np.random.default_rng(0).exponential(1 / rate_per_s, 2000).cumsum()

    async def serve() -> list[float]:
        loop, gpu, whole = asyncio.get_running_loop(), SharedGpu(), TimeSlice(1.0, 1.0)
        start_s = loop.time()
        busy = [gpu.start(1e9, whole) for _ in range(neighbors)]

        done_s: list[float] = []
        while len(done_s) < len(arrival_s):
            await asyncio.sleep(max(0.0, arrival_s[len(done_s)] - (loop.time() - start_s)))
            waiting = np.searchsorted(arrival_s, loop.time() - start_s, side="right") - len(done_s)
            batch = int(np.clip(waiting, 1, batch_size))
            await gpu.start(ITEM_S * (2 + batch), whole)
            done_s += [loop.time() - start_s] * batch

        assert not any(each.done() for each in busy)
        return done_s

    return float(np.quantile(np.array(run_virtually(serve())) - arrival_s, 0.99))


def test_five_light_projects_share_one_gpu_and_the_saving_adds_up():
    fleet = planned(*(tenant(f"p{n}") for n in range(5)))

    assert fleet.node_counts == {"g4dn.xlarge": 1}
    assert (fleet.usd, fleet.separate_usd) == pytest.approx((T4_USD, 5 * T4_USD))
    assert fleet.saving.model_dump() == pytest.approx(
        {"baseline_usd": 5 * T4_USD, "sharing_usd": 4 * T4_USD, "precision_usd": 0, "cascades_usd": 0}
    )


def test_a_tight_slo_holds_beside_neighbors_in_overload_although_one_gpu_could_carry_all_loads():
    slo_s = 0.025
    fleet = planned(tenant("tight", latency_s=slo_s), *(tenant(f"p{n}") for n in range(4)))

    (placement,) = fleet.tenants["tight"].plan.placements
    neighbors = round(1 / placement.share) - 1
    assert p99_beside_overload_s(20 / placement.replicas, placement.batch_size, neighbors) <= slo_s
    assert p99_beside_overload_s(20, placement.batch_size, neighbors=4) > slo_s
    assert fleet.node_counts == {"g4dn.xlarge": 2}


def test_a_layout_that_the_estimate_overrates_fails_its_simulation_and_is_replaced(monkeypatch):
    tenants = (tenant("tight", latency_s=0.025), *(tenant(f"p{n}") for n in range(4)))
    estimate = layouts.estimate_latency
    monkeypatch.setattr(layouts, "estimate_latency", lambda *args: Estimate(estimate(*args).latency_s / 3, 1))

    (placement,) = planned(*tenants).tenants["tight"].plan.placements

    assert placement.share >= 0.25


def test_parts_that_miss_the_slo_in_short_runs_never_reach_the_program(monkeypatch):
    tenants = (tenant("tight", latency_s=0.025), *(tenant(f"p{n}") for n in range(4)))
    monkeypatch.setattr(layouts, "estimate_latency", lambda *_: Estimate(0.024, 1))
    monkeypatch.setattr(planner, "choose", Mock(wraps=program.choose))

    (placement,) = planned(*tenants, has_saving=False).tenants["tight"].plan.placements

    assert placement.share >= 0.25
    assert planner.choose.call_count == 1


def test_nodes_that_only_a_mix_of_layouts_fits_on_are_not_rented():
    request = tenant("any").request
    on_gpus = layouts.Part([Processes(T4, True, 0.25, np.array([5]))])
    on_vcpus = layouts.Part([Processes(CPU, False, 1.0, np.array([20]))])
    layout = layouts.Layout(build_candidate(LARGE, request), [[on_gpus, on_vcpus]], router_cores=0.0)

    # Four fifths of the project would fit on one GPU, and the rest on one CPU node.
    selection = program.choose([program.Options(request.workload, [layout])], [T4, CPU], np.ones(1))

    rented = {node_type: nodes.item() for node_type, nodes in selection.nodes.items()}
    assert rented == {"g4dn.xlarge": 0, "c7i.xlarge": 5}


def test_a_cascade_is_chosen_only_if_it_saves_a_node():
    light = planned(*(tenant(f"p{n}", cascades=(CASCADE, LARGE)) for n in range(2)))
    heavy = planned(*(tenant(f"p{n}", rate_per_s=400, cascades=(CASCADE, LARGE)) for n in range(2)))

    assert [part.plan.cascade for part in light.tenants.values()] == [LARGE, LARGE]
    assert sorted(len(part.plan.cascade.tiers) for part in heavy.tenants.values()) == [1, 2]
    assert heavy.usd == light.usd == pytest.approx(T4_USD)
    assert heavy.saving.cascades_usd == pytest.approx(T4_USD)
    assert all(bool(part.plan.answer_profile) == (part.plan.cascade == CASCADE) for part in heavy.tenants.values())


def test_reserved_nodes_are_paid_once():
    reserved = T4.model_copy(update={"market": "reserved", "quota": 3, "paid": True})

    fleet = planned(*(tenant(f"p{n}", offers=(reserved, CPU)) for n in range(2)))

    assert (fleet.usd, fleet.separate_usd) == pytest.approx((3 * T4_USD, 3 * T4_USD))
    assert not any(idle_nodes(part.plan) for part in fleet.tenants.values())


@pytest.mark.parametrize("limit", [{"quota": 1}, {"family_quotas": (FamilyQuota(family="g*", limit=4, unit="vCPUs"),)}])
def test_a_quota_applies_to_all_projects_together(limit):
    offers = (T4.model_copy(update=limit), CPU)

    assert planned(tenant("a", offers=offers), tenant("b", offers=offers)).separate_usd is None
    with pytest.raises(Infeasible, match=r"(?s)apply to all projects together.*quotas for 2 x g4dn\.xlarge"):
        planned(tenant("a", 400, offers=offers), tenant("b", 400, offers=offers))


def test_autoscaled_projects_share_their_minimum_nodes():
    load = LoadCurve.daily(100, 600)
    tenants = [tenant(f"p{n}", rate_per_s=600, load=load, scaling=Scaling()) for n in range(3)]

    fleet = planned(*tenants)

    assert fleet.min_nodes["g4dn.xlarge"] == 1 < fleet.node_counts["g4dn.xlarge"]
    assert T4_USD < fleet.usd < 0.8 * fleet.separate_usd
    assert fleet.separate_usd == pytest.approx(sum(monthly(each.alone).usd for each in tenants))


def test_autoscaling_costs_no_more_than_a_fixed_fleet_if_bursts_keep_all_replicas_running():
    on_cpu = [factories.profile("large", CPU.cpu_side.accelerator, 0.03, memory_gib=0.2)]
    bursts = LoadCurve(rate_per_s=np.tile([100.0, *[3.0] * 35], 4), bin_s=600.0)

    def fleet_usd(**fields) -> float:
        first = tenant("a", 100, more=on_cpu, **fields)
        others = (replace(first, alone=first.alone.model_copy(update={"name": name})) for name in "bc")
        return planned(first, *others, has_saving=False).usd

    assert fleet_usd(load=bursts, scaling=Scaling()) <= fleet_usd()


def test_a_running_plan_stays_and_sets_the_slot_of_a_newcomer():
    before = [tenant(f"p{n}") for n in range(2)]
    running = planned(*before).tenants

    fleet = planned(*(replace(each, fixed=running[each.alone.name].plan) for each in before), tenant("new"))

    assert all(fleet.tenants[name].plan == part.plan for name, part in running.items())
    assert fleet.node_counts == {"g4dn.xlarge": 2}
    assert planned(*before, tenant("new")).node_counts == {"g4dn.xlarge": 1}


def test_written_shares_that_could_slow_each_other_are_refused():
    def pinned(name: str, share: float) -> Tenant:
        return tenant(name, pins=(Pin("large", frozenset([T4.node_type]), replicas=1, share=share),))

    assert planned(pinned("a", 0.5), pinned("b", 0.5)).node_counts == {"g4dn.xlarge": 1}
    with pytest.raises(Infeasible, match="equal shares for all processes"):
        planned(pinned("a", 0.5), pinned("b", 0.125))


def test_a_fleet_that_costs_more_than_the_separate_plans_is_refused():
    running = tenant("a", rate_per_s=1400).alone
    tenants = (replace(tenant("a"), fixed=running), tenant("b"))

    with pytest.raises(Infeasible, match=r"no more than the \$768 of the separate plans"):
        planned(*tenants)
    assert planned(*tenants, may_cost_more=True).usd > 2 * T4_USD
