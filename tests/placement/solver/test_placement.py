"""Plans: their constraints, costs and baselines, and the rejection of invalid inputs."""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import pytest

from coe.cascade.evaluate import evaluate, route
from coe.cost.model import HOURS_PER_MONTH, total_usd
from coe.cost.money import monthly
from coe.errors import Infeasible, InvalidInput, Stale, Unavailable
from coe.placement.request import single_model_cascade
from coe.placement.solver import branch_and_bound
from coe.placement.solver.check import check
from coe.placement.solver.problem import PlacementProblem, Solution, build_problem
from coe.project.check.result import Check
from coe.types import BatchTiming, Cascade, Plan, Prices, Profile, Profiles, Tier
from coe.types.cascades import ReferenceComparison
from tests.support import factories
from tests.support.calibration import calibrate
from tests.support.plan_case import place


def make_problem(**workload: float) -> PlacementProblem:
    cascade = factories.cascade()
    stats = evaluate(cascade, factories.table())
    return build_problem(cascade, stats, factories.profiles(), factories.prices(), factories.workload(**workload))


def test_solver_is_deterministic() -> None:
    first, second = branch_and_bound.solve(make_problem()), branch_and_bound.solve(make_problem())
    assert first is not None
    assert first == second


def test_check_reports_each_violated_constraint() -> None:
    problem = make_problem()
    solution = branch_and_bound.solve(problem)
    assert solution is not None
    assert check(problem, solution) == []
    busy = next(iter(solution.replicas))
    member, node_type = problem.columns[busy].member, problem.columns[busy].offer.node_type
    fewer = replace(solution, replicas={c: n for c, n in solution.replicas.items() if c != busy})
    assert any(f"{member} has fewer than 1 replicas" in line for line in check(problem, fewer))
    unserved = replace(solution, flows_per_s={**solution.flows_per_s, busy: (0.0,)})
    assert any(f"{member} is assigned less" in line for line in check(problem, unserved))
    packed = replace(solution, nodes={**solution.nodes, node_type: 0})
    assert any(f"{node_type} is packed beyond its 0 nodes" in line for line in check(problem, packed))
    assert any("exceeds its quota of 10" in line for line in check(problem, replace(solution, nodes={"t4-node": 11})))
    strict = replace(problem, latency_s=0.001)
    assert any("but the SLO is 0.001 s" in line for line in check(strict, solution))
    busier = replace(problem, demand_per_s={m: 100 * d for m, d in problem.demand_per_s.items()})
    served = replace(solution, flows_per_s={c: (100 * sum(f),) for c, f in solution.flows_per_s.items()})
    assert any("is overloaded on" in line for line in check(busier, served))


def test_free_nodes_are_not_rented_unless_needed() -> None:
    owned = factories.prices().model_copy(
        update={
            "offers": tuple(
                o.model_copy(update={"usd_per_hour": 0.0, "market": "owned", "quota": 50})
                for o in factories.prices().offers
            )
        }
    )
    cascade = factories.cascade()
    stats = evaluate(cascade, factories.table())
    problem = build_problem(cascade, stats, factories.profiles(), owned, factories.workload(rate_per_s=10.0))
    solution = branch_and_bound.solve(problem)
    assert solution is not None
    assert check(problem, solution) == []
    for node_type, count in solution.nodes.items():
        shares = sum(
            n * problem.columns[c].share
            for c, n in solution.replicas.items()
            if problem.columns[c].offer.node_type == node_type
        )
        assert count - 1 < shares <= count


def test_timeout_is_not_reported_as_infeasible() -> None:
    with pytest.raises(Unavailable, match="neither found a plan nor proved that none"):
        branch_and_bound.solve(make_problem(rate_per_s=300.0), time_limit_s=1e-9)


# --- Plans ---


@cache
def certified_cascade() -> Cascade:
    """The cascade of most plans in this file."""
    return calibrate(factories.cascade(), factories.table(n=4000), "large", 0.04, 0.05)


def make_plan(**changes: object) -> Plan:
    """Plan the certified cascade. The sensitivity analysis is off by default, because it solves many more problems."""
    arguments = {
        "pool": factories.pool(),
        "cascades": [certified_cascade()],
        "table": factories.table(n=4000),
        "profiles": factories.profiles(),
        "prices": factories.prices(),
        "workload": factories.workload(max_accuracy_loss=0.04),
        "inputs": {"predictions": "abc"},
        "reasons": False,
    }
    return place(**{**arguments, **changes})  # type: ignore[arg-type]


@pytest.mark.slow
def test_plan_meets_its_constraints_with_consistent_cost_lines() -> None:
    plan = make_plan()
    assert plan.latency_bound_s <= plan.workload.latency_s
    assert plan.solver.status == "proved"
    assert total_usd(plan.allocation_lines) == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert total_usd(plan.usage_lines) == pytest.approx(plan.cost.usd_per_hour_usage)
    assert plan.cost.usd_per_hour_usage < plan.cost.usd_per_hour_allocation
    for member in plan.cascade.members:
        placements = [p for p in plan.placements if p.member == member]
        assert sum(p.traffic for p in placements) == pytest.approx(1)
        assert all(p.utilisation <= plan.workload.target_utilisation + 1e-6 for p in placements)
    for tier in plan.cascade.tiers:
        assert len({p.batch_size for p in plan.placements if p.member in tier.members}) == 1


@pytest.mark.slow
def test_batch_size_missing_from_one_profile_is_interpolated() -> None:
    """The members of a tier share one batch size. These times are linear, so interpolation is exact."""

    def small_timed_at(*sizes: int) -> Profiles:
        timings = tuple(
            BatchTiming(batch_size=n, latency_p50_s=0.001 * (2 + n), latency_p99_s=0.001 * (2 + n)) for n in sizes
        )
        profiles = factories.profiles().profiles
        return Profiles(
            profiles=tuple(p.model_copy(update={"timings": timings}) if p.member == "small" else p for p in profiles)
        )

    workload = factories.workload(max_accuracy_loss=0.04, rate_per_s=1000.0)
    few, all_sizes = (
        make_plan(profiles=small_timed_at(*n), workload=workload) for n in ((1, 32), (1, 2, 4, 8, 16, 32))
    )
    assert few.cost.usd_per_hour_allocation == pytest.approx(all_sizes.cost.usd_per_hour_allocation)
    assert [p.batch_size for p in few.placements] == [p.batch_size for p in all_sizes.placements]


def test_cost_matches_a_manual_calculation() -> None:
    """One member at 10/s on a T4 at $0.50: batches of one take 0.03 s, so 0.3 device-hours per hour, $0.15 used.

    The router shares the T4 node, so the allocation cost is $0.50. An hour has 36,000 queries.
    """
    single = Cascade(tiers=(Tier(members=("large",)),))
    table = factories.table(n=2000)
    profile = Profile(
        member="large",
        accelerator="T4",
        timings=(BatchTiming(batch_size=1, latency_p50_s=0.03, latency_p99_s=0.03),),
        memory_gib=1.0,
        origin="measured",
        source="tests",
        date=factories.DAY,
    )
    plan = make_plan(
        cascades=[calibrate(single, table, "large", 0.04, 0.05)],
        table=table,
        profiles=Profiles(profiles=(profile,)),
        workload=factories.workload(max_accuracy_loss=0.04, rate_per_s=10.0),
    )
    assert plan.cost.usd_per_hour_usage == pytest.approx(0.15)
    assert plan.cost.usd_per_hour_allocation == pytest.approx(0.50)
    assert plan.cost.usd_per_1k_usage == pytest.approx(0.15 / 36)
    assert plan.cost.usd_per_1k_allocation == pytest.approx(0.50 / 36)
    accuracy = plan.stats.accuracy
    assert plan.cost.usd_per_1k_correct_usage == pytest.approx(0.15 / 36 / accuracy)


def test_baseline_is_the_cheapest_sufficiently_accurate_model() -> None:
    plan = make_plan()
    assert plan.baseline is not None
    assert plan.baseline.member == "large"
    assert plan.baseline.cost.usd_per_hour_usage > plan.cost.usd_per_hour_usage
    assert plan.unproven is None


@pytest.mark.slow
def test_cheaper_uncertified_model_is_reported_beside_the_reference_baseline() -> None:
    lenient = make_plan(workload=factories.workload(max_accuracy_loss=0.3, rate_per_s=300.0))
    assert lenient.baseline is not None
    assert lenient.baseline.member == "large"
    assert lenient.unproven is not None
    assert lenient.unproven.member in ("small", "middle", "other")
    assert lenient.unproven.cost.usd_per_hour_allocation < lenient.cost.usd_per_hour_allocation
    assert f"A SINGLE MODEL IS CHEAPER at this load: {lenient.unproven.member}, $" in lenient.explain()
    assert "A SINGLE MODEL" not in make_plan().explain()
    assert "MORE" in lenient.unproven.note
    assert (lenient.unproven.is_uncertified, lenient.baseline.is_uncertified) == (True, False)


@pytest.mark.slow
def test_slow_cascade_is_rejected_for_latency_not_for_cost() -> None:
    single = Cascade(tiers=(Tier(members=("large",)),))
    certificates = [calibrate(c, factories.table(n=4000), "large", 0.04, 0.025) for c in (factories.cascade(), single)]

    def verdict(latency_s: float) -> str:
        plan = make_plan(
            cascades=certificates, workload=factories.workload(max_accuracy_loss=0.04, latency_s=latency_s)
        )
        compared = ReferenceComparison(
            reference="large",
            accuracy=0.9,
            reference_accuracy=0.9,
            answered_early=0.0,
            cost_per_1k=1.0,
            reference_cost_per_1k=1.0,
        )
        cascade = plan.cascade.model_copy(update={"compared": compared})
        return Check("example", plan.model_copy(update={"cascade": cascade}), None).accuracy()

    assert "large: needs a latency SLO of at least 0.0458 s instead of 0.04 s" in verdict(0.04)
    assert "A cascade was also certified, but is not cheaper at this load." in verdict(0.0458)


def test_single_small_model_has_the_reference_as_its_baseline() -> None:
    single_model_cascade = make_plan(
        uncertified=True,
        cascades=[Cascade(tiers=(Tier(members=("small",)),))],
        workload=factories.workload(max_accuracy_loss=0.3),
    )
    assert single_model_cascade.baseline is not None
    assert (single_model_cascade.baseline.member, single_model_cascade.unproven) == ("large", None)
    assert "for small alone instead of" in monthly(single_model_cascade).sentence


@pytest.mark.slow
def test_cheaper_cascade_is_chosen_within_a_shared_delta() -> None:
    table = factories.table(n=4000)
    ensemble = calibrate(factories.cascade(first=("small", "other", "middle")), table, "large", 0.04, 0.025)
    single = calibrate(Cascade(tiers=(Tier(members=("large",)),)), table, "large", 0.04, 0.025)
    plan = make_plan(cascades=[single, ensemble], table=table)
    assert plan.cascade.tiers == ensemble.tiers
    assert plan.solver.candidates == 2
    assert any(line.startswith("large: costs at least $") for line in plan.rejected)
    full = calibrate(factories.cascade(), table, "large", 0.04, 0.05)
    with pytest.raises(
        InvalidInput, match="deltas of their certificates must sum to at most 0.05 .Bonferroni correction., got 0.075"
    ):
        make_plan(cascades=[full, ensemble], table=table)


@pytest.mark.parametrize(
    ("guarantee", "rule"),
    [
        ({"reference": "middle"}, "must be certified against middle, got large"),
        ({"max_accuracy_loss": 0.03}, "a loss of at most 3.00%, got 4.00%"),
        ({"max_accuracy_loss": -0.01}, "a gain of at least 1.00%"),
        ({"max_class_loss": {"class-0": 0.1}}, "recall loss of at most 10.00% .* no limit for this class"),
    ],
)
def test_certificate_weaker_than_the_guarantee_is_rejected(guarantee, rule) -> None:
    with pytest.raises(InvalidInput, match=rule):
        make_plan(workload=factories.workload(**guarantee))


def test_uncertified_or_stale_cascade_is_rejected() -> None:
    with pytest.raises(InvalidInput, match="has no certificate"):
        make_plan(cascades=[factories.cascade()])
    assert make_plan(cascades=[factories.cascade()], uncertified=True).cascade.certificate is None
    with pytest.raises(Stale, match="predictions have changed"):
        make_plan(table=factories.table(n=4000, seed=9))


def test_certificate_for_a_weaker_guarantee_is_rejected() -> None:
    with pytest.raises(InvalidInput, match="loss of at most 2.00%, got 4.00%"):
        make_plan(workload=factories.workload(max_accuracy_loss=0.02))


def test_member_without_a_profile_is_rejected() -> None:
    with pytest.raises(InvalidInput, match=r"profiles: large: has no profile on any available accelerator.*A100"):
        make_plan(profiles=factories.profiles({"small": 0.001, "middle": 0.001, "other": 0.001}))


def test_similar_accelerator_name_is_suggested() -> None:
    misnamed = Profiles(
        profiles=tuple(
            p.model_copy(update={"accelerator": "A100-SXM"})
            for p in factories.profiles().profiles
            if p.accelerator == "A100"
        )
    )
    with pytest.raises(InvalidInput, match="got profiles only on A100-SXM; check whether A100-SXM is an alias of A100"):
        make_plan(profiles=misnamed)


def test_unknown_router_node_type_is_rejected() -> None:
    with pytest.raises(InvalidInput, match="no offer has node_type 'huge'; known: cpu-node"):
        make_plan(workload=factories.workload(max_accuracy_loss=0.04, router_node_type="huge"))


@pytest.mark.slow
def test_usage_cost_breaks_ties_in_allocation_cost() -> None:
    table = factories.table(n=4000)
    lower_threshold = factories.cascade(threshold=0.7)
    higher_threshold = factories.cascade(threshold=0.71)
    plan = make_plan(cascades=[higher_threshold, lower_threshold], table=table, uncertified=True)
    single_model_cascade = make_plan(cascades=[higher_threshold], table=table, uncertified=True)
    assert plan.cost.usd_per_hour_allocation == pytest.approx(single_model_cascade.cost.usd_per_hour_allocation)
    assert plan.cost.usd_per_hour_usage < single_model_cascade.cost.usd_per_hour_usage
    assert plan.cascade.tiers == lower_threshold.tiers
    assert any(line.startswith(f"{higher_threshold.in_words}: $") for line in plan.rejected)


@pytest.mark.slow
def test_plan_minimizes_allocation_plus_misclassification_cost() -> None:
    """Compares with each cascade planned separately, plus its misclassification cost counted by hand."""
    table = factories.table(n=4000)
    cascades = [factories.cascade(threshold=0.4), single_model_cascade("large")]
    costs = [make_plan(cascades=[cascade], table=table, uncertified=True).cost for cascade in cascades]
    sample = table.split("certification")
    chosen = set()
    for price in (0.00001, 0.1):
        prices = {name: {other: price for other in table.classes if other != name} for name in table.classes}
        workload = factories.workload(max_accuracy_loss=0.04, mistake_usd=prices)
        totals = []
        for cascade, cost in zip(cascades, costs, strict=True):
            wrong = float((route(cascade, sample).answer != sample.labels).mean())
            totals.append(cost.usd_per_hour_allocation + 3600 * workload.rate_per_s * wrong * price)
        plan = make_plan(cascades=cascades, table=table, workload=workload, uncertified=True)
        assert plan.stats.mistakes_usd is not None
        total = plan.cost.usd_per_hour_allocation + 3600 * workload.rate_per_s * plan.stats.mistakes_usd
        assert total == pytest.approx(min(totals))
        assert monthly(plan).usd == pytest.approx(HOURS_PER_MONTH * total)
        chosen.add(plan.cascade.in_words)
    assert len(chosen) > 1, "expensive mistakes justify more expensive nodes"


@pytest.mark.slow
def test_plan_is_deterministic() -> None:
    first = make_plan(reasons=True)
    certified_cascade.cache_clear()
    assert make_plan(reasons=True) == first


def test_infeasible_error_has_a_reason_for_each_cascade() -> None:
    table = factories.table(n=4000)
    first = factories.cascade()
    second = factories.cascade(first=("small",))
    workload = factories.workload(max_accuracy_loss=0.04, latency_s=0.01)
    with pytest.raises(Infeasible) as caught:
        make_plan(cascades=[first, second], table=table, workload=workload, uncertified=True)
    assert [line.split(":")[0] for line in caught.value.conflict] == [first.in_words, second.in_words]
    assert any(line.startswith(f"for {second.in_words}, a latency SLO of ") for line in caught.value.nearest)


def test_reference_without_predictions_is_rejected() -> None:
    with pytest.raises(InvalidInput, match="no predictions for oracle"):
        make_plan(workload=factories.workload(reference="oracle"), uncertified=True)


def test_offers_without_a_router_node_are_rejected() -> None:
    none_left = tuple(
        o.model_copy(update={"quota": 0}) if o.node_type == "cpu-node" else o for o in factories.prices().offers
    )
    spot = tuple(o.model_copy(update={"market": "spot"}) if o.accelerators_per_node else o for o in none_left)
    with pytest.raises(InvalidInput, match="the router needs an instance type that is not spot"):
        make_plan(prices=Prices(offers=spot))
    named = factories.workload(max_accuracy_loss=0.04, router_node_type="cpu-node")
    with pytest.raises(InvalidInput, match="cpu-node: the router needs a node, so the quota must be at least 1, got 0"):
        make_plan(prices=Prices(offers=none_left), workload=named)


def test_error_for_two_routers_lists_the_available_nodes() -> None:
    one = tuple(o.model_copy(update={"quota": 1}) for o in factories.prices().offers)
    with pytest.raises(InvalidInput, match=r"2 routers need 2 nodes .* got 1 x cpu-node, .*survive_node_loss"):
        make_plan(prices=Prices(offers=one), workload=factories.workload(router_replicas=2, survive_node_loss=True))


def test_invalid_solver_result_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    def too_few_nodes(problem: PlacementProblem, **_: object) -> Solution | None:
        solution = branch_and_bound.solve(problem)
        return None if solution is None else replace(solution, nodes={})

    monkeypatch.setattr("coe.placement.solver.wider_search.solve", too_few_nodes)
    with pytest.raises(
        Unavailable, match="the solver's placement of .*, then large is invalid: .* is packed beyond its 0 nodes"
    ):
        make_plan()


def test_progress_reports_finished_candidates() -> None:
    reports: list[tuple[int, int]] = []
    make_plan(progress=lambda done, total: reports.append((done, total)))
    assert reports == [(1, 1)]


def test_staged_tier_trades_latency_for_lower_demand() -> None:
    table = factories.table(n=4000)
    parallel = factories.cascade(rule="vote", quorum=3)
    tiers = (parallel.tiers[0].model_copy(update={"dispatch": "staged"}), *parallel.tiers[1:])
    staged = Cascade(tiers=tiers)
    sample = table.split("certification")
    one, other = (
        build_problem(c, evaluate(c, sample), factories.profiles(), factories.prices(), factories.workload())
        for c in (parallel, staged)
    )
    last = parallel.tiers[0].members[-1]
    assert other.demand_per_s[last] < one.demand_per_s[last]
    first = parallel.tiers[0].members[0]
    assert other.demand_per_s[first] == one.demand_per_s[first]
    slower = [(a.latency_s, b.latency_s) for a, b in zip(one.columns, other.columns, strict=True) if a.tier == 0]
    assert all(b == pytest.approx([3 * s for s in a]) for a, b in slower)


def test_router_shares_the_cheapest_node_with_the_models() -> None:
    """There is one cheap machine, and it holds every model."""
    owned = factories.offer("mine", "CPU-mine", 0.05, accelerators_per_node=0, vcpus=16.0, memory_gib=64.0, quota=1)
    small = factories.offer("small", "CPU-small", 0.09, accelerators_per_node=0, vcpus=2.0, memory_gib=4.0, quota=None)
    speeds = {"CPU-mine": 0.5, "CPU-small": 0.5}
    arguments = {"prices": Prices(offers=(owned, small)), "profiles": factories.profiles(speeds=speeds)}
    plan = make_plan(**arguments)
    assert (plan.router.node_type, plan.router.vcpus) == ("mine", 1)
    assert plan.cost.usd_per_hour_allocation == pytest.approx(0.05)
    assert plan.solver.status == "proved"
    workload = factories.workload(max_accuracy_loss=0.04, router_node_type="small")
    apart = make_plan(**arguments, workload=workload)
    assert apart.router.node_type == "small"
    assert apart.cost.usd_per_hour_allocation == pytest.approx(0.05 + 0.09)
    no_models = Prices(offers=(owned.model_copy(update={"for_routers": True}), small))
    assert {p.node_type for p in make_plan(**{**arguments, "prices": no_models}).placements} == {"small"}
