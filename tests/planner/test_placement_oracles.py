"""The solver against brute force, on small random problems."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

from benchmarks.planning import exhaustive_placement
from coe.planner import branch_and_bound
from coe.planner.check import check, price
from coe.planner.dominance import without_dominated_offers
from coe.planner.problem import PlacementProblem, build_problem
from coe.types import BatchTiming, Cascade, CascadeStats, Offer, Prices, Profile, Profiles, Tier
from tests import factories

PROBLEMS = 120


def random_problem(seed: int) -> PlacementProblem:
    """One to three members in one or two tiers, two kinds of node, two batch sizes, whole and half accelerators."""
    rng = np.random.default_rng(seed)
    tiers = [(1,), (1, 1), (2,), (2, 1)][rng.choice(4, p=[0.2, 0.5, 0.2, 0.1])]
    cascade, stats = random_cascade(rng, tiers)
    offers = tuple(random_offer(rng, i) for i in range(2))
    router = factories.offer("cpu-node", "CPU-node", 0.1, accelerators_per_node=0)
    profiles = tuple(random_profile(rng, m, o) for m in cascade.members for o in offers)
    workload = factories.workload(
        rate_per_s=float(rng.uniform(5, 35)),
        latency_s=float(rng.uniform(0.04, 0.6)),
        min_replicas=int(rng.choice([1, 1, 2])),
    )
    problem = build_problem(cascade, stats, Profiles(profiles=profiles), Prices(offers=(*offers, router)), workload)
    return replace(problem, columns=tuple(c for c in problem.columns if c.share >= 0.5))


def random_cascade(rng: np.random.Generator, tiers: tuple[int, ...]) -> tuple[Cascade, CascadeStats]:
    """Tiers with these numbers of members; a later tier is reached by 0.5% to 60% of the queries."""
    names = iter("abc")
    members = [tuple(next(names) for _ in range(count)) for count in tiers]
    gates = [{"rule": "score", "threshold": 0.8}] * (len(tiers) - 1) + [{}]
    cascade = Cascade(tiers=tuple(Tier(members=m, **g) for m, g in zip(members, gates, strict=True)))  # type: ignore[arg-type]
    reach = (1.0, float(rng.choice([0.005, 0.2, 0.6])))[: len(tiers)]
    return cascade, CascadeStats(
        items=1000,
        accuracy=0.9,
        accuracy_low=0.8,
        accuracy_high=1.0,
        reach=reach,
        accepted=(1 - reach[1], reach[1]) if len(tiers) == 2 else (1.0,),
        accuracy_accepted=(0.9,) * len(tiers),
        calls={m: r for tier, r in zip(members, reach, strict=True) for m in tier},
    )


def random_offer(rng: np.random.Generator, number: int) -> Offer:
    """Prices are cents or nothing at all, as for owned nodes, so that ties occur."""
    return factories.offer(
        f"node-{number}",
        f"ACC{number}",
        float(rng.choice([0.0, 0.25, 0.5, 0.75, 1.3, 3.6])),
        quota=[1, 1, 2, None][rng.integers(4)],
        accelerators_per_node=int(rng.integers(1, 3)),
        accelerator_memory_gib=float(rng.choice([4.0, 16.0])),
    )


def random_profile(rng: np.random.Generator, member: str, offer: Offer) -> Profile:
    """Batches of 1 and 4; some members do not fit on half of a small accelerator."""
    base = float(rng.uniform(0.004, 0.04))
    timings = tuple(
        BatchTiming(batch_size=b, latency_p50_s=t, latency_p99_s=1.3 * t)
        for b, t in ((1, base), (4, base * float(rng.uniform(1.2, 3.0))))
    )
    return Profile(
        member=member,
        accelerator=offer.accelerator,
        timings=timings,
        memory_gib=float(rng.choice([0.5, 3.0, 5.0], p=[0.5, 0.3, 0.2])),
        origin="measured",
        source="tests",
        date=factories.DAY,
    )


def with_markets_and_sites(seed: int) -> PlacementProblem:
    """A random problem with a spot node type, a node type with egress fees, and sometimes N-1 redundancy."""
    rng = np.random.default_rng(10_000 + seed)
    problem = random_problem(seed)
    spot, remote = f"node-{rng.integers(2)}", f"node-{rng.integers(2)}"
    markets = {o.node_type: "spot" if o.node_type == spot else "on_demand" for o in problem.offers}
    offers = {o.node_type: o.model_copy(update={"market": markets[o.node_type]}) for o in problem.offers}
    fee = float(rng.choice([0.0, 1e-6, 2e-5]))
    columns = tuple(
        replace(c, offer=offers[c.offer.node_type], fee_usd_per_item=fee if c.offer.node_type == remote else 0.0)
        for c in problem.columns
    )
    return replace(
        problem,
        columns=columns,
        offers=tuple(offers.values()),
        on_demand_floor=float(rng.choice([0.0, 0.4, 1.0])),
        survive_node_loss=bool(rng.random() < 0.5),
    )


def with_shared_nodes(seed: int) -> PlacementProblem:
    """A random problem with one or two routers, in which node types may be CPU-only or parts of one machine."""
    rng = np.random.default_rng(20_000 + seed)
    problem = random_problem(seed)
    part_of = "box" if rng.random() < 0.25 else None
    offers = {o.node_type: o for o in problem.offers}
    for name in ("node-0", "node-1"):
        cpu_only = {"accelerators_per_node": 0, "vcpus": float(rng.integers(1, 4))} if rng.random() < 0.7 else {}
        offers[name] = offers[name].model_copy(update={**cpu_only, "part_of": part_of})
    offers["cpu-node"] = offers["cpu-node"].model_copy(update={"usd_per_hour": float(rng.choice([0.1, 2.0]))})
    return replace(
        problem,
        columns=tuple(replace(c, offer=offers[c.offer.node_type]) for c in problem.columns),
        offers=tuple(offers.values()),
        routers=tuple(sorted(offers.values(), key=lambda o: o.usd_per_hour)),
        router_replicas=int(rng.integers(1, 3)),
        router_cores=float(rng.choice([0.1, 0.4, 1.2])),
    )


def compare(problem: PlacementProblem, seed: int) -> str:
    """Assert that the solver agrees with brute force, and return the kind of outcome."""
    brute_force, solution = exhaustive_placement.solve(problem), branch_and_bound.solve(problem)
    assert (brute_force is None) == (solution is None), f"seed {seed}: one finds a plan, the other none"
    assert branch_and_bound.is_feasible(problem) == (solution is not None), f"seed {seed}"
    if solution is None or brute_force is None:
        return "infeasible"
    assert check(problem, solution) == [], f"seed {seed}"
    assert price(problem, solution) == pytest.approx(
        price(problem, brute_force), abs=2 * branch_and_bound.USD_TOLERANCE
    ), f"seed {seed}"
    assert solution.bound_usd_per_hour == pytest.approx(
        price(problem, solution), abs=2 * branch_and_bound.USD_TOLERANCE
    ), f"seed {seed}"
    assert solution.proved
    bound = branch_and_bound.lower_bound_usd_per_hour(problem)
    assert bound is not None
    assert bound <= price(problem, solution) + 1e-9, f"seed {seed}"
    return "several node types" if len(solution.nodes) > 1 else "one node type"


@pytest.mark.slow
def test_solver_matches_brute_force() -> None:
    outcomes = Counter(compare(random_problem(seed), seed) for seed in range(PROBLEMS))
    assert outcomes.total() == PROBLEMS
    assert min(outcomes[kind] for kind in ("infeasible", "several node types", "one node type")) >= 10, outcomes


@pytest.mark.slow
def test_solver_matches_brute_force_with_spot_redundancy_and_fees() -> None:
    outcomes = Counter(compare(with_markets_and_sites(seed), seed) for seed in range(PROBLEMS // 4))
    assert min(outcomes[kind] for kind in ("infeasible", "several node types", "one node type")) >= 2, outcomes


@pytest.mark.slow
def test_solver_matches_brute_force_with_shared_nodes_and_multipart_machines() -> None:
    routers: Counter[str] = Counter()
    for seed in range(PROBLEMS // 2):
        problem = with_shared_nodes(seed)
        if compare(problem, seed) != "infeasible":
            solution = branch_and_bound.solve(problem)
            assert solution is not None
            routers[solution.router] += 1
    assert min(routers[name] for name in ("node-0", "node-1", "cpu-node")) >= 3, routers


@pytest.mark.slow
@pytest.mark.parametrize("make_problem", [random_problem, with_shared_nodes])
def test_removing_dominated_offers_keeps_the_optimal_cost(make_problem) -> None:
    reduced_problems = 0
    for seed in range(PROBLEMS // 2):
        problem = make_problem(seed)
        reduced = without_dominated_offers(problem)
        reduced_problems += len(reduced.columns) < len(problem.columns)
        full_solution, reduced_solution = branch_and_bound.solve(problem), branch_and_bound.solve(reduced)
        assert (full_solution is None) == (reduced_solution is None), f"seed {seed}"
        if full_solution is not None and reduced_solution is not None:
            assert price(reduced, reduced_solution) == pytest.approx(
                price(problem, full_solution), abs=2 * branch_and_bound.USD_TOLERANCE
            ), f"seed {seed}"
    assert reduced_problems >= 1


@pytest.mark.slow
def test_one_share_per_node_type_matches_brute_force():
    """Brute force tries only one share for each member and node type, so it is exact for this constraint."""
    solved = 0
    for seed in range(30):
        problem = replace(random_problem(seed), has_one_share=True)
        solution = branch_and_bound.solve(problem)
        expected = exhaustive_placement.solve(problem)
        assert (solution is None) == (expected is None), seed
        if solution is None:
            continue

        used = [problem.columns[column] for column, replicas in solution.replicas.items() if replicas]
        assert len({(column.member, column.offer.node_type) for column in used}) == len(used), seed
        assert price(problem, solution) == pytest.approx(price(problem, expected)), seed
        solved += 1

    assert solved >= 10
