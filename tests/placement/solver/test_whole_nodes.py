"""A node's GPUs, vCPUs and memory, planned together."""

import numpy as np
import pytest

from coe.cost.capacity import thread_speedup
from coe.cost.money import usd_range
from coe.errors import Infeasible
from coe.placement.request import single_model_cascade
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.router_run import run_routers
from coe.placement.solver.packing import pack_nodes
from coe.router.scaling import node_bounds
from coe.serving.cluster.vcpu_replicas import max_replicas_per_node, stays_on_head
from coe.types import BatchTiming, Cascade, Prices, Profiles, Scaling, Scenario, Tier
from coe.types.records import BatchRun
from tests.support import factories, plan_case

TABLE = factories.table(n=400)
SMALL = TABLE.members[0]
CASCADE = Cascade(tiers=(Tier(members=(SMALL,), rule="score", threshold=0.7), Tier(members=("large",))))
LARGE = single_model_cascade("large")
GPU = factories.offer("gpu", "T4", 1.0, quota=None)


def cpu(vcpus, memory_gib=16.0, name="cpu"):
    fields = {"accelerators_per_node": 0, "vcpus": vcpus, "memory_gib": memory_gib, "quota": None}
    return factories.offer(name, "CPU", 0.05 * vcpus, **fields)


def timed(member, device, seconds, host_s=0.0, **changes):
    """A model without batching, so that one device carries 0.6 / seconds queries/s."""
    timing = BatchTiming(batch_size=1, latency_p50_s=seconds, latency_p99_s=seconds, host_s=host_s)
    return factories.profile(member, device, 1.0).model_copy(update={"timings": (timing,), **changes})


def make_plan(cascade, offers, profiles, **workload):
    return plan_case.planned(cascade, prices=Prices(offers=offers), profiles=Profiles(profiles=profiles), **workload)


def nodes(plan):
    return {node.node_type: node.count for node in plan.nodes}


BESIDE_GPU = (timed(SMALL, "CPU-gpu", 0.01), timed(SMALL, "CPU", 0.01), timed("large", "T4", 0.001))


@pytest.mark.parametrize(("rate_per_s", "count"), [(120, 1), (121, 2), (300, 2), (301, 3)])
def test_cpu_model_gets_the_vcpus_that_the_router_and_the_gpu_leave(rate_per_s, count):
    plan = make_plan(CASCADE, (GPU,), BESIDE_GPU, rate_per_s=rate_per_s)

    assert nodes(plan) == {"gpu": count}
    assert [placement.on_vcpus for placement in plan.placements] == [True, False]
    assert sum(line.usd for line in plan.allocation_lines) == pytest.approx(count)
    assert min(free for node in pack_nodes(plan) for free in node.devices) >= 0
    assert node_bounds(plan, Scaling())["gpu"] == (1, count)


def test_cpu_node_is_rented_only_for_what_the_gpu_node_cannot_hold():
    assert nodes(make_plan(CASCADE, (GPU, cpu(2)), BESIDE_GPU, rate_per_s=120)) == {"gpu": 1}
    assert nodes(make_plan(CASCADE, (GPU, cpu(2)), BESIDE_GPU, rate_per_s=200)) == {"gpu": 1, "cpu": 1}


def test_cost_range_counts_the_vcpus_of_gpu_nodes():
    estimated = timed(SMALL, "CPU-gpu", 0.01, origin="estimated", error_factor=1.5)
    plan = make_plan(CASCADE, (GPU,), (estimated, BESIDE_GPU[-1]), rate_per_s=120)

    assert usd_range(plan) == pytest.approx((730, 2 * 730))


def test_decoding_keeps_its_vcpus():
    escalated_per_s = 120 * make_plan(CASCADE, (GPU,), BESIDE_GPU).stats.reach[1]
    host_s = 1.5 * 0.6 / escalated_per_s  # one and a half vCPUs at the target utilization
    profiles = (BESIDE_GPU[0], timed("large", "T4", host_s + 0.001, host_s))

    assert nodes(make_plan(CASCADE, (GPU,), profiles, rate_per_s=120)) == {"gpu": 2}
    assert nodes(make_plan(CASCADE, (GPU,), profiles, rate_per_s=90)) == {"gpu": 1}


def test_network_leaves_the_gpu_only_if_that_saves_a_node():
    def small_is_on_vcpus(gpu_s):
        profiles = (*BESIDE_GPU, timed(SMALL, "T4", gpu_s))
        plan = make_plan(CASCADE, (GPU,), profiles, rate_per_s=100)
        assert nodes(plan) == {"gpu": 1}
        return plan.placements[0].on_vcpus

    assert not small_is_on_vcpus(0.001)
    assert small_is_on_vcpus(0.006)


def test_head_keeps_its_memory():
    profiles = (timed("large", "CPU", 0.01),)  # 1 GiB for each replica

    assert nodes(make_plan(LARGE, (cpu(4, memory_gib=8),), profiles, rate_per_s=180)) == {"cpu": 1}
    assert nodes(make_plan(LARGE, (cpu(4, memory_gib=4.8),), profiles, rate_per_s=120)) == {"cpu": 1}
    assert nodes(make_plan(LARGE, (cpu(4, memory_gib=4.8),), profiles, rate_per_s=180)) == {"cpu": 2}
    assert not make_plan(LARGE, (cpu(1, memory_gib=2),), profiles, rate_per_s=1).router.shares_node


def test_model_takes_several_vcpus_for_their_memory():
    plan = make_plan(LARGE, (cpu(4, memory_gib=8),), (timed("large", "CPU", 0.01, memory_gib=3.4),), rate_per_s=100)
    (placement,) = plan.placements

    # The router leaves three vCPUs, which hold only one such replica. The second vCPU adds no speed.
    assert (placement.replicas, placement.share, placement.full_s) == (2, 2, 0.01)
    assert nodes(plan) == {"cpu": 2}
    assert [len(node.replicas) for node in pack_nodes(plan)] == [0, 2]


@pytest.mark.parametrize(
    ("latency_s", "share", "origin"),
    [(0.25, 1, "measured, tests"), (0.15, 2, "(measured)"), (0.1, 4, "EXTRAPOLATED from 2")],
)
def test_threads_are_used_only_as_far_as_the_slo_needs(latency_s, share, origin):
    profiles = (timed("large", "CPU", 0.1, thread_speedups={2: 1.8}),)
    plan = make_plan(LARGE, (cpu(16, memory_gib=32),), profiles, rate_per_s=1, latency_s=latency_s)

    assert plan.placements[0].share == share
    assert origin in plan.profile_origins["large@cpu"]


def test_model_without_measured_speedups_has_one_thread():
    with pytest.raises(Infeasible):
        make_plan(LARGE, (cpu(16),), (timed("large", "CPU", 0.1),), rate_per_s=1, latency_s=0.15)


def test_speedup_follows_amdahls_law_and_never_exceeds_the_threads():
    assert thread_speedup(timed("large", "CPU", 1, thread_speedups={2: 1.6}), 2) == pytest.approx(1.6)
    assert thread_speedup(timed("large", "CPU", 1, thread_speedups={2: 1.6}), 8) == pytest.approx(1 / (0.25 + 0.75 / 8))
    assert thread_speedup(timed("large", "CPU", 1, thread_speedups={2: 2.3}), 4) == pytest.approx(4)


def test_cpu_replicas_stay_on_the_head_or_spread_over_the_nodes():
    few = make_plan(CASCADE, (GPU,), BESIDE_GPU, rate_per_s=120)
    many = make_plan(CASCADE, (GPU,), BESIDE_GPU, rate_per_s=300)

    assert [stays_on_head(few, placement, Scaling()) for placement in few.placements] == [True, False]
    assert not stays_on_head(many, many.placements[0], Scaling())
    assert [max_replicas_per_node(many, placement, None) for placement in many.placements] == [3, None]


@pytest.mark.slow
def test_autoscaled_cpu_replicas_pay_their_part_and_keep_no_gpu_node():
    profiles = (timed(SMALL, "CPU-gpu", 0.02), timed("large", "T4", 0.08))
    plan = make_plan(CASCADE, (GPU,), profiles, rate_per_s=50, latency_s=2.0)
    scaling = Scaling(look_back_s=5, peak_window_s=10, node_idle_s=5)
    arrival_s = np.concatenate([poisson(stream(0, "peak"), 50, 15), np.arange(16.0, 90.0)])

    run = run_routers(plan, Profiles(profiles=profiles), TABLE, arrival_s, Scenario(scaling=scaling))

    assert sum("released" in event for _, event in run.events) == nodes(plan)["gpu"] - 1 > 0
    (share,) = {call.share for call in run.records if isinstance(call, BatchRun) and call.member == SMALL}
    assert 0 < share == plan.placements[0].billed_share < 0.1
