"""The candidates of `cheapest_fleet`, with the lower bounds and precedences that order its search."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from coe.placement.request import PlanRequest
from coe.placement.solver.branch_and_bound import USD_TOLERANCE, lower_bound_usd_per_hour, solve_root
from coe.placement.solver.candidates import (
    NO_PLACEMENT,
    Candidate,
    PlacedCandidate,
    Rejection,
    build_candidate,
)
from coe.placement.solver.check import check
from coe.placement.solver.problem import PlacementProblem, Solution
from coe.placement.solver.relaxation import without_queues
from coe.placement.solver.shortlist import shortlisted
from coe.placement.solver.wider_search import interval_relaxation

CHEAPER_USD_PER_HOUR = 10 * USD_TOLERANCE
"""The smallest difference at which one fleet counts as cheaper than another."""

_MAX_EXACT_TIERS = 2
_MAX_EXACT_DEVICES = 4
_SIGNIFICANT_Z = 2.0


@dataclass(eq=False)
class Entry:
    """A candidate, with what is known about it so far.

    Attributes:
        candidate: The cascade and its problem in one cluster.
        precedence: Its rank at equal cost; lower is better.
        bound_usd_per_hour: A lower bound on its rent and fees.
        relaxed: The solution without queues that gives this bound, if `FleetSearch` will follow the solver.
        placed: Its cheapest accepted placement, if it has one.
        rejection: Otherwise the reason.
        searched_usd_per_hour: The price below which `FleetSearch` has found nothing.
        is_shortlisted: Whether the solver must return for the instance types that its first pass has left out.
    """

    candidate: Candidate
    precedence: tuple[float, int]
    bound_usd_per_hour: float
    relaxed: Solution | None = None
    placed: PlacedCandidate | None = None
    rejection: Rejection = NO_PLACEMENT
    searched_usd_per_hour: float = 0.0
    is_shortlisted: bool = False

    @cached_property
    def is_large(self) -> bool:
        """Whether it needs several GPUs or CPU nodes, and has too many tiers or types to be solved exactly."""
        problem = self.candidate.problem

        # Only the solver packs models by their memory.
        if self.relaxed is None or problem.is_fitted:
            return False

        nodes = self.relaxed.nodes
        devices = sum(nodes.get(o.node_type, 0) * max(1, o.accelerators_per_node) for o in problem.offers)
        if is_deep(problem):
            return devices > 1
        return devices > _MAX_EXACT_DEVICES and shortlisted(problem) is not None

    @property
    def has_loose_bound(self) -> bool:
        """Whether it has kept its first bound, although that solution exceeds the SLO or a node's memory."""
        if not self.is_large or self.relaxed is None:
            return False
        return bool(check(without_queues(self.candidate.problem), self.relaxed))

    @property
    def total_bound_usd_per_hour(self) -> float:
        """The lower bound with the cost of mistakes, rounded so that equal costs compare as equal."""
        return round(self.bound_usd_per_hour + self.candidate.mistakes_usd_per_hour, 7)

    @property
    def rank(self) -> tuple[float, ...]:
        """The sort key of its placement, best first."""
        if self.placed is None:
            return (math.inf,)
        return self.placed.rounded_total_usd_per_hour, *self.precedence, self.placed.cost.usd_per_hour_usage


def entries_of(request: PlanRequest) -> Iterator[Entry]:
    """Yield an entry for each of the request's cascades in each cluster that could run it."""
    candidates = [build_candidate(cascade, request) for cascade in request.cascades]
    for candidate, precedence in zip(candidates, _precedences(candidates, request), strict=True):
        # Shared replicas win at equal cost, because they leave more of the nodes free.
        problems = sorted((candidate.problem, *candidate.other_clusters), key=lambda problem: -len(problem.shared))
        if request.effort.is_short:
            problems = [replace(shortlisted(problem) or problem, gap=request.work.gap) for problem in problems]

        for problem in problems:
            in_cluster = replace(candidate, problem=problem, other_clusters=())
            yield bounded_entry(in_cluster, precedence, request)


def bounded_entry(candidate: Candidate, precedence: tuple[float, int], request: PlanRequest) -> Entry:
    """Return a candidate with a bound on its rent and fees. One in whole nodes takes longer, but saves simulations."""
    problem = candidate.problem
    relaxed = relaxation(problem, request)
    if not request.is_simulated and not problem.is_fitted:
        usd_per_hour = lower_bound_usd_per_hour(relaxed)
        return Entry(candidate, precedence, math.inf if usd_per_hour is None else usd_per_hour)

    root = solve_root(relaxed)
    if root is None:
        return Entry(candidate, precedence, math.inf)
    return Entry(candidate, precedence, root.bound_usd_per_hour, root if searches_fleets(problem, request) else None)


def is_deep(problem: PlacementProblem) -> bool:
    """Return whether a problem has too many tiers for the solver to place a large fleet exactly."""
    return len(problem.path) > _MAX_EXACT_TIERS


def relaxation(problem: PlacementProblem, request: PlanRequest) -> PlacementProblem:
    """Return a problem whose optimum is a lower bound for every fleet that the search tries."""
    return without_queues(problem) if searches_fleets(problem, request) else interval_relaxation(problem)


def _precedences(candidates: Sequence[Candidate], request: PlanRequest) -> Iterator[tuple[float, int]]:
    """Yield each candidate's rank at equal cost: by accuracy, and then by its number of models.

    The reference model is the one that runs today. It stays if nothing is saved, unless the workload asks for accuracy.
    """
    accuracies = [_credited_accuracy(candidate, request) for candidate in candidates]
    for candidate, accuracy in zip(candidates, accuracies, strict=True):
        members = candidate.cascade.members
        if members == (request.workload.reference,) and not request.workload.seeks_accuracy:
            yield -max(accuracies), 0
        else:
            yield -accuracy, len(members)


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


def calls_per_s(entry: Entry) -> float:
    """Return the load of all of an entry's models together."""
    return sum(entry.candidate.problem.demand_per_s.values())


def has_more_load(problem: PlacementProblem, other: PlacementProblem) -> bool:
    """Return whether a problem is another with the same or a higher load on each model."""
    if problem.tier_of != other.tier_of or problem.shared != other.shared or problem.offers != other.offers:
        return False
    if (problem.router_replicas, problem.is_fitted) != (other.router_replicas, other.is_fitted):
        return False
    return all(rate_per_s >= other.demand_per_s[member] for member, rate_per_s in problem.demand_per_s.items())


def may_gain(fitted: Entry, standard: Sequence[Entry]) -> bool:
    """Return whether a candidate has a lower bound with fitted shares than is known without them."""
    return all(
        fitted.bound_usd_per_hour < entry.bound_usd_per_hour - CHEAPER_USD_PER_HOUR
        for entry in standard
        if entry.candidate.cascade is fitted.candidate.cascade
        and fitted.candidate.problem.is_fitted_from(entry.candidate.problem)
    )


def searches_fleets(problem: PlacementProblem, request: PlanRequest) -> bool:
    """Return whether `FleetSearch` follows the solver. Only the solver divides requests by their token counts."""
    return request.is_simulated and not any(column.profile.token_rates for column in problem.columns)
