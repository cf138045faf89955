"""The integer program on a few hand-written columns, whose optimum is plain to see."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from coe.errors import Unavailable
from coe.placement.solver import milp
from coe.placement.solver.columns import Column
from coe.placement.solver.milp import Program
from coe.placement.solver.pins import Pin
from coe.placement.solver.problem import PlacementProblem
from coe.placement.solver.regions import root_region
from tests.support import factories

T4 = factories.offer("t4", "T4", 1.0, quota=None)
L4 = factories.offer("l4", "L4", 3.0, quota=None)
SPOT = factories.offer("spot", "T4", 0.25, quota=None, market="spot")


def column(offer=T4, per_s=(10.0,), **changes):
    """A replica that serves `per_s` at the target utilization of 50%."""
    usual = {"member": "m", "tier": 0, "batch_size": 4, "share": 1.0, "usd_per_item": 0.0}
    return Column(
        offer=offer,
        full_per_s=tuple(2 * rate for rate in per_s),
        latency_s=(0.1,) * len(per_s),
        profile=factories.profile("m", offer.accelerator, 0.01),
        **usual | changes,
    )


def hosted(fee_usd):
    return column(per_s=(1e9,), share=0.0, api="provider/m", fee_usd_per_item=fee_usd)


def program(*columns, demand_per_s=40.0, classes=(1.0,), with_flows=False, **fields):
    members = dict.fromkeys(each.member for each in columns)
    offers = tuple(dict.fromkeys(each.offer for each in columns))
    problem = PlacementProblem(
        columns=columns,
        offers=offers,
        demand_per_s=dict.fromkeys(members, demand_per_s),
        tier_of=dict.fromkeys(members, 0),
        path=(0,),
        latency_s=1.0,
        min_replicas=1,
        quota={offer.node_type: offer.quota for offer in offers},
        batch_wait_s=0.01,
        target_utilisation=0.5,
        classes=dict.fromkeys(members, classes),
    )
    problem = replace(problem, **fields)
    return Program(problem, root_region(problem), with_flows=with_flows)


def cheapest(*columns, **options):
    built = program(*columns, **options)
    return built.solve(built.cost_objective(), 10.0)


def test_a_mix_of_types_is_cheapest_and_divides_the_load_by_capacity():
    solution = cheapest(column(T4), column(L4, (35.0,)), demand_per_s=42.0)

    assert solution.replicas == {0: 1, 1: 1}
    assert (solution.usd_per_hour, solution.bound_usd_per_hour, solution.proved) == pytest.approx((4, 4, True))
    assert [*solution.flows_per_s[0], *solution.flows_per_s[1]] == pytest.approx([42 * 10 / 45, 42 * 35 / 45])


def test_the_relaxation_rents_parts_of_nodes_and_a_cutoff_below_the_optimum_leaves_nothing():
    built = program(column(), demand_per_s=25.0)
    assert built.solve_relaxation(built.cost_objective()) == pytest.approx(2.5)

    built.add_cost_cutoff(3.0)
    assert built.solve(built.feasibility_objective(), 10.0).replicas == {0: 3}

    built.add_cost_cutoff(2.9)
    assert built.solve(built.cost_objective(), 10.0) is None


def test_a_solver_without_time_or_without_a_verdict_claims_no_infeasibility(monkeypatch):
    built = program(column())
    with pytest.raises(Unavailable, match="no time left"):
        built.solve(built.cost_objective(), 0.0)

    stopped = SimpleNamespace(x=None, status=1, message="limit reached")
    monkeypatch.setattr(milp.LinearModel, "minimize", lambda *_: stopped)
    with pytest.raises(Unavailable, match="limit reached"):
        built.solve(built.cost_objective(), 10.0)


@pytest.mark.parametrize("status", [2, 4], ids=["infeasible", "infeasible or unbounded"])
def test_both_verdicts_of_infeasibility_mean_no_plan(monkeypatch, status):
    built = program(column())
    verdict = SimpleNamespace(x=None, status=status, message="")
    monkeypatch.setattr(milp.LinearModel, "minimize", lambda *_: verdict)

    assert built.solve(built.cost_objective(), 10.0) is None


def test_voters_without_a_common_batch_size_have_no_plan():
    built = program(column(batch_size=4), column(member="other", batch_size=8))

    assert built.solve_relaxation(built.cost_objective()) is None
    assert built.solve(built.cost_objective(), 10.0) is None


def test_paid_nodes_are_in_the_cost_once():
    assert cheapest(column(), paid_usd_per_hour=7.0).usd_per_hour == pytest.approx(4 + 7)


@pytest.mark.parametrize(("min_replicas", "replicas"), [(0, 1), (1, 1), (3, 3)])
def test_a_light_load_gets_the_minimum_of_replicas(min_replicas, replicas):
    assert cheapest(column(), demand_per_s=1.0, min_replicas=min_replicas).replicas == {0: replicas}


@pytest.mark.parametrize(("floor", "replicas"), [(0.0, {1: 4}), (0.5, {0: 2, 1: 2}), (1.0, {0: 4})])
def test_nodes_on_demand_carry_the_floor(floor, replicas):
    assert cheapest(column(T4), column(SPOT), on_demand_floor=floor).replicas == replicas


def test_the_floor_applies_to_each_class_of_queries():
    """Of 30 short and 10 long queries a second, half need 0.5 + 2.5 replicas on demand."""
    per_s = (30.0, 2.0)

    solution = cheapest(column(T4, per_s), column(SPOT, per_s), classes=(0.75, 0.25), on_demand_floor=0.5)

    assert solution.replicas == {0: 3, 1: 3}
    assert solution.flows_per_s[0] == solution.flows_per_s[1] == pytest.approx((15, 5))


def test_a_site_gets_no_more_than_its_link_carries():
    solution = cheapest(column(T4, site="cloud"), column(L4), link_items_per_s={"cloud": 20.0})

    assert solution.replicas == {0: 2, 1: 2}
    assert solution.flows_per_s[0] == pytest.approx((20,))


def test_a_hosted_model_takes_the_rest_that_would_not_fill_a_node():
    """Ten calls a second cost $1.80 an hour, and two cost $0.36. A node costs $1."""
    solution = cheapest(column(), hosted(5e-5), demand_per_s=22.0)

    assert solution.replicas == {0: 2, 1: 1}
    assert solution.usd_per_hour == pytest.approx(2.36)
    assert solution.flows_per_s[1] == pytest.approx((2,))


def test_a_hosted_model_needs_neither_a_minimum_of_replicas_nor_a_spare():
    solution = cheapest(column(), hosted(1e-6), min_replicas=3, survive_node_loss=True)

    assert (list(solution.replicas), solution.usd_per_hour) == ([1], pytest.approx(40 * 3600 * 1e-6))


@pytest.mark.parametrize(("gpus", "replicas"), [(1, 4), (2, 5)])
def test_the_replicas_that_survive_a_node_carry_the_load(gpus, replicas):
    """Three replicas carry 40 queries a second when they are busy, and two do not."""
    offer = T4.model_copy(update={"accelerators_per_node": gpus})

    built = program(column(offer), survive_node_loss=True, with_flows=True)

    assert built.solve(built.usage_objective(), 10.0).replicas == {0: replicas}


def test_a_model_has_one_share_on_a_node_type_if_the_problem_asks_for_it():
    """A whole GPU and a half would leave the other half to the second model."""
    columns = column(), column(per_s=(4.0,), share=0.5), column(per_s=(14.0,), member="other", share=0.5)

    assert cheapest(*columns, demand_per_s=14.0, has_one_share=True).usd_per_hour == pytest.approx(3)


def test_the_usage_objective_sends_the_load_where_an_item_costs_least():
    columns = column(T4, usd_per_item=3e-6), column(L4, usd_per_item=1e-6, fee_usd_per_item=1e-6)
    built = program(*columns, with_flows=True)

    solution = built.solve(built.usage_objective(), 10.0)

    assert (solution.replicas, solution.usd_per_hour) == ({1: 4}, pytest.approx(40 * 3600 * 2e-6, abs=1e-5))


def test_the_usage_objective_counts_paid_nodes_and_prefers_small_fitted_shares():
    def usage_usd(*columns):
        built = program(*columns, demand_per_s=10.0, with_flows=True)
        return built.solve(built.usage_objective(), 10.0).usd_per_hour

    assert usage_usd(column()) == pytest.approx(0, abs=1e-5)
    assert usage_usd(column(L4.model_copy(update={"paid": True, "quota": 2}))) == pytest.approx(3, abs=1e-5)
    assert 1e-5 < usage_usd(column(share=1 / 3), column(share=2 / 3)) == usage_usd(column(share=1 / 3))


def test_a_demand_below_the_solvers_tolerance_is_still_assigned():
    solution = cheapest(column(fee_usd_per_item=1e-6), demand_per_s=1e-12)

    assert solution.flows_per_s[0] == pytest.approx((1e-12,), rel=1e-6, abs=0)


def test_the_bound_is_the_solvers_if_it_stops_before_a_proof(monkeypatch):
    minimize = milp.LinearModel.minimize

    def stop_early(*arguments):
        return SimpleNamespace(**minimize(*arguments) | {"mip_dual_bound": 3.5, "status": 1})

    monkeypatch.setattr(milp.LinearModel, "minimize", stop_early)
    solution = cheapest(column())

    assert (solution.usd_per_hour, solution.bound_usd_per_hour, solution.proved) == pytest.approx((4, 3.5, False))


def test_an_unused_node_type_does_not_free_the_next_from_having_one_share():
    unused = column(L4.model_copy(update={"usd_per_hour": 99.0}))
    shares = column(), column(per_s=(4.0,), share=0.5), column(per_s=(14.0,), member="other", share=0.5)

    assert cheapest(unused, *shares, demand_per_s=14.0, has_one_share=True).usd_per_hour == pytest.approx(3)


def test_pinned_replicas_are_not_exceeded_to_meet_the_demand():
    assert cheapest(column(T4), counted=(Pin("m", frozenset({"t4"}), replicas=4, share=1.0),)).replicas == {0: 4}
    assert cheapest(column(T4), counted=(Pin("m", frozenset({"t4"}), replicas=3, share=1.0),)) is None
