"""The replay of a month, the choice of the target utilization, and the choice of the placement."""

from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.cost.money import monthly, side_by_side, single_usd_per_hour_at
from coe.ledger.report.views.month import load_warnings, month_lines
from coe.placement.headroom import choose_headroom
from coe.placement.month import with_month
from coe.placement.request import single_model_cascade
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.simulator.month import price_month, replay_load
from coe.router.scaling import work_per_query_s
from coe.types import CostLine, Prices, Scaling, Scenario
from coe.types.loads import Headroom, LoadCurve
from tests.support import factories, hosted_case
from tests.support.fleet_case import aws_plan
from tests.support.plan_case import planned, request_for

LARGE = single_model_cascade("large")
TABLE = factories.table(n=400)
BURST = LoadCurve(np.array([1000.0, 4000.0, 1000.0, 1000.0]), 3600.0)


def four_gpus(**node_changes):
    """A router's node for $0.10, and four GPU nodes for $1 that each handle 2,000 queries/s."""
    plan = aws_plan(workload=factories.workload(rate_per_s=4000.0))
    router, _, gpus = plan.nodes
    nodes = (
        router.model_copy(update={"usd_per_hour": 0.1}),
        gpus.model_copy(update={"usd_per_hour": 1.0, "count": 4, **node_changes}),
    )
    placements = (plan.placements[-1].model_copy(update={"replicas": 4}),)
    return plan.model_copy(update={"nodes": nodes, "placements": placements})


def test_a_burst_costs_what_a_calculation_by_hand_gives():
    cost = price_month(four_gpus(), BURST, Scaling())

    # Three more nodes are requested after 1 min, start for 10 min, and serve half a minute later. They stay for the
    # burst's hour, the peak window (30 min less one step), and 5 min of idle time.
    assert cost.usd == pytest.approx(730 * (1.1 + 3 * (60 + 29.5 + 5) / 240))
    assert cost.startup_usd == pytest.approx(730 * 3 * 10 / 240)
    assert cost.idle_usd == pytest.approx(730 * 3 * 5 / 240)
    assert cost.above_capacity == pytest.approx(11.5 * (4000 - 2000) / (60 * 7000))
    assert cost.nodes["g5.xlarge"] == (1, 4)


@pytest.mark.parametrize(
    ("settings", "cpu_s", "gpu_s"),
    [
        ({}, 240, 600),
        ({"node_start_s": 90}, 90, 90),
        ({"node_start_s": 240}, 240, 240),
        ({"gpu_node_start_s": 0}, 240, 0),
    ],
)
def test_gpu_nodes_start_later_unless_the_user_gave_one_time_for_all(settings, cpu_s, gpu_s):
    plan = four_gpus()
    stored = Scaling.model_validate(Scaling(**settings).model_dump())

    for source in (stored, Scaling(**dict(stored)), Scenario().with_scaling(stored)):
        assert [source.start_s_of(plan.offer(nodes.node_type)) for nodes in plan.nodes] == [cpu_s, gpu_s]


def test_a_fixed_fleet_and_owned_nodes_cost_the_same_at_any_load():
    assert price_month(four_gpus(), BURST, None).usd == pytest.approx(730 * 4.1)
    assert price_month(four_gpus(market="owned"), BURST, Scaling()).usd == pytest.approx(730 * 4.1)


def test_fees_follow_the_mean_load():
    fee = CostLine(name="API", quantity=1.0, unit="1,000 calls", unit_price_usd=8.0, usd=8.0)
    plan = four_gpus().model_copy(update={"allocation_lines": (fee,)})

    assert price_month(plan, BURST, None).fees_usd == pytest.approx(730 * 8.0 * 1750 / 4000)


def test_a_ceiling_below_the_peak_shows_as_requests_above_capacity():
    cost = price_month(four_gpus(), BURST, Scaling(max_replicas=1))

    assert cost.above_capacity == pytest.approx(2000 / 7000)


def test_with_zero_replicas_only_the_router_is_paid_for_and_the_first_requests_wait():
    load = LoadCurve(np.array([0.0, 0.0, 0.0, 100.0]), 3600.0)
    cost = price_month(four_gpus(), load, Scaling(min_replicas=0))

    assert cost.usd == pytest.approx(730 * (0.1 + 59 / 240))
    assert cost.above_capacity == pytest.approx(11.5 / 60)


def test_no_other_number_of_committed_nodes_saves_more():
    replay = replay_load(four_gpus(), LoadCurve.daily(2500.0, 4000.0), Scaling())
    billed = replay.billed["g5.xlarge"]
    saved_usd = [730 * (np.minimum(billed, count).mean() - 0.6 * count) for count in range(5)]

    commitment = replay.commitment()
    assert commitment.nodes["g5.xlarge"] == np.argmax(saved_usd)
    assert commitment.saved_usd == pytest.approx(max(saved_usd) + 730 * 0.4 * 0.1)


def prices(*, a100_usd_per_hour=3.6):
    cpu, t4, a100 = (offer.model_copy(update={"quota": None}) for offer in factories.prices().offers)
    return Prices(offers=(cpu, t4, a100.model_copy(update={"usd_per_hour": a100_usd_per_hour})))


def smooth_days(peak_per_s):
    hours = np.arange(0, 96, 1 / 12)
    return LoadCurve(peak_per_s * (0.65 - 0.35 * np.cos(2 * np.pi * hours / 24)), 300.0)


def with_bursts(load, bins):
    """Halve the load, except in some bins."""
    rate_per_s = load.rate_per_s / 2
    rate_per_s[bins] *= 1.45
    return replace(load, rate_per_s=rate_per_s)


def headroom_for(load, **workload):
    plan = planned(LARGE, prices=prices(), rate_per_s=load.peak_per_s, **workload)
    return plan, choose_headroom(plan, load, Scaling(), factories.profiles(), TABLE)


@pytest.mark.slow
def test_bursts_in_either_half_lower_the_target_and_those_in_the_second_are_reported():
    calm = smooth_days(4000.0)
    _, for_calm = headroom_for(with_bursts(calm, []))
    _, for_early = headroom_for(with_bursts(calm, slice(10, 570, 9)))
    _, for_late = headroom_for(with_bursts(calm, slice(590, None, 9)))

    assert for_early.utilization < for_calm.utilization
    assert for_late.utilization < for_calm.utilization
    assert for_late.first_choice_late > 0.01 >= for_late.late
    assert for_calm.above_capacity == 0
    assert for_late.above_capacity > 0.001
    assert for_late.advised < for_late.utilization


@pytest.mark.slow
def test_queueing_lowers_the_target_of_a_small_fleet_until_a_simulation_meets_the_slo():
    load = smooth_days(150.0)
    _, relaxed = headroom_for(load, latency_s=5.0)
    plan, tight = headroom_for(load, latency_s=0.05)
    assert tight.utilization < relaxed.utilization

    # The load that the policy allows on the planned fleet, simulated query by query.
    def simulated_p99_s(utilization):
        (placement,) = plan.placements
        rate_per_s = utilization * placement.replicas / work_per_query_s(plan, placement)
        arrival_s = poisson(stream(7, "arrivals"), rate_per_s, 300.0)
        return run_compiled(plan, factories.profiles(), TABLE, arrival_s, seed=7).figures.latency_p99_s

    assert simulated_p99_s(tight.utilization) <= 0.05 < simulated_p99_s(relaxed.utilization)


@pytest.mark.parametrize(
    ("load", "scaling"),
    [(LoadCurve.daily(30.0, 100.0), Scaling()), (smooth_days(100.0), Scaling(target_utilization=0.5))],
    ids=["assumed-shape", "set-by-the-user"],
)
def test_the_target_is_chosen_only_from_a_trace_and_only_if_it_is_open(load, scaling):
    assert choose_headroom(four_gpus(), load, scaling, factories.profiles(), TABLE) is None


def month_plan(cascade, load, scaling, offers):
    workload = factories.workload(rate_per_s=load.peak_per_s)
    peak_plan = coe.plan(cascade, TABLE, factories.pool(), factories.profiles(), offers, workload, uncertified=True)
    request = request_for(peak_plan, TABLE, factories.profiles(), offers, load=load, scaling=scaling)
    return peak_plan, with_month(peak_plan, request)


@pytest.mark.slow
def test_a_target_that_falls_short_is_a_warning_with_a_remedy():
    _, plan = month_plan(LARGE, LoadCurve.daily(100.0, 300.0), Scaling(), prices())

    def warning(**changes):
        headroom = Headroom(**{"utilization": 0.6, "is_met": True, "late": 0.0, "above_capacity": 0.0} | changes)
        month = plan.month.model_copy(update={"headroom": headroom})
        return " ".join(load_warnings(plan.model_copy(update={"month": month}), None))

    lower_target = "write `service: {scaling: {target_utilization: 0.4}}`."
    assert warning() == ""
    assert warning(late=0.02, advised=0.4).endswith(f"MISSES the SLO: {lower_target}")
    assert warning(late=0.005, advised=0.4).endswith(f"To shed fewer: {lower_target}")
    assert "a lower target does not help: raise `min_replicas`" in warning(late=0.02)
    assert "faster than nodes start: raise `min_replicas`" in warning(is_met=False)
    assert "target was lowered, because 3" in warning(first_choice_late=0.03, advised=0.4)


@pytest.mark.slow
def test_small_nodes_win_the_month_although_a_large_one_is_cheaper_at_the_peak():
    (placement,) = planned(LARGE, prices=Prices(offers=prices().offers[::2])).placements
    peak_per_s = 0.55 * placement.batch_size * placement.replicas / placement.full_s / placement.share
    load = LoadCurve.daily(peak_per_s / 5, peak_per_s)
    peak_plan, plan = month_plan(LARGE, load, Scaling(), prices(a100_usd_per_hour=2.0))

    assert {p.node_type for p in peak_plan.placements} == {"a100-node"}
    assert {p.node_type for p in plan.placements} == {"t4-node"}
    assert monthly(plan).usd < price_month(peak_plan, load, Scaling()).usd
    assert "meets its latency SLO" in plan.simulated


@pytest.mark.slow
def test_a_fixed_cascade_is_compared_with_the_autoscaled_single_model():
    peak_plan, plan = month_plan(factories.cascade(), LoadCurve.daily(150.0, 3000.0), None, prices())
    month = plan.month

    assert plan.placements == peak_plan.placements
    assert monthly(plan).usd == pytest.approx(monthly(peak_plan).usd)
    assert month.single_fixed.usd == pytest.approx(monthly(peak_plan).single_usd)
    assert monthly(plan).single_usd == pytest.approx(month.single_autoscaled.usd)
    assert monthly(plan).sentence.startswith("One model is cheaper")
    assert "write `service: {scaling: true}`" in "\n".join(month_lines(plan))

    # A report at another load, or on two clusters, has an autoscaled baseline too.
    assert single_usd_per_hour_at(plan, 50.0) < single_usd_per_hour_at(plan) < single_usd_per_hour_at(plan, 1000.0)
    assert monthly(side_by_side(plan, 2)).single_usd == pytest.approx(2 * monthly(plan).single_usd)


@pytest.mark.slow
def test_a_hosted_baseline_is_paid_for_the_mean_load():
    load = smooth_days(20.0)
    pool = hosted_case.pool()
    profiles = hosted_case.profiles()
    offers = hosted_case.prices(hosted_case.per_call(0.001))
    peak_plan = planned(table=TABLE, pool=pool, profiles=profiles, prices=offers, rate_per_s=load.peak_per_s)
    request = request_for(peak_plan, TABLE, profiles, offers, pool=pool, scaling=Scaling())

    plan = with_month(peak_plan, replace(request, load=load))

    all_calls_usd = 730 * 3600 * load.mean_per_s * 0.001
    assert monthly(plan).single_usd == pytest.approx(all_calls_usd + 730 * 0.1)
    assert plan.month.autoscaled.fees_usd == pytest.approx(all_calls_usd * plan.stats.calls["large"])
