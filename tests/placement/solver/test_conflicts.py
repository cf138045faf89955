"""Infeasible problems: each reported conflict is minimal, and each proposed change resolves it."""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np
import pytest

from coe.cascade.evaluate import evaluate
from coe.cost.model import HOURS_PER_MONTH
from coe.errors import Infeasible
from coe.placement.solver import branch_and_bound
from coe.placement.solver.check import price
from coe.placement.solver.conflicts import explain_infeasibility
from coe.placement.solver.pins import Pin
from coe.placement.solver.problem import PlacementProblem, build_problem
from coe.types import Offer, Prices, Profiles
from tests.support import factories

CONSTRAINT_BY_PHRASE = {"latency promise": "latency", "quotas": "quota", "replicas": "replicas", "load that": "rate"}


def make_problem(
    quotas: dict[str, int] | None = None, members: tuple[str, ...] = (), **workload: float
) -> PlacementProblem:
    """A problem on the factory's fleet, with other quotas, and with members that need 500 GiB."""
    cascade = factories.cascade()
    stats = evaluate(cascade, factories.table())
    offers = tuple(
        o.model_copy(update={"quota": (quotas or {}).get(o.node_type, o.quota)}) for o in factories.prices().offers
    )
    profiles = tuple(
        p.model_copy(update={"memory_gib": 500.0}) if p.member in members else p for p in factories.profiles().profiles
    )
    return build_problem(
        cascade, stats, Profiles(profiles=profiles), Prices(offers=offers), factories.workload(**workload)
    )


def conflicting_constraints(error: Infeasible) -> list[str]:
    """Return the short names of the constraints in a conflict."""
    return [short for line in error.conflict for phrase, short in CONSTRAINT_BY_PHRASE.items() if phrase in line]


def apply_proposal(problem: PlacementProblem, change: str) -> PlacementProblem:
    """Apply a proposed change to the problem, using only its text."""
    if ", together with " in change:
        first, _, others = change.partition(", together with ")
        return apply_proposal(apply_proposal(problem, first), others)
    if match := re.match(r"a latency SLO of (\S+) s", change):
        return replace(problem, latency_s=float(match[1]))
    if match := re.match(r"at least (\d+) replicas", change):
        return replace(problem, min_replicas=int(match[1]))
    if match := re.match(r"(\d+)% of the load", change):
        part = int(match[1]) / 100
        return replace(problem, demand_per_s={m: d * part for m, d in problem.demand_per_s.items()})
    raised = {t: int(count) for count, t in re.findall(r"(\d+) (\S+) instead of \d+", change)}
    assert raised, change
    return replace(problem, quota={**problem.quota, **raised})


def test_impossible_slo_is_the_only_conflict_with_the_smallest_feasible_slo_proposed() -> None:
    problem = make_problem(latency_s=0.01)
    error = explain_infeasibility(problem)
    assert conflicting_constraints(error) == ["latency"]
    assert "the latency promise of 0.01 s, for tier 1 + 2" in error.conflict[0]
    (change,) = error.nearest
    enough = apply_proposal(problem, change)
    assert branch_and_bound.is_feasible(enough)
    assert not branch_and_bound.is_feasible(replace(enough, latency_s=enough.latency_s * 0.99))
    assert error.exit_code == 3


@pytest.mark.slow
def test_conflict_of_load_and_quota_is_resolved_by_relaxing_either() -> None:
    problem = make_problem(rate_per_s=6_000)
    error = explain_infeasibility(problem)
    assert conflicting_constraints(error) == ["quota", "rate"]
    quota, rate = error.nearest
    assert "instead of 10" in quota
    assert branch_and_bound.is_feasible(apply_proposal(problem, quota))
    at_lower_load = apply_proposal(problem, rate)
    assert branch_and_bound.is_feasible(at_lower_load)
    part = 1 + 1 / int(rate.split("%")[0])
    more = {m: d * part for m, d in at_lower_load.demand_per_s.items()}
    assert not branch_and_bound.is_feasible(replace(problem, demand_per_s=more))


@pytest.mark.slow
def test_proposed_change_states_the_cost_of_the_resulting_plan() -> None:
    problem = make_problem(rate_per_s=6_000)
    for change in explain_infeasibility(problem).nearest:
        changed = apply_proposal(problem, change)
        plan = branch_and_bound.solve(changed)
        assert plan is not None
        assert change.endswith(f", for at most ${HOURS_PER_MONTH * price(changed, plan):,.0f} a month")


def test_conflict_of_min_replicas_and_quota_names_both() -> None:
    problem = make_problem({"cpu-node": 1, "t4-node": 1, "a100-node": 0}, rate_per_s=1.0, min_replicas=5, latency_s=2.0)
    error = explain_infeasibility(problem)
    assert conflicting_constraints(error) == ["quota", "replicas"]
    assert [branch_and_bound.is_feasible(apply_proposal(problem, change)) for change in error.nearest] == [True, True]
    assert "the quotas: cpu-node 1, t4-node 1" in error.conflict[0]


@pytest.mark.slow
def test_conflict_of_redundancy_and_quota_proposes_dropping_the_redundancy():
    quotas = {"cpu-node": 2, "t4-node": 1, "a100-node": 0}
    workload = {"rate_per_s": 5.0, "latency_s": 2.0, "router_replicas": 2}
    error = explain_infeasibility(make_problem(quotas, survive_node_loss=True, **workload))

    assert any(line.startswith("high availability") for line in error.conflict)

    without_redundancy = make_problem(quotas, **workload)
    usd = HOURS_PER_MONTH * price(without_redundancy, branch_and_bound.solve(without_redundancy))
    assert f"not having to survive the loss of a node, for at most ${usd:,.0f} a month" in error.nearest


def test_proposed_quota_includes_the_router_nodes() -> None:
    quotas = {"cpu-node": 1, "t4-node": 0, "a100-node": 0}
    workload = {"rate_per_s": 1.0, "latency_s": 10.0, "router_replicas": 2}
    problem = make_problem(quotas, **workload)
    error = explain_infeasibility(problem)
    assert conflicting_constraints(error) == ["quota"]
    (change,) = error.nearest
    assert re.search(r"a quota of \d+ cpu-node instead of 1, for at most \$", change)
    needed = int(change.split("a quota of ")[1].split()[0])
    assert not branch_and_bound.is_feasible(make_problem({**quotas, "cpu-node": needed - 1}, **workload))
    assert branch_and_bound.is_feasible(make_problem({**quotas, "cpu-node": needed}, **workload))


def test_conflict_names_a_member_that_is_pinned_to_another_cluster() -> None:
    cascade = factories.cascade()
    stats = evaluate(cascade, factories.table())
    pins = (Pin("large", frozenset({"node-in-another-cloud"})),)
    problem = build_problem(cascade, stats, factories.profiles(), factories.prices(), factories.workload(), pins=pins)

    (message,) = explain_infeasibility(problem).conflict
    assert message.startswith("`placement` puts large in a cloud or region where other models cannot run")


def test_conflict_names_members_that_fit_on_no_node() -> None:
    (message,) = explain_infeasibility(make_problem(members=("large", "small"))).conflict
    assert message == "small and large need more memory than any available accelerator with a nonzero quota has"


def test_cpu_only_model_on_gpu_offers_gets_a_cpu_instance_suggested() -> None:
    """An offer that is reserved for routers does not count as a CPU node for models."""
    offers = tuple(o.model_copy(update={"for_routers": not o.accelerators_per_node}) for o in factories.prices().offers)
    (router,) = (o for o in offers if o.for_routers)
    profiles = [p for p in factories.profiles().profiles if p.member != "small" or p.accelerator == router.accelerator]
    cascade, prices = factories.cascade(), Prices(offers=offers)
    stats = evaluate(cascade, factories.table())
    problem = build_problem(cascade, stats, Profiles(profiles=tuple(profiles)), prices, factories.workload())
    usd = HOURS_PER_MONTH * router.usd_per_hour
    (message,) = explain_infeasibility(problem).conflict
    assert message.startswith(
        "small runs on CPUs only, but every instance type for models has a GPU; add one without a GPU, such as "
    )
    assert message.endswith(f"/{router.node_type} (${usd:,.0f} a month)")


def test_local_machine_gets_no_quota_increase_proposed() -> None:
    """`machines: here` is one machine; others can be rented in its place."""
    problem = make_problem({"cpu-node": 1, "t4-node": 1, "a100-node": 0}, rate_per_s=6_000)
    names = {"t4-node": "here"}

    def rename(offer: Offer) -> Offer:
        return offer.model_copy(update={"node_type": names.get(offer.node_type, offer.node_type)})

    here = replace(
        problem,
        offers=tuple(map(rename, problem.offers)),
        columns=tuple(replace(c, offer=rename(c.offer)) for c in problem.columns),
        quota={names.get(name, name): quota for name, quota in problem.quota.items()},
        routers=tuple(map(rename, problem.routers)),
    )
    error = explain_infeasibility(here)
    assert "this machine is the only node" in error.conflict
    assert "rented instances instead of this machine, such as `machines: [aws/c7i.xlarge]`" in error.nearest
    assert not any("quota" in change for change in error.nearest)


def test_independent_conflicts_are_relaxed_together() -> None:
    problem = make_problem({"cpu-node": 1, "t4-node": 1, "a100-node": 0}, rate_per_s=900.0, latency_s=0.01)
    error = explain_infeasibility(problem)
    assert conflicting_constraints(error) == ["latency"]
    assert not branch_and_bound.is_feasible(replace(problem, latency_s=100.0))
    assert error.nearest
    for change in error.nearest:
        assert change.count(", together with ") == 1
        assert branch_and_bound.is_feasible(apply_proposal(problem, change)), change


@pytest.mark.slow
def test_explaining_a_feasible_problem_raises() -> None:
    with pytest.raises(AssertionError):
        explain_infeasibility(make_problem())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_random_conflicts_are_irreducible_with_feasible_proposals(seed: int) -> None:
    rng = np.random.default_rng(seed)
    problem = make_problem(
        {"cpu-node": 1, "t4-node": int(rng.integers(0, 3)), "a100-node": int(rng.integers(0, 2))},
        rate_per_s=float(rng.uniform(1, 900)),
        latency_s=float(rng.uniform(0.02, 0.2)),
        min_replicas=int(rng.integers(1, 5)),
    )
    if branch_and_bound.is_feasible(problem):
        assert branch_and_bound.solve(problem) is not None
        return
    error = explain_infeasibility(problem)
    constraints = conflicting_constraints(error)
    assert error.nearest
    for change in error.nearest:
        assert branch_and_bound.is_feasible(apply_proposal(problem, change)), change
    for dropped in constraints:  # the conflict is feasible without any one of its constraints
        assert branch_and_bound.is_feasible(keep_only(problem, [p for p in constraints if p != dropped])), dropped
    assert not branch_and_bound.is_feasible(keep_only(problem, constraints))


def keep_only(problem: PlacementProblem, constraints: list[str]) -> PlacementProblem:
    """Return the problem with these constraints and no others."""
    return replace(
        problem,
        latency_s=problem.latency_s if "latency" in constraints else 1e5,
        min_replicas=problem.min_replicas if "replicas" in constraints else 1,
        quota=problem.quota if "quota" in constraints else dict.fromkeys(problem.quota, 10_000),
        demand_per_s=problem.demand_per_s if "rate" in constraints else dict.fromkeys(problem.demand_per_s, 1e-3),
    )
