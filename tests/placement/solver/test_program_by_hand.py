"""The integer program on a few hand-written columns, whose optimum is plain to see."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from coe.errors import Unavailable
from coe.placement.solver import milp
from coe.placement.solver.columns import Column
from coe.placement.solver.milp import Program
from coe.placement.solver.pins import Pin
from coe.placement.solver.problem import PlacementProblem
from coe.placement.solver.regions import root_region
from coe.types import TokenRate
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


def program(*columns, demand_per_s=40.0, classes=(1.0,), with_flows=None, **fields):
    members = dict.fromkeys(each.member for each in columns)
    offers = tuple(dict.fromkeys(each.offer for each in columns))
    problem = PlacementProblem(
        columns=columns,
        offers=offers,
        demand_per_s=dict.fromkeys(members, demand_per_s),
        tier_of={each.member: each.tier for each in columns},
        path=(0,),
        latency_s=1.0,
        min_replicas=1,
        quota={offer.node_type: offer.quota for offer in offers},
        batch_wait_s=0.01,
        target_utilisation=0.5,
        classes=dict.fromkeys(members, classes),
    )
    problem = replace(problem, **fields)
    options = {} if with_flows is None else {"with_flows": with_flows}
    return Program(problem, root_region(problem), **options)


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


def relaxed_usd(*columns, **options):
    built = program(*columns, **options)
    return built.solve_relaxation(built.cost_objective())


def language_model(offer=T4, per_s=(10.0,), **changes):
    """A replica that batches by itself."""
    plain = column(offer, per_s, **changes)
    rate = TokenRate(prompt_tokens=1, completion_tokens=1, requests_per_s=1, latency_p99_s=1)
    return replace(plain, profile=plain.profile.model_copy(update={"token_rates": (rate,)}))


def for_short_queries(offer, per_s):
    """A replica that misses the SLO for the second class of queries."""
    return replace(column(offer, per_s), latency_s=(0.1, 5.0))


# --- The solver's limits ---


@pytest.mark.parametrize(("gap", "solvers_gap"), [(0.0, 0.0), (0.01, 0.005), (0.3, 0.15)])
def test_the_solver_gets_the_time_that_is_left_and_half_of_the_gap(monkeypatch, gap, solvers_gap):
    given = {}
    verdict = SimpleNamespace(x=None, status=2)
    monkeypatch.setattr(milp.LinearModel, "minimize", lambda _, __, options: given.update(options) or verdict)
    built = program(column(), gap=gap)

    built.solve(built.cost_objective(), 0.05)

    assert given["time_limit"] == 0.05
    assert given["mip_rel_gap"] == pytest.approx(solvers_gap, abs=1e-8)


def test_a_model_without_a_usable_column_is_infeasible_even_without_time():
    unavailable = column(T4.model_copy(update={"quota": 0}))
    no_common_size = column(batch_size=4), column(member="other", batch_size=8)

    for built in (program(unavailable), program(*no_common_size)):
        assert built.solve(built.cost_objective(), 0.0) is None


def test_an_infeasible_relaxation_has_no_bound():
    assert relaxed_usd(column(T4.model_copy(update={"quota": 3}))) is None


# --- The bound of the relaxation ---


@pytest.mark.parametrize("changes", [{}, {"host_s_per_item": 0.01}])
def test_the_relaxation_knows_that_a_light_load_needs_a_whole_replica(changes):
    assert relaxed_usd(column(**changes), demand_per_s=2.0, min_replicas=0) == pytest.approx(1)


@pytest.mark.parametrize(("min_replicas", "usd_per_hour"), [(0, 0.2), (1, 1.0), (2, 2.0)])
def test_the_minimum_of_replicas_also_bounds_a_relaxation_with_flows(min_replicas, usd_per_hour):
    options = {"demand_per_s": 2.0, "min_replicas": min_replicas, "with_flows": True}

    assert relaxed_usd(column(), **options) == pytest.approx(usd_per_hour)


# --- Batch sizes ---


def test_a_model_does_not_mix_batch_sizes():
    """One replica of each would serve 45 queries a second for $4."""
    solution = cheapest(column(T4, batch_size=4), column(L4, (35.0,), batch_size=8), demand_per_s=45.0)

    assert (solution.replicas, solution.usd_per_hour) == ({0: 5}, pytest.approx(5))


@pytest.mark.parametrize(("first", "second"), [(4, 8), (8, 4)])
def test_each_tier_chooses_its_own_batch_size(first, second):
    small = column(per_s=(40.0,), batch_size=first), column(batch_size=second)
    large = (column(per_s=(rate,), member="z", tier=1, batch_size=size) for rate, size in [(5, first), (20, second)])

    solution = cheapest(*small, *large)

    assert (solution.replicas, solution.usd_per_hour) == ({0: 1, 3: 2}, pytest.approx(3))


def test_a_language_model_does_not_restrict_the_batch_size_of_its_tier():
    voters = language_model(batch_size=2), column(member="other"), column(per_s=(20.0,), member="other", batch_size=8)

    assert cheapest(*voters).replicas == {0: 4, 2: 2}
    assert cheapest(language_model()).replicas == {0: 4}


def test_a_column_that_batches_by_itself_serves_beside_any_batch_size():
    columns = column(batch_size=4), column(per_s=(12.0,), batch_size=8), language_model(L4, (40.0,))

    for with_flows in (False, True):
        solution = cheapest(*columns, demand_per_s=52.0, with_flows=with_flows)

        assert solution.replicas == {1: 1, 2: 1}
        assert [*solution.flows_per_s[1], *solution.flows_per_s[2]] == pytest.approx([12, 40])


def test_replicas_of_a_batch_size_that_was_not_chosen_are_left_out():
    limited = T4.model_copy(update={"quota": 20})
    built = program(column(limited, batch_size=4), column(limited, batch_size=8))
    as_many_as_possible = np.full_like(built.cost_objective(), -1.0)

    assert list(built.solve(as_many_as_possible, 10.0).replicas.values()) == [4]


def test_pinned_replicas_are_rented_for_only_one_batch_size():
    pin = Pin("m", frozenset({"t4"}), replicas=5, share=1.0)

    assert cheapest(column(batch_size=4), column(batch_size=8), counted=(pin,)).usd_per_hour == pytest.approx(5)


@pytest.mark.parametrize(("pinned", "replicas"), [("m", {0: 5, 1: 4}), ("other", {0: 4, 1: 5})])
def test_a_pin_leaves_the_other_model_free(pinned, replicas):
    pin = Pin(pinned, frozenset({"t4"}), replicas=5, share=1.0)

    assert cheapest(column(), column(member="other"), counted=(pin,)).replicas == replicas


# --- Classes of queries ---


def test_a_column_gets_no_flow_of_a_class_that_it_is_too_slow_for():
    columns = for_short_queries(T4, (30.0, 30.0)), column(L4, (30.0, 10.0))

    solution = cheapest(*columns, classes=(0.75, 0.25))

    assert solution.replicas == {0: 1, 1: 1}
    assert [*solution.flows_per_s[0], *solution.flows_per_s[1]] == pytest.approx([30, 0, 0, 10])


def test_different_types_may_carry_the_floor_of_different_classes():
    """Half of 30 short queries fill a T4, and half of 10 long ones an L4. Neither could carry half of the mix."""
    columns = for_short_queries(T4, (15.0, 15.0)), column(L4, (0.1, 5.0)), column(SPOT, (30.0, 10.0))

    solution = cheapest(*columns, classes=(0.75, 0.25), on_demand_floor=0.5)

    assert (solution.replicas, solution.usd_per_hour) == ({0: 1, 1: 1, 2: 1}, pytest.approx(4.25))


def test_a_class_below_the_solvers_tolerance_goes_only_to_columns_that_can_serve_it():
    columns = for_short_queries(T4, (10.0, 10.0)), column(L4, (10.0, 10.0))
    built = program(*columns, classes=(0.5, 0.5))
    no_flows = np.zeros_like(built.cost_objective())

    flows = built._read_flows({0: 1, 1: 1}, no_flows)

    assert flows == {0: (10, 0), 1: (10, 20)}


# --- Fees ---


@pytest.mark.parametrize("rest_per_s", [0.5, 5.0])
def test_a_hosted_model_is_paid_for_exactly_the_calls_that_it_gets(rest_per_s):
    solution = cheapest(hosted(5e-5), column(), demand_per_s=20 + rest_per_s)

    assert solution.usd_per_hour == pytest.approx(2 + rest_per_s * 3600 * 5e-5)
    assert [*solution.flows_per_s[0], *solution.flows_per_s[1]] == pytest.approx([rest_per_s, 20])


@pytest.mark.parametrize("per_s", [(10.0,), (10.0, 10.0)], ids=["one class", "two classes"])
def test_a_cheap_hosted_model_takes_the_whole_load(per_s):
    api = column(per_s=(1e9,) * len(per_s), share=0.0, api="provider/m", fee_usd_per_item=1e-6)

    solution = cheapest(column(per_s=per_s), api, classes=(1 / len(per_s),) * len(per_s))

    assert (solution.replicas, solution.usd_per_hour) == ({1: 1}, pytest.approx(40 * 3600 * 1e-6))


def test_a_hosted_model_beside_nodes_cannot_serve_the_load_with_a_fraction_of_a_replica():
    built = program(column(usd_per_item=1.0), hosted(0.0), min_replicas=0, with_flows=True)
    objective = 1e6 * built.usage_objective()

    solution = built.solve(objective, 10.0)

    assert solution.replicas == {1: 1}
    assert built.solve_relaxation(objective) == pytest.approx(solution.usd_per_hour)


# --- Decoding ---


@pytest.mark.parametrize(("host_s_per_item", "nodes"), [(0.001, 1), (0.19, 2)])
def test_decoding_needs_a_further_node_if_a_router_takes_its_vcpus(host_s_per_item, nodes):
    """At the target utilization, ten items of 0.19 s take 3.8 of a node's four vCPUs."""
    solution = cheapest(column(host_s_per_item=host_s_per_item), demand_per_s=10.0, routers=(T4,), router_cores=0.5)

    assert solution.usd_per_hour == pytest.approx(nodes)


# --- The loss of a node ---


@pytest.mark.parametrize(("demand_per_s", "replicas"), [(17.9, 5), (18.1, 6), (35.9, 6), (36.1, 7)])
def test_the_survivors_of_a_node_may_be_ninety_percent_busy(demand_per_s, replicas):
    """A node takes four replicas with it, and each survivor carries 18 of its 20 queries a second."""
    offer = T4.model_copy(update={"accelerators_per_node": 4})
    built = program(column(offer), demand_per_s=demand_per_s, survive_node_loss=True, with_flows=True)

    assert built.solve(built.usage_objective(), 10.0).replicas == {0: replicas}


def test_replicas_on_different_types_protect_each_other():
    columns = [column(offer.model_copy(update={"quota": 1})) for offer in (T4, L4)]

    assert cheapest(*columns, demand_per_s=17.9, survive_node_loss=True).replicas == {0: 1, 1: 1}
    assert cheapest(*columns, demand_per_s=18.1, survive_node_loss=True) is None


def test_a_column_that_is_too_slow_for_a_class_is_no_spare():
    columns = for_short_queries(T4, (10.0, 10.0)), column(L4, (10.0, 10.0))

    assert cheapest(*columns, demand_per_s=1.0, classes=(0.5, 0.5), survive_node_loss=True).replicas == {1: 2}


def test_a_column_that_is_too_slow_for_a_class_needs_no_spare_of_its_own():
    """Two of three L4s carry 35 queries a second when they are busy. At the target, three carry only 30."""
    columns = for_short_queries(T4, (10.0, 10.0)), column(L4, (10.0, 10.0))

    assert cheapest(*columns, demand_per_s=35.0, classes=(0.5, 0.5), survive_node_loss=True).replicas == {0: 1, 1: 3}


def test_a_single_replica_needs_a_spare_even_if_a_hosted_model_is_listed_first():
    built = program(hosted(1.0), column(), demand_per_s=10.0, survive_node_loss=True, with_flows=True)

    assert sum(built.solve(built.usage_objective(), 10.0).replicas.values()) == 2


# --- Shares ---


@pytest.mark.parametrize(("fields", "usd_per_hour"), [({}, 2), ({"short_of_memory": frozenset({"t4"})}, 3)])
def test_a_model_mixes_shares_on_a_node_type_unless_its_memory_is_short(fields, usd_per_hour):
    """A whole GPU and a half leave the other half to the second model."""
    columns = column(), column(per_s=(4.0,), share=0.5), column(per_s=(14.0,), member="other", share=0.5)

    assert cheapest(*columns, demand_per_s=14.0, **fields).usd_per_hour == pytest.approx(usd_per_hour)


def test_a_share_above_one_half_is_not_mixed_with_another():
    """Three quarters and a quarter would fill one GPU, and serve 10 queries a second."""
    solution = cheapest(column(per_s=(8.0,), share=0.75), column(per_s=(2.0,), share=0.25), demand_per_s=10.0)

    assert (len(solution.replicas), solution.usd_per_hour) == (1, pytest.approx(2))


def test_a_model_runs_on_the_gpus_of_a_node_type_or_on_its_vcpus():
    """The GPU and one vCPU of a single node would serve 11 queries a second."""
    solution = cheapest(column(), column(per_s=(1.0,), on_vcpus=True), demand_per_s=11.0)

    assert (solution.replicas, solution.usd_per_hour) == ({0: 2}, pytest.approx(2))


def test_the_preference_for_small_fitted_shares_grows_with_the_share_of_a_gpu():
    def penalty_usd(*columns):
        built = program(*columns, demand_per_s=10.0, with_flows=True)
        return built.solve(built.usage_objective(), 10.0).usd_per_hour

    third = column(share=1 / 3)

    assert penalty_usd(column(share=2 / 5)) == pytest.approx(2 * penalty_usd(column(share=1 / 5)), rel=0.01)
    assert penalty_usd(third, column(on_vcpus=True)) == pytest.approx(0, abs=1e-5)


def test_the_preference_for_small_fitted_shares_does_not_outweigh_four_cents_an_hour():
    columns = column(share=1 / 3, usd_per_item=2e-6), column(share=2 / 3, usd_per_item=1e-6)
    built = program(*columns, demand_per_s=10.0, with_flows=True)

    assert built.solve(built.usage_objective(), 10.0).replicas == {1: 1}


def test_all_parts_of_a_machine_are_rented_with_the_one_that_is_used():
    used, unused = (offer.model_copy(update={"part_of": "box"}) for offer in (T4, L4))

    solution = cheapest(column(used), offers=(used, unused), quota={"t4": None, "l4": None})

    assert solution.usd_per_hour == pytest.approx(4 * (1 + 3))
