"""Batch sizes between the timed ones, and plans that only the simulator accepts."""

import math
from dataclasses import replace

import numpy as np
import pytest

from coe.cost.capacity import on_node, service_s
from coe.placement.acceptance import Judge
from coe.placement.floors import with_simulated_floor
from coe.placement.month import with_month
from coe.placement.request import single_model_cascade
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.month import price_month
from coe.placement.simulator.router_run import run_routers
from coe.placement.solver.batch_sizes import interpolate_profile, with_shared_batch_sizes
from coe.placement.solver.branch_and_bound import solve
from coe.placement.solver.candidates import PlanningInputs, build_candidate
from coe.placement.solver.check import check, price
from coe.placement.solver.pins import Pin
from coe.placement.solver.wider_search import solve_widely
from coe.types import BatchTiming, Prices, Profiles, Scaling
from coe.types.loads import LoadCurve
from tests.support import factories
from tests.support.planning.small_projects import TABLE, SmallProject, small_project

pytestmark = pytest.mark.slow

LARGE = single_model_cascade("large")


def rent(project):
    plan = project.plan()
    return math.inf if plan is None else plan.cost.usd_per_hour_allocation


def with_workload(project, **changes):
    return replace(project, workload=project.workload.model_copy(update=changes))


def slow_model(error_factor=None, **workload):
    """A model that takes 100 ms on nodes with 16 vCPUs."""
    timing = BatchTiming(batch_size=1, latency_p50_s=0.1, latency_p99_s=0.1 * (error_factor or 1))
    profile = factories.profile("large", "CPU", 1.0, error_factor=error_factor).model_copy(
        update={"timings": (timing,)}
    )
    offer = factories.offer("cpu", "CPU", 1.0, accelerators_per_node=0, vcpus=16, memory_gib=32, quota=None)
    return SmallProject(LARGE, Profiles(profiles=(profile,)), Prices(offers=(offer,)), factories.workload(**workload))


def test_refining_intervals_finds_the_optimum_over_all_batch_sizes():
    gains = 0
    for seed in range(12):
        project = small_project(seed)
        inputs = PlanningInputs(factories.pool(), TABLE, project.profiles, project.prices, project.workload)
        coarse = build_candidate(project.cascade, inputs).problem

        sizes = tuple(Pin(name, frozenset(), batch_size=n) for name in project.cascade.members for n in range(1, 65))
        profiles = with_shared_batch_sizes(project.cascade, project.profiles, project.prices, sizes)
        fine = build_candidate(project.cascade, replace(inputs, profiles=profiles)).problem

        refined = solve_widely(coarse, math.inf)
        expected = solve(fine)
        assert (refined is None) == (expected is None)
        if refined is not None:
            assert check(*refined) == []
            assert price(*refined) == pytest.approx(price(fine, expected))
            gains += price(*refined) < price(coarse, solve(coarse)) - 1e-6
    assert gains


def test_interpolated_batch_keeps_its_decoding_time_and_fills_the_memory():
    ends = [
        BatchTiming(batch_size=n, latency_p50_s=n, latency_p99_s=n, host_s=n / 2, memory_gib=8.0 + n) for n in (1, 33)
    ]
    profile = factories.profile("large", "T4", 1.0).model_copy(update={"timings": tuple(ends)})

    shared = with_shared_batch_sizes(LARGE, Profiles(profiles=(profile,)), Prices(offers=(factories.offer(),)))

    _, added, _ = shared.profiles[0].timings
    assert (added.batch_size, added.host_s, added.memory_gib) == (7, 3.5, 15.0)


def test_batch_time_on_a_node_does_not_depend_on_which_sizes_were_timed():
    # The GPU takes 30 ms for any batch, so decoding becomes the bottleneck at a size of 30.
    ends = [
        BatchTiming(batch_size=n, latency_p50_s=0.03 + n / 1000, latency_p99_s=1.0, host_s=n / 1000) for n in (1, 64)
    ]
    coarse = factories.profile("large", "T4", 1.0).model_copy(update={"timings": tuple(ends)})
    fine = interpolate_profile(coarse, set(range(1, 65)))

    def times_s(profile):
        served = on_node(profile, factories.offer(), share=0.5)
        return [service_s(served, size) for size in range(1, 65)]

    assert times_s(coarse) == pytest.approx(times_s(fine), rel=0.02)


def test_plan_beyond_the_bound_meets_its_slo_on_the_routers_own_code():
    project = slow_model(rate_per_s=80, latency_s=0.16)
    plan = project.plan()

    run = run_routers(plan, project.profiles, TABLE, poisson(stream(9, "arrivals"), 80, 40))

    assert [node.count for node in plan.nodes] == [1]
    assert "sized by simulation" in str(plan)
    assert plan.baseline.cost.usd_per_hour_allocation == 1.0
    assert run.figures.refused == 0
    assert run.figures.goodput >= 0.99


def test_estimated_timings_keep_their_margin():
    assert rent(slow_model(rate_per_s=1, latency_s=0.14)) == 1.0
    assert rent(slow_model(1.5, rate_per_s=1, latency_s=0.14)) == math.inf
    assert rent(slow_model(1.5, rate_per_s=1, latency_s=0.17)) == 1.0


def test_plan_beyond_the_bound_scales_down_only_while_it_meets_the_slo():
    project = slow_model(rate_per_s=300, latency_s=0.16)
    plan = with_simulated_floor(project.plan(), Scaling(), Judge(project.request))
    (placement,) = plan.placements

    # At 60% utilization, five replicas make a quarter of the queries wait.
    assert 5 < placement.min_replicas < placement.replicas / 2


def test_plan_beyond_the_bound_takes_a_lower_target_if_it_then_shrinks_further():
    project = slow_model(rate_per_s=100, latency_s=0.125)
    (offer,) = project.prices.offers
    project = replace(project, prices=Prices(offers=(offer.model_copy(update={"vcpus": 2}),)))

    day = np.concatenate([np.full(200, 10.0), np.geomspace(10, 100, 30), np.geomspace(100, 10, 30)])
    load = LoadCurve(np.tile(day, 2), 300.0)
    peak_plan = project.plan()
    floored = with_simulated_floor(peak_plan, Scaling(), Judge(project.request))

    plan = with_month(peak_plan, replace(project.request, load=load, scaling=Scaling()))

    assert plan.month.autoscaled.usd < 0.9 * price_month(floored, load, Scaling()).usd
    assert plan.month.headroom.late <= 0.01
    assert "meets its latency SLO" in plan.simulated
