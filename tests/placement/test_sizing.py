"""Replicas are counted, rated and tuned at the same batch size, and get the routers for it."""

from dataclasses import replace

import numpy as np
import pytest

from coe.placement.fleet import cheapest_fleet
from coe.placement.layouts import Layouts
from coe.placement.queueing import ReplicaType
from coe.placement.schedule import schedule
from coe.placement.simulator.router_run import run_routers
from coe.placement.simulator.verify import verdict
from coe.placement.sizing import ModelSizing
from coe.placement.solver import wider_search
from coe.placement.solver.batch_sizes import column_at, column_series
from coe.placement.solver.candidates import build_candidate, is_valid_without_slo
from coe.placement.solver.pins import Pin
from coe.project.check.fleet_notes import solver_notes
from coe.types import BatchTiming
from tests.support.planning.hard_projects import draw_project, timed_project
from tests.support.published_data import DATA, needs_data

PROTEUS = "throughput_proteus/aggregate_profiled.csv"
ON_CPUS = {"large": {"core": {1: 0.08, 8: 0.6}}}


@pytest.mark.parametrize(
    "seconds",
    [{1: 0.08, 8: 0.6}, {1: 0.08, 4: 0.08, 64: 1.0}, {1: 0.08, 4: 0.2, 16: 1.5}],
    ids=["small gain", "flat at first", "large batches are less efficient"],
)
def test_replicas_are_rated_at_a_batch_size_that_the_solver_allows(seconds):
    project = timed_project({"large": {"core": seconds}}, ["aws/c7i.2xlarge"], 400, 0.2)
    problem = build_candidate(project.cascade, project.request).problem
    columns = next(columns for series, columns in column_series(problem.columns).items() if series.share == 1)
    kind = ReplicaType(tuple(columns))
    sizing = ModelSizing(problem, "large", rate_per_s=400, budget_s=0.2, late_share=0.01)

    def allowed_sizes(replicas):
        sizes = range(1, max(seconds) + 1)
        return [size for size in sizes if replicas * problem.capacity_per_s(column_at(columns, size)) >= 400 - 1e-6]

    room = ((kind, 1000),)
    fewest = sizing.fewest_replicas(room)
    assert allowed_sizes(fewest)
    assert not allowed_sizes(fewest - 1)

    for replicas in sizing.replica_counts(room, fewest):
        allotment = sizing.allotment(((kind, replicas),))
        assert allotment.estimate.batch_size >= allotment.min_batch_size == allowed_sizes(replicas)[0]


@pytest.mark.slow
def test_a_large_cpu_fleet_takes_more_replicas_instead_of_slower_batches():
    low, high = (timed_project(ON_CPUS, ["aws/c7i.2xlarge"], rate, 0.16) for rate in (200, 800))

    assert high.invoice_usd_per_hour() <= 4 * low.invoice_usd_per_hour() < float("inf")


@pytest.mark.slow
def test_an_overloaded_small_model_does_not_rule_out_the_replicas_of_the_large_one():
    request = draw_project(40_000).request
    doubled = request.at_load(2 * request.workload.rate_per_s)

    assert cheapest_fleet(doubled).best.usd_per_hour <= 2 * cheapest_fleet(request).best.usd_per_hour + 1e-6


@pytest.mark.slow
def test_small_batches_get_the_routers_that_they_need():
    project = timed_project({"large": {"T4": {1: 0.01, 64: 0.6}}}, ["aws/g4dn.xlarge"], 2200, 0.02)
    best = cheapest_fleet(project.request).best

    assert best.problem.router_replicas > build_candidate(project.cascade, project.request).problem.router_replicas
    assert is_valid_without_slo(best)


@pytest.mark.slow
def test_the_solver_leaves_the_batch_sizes_of_four_tiers_to_the_fleet_search(monkeypatch):
    project = draw_project(30_002)
    request = project.request.for_cascades(project.cascade).with_workload(latency_s=0.5)
    monkeypatch.setattr(wider_search, "_solve_any_batch_size", lambda *_: pytest.fail("the solver refined batch sizes"))

    fleet = cheapest_fleet(request)

    assert len(fleet.best.problem.path) == 4
    assert 0 < fleet.solver.bound_usd_per_hour <= fleet.solver.usd_per_hour


@pytest.mark.slow
def test_a_plan_of_three_tiers_is_proved_if_cheaper_nodes_are_too_slow_only_in_total():
    timings = {member: {"core": {1: 0.09}, "T4": {1: 0.001}} for member in ("small", "middle", "large")}
    project = timed_project(timings, ["aws/c7i.large", "aws/g4dn.xlarge"], 10, 0.15)
    request = project.request.for_cascades(project.cascade)

    for_advice = cheapest_fleet(request)
    to_serve = cheapest_fleet(replace(request, is_price_only=False), frees_gpus=True)

    assert (for_advice.solver.status, to_serve.solver.status) == ("gap", "proved")
    assert to_serve.best.solution.nodes == for_advice.best.solution.nodes == {"g4dn.xlarge": 1}


@pytest.mark.slow
def test_a_fleet_is_as_small_as_a_random_search_finds():
    request = draw_project(51_060).request
    best = cheapest_fleet(request).best

    # `benchmarks.planning.opponent` finds a layout on seven nodes.
    assert best.solution.nodes == {"c7i.xlarge": 7}


@pytest.mark.slow
@needs_data(PROTEUS)
def test_a_narrow_miss_moves_a_replica_before_it_rents_a_node(monkeypatch):
    project = draw_project(51_014, DATA / PROTEUS)
    usd_per_hour = project.invoice_usd_per_hour()

    monkeypatch.setattr(Layouts, "neighbors", lambda *_: ())

    assert usd_per_hour < project.invoice_usd_per_hour()


@pytest.mark.slow
@pytest.mark.parametrize(("slo_s", "codes"), [(1.08, ["no_latency_margin"]), (1.5, [])])
def test_the_margin_of_a_measured_time_never_removes_the_only_plan(slo_s, codes):
    request = timed_project({"large": {"core": {1: 1.0}}}, ["aws/c7i.2xlarge"], 1, slo_s).request
    steady = (BatchTiming(batch_size=1, latency_p50_s=1.0, latency_p99_s=1.0),)
    changes = {"noise_factor": 1.1, "timings": steady}
    measured = tuple(profile.model_copy(update=changes) for profile in request.profiles.profiles)
    plan = schedule(replace(request, profiles=request.profiles.model_copy(update={"profiles": measured})))

    assert [note.code for note in solver_notes(plan)] == codes


@pytest.mark.slow
def test_a_light_model_leaves_the_faster_of_two_launch_bound_gpus_to_the_heavy_one():
    small = {"L4": {1: 0.01, 64: 0.04}, "A10G": {1: 0.01, 64: 0.03}}
    large = {"L4": {1: 0.02, 64: 0.4}, "A10G": {1: 0.02, 64: 0.1}}
    project = timed_project({"small": small, "large": large}, ["aws/g5.xlarge", "aws/g6.xlarge"], 800, 0.5)
    candidate = build_candidate(project.cascade, project.request)

    best, *_ = Layouts(candidate.problem, [0.5, 0.5], candidate.late_shares).best({"g5.xlarge": 1, "g6.xlarge": 1})

    assert [pool.node_type for model in ("small", "large") for pool in best[model].pools] == ["g6.xlarge", "g5.xlarge"]


@pytest.mark.slow
def test_twice_the_load_gets_a_shorter_wait_instead_of_more_than_twice_the_nodes():
    timings = {"large": {"A10G": {1: 0.01108, 4: 0.04131, 16: 0.16223, 64: 0.64592}}}
    request = timed_project(timings, ["aws/g5.xlarge"], 704.5, 0.084).request.for_price_only()
    single, double = schedule(request.at_load(352.25)), schedule(request)

    assert (single.workload.batch_wait_s, double.workload.batch_wait_s) == (0.005, 0.001)
    assert double.node_counts["g5.xlarge"] == 2 * single.node_counts["g5.xlarge"]

    # The router's own code agrees with the search's simulator.
    arrival_s = np.random.default_rng(0).exponential(1 / 704.5, 10_000).cumsum()
    assert verdict([run_routers(double, request.profiles, request.sample, arrival_s).figures], double.workload).kept

    (placed,) = double.placements
    pin = Pin("large", frozenset({placed.node_type}), placed.replicas, placed.share, placed.batch_size)
    assert schedule(replace(request, pins=(pin,))).workload == double.workload


@pytest.mark.slow
def test_the_routers_own_code_meets_the_slo_of_a_plan_without_a_wait():
    request = draw_project(80_030).request.for_price_only()
    plan = schedule(request.at_load(2 * request.workload.rate_per_s))
    arrival_s = np.random.default_rng(0).exponential(1 / plan.workload.rate_per_s, 10_000).cumsum()

    assert plan.workload.batch_wait_s == 0
    assert verdict([run_routers(plan, request.profiles, request.sample, arrival_s).figures], plan.workload).kept
