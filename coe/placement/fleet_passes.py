"""The passes of `cheapest_fleet`. Each tries to place a candidate below the best price, or to raise its bound."""

from __future__ import annotations

import math
from dataclasses import replace

from coe.errors import Unavailable
from coe.placement.effort import Effort
from coe.placement.fleet_entries import (
    CHEAPER_USD_PER_HOUR,
    Entry,
    has_more_load,
    is_deep,
    relaxation,
    searches_fleets,
)
from coe.placement.fleet_search import FleetSearch
from coe.placement.fleet_state import SearchState
from coe.placement.solver.branch_and_bound import USD_TOLERANCE, solve
from coe.placement.solver.candidates import (
    Candidate,
    PlacedCandidate,
    Rejection,
    describe_invoice,
    infeasibility_of,
    place_candidate,
)
from coe.placement.solver.check import utilisation
from coe.placement.solver.hosted import application_replicas, with_application_replicas
from coe.placement.solver.problem import PlacementProblem, Solution
from coe.placement.solver.refinement import merge_replicas
from coe.placement.solver.relaxation import without_queues
from coe.placement.solver.shortlist import on_node_types, shortlisted

MIN_UTILIZATION = 0.1
UTILIZATION_STEP = 0.85
"""The solver's placements are tried at target utilizations that fall by this factor."""

_MAX_TYPES = 3
"""The most instance types in a fleet beyond the latency bound."""
_SHORTLIST_GAP = 0.02
_DEEP_GAP = 0.05
"""The first pass's optimality gap for a large fleet with too many tiers to be solved exactly."""
_SPARE_REPLICAS = (0, 1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64)
"""The numbers of replicas to try for a user's application, beyond those that its load needs."""


# --- The solver ---


def solve_within_bound(state: SearchState, entry: Entry) -> None:
    """Let the solver place a candidate within the analytic latency bound."""
    problem = entry.candidate.problem
    budget_usd_per_hour = state.budget_usd_per_hour(entry)
    if entry.bound_usd_per_hour == math.inf:
        entry.rejection = infeasibility_of(relaxation(problem, state.request))
        return
    if entry.bound_usd_per_hour > budget_usd_per_hour:
        entry.rejection = _too_expensive(entry)
        return

    if not problem.gap and (shortlist := shortlisted(problem)) is not None:
        problem = replace(shortlist, gap=_SHORTLIST_GAP)
        entry.is_shortlisted = not entry.is_large
    if entry.is_large and is_deep(problem):
        problem = replace(problem, gap=max(problem.gap, _DEEP_GAP))
    candidate = replace(entry.candidate, problem=problem)

    try:
        result, bound_usd_per_hour = _first_accepted(state, candidate, budget_usd_per_hour)
    except Unavailable:
        if state.best is None:
            raise
        entry.rejection = Rejection("cost", f"not searched within the time limit; {_too_expensive(entry).text}")
        return

    if not entry.is_shortlisted:
        _raise_bound(state, entry, result, bound_usd_per_hour)
    state.record(entry, result)


def solve_beyond_shortlist(state: SearchState, entry: Entry) -> None:
    """Let the solver look for a better placement on all instance types."""
    candidate = entry.candidate
    budget_usd_per_hour = state.budget_usd_per_hour(entry)

    try:
        if entry.bound_usd_per_hour < budget_usd_per_hour:
            result, bound_usd_per_hour = _first_accepted(state, candidate, budget_usd_per_hour)
            _raise_bound(state, entry, result, bound_usd_per_hour)
            if isinstance(result, PlacedCandidate):
                state.record(entry, result)
                return

        # At equal cost, the solver's exact placement is preferred. It scales to any load.
        if entry is state.leader and entry.placed is not None:
            same_types = replace(candidate, problem=on_node_types(candidate.problem, entry.placed.solution.nodes))
            result, _ = _first_accepted(state, same_types, entry.placed.usd_per_hour)
            if isinstance(result, PlacedCandidate):
                state.record(entry, result)
    except Unavailable:
        if state.best is None:
            raise


def _raise_bound(
    state: SearchState, entry: Entry, result: PlacedCandidate | Rejection, bound_usd_per_hour: float
) -> None:
    """Adopt the solver's bound, unless fleets beyond the latency bound may cost less."""
    problem = entry.candidate.problem

    # With fitted shares, the solver may miss a packing. Only a solution then has a bound.
    if not searches_fleets(problem, state.request) and not (problem.is_fitted and isinstance(result, Rejection)):
        entry.bound_usd_per_hour = bound_usd_per_hour


def _first_accepted(
    state: SearchState, candidate: Candidate, budget_usd_per_hour: float
) -> tuple[PlacedCandidate | Rejection, float]:
    """Return the solver's first accepted placement, and a lower bound for all within the latency bound."""
    remaining = state.request.remaining
    placed = place_candidate(candidate, budget_usd_per_hour, remaining)
    if isinstance(placed, Rejection):
        return placed, budget_usd_per_hour

    bound_usd_per_hour = placed.solution.bound_usd_per_hour
    if not state.request.is_simulated:
        return placed, bound_usd_per_hour

    while isinstance(placed, PlacedCandidate):
        if (accepted := state.judge.accept(placed)) is not None:
            return _with_lowered_target(accepted, candidate.problem.target_utilisation), bound_usd_per_hour

        utilization = _next_utilization(placed)
        if utilization < MIN_UTILIZATION:
            break
        lowered = replace(candidate, problem=candidate.problem.at_utilization(utilization))
        placed = place_candidate(lowered, budget_usd_per_hour, remaining)

    return _too_slow(budget_usd_per_hour, candidate), bound_usd_per_hour


def _next_utilization(placed: PlacedCandidate) -> float:
    """Return the next lower target utilization that excludes a placement."""
    busiest = max(utilisation(placed.problem, placed.solution, c) for c in placed.solution.replicas)

    utilization = UTILIZATION_STEP * placed.problem.target_utilisation
    while utilization >= max(busiest, MIN_UTILIZATION):
        utilization *= UTILIZATION_STEP
    return utilization


def _with_lowered_target(placed: PlacedCandidate, target: float) -> PlacedCandidate:
    """Return an accepted placement whose summary says so if its target utilization is below the requested one."""
    if placed.acceptance is None or placed.problem.target_utilisation >= target:
        return placed

    summary = f"{placed.acceptance.summary}; target utilization lowered from {target:.0%}"
    return replace(placed, acceptance=placed.acceptance._replace(summary=summary))


# --- The fleet search ---


def search_fleets(state: SearchState, entry: Entry) -> None:
    """Try the fleets on which a candidate would beat the best so far."""
    candidate = entry.candidate
    budget_usd_per_hour = state.budget_usd_per_hour(entry)
    if entry.bound_usd_per_hour == math.inf:
        return

    # The solver's reason covers only the placements within the latency bound.
    is_too_expensive = entry.bound_usd_per_hour > budget_usd_per_hour
    entry.rejection = _too_expensive(entry) if is_too_expensive else _too_slow(budget_usd_per_hour, candidate)
    if is_too_expensive:
        return

    easier = (other for other in state.entries if has_more_load(candidate.problem, other.candidate.problem))
    same_dispatch = (other for other in easier if _dispatch(other) == _dispatch(entry))
    min_usd_per_hour = max(other.searched_usd_per_hour for other in same_dispatch)
    if min_usd_per_hour > budget_usd_per_hour:
        return

    relaxed = without_queues(candidate.problem)
    solution = _solve_relaxation(state, entry, relaxed, budget_usd_per_hour)
    if solution is None:
        return

    optimum = replace(candidate, problem=relaxed).with_solution(solution)
    placed = _cheapest_between(state, candidate, optimum, min_usd_per_hour, budget_usd_per_hour)
    entry.searched_usd_per_hour = budget_usd_per_hour if placed is None else placed.usd_per_hour
    if placed is not None:
        state.record(entry, placed)


def _cheapest_between(
    state: SearchState, candidate: Candidate, relaxed: PlacedCandidate, min_usd_per_hour: float, max_usd_per_hour: float
) -> PlacedCandidate | None:
    """Run `FleetSearch` from the optimum without queues, for each affordable size of the user's applications."""
    max_types = _MAX_TYPES if state.request.effort is Effort.FULL else 1
    adds_routers = state.request.extra_routers != "never"
    problem = _hosted_as_in(relaxed, candidate.problem)

    best = None
    for replicas in _application_sizes(problem):
        start = replace(relaxed, problem=with_application_replicas(relaxed.problem, replicas))
        spares_usd_per_hour = start.usd_per_hour - relaxed.usd_per_hour
        bound_usd_per_hour = relaxed.solution.bound_usd_per_hour + spares_usd_per_hour
        if bound_usd_per_hour > max_usd_per_hour + USD_TOLERANCE:
            break

        resized = replace(candidate, problem=with_application_replicas(problem, replicas))
        search = FleetSearch(resized, state.judge, min_usd_per_hour, max_usd_per_hour, adds_routers=adds_routers)
        if (placed := search.cheapest(start.with_lower_bound(bound_usd_per_hour), max_types)) is not None:
            best = placed
            max_usd_per_hour = placed.usd_per_hour - CHEAPER_USD_PER_HOUR
    return best


def _hosted_as_in(relaxed: PlacedCandidate, problem: PlacementProblem) -> PlacementProblem:
    """Return the problem in which a model that may be hosted runs only there, or only on nodes, as in a solution."""
    used = (relaxed.problem.columns[c] for c, rate_per_s in relaxed.solution.traffic_per_s.items() if rate_per_s)
    hosted = {column.member for column in used if column.api}
    return replace(problem, columns=tuple(c for c in problem.columns if bool(c.api) == (c.member in hosted)))


def _application_sizes(problem: PlacementProblem) -> list[dict[str, int]]:
    """Return the replicas to try for the user's applications, fewest first. Spare ones shorten the queue."""
    needed = application_replicas(problem)
    max_spare = 3 * max(needed.values(), default=0)
    spares = (spare for spare in _SPARE_REPLICAS if spare <= max_spare)
    return [{member: count + spare for member, count in needed.items()} for spare in spares]


def _dispatch(entry: Entry) -> list[str]:
    return [tier.dispatch for tier in entry.candidate.cascade.tiers]


# --- Bounds ---


def try_proof(state: SearchState) -> None:
    """Tighten the bounds of the large candidates, for as long as that may prove the best placement optimal."""
    if state.best is None:
        return

    cheaper_usd_per_hour = state.best.total_usd_per_hour - CHEAPER_USD_PER_HOUR
    limit_usd_per_hour = cheaper_usd_per_hour - CHEAPER_USD_PER_HOUR
    rivals = [entry for entry in state.entries if entry.total_bound_usd_per_hour <= limit_usd_per_hour]
    if not all(entry.has_loose_bound for entry in rivals):
        return

    for entry in rivals:
        relaxed = without_queues(entry.candidate.problem)
        _tighten_bound(state, entry, relaxed, cheaper_usd_per_hour - entry.candidate.mistakes_usd_per_hour)
        if entry.total_bound_usd_per_hour <= limit_usd_per_hour:
            return


def _solve_relaxation(
    state: SearchState, entry: Entry, relaxed: PlacementProblem, max_usd_per_hour: float
) -> Solution | None:
    """Return the optimum without queues, and raise the entry's bound to it. A large entry keeps its first one."""
    remaining = state.request.remaining
    if entry.is_large and entry.relaxed is not None and (remaining is None or remaining() > 0):
        return merge_replicas(replace(relaxed, latency_s=math.inf), entry.relaxed)
    return _tighten_bound(state, entry, relaxed, max_usd_per_hour)


def _tighten_bound(
    state: SearchState, entry: Entry, relaxed: PlacementProblem, max_usd_per_hour: float
) -> Solution | None:
    """Raise an entry's bound to the optimum of its relaxation, and return that if it is within a price."""
    try:
        cutoff_usd_per_hour = max_usd_per_hour + 2 * USD_TOLERANCE
        solution = solve(relaxed, below_usd_per_hour=cutoff_usd_per_hour, remaining=state.request.remaining)
    except Unavailable:
        if state.best is None:
            raise
        return None

    if solution is not None or not relaxed.is_fitted:
        entry.bound_usd_per_hour = max_usd_per_hour if solution is None else solution.bound_usd_per_hour
    return solution


# --- Rejections ---


def _too_slow(budget_usd_per_hour: float, candidate: Candidate) -> Rejection:
    if budget_usd_per_hour == math.inf:
        return Rejection("infeasible", "misses the latency SLO")

    budget = describe_invoice(budget_usd_per_hour, candidate.problem)
    return Rejection("cost", f"misses the latency SLO on the fleets up to {budget}")


def _too_expensive(entry: Entry) -> Rejection:
    text = f"costs at least {describe_invoice(entry.bound_usd_per_hour, entry.candidate.problem)}"
    if mistakes_usd_per_hour := entry.candidate.mistakes_usd_per_hour:
        text += f", and ${mistakes_usd_per_hour:.3f} for mistakes"
    return Rejection("cost", text)
