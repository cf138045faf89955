"""The exact solver: a best-first branch and bound over the tiers' latency budgets.

The latencies of the tiers on the path must sum to at most the SLO. The search relaxes that constraint and restores it
by branching:

1. Select the open regions with the lowest bounds. Stop if none has a bound below the cost of the incumbent.
2. Bound: solve each region's MILP (`coe.placement.solver.milp`), which limits the latency of each tier but not their
   sum.
3. If the solution is within the SLO, it is optimal for its region, and replaces the incumbent if it is cheaper.
4. Otherwise branch: split one tier's budget so that neither child contains that solution
   (`coe.placement.solver.regions`).

Every valid solution stays in some region, so the incumbent is optimal when the search stops. If it reaches
`MAX_REGIONS` or a caller's time limit first, the lowest bound of the open regions is reported with it.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import NamedTuple

from coe.errors import Unavailable
from coe.placement.solver.check import check, check_without_memory, out_of_memory, price
from coe.placement.solver.milp import MilpSolution, Program
from coe.placement.solver.packing import on_cheapest_nodes
from coe.placement.solver.problem import PlacementProblem, Solution
from coe.placement.solver.refinement import merge_replicas, minimize_usage, path_latencies_s
from coe.placement.solver.regions import Region, branch, min_tier_latency_s, root_region

MAX_REGIONS = 400
"""The number of regions after which a search that has a solution stops. A count gives every machine the same result."""

USD_TOLERANCE = 1e-6
"""Two costs per hour are equal if they differ by less than this."""

PARALLEL_REGIONS = 2
"""The number of regions solved at once, in threads; HiGHS releases the GIL.

It is fixed, so that the result does not depend on the number of cores.
"""

RemainingTime = Callable[[], float]
"""A function that returns the seconds left. The caller owns the clock."""


def solve(
    problem: PlacementProblem,
    time_limit_s: float = math.inf,
    *,
    below_usd_per_hour: float = math.inf,
    remaining: RemainingTime | None = None,
) -> Solution | None:
    """Find the cheapest solution.

    Args:
        problem: The placement problem.
        time_limit_s: The time limit for each MILP.
        below_usd_per_hour: Only solutions that cost less are considered.
        remaining: A time limit for the whole search, which replaces `time_limit_s`.

    Returns:
        The solution, or None if there provably is none. If time ran out first, the solution has `proved=False` and a
        lower bound on the optimal cost.

    Raises:
        Unavailable: Time ran out before any solution was found, so feasibility is unknown.
    """
    remaining_s = remaining or (lambda: time_limit_s)
    search = _Search(_within_budget(problem, below_usd_per_hour), remaining_s, cutoff_usd_per_hour=below_usd_per_hour)
    incumbent = search.run()
    if incumbent is None:
        return None

    refined = minimize_usage(problem, incumbent, incumbent.usd_per_hour + USD_TOLERANCE, remaining_s)
    solution = on_cheapest_nodes(problem, refined.replicas, refined.flows_per_s)

    proved = search.is_proved and not problem.gap
    cost = price(problem, solution)
    bound = cost if proved else min(cost, search.bound_usd_per_hour)
    solution = replace(solution, proved=proved, bound_usd_per_hour=bound)

    if _lacks_gpus(problem, solution, incumbent.usd_per_hour):
        relaxed = replace(solution, bound_usd_per_hour=min(search.bound_usd_per_hour, incumbent.usd_per_hour))
        return _solve_for_any_order(problem, relaxed, below_usd_per_hour, remaining_s)

    # Memory rarely binds and makes the program much larger, so it is a lazy constraint.
    solution = merge_replicas(problem, solution)
    short_of_memory = problem.short_of_memory.union(out_of_memory(problem, solution))
    if short_of_memory != problem.short_of_memory:
        constrained = replace(problem, short_of_memory=short_of_memory)
        return solve(constrained, time_limit_s, below_usd_per_hour=below_usd_per_hour, remaining=remaining)
    return solution


def _lacks_gpus(problem: PlacementProblem, solution: Solution, usd_per_hour: float = math.inf) -> bool:
    """Return whether fitted shares need more GPUs than the program counted, which found this price."""
    if not problem.fitted_types or problem.starts_in_any_order:
        return False

    is_invalid = check_without_memory(replace(problem, latency_s=math.inf), solution)
    return bool(is_invalid) or price(problem, solution) > usd_per_hour + 10 * USD_TOLERANCE


def _solve_for_any_order(
    problem: PlacementProblem, relaxed: Solution, below_usd_per_hour: float, remaining: RemainingTime
) -> Solution | None:
    """Return the cheaper of `relaxed`, with its further GPUs, and a solution under the sufficient constraints.

    Those exclude some valid solutions, so only the bound of `relaxed` can prove the result.
    """
    constrained = replace(problem, starts_in_any_order=True)
    solutions = [solve(constrained, below_usd_per_hour=below_usd_per_hour, remaining=remaining)]
    if not check(problem, relaxed) and price(problem, relaxed) < below_usd_per_hour:
        solutions.append(merge_replicas(problem, relaxed))

    best = min(filter(None, solutions), key=lambda solution: round(price(problem, solution), 9), default=None)
    if best is None:
        return None

    proved = relaxed.proved and price(problem, best) <= relaxed.bound_usd_per_hour + 10 * USD_TOLERANCE
    return replace(best, proved=proved, bound_usd_per_hour=relaxed.bound_usd_per_hour)


def is_feasible(problem: PlacementProblem) -> bool:
    """Return whether the problem has a solution at any cost."""
    first = _Search(problem, lambda: math.inf, stop_at_first=True).run()
    if first is None:
        return False

    solution = on_cheapest_nodes(problem, first.replicas, first.flows_per_s)
    if not out_of_memory(problem, solution) and not _lacks_gpus(problem, solution):
        return True
    return solve(problem) is not None


def lower_bound_usd_per_hour(problem: PlacementProblem) -> float | None:
    """Return the cost of the LP relaxation, or None if even the relaxation is infeasible."""
    region = root_region(problem)
    if region is None:
        return None

    program = Program(problem, region)
    return program.solve_relaxation(program.cost_objective())


def solve_root(problem: PlacementProblem) -> Solution | None:
    """Solve only the root region's program. The result may exceed the SLO in total, but its lower bound is valid."""
    region = root_region(problem)
    if region is None:
        return None

    program = Program(problem, region)
    root = program.solve(program.cost_objective(), math.inf)
    if root is None:
        return None
    solution = on_cheapest_nodes(problem, root.replicas, root.flows_per_s)
    return replace(solution, bound_usd_per_hour=root.bound_usd_per_hour)


def least_latency_s(problem: PlacementProblem) -> float:
    """Return a lower bound on the latency at any cost. It is infinite if a member on the path fits on no node."""
    return sum(min_tier_latency_s(problem, tier) for tier in problem.path)


def _within_budget(problem: PlacementProblem, usd_per_hour: float) -> PlacementProblem:
    """Return the problem with a quota of 0 for each offer of which a single node costs more than the budget."""
    unaffordable = {offer.node_type: 0 for offer in problem.offers if offer.usd_per_hour > usd_per_hour}
    return replace(problem, quota={**problem.quota, **unaffordable}) if unaffordable else problem


class _OpenRegion(NamedTuple):
    """An entry in the priority queue. Ties between bounds go to the older entry."""

    bound_usd_per_hour: float
    sequence_number: int
    region: Region


class _Search:
    """The state of one branch and bound.

    Attributes:
        is_proved: Whether the search ended without reaching a limit.
        bound_usd_per_hour: After `run`, a lower bound on the cost of all solutions.
    """

    def __init__(
        self,
        problem: PlacementProblem,
        remaining: RemainingTime,
        *,
        cutoff_usd_per_hour: float = math.inf,
        stop_at_first: bool = False,
    ) -> None:
        self._problem = problem
        self._remaining = remaining
        self._stop_at_first = stop_at_first

        self._queue: list[_OpenRegion] = []
        self._sequence_numbers = itertools.count()
        self._incumbent: MilpSolution | None = None
        self._cutoff_usd_per_hour = cutoff_usd_per_hour

        self.is_proved = True
        self.bound_usd_per_hour = math.inf

    def run(self) -> MilpSolution | None:
        """Return the cheapest solution below the cutoff, or None if there is none."""
        root = root_region(self._problem)
        if root is not None:
            self._push(root, bound_usd_per_hour=0.0)

        with ThreadPoolExecutor(PARALLEL_REGIONS) as executor:
            solved = 0
            while selected := self._pop_best_regions():
                if solved >= MAX_REGIONS and self._incumbent is not None:
                    self._reopen(selected)
                    break

                solved += len(selected)
                futures = [executor.submit(self._solve_region, entry.region) for entry in selected]
                try:
                    solutions = [future.result() for future in futures]
                except Unavailable:
                    if self._incumbent is None:
                        raise
                    self._reopen(selected)
                    break

                for entry, solution in zip(selected, solutions, strict=True):
                    if solution is not None:
                        self._accept_or_branch(entry, solution)
                    if self._stop_at_first and self._incumbent is not None:
                        return self._incumbent

        lowest_open_bound = self._queue[0].bound_usd_per_hour if self._queue else math.inf
        self.bound_usd_per_hour = min(self.bound_usd_per_hour, self._cutoff_usd_per_hour, lowest_open_bound)
        return self._incumbent

    def _push(self, region: Region, bound_usd_per_hour: float) -> None:
        heapq.heappush(self._queue, _OpenRegion(bound_usd_per_hour, next(self._sequence_numbers), region))

    def _pop_best_regions(self) -> list[_OpenRegion]:
        """Remove and return the regions with the lowest bounds, if they could contain a better solution."""
        selected: list[_OpenRegion] = []
        while self._queue and len(selected) < PARALLEL_REGIONS and self._improves(self._queue[0].bound_usd_per_hour):
            selected.append(heapq.heappop(self._queue))
        return selected

    def _reopen(self, entries: list[_OpenRegion]) -> None:
        """Put regions back when a limit is reached, so that their bounds count toward the final bound."""
        self.is_proved = False
        for entry in entries:
            heapq.heappush(self._queue, entry)

    def _improves(self, usd_per_hour: float) -> bool:
        return usd_per_hour < self._cutoff_usd_per_hour - USD_TOLERANCE

    def _solve_region(self, region: Region) -> MilpSolution | None:
        program = Program(self._problem, region)
        if self._stop_at_first:
            return program.solve(program.feasibility_objective(), self._remaining())

        # With a gap, leave the cutoff out: HiGHS can stop early near an optimum, but not while proving infeasibility.
        if self._cutoff_usd_per_hour < math.inf and not self._problem.gap:
            program.add_cost_cutoff(self._cutoff_usd_per_hour - USD_TOLERANCE)
        return program.solve(program.cost_objective(), self._remaining())

    def _accept_or_branch(self, entry: _OpenRegion, solution: MilpSolution) -> None:
        latency_s = path_latencies_s(self._problem, solution)
        children = branch(self._problem, entry.region, latency_s)

        if not children and self._improves(solution.usd_per_hour):
            self._update_incumbent(solution)
        for child in children:
            self._push(child, max(entry.bound_usd_per_hour, solution.bound_usd_per_hour))

    def _update_incumbent(self, solution: MilpSolution) -> None:
        self._incumbent = solution
        if not solution.proved:
            self.is_proved = False
            self.bound_usd_per_hour = min(self.bound_usd_per_hour, solution.bound_usd_per_hour)

        # HiGHS uses the other half of the allowed gap.
        self._cutoff_usd_per_hour = solution.usd_per_hour * (1 - self._problem.gap / 2)
