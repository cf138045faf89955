"""What the passes of `cheapest_fleet` share: the candidates, the best placement so far, and the report on it."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace

from coe.placement.acceptance import Judge
from coe.placement.fleet_entries import (
    CHEAPER_USD_PER_HOUR,
    Entry,
)
from coe.placement.request import PlanRequest
from coe.placement.solver.branch_and_bound import USD_TOLERANCE
from coe.placement.solver.candidates import (
    PlacedCandidate,
    Rejection,
)
from coe.placement.solver.problem import PlacementProblem
from coe.types import SolverReport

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

    def with_remark(self, sentence: str, **fields: float) -> FleetResult:
        """Return the result with another sentence in the solver's report, and the fields that it describes."""
        if self.solver is None:
            return self

        message = f"{self.solver.message} {sentence}".strip()
        return replace(self, solver=self.solver.model_copy(update={"message": message, **fields}))


class SearchState:
    """The candidates of one search, and the best of them so far.

    Attributes:
        request: The request.
        entries: The candidates, with the lowest bound first.
        judge: The simulations.
        leader: The candidate with the best placement; None until one has any.
    """

    def __init__(
        self, request: PlanRequest, entries: Iterable[Entry], judge: Judge, max_usd_per_hour: float = math.inf
    ) -> None:
        self.request = request
        self.entries = sorted(entries, key=lambda entry: (entry.total_bound_usd_per_hour, entry.precedence))
        self.judge = judge
        self._max_usd_per_hour = max_usd_per_hour
        self.leader: Entry | None = None

    @property
    def best(self) -> PlacedCandidate | None:
        """The leader's placement."""
        return None if self.leader is None else self.leader.placed

    def record(self, entry: Entry, result: PlacedCandidate | Rejection) -> None:
        """Store a candidate's result, which may make it the leader."""
        if isinstance(result, Rejection):
            entry.rejection = result
            return

        entry.placed = result
        if self.leader is None or entry.rank < self.leader.rank:
            self.leader = entry

    def budget_usd_per_hour(self, entry: Entry) -> float:
        """Return the highest rent and fees at which a candidate could beat the best so far."""
        if (best := self.best) is None:
            return self._max_usd_per_hour - entry.candidate.mistakes_usd_per_hour

        wins_ties = not self._loses_ties(entry) and entry.candidate.cascade is not best.cascade
        margin_usd_per_hour = USD_TOLERANCE if wins_ties else -CHEAPER_USD_PER_HOUR
        return best.total_usd_per_hour + margin_usd_per_hour - entry.candidate.mistakes_usd_per_hour

    def result(self) -> FleetResult:
        """Return the best placement, with the reports on it."""
        if self.leader is None or (best := self.best) is None:
            return FleetResult(None, lowest_miss_s=self.judge.lowest_miss_s)

        problem = self.leader.candidate.problem.at_utilization(best.problem.target_utilisation)
        rejections = self._rejections(best)
        reasons = tuple(rejection.text for rejection in rejections)
        return FleetResult(best, problem, self._solver_report(best, rejections), reasons)

    def _loses_ties(self, entry: Entry) -> bool:
        return self.leader is not None and entry.precedence > self.leader.precedence

    def _rejections(self, best: PlacedCandidate) -> list[Rejection]:
        """Return the first distinct reasons why the other cascades were not chosen."""
        by_cascade: dict[int, Entry] = {}
        for entry in sorted(self.entries, key=lambda entry: (entry.rank, entry.candidate.problem.is_fitted)):
            by_cascade.setdefault(id(entry.candidate.cascade), entry)

        del by_cascade[id(best.cascade)]
        return list(dict.fromkeys(self._rejection(entry, best) for entry in by_cascade.values()))[:_MAX_REJECTIONS]

    def _rejection(self, entry: Entry, best: PlacedCandidate) -> Rejection:
        name = entry.candidate.cascade.in_words
        if entry.placed is not None:
            costs = f"{entry.placed.describe_cost()}, versus {best.describe_cost()} for the chosen plan"
            return Rejection("cost", f"{name}: {costs}")

        is_tied = abs(entry.total_bound_usd_per_hour - best.total_usd_per_hour) <= USD_TOLERANCE
        tie = ", and its answers are no better" if is_tied and self._loses_ties(entry) else ""
        return replace(entry.rejection, text=f"{name}: {entry.rejection.text}{tie}")

    def _solver_report(self, best: PlacedCandidate, rejections: list[Rejection]) -> SolverReport:
        lowest_usd_per_hour = min(entry.total_bound_usd_per_hour for entry in self.entries)
        is_proved = lowest_usd_per_hour > best.total_usd_per_hour - 2 * CHEAPER_USD_PER_HOUR
        bound_usd_per_hour = max(0.0, lowest_usd_per_hour - best.mistakes_usd_per_hour - best.charges_usd_per_hour)
        causes = {rejection.cause for rejection in rejections}

        return SolverReport(
            status="proved" if is_proved else "gap",
            usd_per_hour=best.allocation_usd_per_hour,
            bound_usd_per_hour=best.allocation_usd_per_hour if is_proved else bound_usd_per_hour,
            candidates=len(self.request.cascades),
            message="Only what `placement` allows was considered." if self.request.pins else "",
            is_only_feasible=len(best.cascade.members) == 1 and causes == {"infeasible"},
        )
