"""Finds cheaper placements that the analytic latency bound rejects, but that meet the SLO in a simulation.

The bound assumes two full batches in every tier, which a fleet with idle replicas or small batches never needs. This
search is a cutting-plane heuristic with the simulator as its oracle:

1. Solve a relaxation in which nothing queues. Stop if it costs no less than the incumbent.
2. Rearrange the replicas on that fleet, slowest deployment first, while that lowers the simulated latency.
3. If the simulator accepts the result, return it.
4. Otherwise cut: lower the load that the slowest deployment's kind of device may carry, and go to step 1.

The first relaxation is a lower bound, so a fleet that is accepted at once is optimal.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from coe.errors import Unavailable
from coe.planner.branch_and_bound import USD_TOLERANCE, RemainingTime, lower_bound_usd_per_hour
from coe.planner.candidates import Candidate, PlacedCandidate, PlanningInputs, build_candidate, place_candidate
from coe.planner.check import crowding, latency_faults
from coe.planner.columns import Column
from coe.planner.judge import Judge, Screening, Slowdowns
from coe.planner.plan_builder import build_bare_plan
from coe.planner.problem import PlacementProblem
from coe.scheduler.arrangement import Arrangement, FixedFleet
from coe.types import Cascade, Plan

_MAX_FLEETS = 12
"""The number of fleets that are tried for one cascade."""
_MAX_SEARCHES = 3
"""The number of cascades that are searched, most promising first, once any placement is known."""
_MAX_STEPS = 4
"""The number of rearrangements of one fleet."""
_MIN_GAIN = 0.01
"""A rearrangement must lower the latency by this fraction."""
_MINOR_STAY = 0.1
"""A deployment whose mean time is less than this part of the latency is not rearranged, unless it is the slowest."""
_MIN_CUT = 0.03
_MAX_CUT = 0.2
"""The range of the fraction by which a cut lowers the load of a device."""

_LoadLimits = Mapping[tuple[str, str], float]
"""The most items per second that one whole device may be assigned, by member and kind of device."""


def place_cascade(
    cascade: Cascade,
    inputs: PlanningInputs,
    incumbent_usd_per_hour: float = math.inf,
    remaining: RemainingTime | None = None,
) -> PlacedCandidate | None:
    """Return a cascade's cheapest placement by the bound or by simulation; None if the incumbent is cheaper.

    Raises:
        Unavailable: Time ran out before any placement was found.
    """
    candidate = build_candidate(cascade, replace(inputs, utilizations={}))

    best = None
    if inputs.workload_of(cascade).target_utilisation:
        bounded = build_candidate(cascade, inputs) if cascade.tiers in inputs.utilizations else candidate
        result = place_candidate(bounded, incumbent_usd_per_hour, remaining)
        if isinstance(result, PlacedCandidate):
            best = result
            incumbent_usd_per_hour = min(incumbent_usd_per_hour, result.total_usd_per_hour)

    return cheapest_by_simulation([candidate], inputs, incumbent_usd_per_hour, remaining) or best


def cheapest_by_simulation(
    candidates: Sequence[Candidate],
    inputs: PlanningInputs,
    incumbent_usd_per_hour: float,
    remaining: RemainingTime | None = None,
) -> PlacedCandidate | None:
    """Return the cheapest placement found that `inputs.judge` accepts, if it costs less than the incumbent."""
    if inputs.judge is None:
        return None

    promising = []
    for candidate in candidates:
        for problem in filter(_can_simulate, (candidate.problem, *candidate.other_clusters)):
            bound = lower_bound_usd_per_hour(_without_queues(problem, {}))
            if bound is not None:
                in_cluster = replace(candidate, problem=problem, other_clusters=())
                promising.append((bound + candidate.mistakes_usd_per_hour, in_cluster))

    promising.sort(key=lambda entry: (entry[0], -len(entry[1].problem.shared)))

    best = None
    with suppress(Unavailable):  # time has run out
        for rank, (bound, candidate) in enumerate(promising):
            budget_usd_per_hour = (best.total_usd_per_hour if best else incumbent_usd_per_hour) - 10 * USD_TOLERANCE
            if bound < budget_usd_per_hour and (rank < _MAX_SEARCHES or budget_usd_per_hour == math.inf):
                best = _search(candidate, inputs, inputs.judge, budget_usd_per_hour, remaining) or best
    return best


def _can_simulate(problem: PlacementProblem) -> bool:
    """Return whether the fast simulator supports every placement of a problem."""
    has_batches_only = all(column.api is None and not column.profile.token_rates for column in problem.columns)
    return has_batches_only and not problem.link_items_per_s


def _search(
    candidate: Candidate,
    inputs: PlanningInputs,
    judge: Judge,
    budget_usd_per_hour: float,
    remaining: RemainingTime | None,
) -> PlacedCandidate | None:
    """Run the steps of the module's docstring in one cluster."""
    limits: _LoadLimits = {}
    bound_usd_per_hour = math.inf

    for _ in range(_MAX_FLEETS):
        relaxed = replace(candidate, problem=_without_queues(candidate.problem, limits))
        proposal = place_candidate(relaxed, budget_usd_per_hour, remaining)
        if isinstance(proposal, str):
            return None
        bound_usd_per_hour = min(bound_usd_per_hour, proposal.solution.bound_usd_per_hour)

        trial = _Tuner(FixedFleet(proposal, candidate.problem), inputs, judge).fastest()
        if trial is None or trial.placed.total_usd_per_hour > budget_usd_per_hour:
            return None

        is_promising = trial.screening.latency_s <= candidate.problem.latency_s
        if is_promising and (acceptance := judge.accept(trial.plan, inputs.profiles, trial.slowdowns)):
            accepted = replace(_in_full_problem(trial.placed, candidate.problem), acceptance=acceptance)
            return accepted.with_lower_bound(bound_usd_per_hour)
        limits = _with_cut(limits, trial)
    return None


# --- The relaxation and its cuts ---


def _without_queues(problem: PlacementProblem, limits: _LoadLimits) -> PlacementProblem:
    """Return the problem in which a query only takes the time to compute it, and devices keep to their load limits."""
    columns = []
    for column in problem.columns:
        limit_per_s = limits.get(_device_kind(column), math.inf) * column.share / problem.target_utilisation
        full_per_s = min(column.full_per_s[0], limit_per_s)
        columns.append(replace(column, full_per_s=(full_per_s,), latency_s=(column.min_latency_s,), takes_turns=False))
    return replace(problem, columns=tuple(columns))


def _device_kind(column: Column) -> tuple[str, str]:
    """Return the key of a column's load limit. CPU types are too many and too similar to try one by one."""
    return column.member, "CPU" if column.uses_vcpus else column.offer.accelerator


def _with_cut(limits: _LoadLimits, trial: _Trial) -> _LoadLimits:
    """Return limits that exclude a trial's slowest deployment, by more if it misses the SLO by more."""
    problem = trial.placed.problem
    solution = trial.placed.solution
    slowest = trial.slowest_first[0]
    column = problem.columns[slowest]

    kind = _device_kind(column)
    device_per_s = solution.traffic_per_s[slowest] / (solution.replicas[slowest] * column.share)
    miss = trial.screening.latency_s / problem.latency_s - 1
    cut = min(_MAX_CUT, max(_MIN_CUT, miss / 2))
    return {**limits, kind: (1 - cut) * min(device_per_s, limits.get(kind, math.inf))}


def _in_full_problem(placed: PlacedCandidate, full: PlacementProblem) -> PlacedCandidate:
    """Return a placement whose problem has all offers and columns again, which the sensitivity analysis needs."""
    used = {(column.series, column.batch_size) for column in placed.problem.columns}
    others = [column for column in full.columns if (column.series, column.batch_size) not in used]

    problem = replace(placed.problem, columns=(*placed.problem.columns, *others), offers=full.offers)
    return replace(placed, problem=problem)


# --- Rearranging one fleet ---


@dataclass(frozen=True)
class _Trial:
    """A simulated arrangement. Its deployments, columns and placements have the same numbers."""

    arrangement: Arrangement
    placed: PlacedCandidate
    plan: Plan
    slowdowns: Slowdowns
    screening: Screening

    @property
    def slowest_first(self) -> list[int]:
        """The numbers of the deployments in the tiers that the SLO covers."""
        problem = self.placed.problem
        on_path = [c for c, column in enumerate(problem.columns) if column.tier in problem.path]
        return sorted(on_path, key=lambda c: -self.screening.stay_s[self.plan.placements[c].deployment])


class _Tuner:
    """A hill climb over the arrangements of one fleet."""

    def __init__(self, fleet: FixedFleet, inputs: PlanningInputs, judge: Judge) -> None:
        self._fleet = fleet
        self._inputs = inputs
        self._judge = judge
        self._seen: set[Arrangement] = set()

    def fastest(self) -> _Trial | None:
        """Return the arrangement with the lowest latency found, or None if the proposed one is invalid."""
        best = self._try(self._fleet.proposed())
        if best is None:
            return None

        for _ in range(_MAX_STEPS):
            faster = self._step(best)
            if faster is None:
                break
            best = faster
        return best

    def _step(self, current: _Trial) -> _Trial | None:
        """Return the best change to the slowest deployment that has a useful one."""
        for number in current.slowest_first:
            stay_s = current.screening.stay_s[current.plan.placements[number].deployment]
            if stay_s < _MINOR_STAY * current.screening.latency_s and number != current.slowest_first[0]:
                break

            trials = filter(None, map(self._try, self._fleet.neighbors(current.arrangement, number)))
            best = min(trials, key=lambda trial: trial.screening.latency_s, default=current)
            if _is_faster(best, current):
                return best
        return None

    def _try(self, arrangement: Arrangement) -> _Trial | None:
        """Simulate a new arrangement with small batches, and with its own if that misses the SLO."""
        if arrangement in self._seen:
            return None
        self._seen.add(arrangement)

        small = self._fleet.with_small_batches(arrangement)
        trial = self._simulate(small)
        if trial is None:
            return None

        if small != arrangement and trial.screening.latency_s > trial.plan.workload.latency_s:
            large = self._simulate(arrangement)
            if large is not None and _is_faster(large, trial):
                return large

        # The next step starts from the large batches, which leave the most room.
        return replace(trial, arrangement=arrangement)

    def _simulate(self, arrangement: Arrangement) -> _Trial | None:
        placed = self._fleet.place(arrangement)
        if placed is None:
            return None

        plan = build_bare_plan(placed, self._inputs)
        slowdowns = {}
        if latency_faults(placed.problem, placed.solution):  # otherwise the bound has the margin
            for c, column in enumerate(placed.problem.columns):
                factor = (column.profile.error_factor or 1.0) * crowding(placed.problem, placed.solution, c)
                slowdowns[plan.placements[c].deployment] = factor

        return _Trial(arrangement, placed, plan, slowdowns, self._judge.screen(plan, self._inputs.profiles, slowdowns))


def _is_faster(trial: _Trial, other: _Trial) -> bool:
    return trial.screening.latency_s < (1 - _MIN_GAIN) * other.screening.latency_s
