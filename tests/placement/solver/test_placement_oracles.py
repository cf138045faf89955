"""The solver against brute force, on small random problems."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

from coe.cost.capacity import MAJOR_SHARES
from coe.placement.solver import branch_and_bound
from coe.placement.solver.check import check, price
from coe.placement.solver.dominance import without_dominated_offers
from coe.placement.solver.problem import PlacementProblem
from tests.placement.solver.random_problems import colocation_problem, random_problem, with_markets_and_sites
from tests.support.planning import exhaustive_placement

PROBLEMS = 120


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
    columns = (replace(c, offer=offers[c.offer.node_type]) for c in problem.columns)
    return replace(
        problem,
        columns=tuple(c for c in columns if c.offer.accelerators_per_node or c.share not in MAJOR_SHARES),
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


@pytest.mark.slow
def test_solver_matches_brute_force_with_colocation():
    cheaper = 0
    for seed in range(20):
        problem = colocation_problem(seed)
        if compare(problem, seed) != "infeasible":
            apart = replace(problem, columns=tuple(c for c in problem.columns if not c.needs_colocation))
            cheaper += price(problem, branch_and_bound.solve(problem)) < price(apart, branch_and_bound.solve(apart))

    assert cheaper >= 2
