"""The one function that finds fleets: an independent opponent, ties, proofs and GPU memory."""

from dataclasses import replace
from unittest.mock import Mock

import numpy as np
import pytest

from coe.errors import Infeasible, Unavailable
from coe.placement import acceptance, fleet, fleet_passes
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import single_model_cascade
from coe.placement.schedule import peak_plan, schedule
from coe.placement.simulator.verify import Verdict, judged
from coe.placement.solver.packing import pack_nodes
from coe.placement.solver.pins import Pin
from coe.project.check.fleet_notes import late_replica_notes
from coe.router.scaling import node_bounds
from coe.types import BatchTiming, Cascade, Prices, Profiles, Scaling, Tier
from coe.types.loads import LoadCurve
from tests.support import factories
from tests.support.planning import opponent
from tests.support.planning.small_projects import TABLE, SmallProject, contested_project, small_project

pytestmark = pytest.mark.slow

LARGE = single_model_cascade("large")
GPU = factories.offer("gpu", "T4", 1.0, quota=None, accelerator_memory_gib=40.0, vcpus=8, memory_gib=64)


def timed(member, seconds, accelerator="T4", **fields):
    timing = BatchTiming(batch_size=1, latency_p50_s=seconds, latency_p99_s=seconds)
    return factories.profile(member, accelerator, 1.0, **fields).model_copy(update={"timings": (timing,)})


def behind(*members, threshold=0.7):
    return Cascade(tiers=(Tier(members=members, rule="score", threshold=threshold), Tier(members=("large",))))


def project_of(cascade, *profiles, **workload):
    workload = factories.workload(max_accuracy_loss=0.001, **workload)
    return SmallProject(cascade, Profiles(profiles=profiles), Prices(offers=(GPU,)), workload)


@pytest.mark.parametrize("seed", range(3))
def test_a_plain_search_finds_a_costlier_plan_but_no_cheaper_one(seed):
    project = contested_project(seed)
    usd_per_hour = project.invoice_usd_per_hour()

    assert opponent.search(project, 2 * usd_per_hour) is not None
    assert opponent.search(project, 0.95 * usd_per_hour) is None


def test_a_model_costs_the_same_as_the_baseline_and_as_a_plan():
    # One GPU is within the bound of two batches, but its queue is not.
    project = project_of(behind("small"), timed("small", 0.001), timed("large", 0.1), rate_per_s=5.5, latency_s=0.3)
    alone = replace(project, cascade=LARGE).plan()

    assert alone.cost.usd_per_hour_allocation == 2.0
    assert project.plan().baseline.cost == alone.cost


def test_a_plan_is_proved_only_if_no_cheaper_fleet_has_the_throughput():
    loose = project_of(LARGE, timed("large", 0.1), rate_per_s=5.5, latency_s=3.0).plan()
    queued = project_of(LARGE, timed("large", 0.1), rate_per_s=5.5, latency_s=0.3).plan()

    assert (loose.solver.status, loose.solver.usd_per_hour) == ("proved", 1.0)
    assert (queued.solver.status, queued.solver.bound_usd_per_hour) == ("gap", pytest.approx(1.0))


def test_a_time_limit_in_the_fleet_search_keeps_the_solvers_plan(monkeypatch):
    project = project_of(LARGE, timed("large", 0.1), rate_per_s=5.5, latency_s=0.3)
    search_fleets = fleet.search_fleets
    out_of_time = Mock(side_effect=Unavailable("the time limit ran out"))

    def search_too_late(search, entry):
        with monkeypatch.context() as patch:
            patch.setattr(fleet_passes, "solve", out_of_time)
            search_fleets(search, entry)

    monkeypatch.setattr(fleet, "search_fleets", search_too_late)
    plan = project.plan()

    assert out_of_time.called
    assert (plan.solver.status, plan.solver.usd_per_hour) == ("gap", 2.0)


def test_equal_rent_buys_the_most_accurate_cascade_within_the_target_utilization():
    cascades = [behind("small", threshold=threshold) for threshold in (0.4, 0.6, 0.7, 0.99)]
    project = project_of(cascades[0], timed("small", 0.0005), timed("large", 0.01), rate_per_s=80, latency_s=2.0)
    plans = [replace(project, cascade=cascade).plan() for cascade in cascades]
    cheapest = [plan for plan in plans if plan.nodes == plans[0].nodes]

    chosen = replace(project, alternatives=tuple(cascades[1:])).plan()

    assert 1 < len(cheapest) < len(plans)
    assert chosen.nodes == plans[0].nodes
    assert chosen.stats.accuracy == max(plan.stats.accuracy for plan in cheapest) > plans[0].stats.accuracy
    assert max(placement.utilisation for placement in chosen.placements) <= 0.6


def test_the_reference_model_wins_at_equal_rent():
    project = project_of(behind("small"), timed("small", 0.001), timed("large", 0.01), rate_per_s=1, latency_s=2.0)

    assert replace(project, alternatives=(LARGE,)).plan().cascade.members == ("large",)


@pytest.mark.parametrize(("is_better", "gains"), [(False, 0), (True, 50)], ids=["as accurate", "more accurate"])
def test_another_model_replaces_the_reference_model_only_if_it_saves_rent(is_better, gains):
    small = single_model_cascade("small").model_copy(update={"certificate": Mock(gains=gains, losses=0)})

    def first_choice(rate_per_s):
        profiles = timed("small", 0.001), timed("large", 0.01)
        request = project_of(LARGE, *profiles, rate_per_s=rate_per_s, latency_s=2.0).request
        answers = request.sample.answers.copy()
        of_large = answers[:, TABLE.members.index("large")]
        answers[:, TABLE.members.index("small")] = request.sample.labels if is_better else of_large
        sample = replace(request.sample, answers=answers, probs=None)
        return cheapest_fleet(replace(request, sample=sample, cascades=(small, LARGE))).best.cascade.members

    assert first_choice(1) == ("large",)
    assert first_choice(200) == ("small",)


@pytest.mark.parametrize(("peak_bins", "expected"), [(1, "large"), (300, "small")])
def test_the_reference_model_stays_unless_the_autoscaled_month_is_cheaper(peak_bins, expected):
    profiles = timed("small", 0.001), timed("large", 0.01)
    project = project_of(single_model_cascade("small"), *profiles, rate_per_s=61, latency_s=2.0)
    rates_per_s = np.full(2000, 20.0)
    rates_per_s[1000 : 1000 + peak_bins] = 61
    load = LoadCurve(rates_per_s, bin_s=600, kind="daily")
    request = replace(project, alternatives=(LARGE,), load=load).request
    request = replace(request, is_price_only=False)

    assert peak_plan(request).cascade.members == ("small",)
    assert schedule(request).cascade.members == (expected,)


def test_a_model_that_needs_over_half_of_a_gpus_memory_leaves_the_rest_to_others():
    small = [timed(name, 0.001, memory_gib=1.0) for name in ("small", "middle")]
    large = timed("large", 0.01, memory_gib=24.0)
    plan = project_of(behind("small", "middle"), *small, large, rate_per_s=20, latency_s=2.0).plan()

    (node,) = pack_nodes(plan)
    shares = {placement.member: placement.share for placement, _ in node.replicas}
    assert shares["large"] * 40 >= 24
    assert len(shares) == 3


def test_two_replicas_that_need_over_half_of_the_memory_never_share_a_gpu():
    project = project_of(behind("small"), timed("small", 0.0001), timed("large", 0.01, memory_gib=24.0), latency_s=2.0)
    workload = project.workload.model_copy(update={"min_replicas": 3, "rate_per_s": 10})
    plan = replace(project, workload=workload).plan()

    assert len(pack_nodes(plan)) == 3
    assert node_bounds(plan, Scaling(max_replicas=8))["gpu"].maximum >= 8


@pytest.mark.parametrize(("small_s", "low", "high"), [(0.0005, 0.0, 0.1), (0.2, 0.75, 1.0)])
def test_cpu_replicas_pay_for_the_gpu_nodes_that_they_fill(small_s, low, high):
    profiles = (timed("small", small_s, "CPU-gpu"), timed("large", 0.01))
    plan = project_of(behind("small"), *profiles, rate_per_s=100, latency_s=5.0).plan()
    reserved = {placement.member: placement.replicas * placement.billed_share for placement in plan.placements}

    assert low < reserved["small"] / sum(reserved.values()) < high
    assert sum(reserved.values()) <= plan.nodes[0].count
    assert sum(line.usd for line in plan.usage_lines) == pytest.approx(plan.cost.usd_per_hour_usage)


def test_only_the_cascade_that_misses_its_slo_gets_a_lower_target(monkeypatch):
    def needs_more_room(plan, *_):
        is_kept = len(plan.cascade.tiers) == 1 or plan.workload.target_utilisation < 0.55
        return Verdict(is_kept, 0.4 if is_kept else 0.6, 0.5, 0.5)

    monkeypatch.setattr(acceptance.verify, "judged", needs_more_room)
    project = project_of(behind("small"), timed("small", 0.0001), timed("large", 0.01), rate_per_s=2000, latency_s=2.0)
    request = replace(project.request, is_price_only=False)

    plan = schedule(request)

    assert plan.workload.target_utilisation == pytest.approx(0.51)
    assert "target utilization lowered from 60%" in plan.simulated
    assert plan.baseline.cost == schedule(request.for_cascades(LARGE)).cost


def test_a_cascade_that_needs_an_extra_router_does_not_replace_a_plan_with_one_router():
    def batched(member, seconds):
        timings = tuple(BatchTiming(batch_size=size, latency_p50_s=s, latency_p99_s=s) for size, s in seconds.items())
        return timed(member, 1.0).model_copy(update={"timings": timings})

    ensemble = behind("small", "middle")
    cheap = (timed("small", 0.005), batched("middle", {1: 0.00125, 2: 0.0025}))
    large = batched("large", {1: 0.018, 4: 0.069, 16: 0.274})
    request = project_of(ensemble, *cheap, large, rate_per_s=2640, latency_s=0.05).request.for_cascades(ensemble, LARGE)

    several = cheapest_fleet(replace(request, extra_routers="if cheaper"))
    single = cheapest_fleet(replace(request, extra_routers="if needed"))

    assert several.best.problem.router_replicas > several.problem.router_replicas > 1
    assert single.best.problem.router_replicas == 1
    saving = 1 - several.best.usd_per_hour / single.best.usd_per_hour
    assert single.solver.extra_routers_saving == pytest.approx(saving)


def test_an_slo_that_queues_prevent_is_rejected_with_one_that_holds():
    project = project_of(LARGE, timed("large", 0.1), rate_per_s=5.5, latency_s=0.3)
    project = replace(project, prices=Prices(offers=(GPU.model_copy(update={"quota": 1}),)))

    with pytest.raises(Infeasible, match="in simulation, the best plan needs") as error:
        schedule(project.request)

    proposed_s = float(error.value.nearest[0].split()[4])
    plan = schedule(project.request.with_workload(latency_s=proposed_s))
    assert judged(plan, project.profiles, TABLE).kept


def test_the_result_does_not_depend_on_the_order_of_the_instance_types():
    project = small_project(8)
    backward = Prices(offers=project.prices.offers[::-1])

    assert cheapest_fleet(replace(project.request, prices=backward)).best.usd_per_hour == project.invoice_usd_per_hour()


def fast_and_slow(slow_item_s, rate_per_s, latency_s):
    """A model that needs large batches on the only fast GPU, beside cheap and slow ones."""

    def batched(accelerator, call_s, item_s):
        seconds = {size: call_s + size * item_s for size in (1, 256)}
        timings = tuple(BatchTiming(batch_size=n, latency_p50_s=s, latency_p99_s=s) for n, s in seconds.items())
        return timed("large", 1.0, accelerator, memory_gib=39.0).model_copy(update={"timings": timings})

    profiles = (batched("T4", 0.028, 100 / 256_000), batched("K80", 0.0, slow_item_s))
    slow = GPU.model_copy(update={"node_type": "slow", "accelerator": "K80", "usd_per_hour": 0.01})
    project = project_of(LARGE, *profiles, rate_per_s=rate_per_s, latency_s=latency_s, target_utilisation=0.6)
    return replace(project, prices=Prices(offers=(GPU, slow)))


def test_no_replica_gets_only_batches_that_it_answers_late():
    # One fast GPU carries 1,200/s. The rest is less than the 1% that may be late.
    plan = fast_and_slow(slow_item_s=0.2, rate_per_s=1202, latency_s=1.0).plan()

    assert {placement.node_type for placement in plan.placements} == {"gpu"}


def test_a_late_replica_is_the_last_resort_under_a_quota_and_gets_a_warning():
    project = fast_and_slow(slow_item_s=0.2, rate_per_s=1202, latency_s=1.0)
    fast, slow = project.prices.offers
    offers = (fast.model_copy(update={"quota": 1}), slow.model_copy(update={"quota": 2}))
    limited = replace(project, prices=Prices(offers=offers))
    plan = schedule(replace(limited.request, is_price_only=False))

    assert {placement.node_type for placement in plan.placements} == {"gpu", "slow"}
    assert judged(plan, project.profiles, project.request.sample).kept
    assert plan.baseline.cost == plan.cost
    assert "without large@slow" in plan.simulated
    assert "without large@slow" in next(late_replica_notes(plan, limited.request))
    assert not list(late_replica_notes(project.plan(), project.request))


@pytest.mark.parametrize(
    ("bins", "scaling", "target"),
    [
        pytest.param(12, Scaling(), 0.8, id="short-trace"),
        pytest.param(48, Scaling(policy="ongoing"), 0.8, id="policy-without-a-choice"),
        pytest.param(48, Scaling(), 0.65, id="long-trace"),
    ],
)
def test_fixed_replicas_get_a_finer_target_only_if_the_trace_can_choose_one(bins, scaling, target):
    project = project_of(LARGE, timed("large", 0.02), rate_per_s=160, latency_s=2.0, target_utilisation=0.6)
    pins = (Pin("large", frozenset({"gpu"}), replicas=5, share=1.0),)
    load = LoadCurve(np.linspace(20, 160, bins), 300.0)

    plan = peak_plan(replace(project.request, pins=pins, load=load, scaling=scaling))

    assert plan.workload.target_utilisation == target


def test_slow_replicas_do_not_make_a_fast_one_busier_than_all_the_time():
    plan = fast_and_slow(slow_item_s=0.1, rate_per_s=1250, latency_s=100.0).plan()

    assert len(plan.placements) == 2
    assert all(1250 * p.traffic * p.expected_busy_s <= p.replicas * 1.001 for p in plan.placements)
    assert plan.cost.usd_per_hour_usage <= plan.cost.usd_per_hour_allocation
