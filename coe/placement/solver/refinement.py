"""Tie-breaking after the search: improvements to a solution that do not raise its cost."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

from coe.cost.node_room import is_standard_share
from coe.errors import Unavailable
from coe.placement.solver.check import check_without_memory, column_latency_s
from coe.placement.solver.columns import Column
from coe.placement.solver.milp import MilpSolution, Program
from coe.placement.solver.packing import on_cheapest_nodes
from coe.placement.solver.problem import PlacementProblem, Solution
from coe.placement.solver.regions import Region


def path_latencies_s(problem: PlacementProblem, solution: MilpSolution) -> dict[int, float]:
    """Return the latency of the slowest column in each tier on the path."""
    slowest_s = dict.fromkeys(problem.path, 0.0)
    for c in solution.replicas:
        column = problem.columns[c]
        if column.tier in slowest_s:
            slowest_s[column.tier] = max(slowest_s[column.tier], column_latency_s(column, solution.flows_per_s[c]))
    return slowest_s


def minimize_usage(
    problem: PlacementProblem, solution: MilpSolution, max_usd_per_hour: float, remaining: Callable[[], float]
) -> MilpSolution:
    """Return the solution with the lowest usage cost that keeps the batch sizes and tier latencies of `solution`.

    Args:
        problem: The placement problem.
        solution: The result of the search. It is returned unchanged if time runs out.
        max_usd_per_hour: The limit on rent and fees.
        remaining: Returns the seconds left.
    """
    tiers = range(problem.tiers)
    used_columns = [problem.columns[c] for c in solution.replicas]
    latency_s = path_latencies_s(problem, solution)
    region = Region(
        batch_sizes=tuple(frozenset(c.batch_size for c in used_columns if c.tier == tier) for tier in tiers),
        min_latency_s=(0.0,) * problem.tiers,
        max_latency_s=tuple(latency_s.get(tier, math.inf) for tier in tiers),
    )

    if problem.gap:
        # Keep the same nodes: others at the same cost are as hard to find as the optimum.
        nodes = on_cheapest_nodes(problem, solution.replicas, solution.flows_per_s).nodes
        problem = replace(problem, quota={**dict.fromkeys(problem.quota, 0), **nodes})

    program = Program(problem, region, with_flows=True)
    program.add_cost_cutoff(max_usd_per_hour)
    try:
        return program.solve(program.usage_objective(), remaining()) or solution
    except Unavailable:
        return solution


def merge_replicas(problem: PlacementProblem, solution: Solution) -> Solution:
    """Return the solution with fewer and larger replicas, which are faster on the same nodes.

    Each step doubles the share of the slowest column that allows it, until none does. A fitted share may also grow
    to the next larger one.
    """
    while (merged := _merge_slowest_column(problem, solution)) is not None:
        solution = merged
    return solution


def _merge_slowest_column(problem: PlacementProblem, solution: Solution) -> Solution | None:
    latency_s = {c: column_latency_s(problem.columns[c], solution.flows_per_s[c]) for c in solution.replicas}
    for c in sorted(latency_s, key=lambda c: (-latency_s[c], c)):
        merged = _merge_column(problem, solution, c) or _widen_column(problem, solution, c)
        if merged is not None:
            return merged
    return None


def _merge_column(problem: PlacementProblem, solution: Solution, c: int) -> Solution | None:
    """Return the solution with half as many replicas of twice the share in place of column `c`, if that is valid."""
    doubled = _column_with_double_share(problem, c)
    if doubled is None:
        return None

    count = solution.replicas[c]
    return _with_column(problem, solution, c, doubled, max(math.ceil(count / 2), min(count, problem.min_replicas)))


def _widen_column(problem: PlacementProblem, solution: Solution, c: int) -> Solution | None:
    """Return the solution with the next larger share in place of a fitted one, if that is valid."""
    column = problem.columns[c]
    if is_standard_share(column.share):
        return None

    larger = {share: number for share, number in _columns_by_share(problem, column).items() if share > column.share}
    return _with_column(problem, solution, c, larger[min(larger)], solution.replicas[c]) if larger else None


def _with_column(problem: PlacementProblem, solution: Solution, old: int, new: int, count: int) -> Solution | None:
    """Return the solution in which replicas of a new column take the load of an old one, if that is valid."""
    replicas = dict(solution.replicas)
    del replicas[old]
    replicas[new] = count

    flows_per_s = dict(solution.flows_per_s)
    flows_per_s[new] = flows_per_s.pop(old)

    merged = replace(solution, replicas=replicas, flows_per_s=flows_per_s)
    violations = check_without_memory(problem, merged)  # merging never needs more memory
    return None if violations else merged


def _column_with_double_share(problem: PlacementProblem, c: int) -> int | None:
    column = problem.columns[c]
    if not column.share:
        return None
    if column.uses_vcpus and column.share >= 1:
        return None  # threads are less efficient than processes

    return _columns_by_share(problem, column).get(2 * column.share)


def _columns_by_share(problem: PlacementProblem, column: Column) -> dict[float, int]:
    """Return the numbers of the columns that differ from one only in their share."""
    wanted = (column.offer.node_type, column.on_vcpus, column.batch_size, column.api)

    numbers: dict[float, int] = {}
    for number in problem.columns_of[column.member]:
        other = problem.columns[number]
        if (other.offer.node_type, other.on_vcpus, other.batch_size, other.api) == wanted:
            numbers.setdefault(other.share, number)
    return numbers
