"""The cheapest fleet for a constant load. Cascades, baselines and the loads of a month all get theirs here.

A *candidate* is one cascade in one cluster. Candidates are taken in order of a lower bound on their cost, until none
can beat the best so far. For each:

1. The solver finds the cheapest placement within the analytic latency bound. Such a plan scales to any load.
2. `FleetSearch` tries the fleets whose price is between the lower bound and that placement's.

A placement counts only if `Judge` accepts it. It is proved optimal only if it costs no more than every lower bound.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from coe.errors import Unavailable
from coe.planner.branch_and_bound import USD_TOLERANCE, integer_bound_usd_per_hour, solve
from coe.planner.candidates import Candidate, PlacedCandidate, build_candidate, describe_infeasibility, place_candidate
from coe.planner.check import utilisation
from coe.planner.problem import PlacementProblem
from coe.planner.relaxation import without_queues
from coe.planner.wider_search import interval_relaxation
from coe.scheduler.acceptance import Judge
from coe.scheduler.fleet_search import FleetSearch, can_search_fleets
from coe.scheduler.request import PlanRequest
from coe.types import Cascade, SolverReport

MIN_UTILIZATION = 0.1
UTILIZATION_STEP = 0.85
"""The solver's placements are tried at target utilizations that fall by this factor."""

_MAX_REJECTIONS = 12
_CHEAPER_USD_PER_HOUR = 10 * USD_TOLERANCE
_SIGNIFICANT_Z = 2.0


@dataclass(frozen=True)
class FleetResult:
    """The result of `cheapest_fleet`.

    Attributes:
        best: The cheapest placement; None if there is none within the budget.
        problem: Its problem, with all instance types and columns.
        solver: The claim about its optimality.
        rejected: The first few reasons why other cascades were not chosen.
        lowest_miss_s: The lowest latency of a placement that failed the full simulation; None if none did.
    """

    best: PlacedCandidate | None
    problem: PlacementProblem | None = None
    solver: SolverReport | None = None
    rejected: tuple[str, ...] = ()
    lowest_miss_s: float | None = None


class _Entry(NamedTuple):
    """A candidate, with a lower bound on its total cost and its precedence at equal cost; lower is better."""

    bound_usd_per_hour: float
    precedence: tuple[float, int]
    candidate: Candidate


class _Outcome(NamedTuple):
    """A candidate's cheapest placement within a budget or the reason why it has none, with a bound on its total cost."""

    result: PlacedCandidate | str
    bound_usd_per_hour: float


def cheapest_fleet(request: PlanRequest, max_usd_per_hour: float = math.inf) -> FleetResult:
    """Return the cheapest placement of any of the request's cascades, at its peak load.

    The cost is rent plus fees plus misclassifications. At equal cost the most accurate cascade wins, then the one with
    the fewest models, then the lowest usage cost.

    Args:
        request: The cascades, and what they are planned for.
        max_usd_per_hour: The highest cost of interest.

    Raises:
        InvalidInput: The request lacks something that a cascade's problem needs.
        Unavailable: The request's time limit ran out before any placement was found.
    """
    judge = Judge(request)
    entries = sorted(_entries(request), key=lambda entry: (entry.bound_usd_per_hour, entry.precedence))

    best: PlacedCandidate | None = None
    best_entry: _Entry | None = None
    outcomes = []
    for done, entry in enumerate(entries, start=1):
        limit_usd_per_hour = max_usd_per_hour
        if best is not None and best_entry is not None:
            wins_ties = entry.precedence <= best_entry.precedence and entry.candidate.cascade is not best.cascade
            limit_usd_per_hour = best.total_usd_per_hour - (0.0 if wins_ties else _CHEAPER_USD_PER_HOUR)

        try:
            outcome = _place(entry, limit_usd_per_hour, request, judge)
        except Unavailable:
            if best is None:
                raise
            reason = f"not searched within the time limit; costs at least ${entry.bound_usd_per_hour:.3f} per hour"
            outcome = _Outcome(reason, entry.bound_usd_per_hour)
        outcomes.append(outcome)

        placed = outcome.result
        if isinstance(placed, PlacedCandidate) and _rank(placed, entry) < _rank(best, best_entry):
            best = placed
            best_entry = entry

        if request.progress:
            request.progress(done, len(entries))

    if best is None or best_entry is None:
        return FleetResult(None, lowest_miss_s=judge.lowest_miss_s)

    problem = replace(best_entry.candidate.problem, target_utilisation=best.problem.target_utilisation)
    return FleetResult(best, problem, _solver_report(best, outcomes, request), _rejections(best, entries, outcomes))


# --- The order of the candidates ---


def _entries(request: PlanRequest) -> Iterator[_Entry]:
    for cascade in request.cascades:
        candidate = build_candidate(cascade, request)
        precedence = (-_credited_accuracy(candidate, request), len(cascade.members))
        if not request.prefers_accuracy:
            precedence = (0.0, 0)

        # Shared replicas win at equal cost, because they leave more of the nodes free.
        problems = sorted((candidate.problem, *candidate.other_clusters), key=lambda problem: -len(problem.shared))
        for problem in problems:
            relaxed = without_queues(problem) if _searches_fleets(problem, request) else interval_relaxation(problem)
            bound_usd_per_hour = integer_bound_usd_per_hour(relaxed) + candidate.mistakes_usd_per_hour
            yield _Entry(
                round(bound_usd_per_hour, 7), precedence, replace(candidate, problem=problem, other_clusters=())
            )


def _credited_accuracy(candidate: Candidate, request: PlanRequest) -> float:
    """Return a cascade's accuracy. A lead over the reference model counts only if chance does not explain it."""
    sample = request.sample
    reference_answers = sample.answers[:, sample.members.index(request.workload.reference)]
    reference_accuracy = sample.mean(reference_answers == sample.labels)

    # McNemar's test.
    certificate = candidate.cascade.certificate
    gains = 0 if certificate is None else certificate.gains
    losses = 0 if certificate is None else certificate.losses
    has_lead = gains - losses > _SIGNIFICANT_Z * math.sqrt(gains + losses)

    accuracy = candidate.stats.accuracy
    return round(accuracy if has_lead else min(accuracy, reference_accuracy), 9)


def _rank(placed: PlacedCandidate | None, entry: _Entry | None) -> tuple[float, ...]:
    if placed is None or entry is None:
        return (math.inf,)
    return placed.rounded_total_usd_per_hour, *entry.precedence, placed.cost.usd_per_hour_usage


def _searches_fleets(problem: PlacementProblem, request: PlanRequest) -> bool:
    return request.is_simulated and not request.is_within_bound and can_search_fleets(problem)


# --- One candidate ---


def _place(entry: _Entry, limit_usd_per_hour: float, request: PlanRequest, judge: Judge) -> _Outcome:
    """Return a candidate's cheapest accepted placement whose total cost is within a limit."""
    candidate = entry.candidate
    problem = candidate.problem
    mistakes_usd_per_hour = candidate.mistakes_usd_per_hour
    budget_usd_per_hour = limit_usd_per_hour - mistakes_usd_per_hour + USD_TOLERANCE

    if entry.bound_usd_per_hour == math.inf:
        relaxed = without_queues(problem) if _searches_fleets(problem, request) else problem
        return _Outcome(describe_infeasibility(relaxed), math.inf)
    if entry.bound_usd_per_hour > limit_usd_per_hour + USD_TOLERANCE:
        return _Outcome(_describe_bound(entry), entry.bound_usd_per_hour)

    result, bound_usd_per_hour = _solve(candidate, budget_usd_per_hour, request, judge)
    if _searches_fleets(problem, request):
        bound_usd_per_hour = entry.bound_usd_per_hour - mistakes_usd_per_hour
        if isinstance(result, PlacedCandidate):
            budget_usd_per_hour = result.usd_per_hour - _CHEAPER_USD_PER_HOUR

        if bound_usd_per_hour <= budget_usd_per_hour:
            cheaper, bound_usd_per_hour = _search(candidate, budget_usd_per_hour, request, judge)
            result = cheaper or result
    return _Outcome(result, bound_usd_per_hour + mistakes_usd_per_hour)


def _solve(
    candidate: Candidate, budget_usd_per_hour: float, request: PlanRequest, judge: Judge
) -> tuple[PlacedCandidate | str, float]:
    """Return the solver's first accepted placement, and a lower bound for all placements within the latency bound."""
    placed = place_candidate(candidate, budget_usd_per_hour, request.remaining)
    if isinstance(placed, str):
        return placed, budget_usd_per_hour

    bound_usd_per_hour = placed.solution.bound_usd_per_hour
    if not request.is_simulated:
        return placed, bound_usd_per_hour

    while (accepted := judge.accept(placed)) is None:
        utilization = _next_utilization(placed)
        lowered = replace(candidate, problem=candidate.problem.at_utilization(utilization))
        result = (
            "" if utilization < MIN_UTILIZATION else place_candidate(lowered, budget_usd_per_hour, request.remaining)
        )
        if isinstance(result, str):
            return _describe_miss(budget_usd_per_hour), bound_usd_per_hour
        placed = result

    target = candidate.problem.target_utilisation
    if accepted.acceptance is not None and placed.problem.target_utilisation < target:
        summary = f"{accepted.acceptance.summary}; target utilization lowered from {target:.0%}"
        accepted = replace(accepted, acceptance=accepted.acceptance._replace(summary=summary))
    return accepted, bound_usd_per_hour


def _next_utilization(placed: PlacedCandidate) -> float:
    """Return the next lower target utilization that excludes a placement."""
    busiest = max(utilisation(placed.problem, placed.solution, c) for c in placed.solution.replicas)

    utilization = UTILIZATION_STEP * placed.problem.target_utilisation
    while utilization >= max(busiest, MIN_UTILIZATION):
        utilization *= UTILIZATION_STEP
    return utilization


def _search(
    candidate: Candidate, budget_usd_per_hour: float, request: PlanRequest, judge: Judge
) -> tuple[PlacedCandidate | None, float]:
    """Return the fleet search's placement, and a lower bound for all placements."""
    relaxed = without_queues(candidate.problem)
    solution = solve(relaxed, below_usd_per_hour=budget_usd_per_hour + 2 * USD_TOLERANCE, remaining=request.remaining)
    if solution is None:
        return None, budget_usd_per_hour + _CHEAPER_USD_PER_HOUR

    optimum = replace(candidate, problem=relaxed).with_solution(solution)
    search = FleetSearch(candidate, judge, budget_usd_per_hour)
    return search.cheapest(optimum, request.max_types), solution.bound_usd_per_hour


# --- Reports ---


def _describe_bound(entry: _Entry) -> str:
    mistakes_usd_per_hour = entry.candidate.mistakes_usd_per_hour
    text = f"costs at least ${entry.bound_usd_per_hour - mistakes_usd_per_hour:.3f} per hour"
    return f"{text}, and ${mistakes_usd_per_hour:.3f} for mistakes" if mistakes_usd_per_hour else text


def _describe_miss(budget_usd_per_hour: float) -> str:
    fleets = "" if budget_usd_per_hour == math.inf else f" on the fleets up to ${budget_usd_per_hour:.3f} per hour"
    return f"misses the latency SLO in simulation{fleets}"


def _rejections(best: PlacedCandidate, entries: list[_Entry], outcomes: list[_Outcome]) -> tuple[str, ...]:
    """Return the distinct reasons why the other cascades were not chosen, each for its most promising candidate."""
    reasons: dict[int, str] = {}
    for entry, (result, _) in zip(entries, outcomes, strict=True):
        cascade: Cascade = entry.candidate.cascade
        if isinstance(result, PlacedCandidate):
            reason = f"{result.describe_cost()}, versus {best.describe_cost()} for the chosen plan"
            reasons[id(cascade)] = f"{cascade.in_words}: {reason}"
        else:
            reasons.setdefault(id(cascade), f"{cascade.in_words}: {result}")

    del reasons[id(best.cascade)]
    return tuple(dict.fromkeys(reasons.values()))[:_MAX_REJECTIONS]


def _solver_report(best: PlacedCandidate, outcomes: list[_Outcome], request: PlanRequest) -> SolverReport:
    lowest_usd_per_hour = min(outcome.bound_usd_per_hour for outcome in outcomes)
    is_proved = lowest_usd_per_hour > best.total_usd_per_hour - 2 * _CHEAPER_USD_PER_HOUR
    bound_usd_per_hour = max(0.0, lowest_usd_per_hour - best.mistakes_usd_per_hour)

    return SolverReport(
        status="proved" if is_proved else "gap",
        usd_per_hour=best.usd_per_hour,
        bound_usd_per_hour=best.usd_per_hour if is_proved else bound_usd_per_hour,
        candidates=len(request.cascades),
        message="Only what `placement` allows was considered." if request.pins else "",
    )
