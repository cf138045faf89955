"""The cheapest fleet for a constant load. Cascades and baselines both get theirs here.

A *candidate* is one cascade in one cluster. Each has a lower bound on its cost, and is skipped if that exceeds the best
placement so far. Two passes go over the candidates:

1. The solver finds the cheapest placement within the analytic latency bound. Such a plan scales to any load.
2. `FleetSearch` tries the fleets whose price is between the lower bound and the best so far.

With many instance types, the first pass solves only a shortlist (`coe.planner.shortlist`). The solver then comes back
last, for all types, and looks only for a cheaper placement. Usually one program shows that there is none. Advice keeps
to the shortlist throughout.

A large fleet with many tiers or instance types would take the solver minutes. It then only provides the two prices
between which the second pass searches; see `Entry.is_large`.

A placement counts only if `Judge` accepts it. It is proved optimal only if it costs no more than every lower bound.
If there is none, the search is repeated with deployments that are late for less traffic than the SLO allows.

A plan that will be served also takes the fewest GPUs: the same search runs on its nodes, with a limit on their GPUs.
It also gets the exact bounds of large candidates, if those could prove it optimal.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from coe.errors import Unavailable
from coe.planner.branch_and_bound import USD_TOLERANCE, solve
from coe.planner.candidates import (
    Candidate,
    PlacedCandidate,
    build_candidate,
    describe_infeasibility,
    describe_invoice,
    place_candidate,
)
from coe.planner.check import utilisation
from coe.planner.packing import planned_gpus
from coe.planner.plan_builder import build_plan
from coe.planner.problem import PlacementProblem, Solution
from coe.planner.refinement import merge_replicas
from coe.planner.relaxation import without_queues
from coe.planner.shortlist import on_node_types, shortlisted
from coe.scheduler.acceptance import Judge
from coe.scheduler.effort import Effort
from coe.scheduler.fleet_entries import (
    CHEAPER_USD_PER_HOUR,
    Entry,
    bounded_entry,
    calls_per_s,
    entries_of,
    has_more_load,
    is_deep,
    may_gain,
    relaxation,
    searches_fleets,
)
from coe.scheduler.fleet_search import FleetSearch
from coe.scheduler.request import PlanRequest
from coe.types import SolverReport

MIN_UTILIZATION = 0.1
UTILIZATION_STEP = 0.85
"""The solver's placements are tried at target utilizations that fall by this factor."""
EXTRA_ROUTERS = "With `extra_routers: true`, the fleet for the peak load costs"
"""The start of the solver's message on a fleet that keeps to one router."""

_MAX_TYPES = 3
"""The most instance types in a fleet beyond the latency bound."""
_SHORTLIST_GAP = 0.02
_DEEP_GAP = 0.05
"""The first pass's optimality gap for a large fleet with too many tiers to be solved exactly."""
_MAX_REJECTIONS = 12


@dataclass(frozen=True)
class FleetResult:
    """The result of `cheapest_fleet`.

    Attributes:
        best: The cheapest placement; None if there is none.
        problem: Its problem, with all instance types and columns.
        solver: The claim about its optimality.
        rejected: The first few reasons why other cascades were not chosen.
        lowest_miss_s: The lowest latency of a placement that failed the full simulation; None if none did.
        is_late: Whether the placement may have late deployments, because there is none without.
    """

    best: PlacedCandidate | None
    problem: PlacementProblem | None = None
    solver: SolverReport | None = None
    rejected: tuple[str, ...] = ()
    lowest_miss_s: float | None = None
    is_late: bool = False

    def with_message(self, sentence: str) -> FleetResult:
        """Return the result with another sentence in the solver's report, if it has a placement."""
        if self.solver is None:
            return self

        message = f"{self.solver.message} {sentence}".strip()
        return replace(self, solver=self.solver.model_copy(update={"message": message}))


def cheapest_fleet(request: PlanRequest, *, frees_gpus: bool = False) -> FleetResult:
    """Return the cheapest placement of any of the request's cascades, at its peak load.

    The cost is the invoice plus misclassifications. At equal cost the most accurate cascade wins, then the one with
    the fewest GPUs if `frees_gpus` is set, then the one with the fewest models, then the lowest usage cost.

    Raises:
        InvalidInput: The request lacks something that a cascade's problem needs.
        Unavailable: The request's time limit ran out before any placement was found.
    """
    if request.effort.is_short:
        request = replace(request, remaining=request.work.metered(request.remaining))

    fleet = _timely_or_late_fleet(request, frees_gpus=frees_gpus)
    if request.extra_routers == "if needed":
        return _with_one_router(fleet, request, frees_gpus=frees_gpus) or fleet
    return fleet


def _with_one_router(fleet: FleetResult, request: PlanRequest, *, frees_gpus: bool) -> FleetResult | None:
    """Return the cheapest fleet with one router, if there is one and the search has added routers to this fleet."""
    if fleet.best is None or fleet.problem is None:
        return None
    if fleet.best.problem.router_replicas <= fleet.problem.router_replicas:
        return None
    if all(build_candidate(cascade, request).problem.router_replicas > 1 for cascade in request.cascades):
        return None

    single = _timely_or_late_fleet(replace(request, extra_routers="never"), frees_gpus=frees_gpus)
    if single.best is None or single.best.problem.router_replicas > 1:
        return None
    if single.best.total_usd_per_hour <= fleet.best.total_usd_per_hour + CHEAPER_USD_PER_HOUR:
        return single

    saving = 1 - fleet.best.total_usd_per_hour / single.best.total_usd_per_hour
    return single.with_message(f"{EXTRA_ROUTERS} {saving:.1%} less.")


def _timely_or_late_fleet(request: PlanRequest, *, frees_gpus: bool) -> FleetResult:
    judge = Judge(request, measures_misses=not request.effort.is_short)
    fleet = _search_with(judge, request, frees_gpus=frees_gpus)
    if fleet.best is not None or not judge.has_rejected_late:
        return fleet

    late = _search_with(Judge(request, allows_late=True), request, frees_gpus=frees_gpus)
    return fleet if late.best is None else replace(late, is_late=True)


def _search_with(judge: Judge, request: PlanRequest, *, frees_gpus: bool) -> FleetResult:
    search = _Search(request, list(entries_of(request)), judge)
    search.run()
    if frees_gpus:
        search.free_gpus()
    if frees_gpus and request.effort is Effort.FULL and not request.is_price_only:
        search.try_proof()
    return search.result()


def cheaper_fleet(request: PlanRequest, known: PlacedCandidate) -> PlacedCandidate:
    """Return the cheapest placement of one cascade: a `known` one for a higher load, unless another costs less."""
    if request.effort.is_short:
        request = replace(request, remaining=request.work.metered(request.remaining))

    if request.extra_routers == "if needed" and known.problem.router_replicas == 1:
        request = replace(request, extra_routers="never")

    max_usd_per_hour = replace(known, workload=request.workload).total_usd_per_hour - CHEAPER_USD_PER_HOUR
    best = _Search(request, list(entries_of(request)), Judge(request), max_usd_per_hour).run()
    return known if best is None or isinstance(best.result, str) else best.result


def may_have_fleet(request: PlanRequest) -> bool:
    """Return whether any cascade's relaxation is feasible. If none is, `cheapest_fleet` finds nothing."""
    return any(entry.bound_usd_per_hour < math.inf for entry in entries_of(request))


# --- The search ---


class _Search:
    """The state of `cheapest_fleet`: the candidates, and the best of them so far."""

    def __init__(
        self, request: PlanRequest, entries: list[Entry], judge: Judge, max_usd_per_hour: float = math.inf
    ) -> None:
        self._request = request
        self._entries = sorted(entries, key=lambda entry: (entry.total_bound_usd_per_hour, entry.precedence))
        self._judge = judge
        self._max_usd_per_hour = max_usd_per_hour
        self._best: Entry | None = None

    def run(self) -> Entry | None:
        """Search the candidates, and return the best. Those with fitted shares come last, and so must be cheaper."""
        standard = [entry for entry in self._entries if not entry.candidate.problem.is_fitted]
        self._make_passes(standard, self._request.progress)

        fitted = [entry for entry in self._entries if entry not in standard and may_gain(entry, standard)]
        self._make_passes(fitted, None)
        return self._best

    def _make_passes(self, entries: list[Entry], progress: Callable[[int, int], None] | None) -> None:
        for done, entry in enumerate(entries, start=1):
            self.solve(entry)
            if progress:
                progress(done, len(entries))

        # A cascade that calls its models less often shows which fleets are too small for the others.
        for entry in sorted(entries, key=lambda entry: (entry.total_bound_usd_per_hour, calls_per_s(entry))):
            if searches_fleets(entry.candidate.problem, self._request):
                self.search_fleets(entry)

        for entry in entries:
            if entry.is_shortlisted:
                self.solve_beyond_shortlist(entry)

    def try_proof(self) -> None:
        """Tighten the bounds of the large candidates, for as long as that may prove the best placement optimal."""
        if self._best is None or isinstance(self._best.result, str):
            return

        cheaper_usd_per_hour = self._best.result.total_usd_per_hour - CHEAPER_USD_PER_HOUR
        limit_usd_per_hour = cheaper_usd_per_hour - CHEAPER_USD_PER_HOUR
        rivals = [entry for entry in self._entries if entry.total_bound_usd_per_hour <= limit_usd_per_hour]
        if not all(entry.has_loose_bound for entry in rivals):
            return

        for entry in rivals:
            relaxed = without_queues(entry.candidate.problem)
            self._tighten_bound(entry, relaxed, cheaper_usd_per_hour - entry.candidate.mistakes_usd_per_hour)
            if entry.total_bound_usd_per_hour <= limit_usd_per_hour:
                return

    def free_gpus(self) -> None:
        """Replace the best placement by one with the fewest GPUs, at no higher cost and with the same accuracy."""
        if self._best is None or isinstance(self._best.result, str):
            return

        nodes = self._best.result.solution.nodes
        offers = self._best.candidate.problem.offers
        quota = {o.node_type: nodes.get(o.node_type, 0) if o.usd_per_hour else o.quota for o in offers}
        gpu_offers = [offer for offer in offers if offer.accelerators_per_node and quota[offer.node_type] != 0]

        # If each GPU adds to the rent, the cheapest plan has none to spare.
        if all(offer.accelerators_per_node == 1 and offer.usd_per_hour and not offer.part_of for offer in gpu_offers):
            return

        # Each type gives up what it can, the most expensive first. Then each tries to do without the others.
        gpu_offers.sort(key=lambda offer: -offer.usd_per_hour / offer.accelerators_per_node)
        no_gpus = {offer.node_type: 0 for offer in gpu_offers}
        for node_type in no_gpus:
            self._lower_gpus(node_type, no_gpus | self._used_gpus(), quota)
        for node_type in no_gpus:
            if (used := self._used_gpus()).keys() - {node_type}:
                self._lower_gpus(node_type, no_gpus | {node_type: sum(used.values())}, quota)

    def _used_gpus(self) -> dict[str, int]:
        assert self._best is not None
        assert isinstance(self._best.result, PlacedCandidate)
        return planned_gpus(build_plan(self._best.result, self._request))

    def _lower_gpus(self, node_type: str, max_gpus: Mapping[str, int], quota: Mapping[str, int | None]) -> None:
        """Find one type's lowest limit below that in `max_gpus`, by bisection. A plan keeps at least one GPU."""
        has_other_gpus = sum(max_gpus.values()) > max_gpus[node_type]
        limits = range(0 if has_other_gpus else 1, max_gpus[node_type])
        bisect_left(limits, True, key=lambda limit: self._place_within({**max_gpus, node_type: limit}, quota))

    def _place_within(self, max_gpus: Mapping[str, int], quota: Mapping[str, int | None]) -> bool:
        """Return whether a candidate matches the best one's cost and accuracy within limits. It becomes the best."""
        best = self._best
        assert best is not None
        assert isinstance(best.result, PlacedCandidate)
        max_usd_per_hour = best.result.total_usd_per_hour + USD_TOLERANCE

        originals = {}
        for entry in self._entries:
            problem = entry.candidate.problem
            may_tie = entry.precedence[0] == best.precedence[0] and entry.total_bound_usd_per_hour <= max_usd_per_hour
            if may_tie and problem.quota.keys() == quota.keys():
                limited = replace(entry.candidate, problem=replace(problem, max_gpus=max_gpus, quota=quota))
                originals[bounded_entry(limited, entry.precedence, self._request)] = entry

        try:
            found = _Search(replace(self._request, progress=None), list(originals), self._judge, max_usd_per_hour).run()
        except Unavailable:  # the time limit has run out
            return False
        if found is None or isinstance(found.result, str):
            return False

        self._best = originals[found]
        unlimited = replace(found.result.problem, max_gpus={}, quota=self._best.candidate.problem.quota)
        self._best.result = replace(found.result, problem=unlimited)
        return True

    def solve(self, entry: Entry) -> None:
        """Let the solver place a candidate within the analytic latency bound."""
        problem = entry.candidate.problem
        budget_usd_per_hour = self._budget_usd_per_hour(entry)
        if entry.bound_usd_per_hour == math.inf:
            entry.result = describe_infeasibility(relaxation(problem, self._request))
            return
        if entry.bound_usd_per_hour > budget_usd_per_hour:
            entry.result = _describe_bound(entry)
            return

        if not problem.gap and (shortlist := shortlisted(problem)) is not None:
            problem = replace(shortlist, gap=_SHORTLIST_GAP)
            entry.is_shortlisted = not entry.is_large
        if entry.is_large and is_deep(problem):
            problem = replace(problem, gap=max(problem.gap, _DEEP_GAP))
        candidate = replace(entry.candidate, problem=problem)

        try:
            result, bound_usd_per_hour = self._first_accepted(candidate, budget_usd_per_hour)
        except Unavailable:
            if self._best is None:
                raise
            entry.result = f"not searched within the time limit; {_describe_bound(entry)}"
            return

        if not entry.is_shortlisted:
            self._raise_bound(entry, result, bound_usd_per_hour)
        self._record(entry, result)

    def solve_beyond_shortlist(self, entry: Entry) -> None:
        """Let the solver look for a better placement on all instance types."""
        candidate = entry.candidate
        budget_usd_per_hour = self._budget_usd_per_hour(entry)

        try:
            if entry.bound_usd_per_hour < budget_usd_per_hour:
                result, bound_usd_per_hour = self._first_accepted(candidate, budget_usd_per_hour)
                self._raise_bound(entry, result, bound_usd_per_hour)
                if isinstance(result, PlacedCandidate):
                    self._record(entry, result)
                    return

            # At equal cost, the solver's exact placement is preferred. It scales to any load.
            if entry is self._best and isinstance(entry.result, PlacedCandidate):
                same_types = replace(candidate, problem=on_node_types(candidate.problem, entry.result.solution.nodes))
                result, _ = self._first_accepted(same_types, entry.result.usd_per_hour)
                if isinstance(result, PlacedCandidate):
                    self._record(entry, result)
        except Unavailable:
            if self._best is None:
                raise

    def _raise_bound(self, entry: Entry, result: PlacedCandidate | str, bound_usd_per_hour: float) -> None:
        """Adopt the solver's bound, unless fleets beyond the latency bound may cost less."""
        problem = entry.candidate.problem

        # With fitted shares, the solver may miss a packing. Only a solution then has a bound.
        if not searches_fleets(problem, self._request) and not (problem.is_fitted and isinstance(result, str)):
            entry.bound_usd_per_hour = bound_usd_per_hour

    def search_fleets(self, entry: Entry) -> None:
        """Try the fleets on which a candidate would beat the best so far."""
        candidate = entry.candidate
        budget_usd_per_hour = self._budget_usd_per_hour(entry)
        if entry.bound_usd_per_hour == math.inf:
            return

        # The solver's reason covers only the placements within the latency bound.
        is_too_expensive = entry.bound_usd_per_hour > budget_usd_per_hour
        if isinstance(entry.result, str):
            entry.result = (
                _describe_bound(entry) if is_too_expensive else _describe_miss(budget_usd_per_hour, candidate)
            )
        if is_too_expensive:
            return

        easier = (other for other in self._entries if has_more_load(candidate.problem, other.candidate.problem))
        same_dispatch = (other for other in easier if _dispatch(other) == _dispatch(entry))
        min_usd_per_hour = max(other.searched_usd_per_hour for other in same_dispatch)
        if min_usd_per_hour > budget_usd_per_hour:
            return

        relaxed = without_queues(candidate.problem)
        solution = self._solve_relaxation(entry, relaxed, budget_usd_per_hour)
        if solution is None:
            return

        max_types = _MAX_TYPES if self._request.effort is Effort.FULL else 1
        adds_routers = self._request.extra_routers != "never"
        search = FleetSearch(candidate, self._judge, min_usd_per_hour, budget_usd_per_hour, adds_routers=adds_routers)
        placed = search.cheapest(replace(candidate, problem=relaxed).with_solution(solution), max_types)
        entry.searched_usd_per_hour = budget_usd_per_hour if placed is None else placed.usd_per_hour
        if placed is not None:
            self._record(entry, placed)

    def _solve_relaxation(self, entry: Entry, relaxed: PlacementProblem, max_usd_per_hour: float) -> Solution | None:
        """Return the optimum without queues, and raise the entry's bound to it. A large entry keeps its first one."""
        remaining = self._request.remaining
        if entry.is_large and entry.relaxed is not None and (remaining is None or remaining() > 0):
            return merge_replicas(replace(relaxed, latency_s=math.inf), entry.relaxed)
        return self._tighten_bound(entry, relaxed, max_usd_per_hour)

    def _tighten_bound(self, entry: Entry, relaxed: PlacementProblem, max_usd_per_hour: float) -> Solution | None:
        """Raise an entry's bound to the optimum of its relaxation, and return that if it is within a price."""
        try:
            cutoff_usd_per_hour = max_usd_per_hour + 2 * USD_TOLERANCE
            solution = solve(relaxed, below_usd_per_hour=cutoff_usd_per_hour, remaining=self._request.remaining)
        except Unavailable:
            if self._best is None:
                raise
            return None

        if solution is not None or not relaxed.is_fitted:
            entry.bound_usd_per_hour = max_usd_per_hour if solution is None else solution.bound_usd_per_hour
        return solution

    def result(self) -> FleetResult:
        """Return the best placement, with the reports on it."""
        if self._best is None or isinstance(self._best.result, str):
            return FleetResult(None, lowest_miss_s=self._judge.lowest_miss_s)

        best = self._best.result
        problem = self._best.candidate.problem.at_utilization(best.problem.target_utilisation)
        return FleetResult(best, problem, self._solver_report(best), self._rejections(best))

    def _budget_usd_per_hour(self, entry: Entry) -> float:
        """Return the highest rent and fees at which a candidate could beat the best so far."""
        if self._best is None or isinstance(self._best.result, str):
            return self._max_usd_per_hour - entry.candidate.mistakes_usd_per_hour

        best = self._best.result
        wins_ties = not self._loses_ties(entry) and entry.candidate.cascade is not best.cascade
        margin_usd_per_hour = USD_TOLERANCE if wins_ties else -CHEAPER_USD_PER_HOUR
        return best.total_usd_per_hour + margin_usd_per_hour - entry.candidate.mistakes_usd_per_hour

    def _loses_ties(self, entry: Entry) -> bool:
        return self._best is not None and entry.precedence > self._best.precedence

    def _record(self, entry: Entry, result: PlacedCandidate | str) -> None:
        entry.result = result
        if isinstance(result, PlacedCandidate) and (self._best is None or entry.rank < self._best.rank):
            self._best = entry

    def _first_accepted(self, candidate: Candidate, budget_usd_per_hour: float) -> tuple[PlacedCandidate | str, float]:
        """Return the solver's first accepted placement, and a lower bound for all within the latency bound."""
        remaining = self._request.remaining
        placed = place_candidate(candidate, budget_usd_per_hour, remaining)
        if isinstance(placed, str):
            return placed, budget_usd_per_hour

        bound_usd_per_hour = placed.solution.bound_usd_per_hour
        if not self._request.is_simulated:
            return placed, bound_usd_per_hour

        while isinstance(placed, PlacedCandidate):
            if (accepted := self._judge.accept(placed)) is not None:
                return _with_lowered_target(accepted, candidate.problem.target_utilisation), bound_usd_per_hour

            utilization = _next_utilization(placed)
            if utilization < MIN_UTILIZATION:
                break
            lowered = replace(candidate, problem=candidate.problem.at_utilization(utilization))
            placed = place_candidate(lowered, budget_usd_per_hour, remaining)

        return _describe_miss(budget_usd_per_hour, candidate), bound_usd_per_hour

    def _rejections(self, best: PlacedCandidate) -> tuple[str, ...]:
        """Return the distinct reasons why the other cascades were not chosen."""
        reasons: dict[int, str] = {}
        for entry in sorted(self._entries, key=lambda entry: (entry.rank, entry.candidate.problem.is_fitted)):
            cascade = entry.candidate.cascade
            reason = entry.result
            if isinstance(reason, PlacedCandidate):
                reason = f"{reason.describe_cost()}, versus {best.describe_cost()} for the chosen plan"
            elif abs(entry.total_bound_usd_per_hour - best.total_usd_per_hour) <= USD_TOLERANCE:
                reason += ", and its answers are no better" if self._loses_ties(entry) else ""
            reasons.setdefault(id(cascade), f"{cascade.in_words}: {reason}")

        del reasons[id(best.cascade)]
        return tuple(dict.fromkeys(reasons.values()))[:_MAX_REJECTIONS]

    def _solver_report(self, best: PlacedCandidate) -> SolverReport:
        lowest_usd_per_hour = min(entry.total_bound_usd_per_hour for entry in self._entries)
        is_proved = lowest_usd_per_hour > best.total_usd_per_hour - 2 * CHEAPER_USD_PER_HOUR
        bound_usd_per_hour = max(0.0, lowest_usd_per_hour - best.mistakes_usd_per_hour - best.charges_usd_per_hour)

        return SolverReport(
            status="proved" if is_proved else "gap",
            usd_per_hour=best.allocation_usd_per_hour,
            bound_usd_per_hour=best.allocation_usd_per_hour if is_proved else bound_usd_per_hour,
            candidates=len(self._request.cascades),
            message="Only what `placement` allows was considered." if self._request.pins else "",
        )


def _dispatch(entry: Entry) -> list[str]:
    return [tier.dispatch for tier in entry.candidate.cascade.tiers]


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


def _describe_miss(budget_usd_per_hour: float, candidate: Candidate) -> str:
    if budget_usd_per_hour == math.inf:
        return "misses the latency SLO"
    return f"misses the latency SLO on the fleets up to {describe_invoice(budget_usd_per_hour, candidate.problem)}"


def _describe_bound(entry: Entry) -> str:
    text = f"costs at least {describe_invoice(entry.bound_usd_per_hour, entry.candidate.problem)}"
    mistakes_usd_per_hour = entry.candidate.mistakes_usd_per_hour
    return f"{text}, and ${mistakes_usd_per_hour:.3f} for mistakes" if mistakes_usd_per_hour else text
