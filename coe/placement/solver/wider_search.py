"""Extends the exact solver to every batch size, and to the columns that are used only if they lower the cost.

A column for every batch size would make the program a hundred times as large. Instead, each column stands for the
interval of sizes that ends with its own, with the throughput of the largest size and the latency of the smallest. That
is a relaxation. If its solution also meets the SLO with the true latencies, it is optimal over all batch sizes.
Otherwise the intervals that it uses are split, and the problem is solved again.

Large batches are not refined beyond a doubling. Their throughput hardly changes within one, and finding the exact size
that the SLO allows would take the solver many times as long.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

from coe.errors import Unavailable
from coe.placement.solver.batch_sizes import column_at, column_series, with_batch_sizes
from coe.placement.solver.branch_and_bound import USD_TOLERANCE, RemainingTime, solve
from coe.placement.solver.check import latency_faults, price
from coe.placement.solver.columns import Column
from coe.placement.solver.problem import PlacementProblem, Solution

_PARTS = 4
"""The number of parts into which an interval is split."""
LARGE_BATCH_SIZE = 64
"""The size from which an interval that at most doubles it offers only its ends."""

Solved = tuple[PlacementProblem, Solution]
"""A solution, with the problem that its column numbers refer to."""


def solve_widely(
    problem: PlacementProblem, below_usd_per_hour: float, remaining: RemainingTime | None = None
) -> Solved | None:
    """Return the cheapest solution below a cost, or None if there is none.

    At equal cost, timed batch sizes win over interpolated ones, and ordinary columns over fallbacks. A problem that
    allows an optimality gap keeps to the timed sizes.

    Raises:
        Unavailable: Time ran out before any solution was found.
    """
    if problem.gap:
        solution = solve(problem, below_usd_per_hour=below_usd_per_hour, remaining=remaining)
        return None if solution is None else (problem, solution)

    numbers = [c for c, column in enumerate(problem.columns) if not column.is_fallback]
    ordinary = replace(problem, columns=tuple(problem.columns[c] for c in numbers))
    solution = solve(ordinary, below_usd_per_hour=below_usd_per_hour, remaining=remaining)
    if len(numbers) == len(problem.columns) and not _has_faster_sizes(problem):
        return None if solution is None else (problem, solution)
    if solution is None:
        return _solve_any_batch_size(problem, below_usd_per_hour, remaining)

    solution = solution.renumbered(numbers)
    try:
        cheaper = _solve_any_batch_size(problem, price(problem, solution) - 10 * USD_TOLERANCE, remaining)
    except Unavailable:
        return problem, replace(solution, proved=False, bound_usd_per_hour=0.0)
    return cheaper or (problem, solution)


def interval_relaxation(problem: PlacementProblem) -> PlacementProblem:
    """Return the problem in which each column has the latency of the smallest batch size of its interval."""
    latency_s = {}
    for series in column_series(problem.columns).values():
        for smaller, column in pairwise(series):
            if _has_inner_sizes(smaller, column):
                latency_s[id(column)] = column_at((smaller, column), smaller.batch_size + 1).latency_s

    columns = (replace(c, latency_s=latency_s[id(c)]) if id(c) in latency_s else c for c in problem.columns)
    return replace(problem, columns=tuple(columns))


def _has_faster_sizes(problem: PlacementProblem) -> bool:
    """Return whether any column has a smaller batch size in its interval, with a lower latency."""
    intervals = (pair for series in column_series(problem.columns).values() for pair in pairwise(series))
    return any(_has_inner_sizes(low, high) and low.latency_s < high.latency_s for low, high in intervals)


def _has_inner_sizes(low: Column, high: Column) -> bool:
    """Return whether any batch size between two neighboring columns is a candidate."""
    if low.batch_size >= LARGE_BATCH_SIZE:
        return high.batch_size > 2 * low.batch_size
    return high.batch_size > low.batch_size + 1


def _solve_any_batch_size(
    problem: PlacementProblem, below_usd_per_hour: float, remaining: RemainingTime | None
) -> Solved | None:
    while solution := solve(interval_relaxation(problem), below_usd_per_hour=below_usd_per_hour, remaining=remaining):
        if not latency_faults(problem, solution):
            return problem, solution
        problem = with_batch_sizes(problem, _split_points(problem, solution))
    return None


def _split_points(problem: PlacementProblem, solution: Solution) -> dict[int, set[int]]:
    """Return, by tier, the batch sizes that split the intervals of a solution."""
    series = column_series(problem.columns)

    points: dict[int, set[int]] = {}
    for c in solution.replicas:
        column = problem.columns[c]
        smaller = [other for other in series.get(column.series, ()) if other.batch_size < column.batch_size]
        if smaller and _has_inner_sizes(smaller[-1], column):
            low, high = smaller[-1].batch_size, column.batch_size
            points.setdefault(column.tier, set()).update(low + (high - low) * part // _PARTS for part in range(_PARTS))
    return points
