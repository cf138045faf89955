"""The planner's entry point: the cheapest plan over all certified cascades, compared with a single model."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from coe.cascade.certificates import verify_certificate
from coe.errors import Infeasible, InvalidInput, Problem, Unavailable
from coe.planner.branch_and_bound import USD_TOLERANCE, RemainingTime, lower_bound_usd_per_hour
from coe.planner.candidates import (
    Candidate,
    PlacedCandidate,
    PlanningInputs,
    TargetUtilizations,
    build_candidate,
    dispatch_variants,
    infeasible_problem,
    place_candidate,
)
from coe.planner.conflicts import explain_infeasibility, explain_unplaceable_members
from coe.planner.judge import Judge
from coe.planner.pins import Pins
from coe.planner.plan_builder import build_plan
from coe.planner.wider_search import interval_relaxation
from coe.scheduler.baseline import build_baseline, choose_baselines, engine_of, single_model_cascade
from coe.scheduler.fleet_search import cheapest_by_simulation
from coe.scheduler.saving_steps import saving_steps
from coe.scheduler.sensitivity import cost_at_other_loads, sensitivities
from coe.types import Cascade, Certificate, Plan, Pool, Prices, Profiles, SolverReport, Workload
from coe.types.plan_parts import SavingStep
from coe.types.tables import PredictionTable

SPLIT = "certification"
"""The split of the predictions on which a plan's reach and accuracy are measured."""

_MAX_REJECTIONS = 12
_ROUNDING = 1e-12

_MIN_BASELINE_TIME_S = 20.0
"""The minimum time limit for each of the baseline's programs. The comparison is made even if time has run out."""


def place(
    pool: Pool,
    cascades: Sequence[Cascade],
    table: PredictionTable,
    profiles: Profiles,
    prices: Prices,
    workload: Workload,
    *,
    inputs: Mapping[str, str],
    uncertified: bool = False,
    any_dispatch: bool = False,
    reasons: bool = True,
    python_path: str = "",
    name: str = "plan",
    progress: Callable[[int, int], None] | None = None,
    remaining: RemainingTime | None = None,
    utilizations: TargetUtilizations | None = None,
    pins: Pins = (),
    baseline_profiles: Profiles | None = None,
    judge: Judge | None = None,
) -> Plan:
    """Find the cheapest plan over all cascades.

    Plans are ranked by allocation cost plus misclassification cost, then by usage cost, then by the order of
    `cascades`. A cascade is not solved if its LP relaxation already costs more than the best plan so far. The result is
    proved optimal over all cascades, or has a lower bound if time ran out.

    Args:
        pool: The models.
        cascades: The cascades to choose from.
        table: The models' predictions. Reach and accuracy are measured on its certification split.
        profiles: The models' timings on each accelerator.
        prices: The instance types and APIs that can be used.
        workload: The load, the latency SLO and the accuracy guarantee.
        inputs: The fingerprints of the input files, to record in the plan.
        uncertified: Whether to skip the check of the certificates.
        any_dispatch: Whether each tier may be parallel or staged, whichever is cheaper.
        reasons: Whether to add the sources of the saving, and the cost with looser constraints and at other loads.
        python_path: The folder that must be importable where the models run.
        name: The plan's name.
        progress: Called with the number of candidates that are done, and their total number.
        remaining: Returns the seconds left.
        utilizations: Lower target utilizations for the cascades that missed the SLO in a simulation.
        pins: The parts of the placement that the user has fixed. They do not apply to the baseline.
        baseline_profiles: The timings at which the baseline is priced, if they differ from `profiles`.
        judge: The simulator, if it may accept cheaper placements that the analytic latency bound rejects.

    Raises:
        Infeasible: No cascade has a placement that meets the requirements.
        InvalidInput: A certificate is missing, or does not cover the workload's accuracy guarantee.
        Stale: A certificate was issued for other predictions.
        Unavailable: Time ran out before any placement was found.
    """
    _validate_members(pool, cascades, table, workload)
    if not uncertified:
        _validate_certificates(cascades, table, workload)

    sample = table.split(SPLIT)
    planning = PlanningInputs(
        pool, sample, profiles, prices, workload, utilizations or {}, pins, baseline_profiles, judge
    )
    variants = cascades
    if any_dispatch:
        variants = [variant for cascade in cascades for variant in dispatch_variants(cascade)]
    candidates = [build_candidate(v, planning) for v in variants if planning.workload_of(v).target_utilisation]

    results = _place_all(candidates, progress, remaining)
    _add_simulated_placement(results, variants, candidates, planning, remaining)
    if not results.placed:
        raise _infeasibility_error(candidates)
    best = min(results.placed, key=lambda placed: placed.rank)

    def baseline_time_s() -> float:
        return _MIN_BASELINE_TIME_S if remaining is None else max(_MIN_BASELINE_TIME_S, remaining())

    singles = choose_baselines(best, planning, baseline_time_s)
    certified = {cascade.tiers for cascade in cascades if cascade.certificate is not None}
    certified.add(single_model_cascade(workload.reference).tiers)

    baseline = build_baseline(best, singles.baseline, certified, engine_of(singles, planning))
    cheapest = build_baseline(best, singles.cheapest, certified)
    steps: tuple[SavingStep, ...] = ()
    if reasons and singles.baseline is not None:
        steps = saving_steps(best, singles.baseline, planning, baseline_time_s)

    plan = build_plan(
        best,
        planning,
        _solver_report(best, results, singles.unproven or singles.cheapest, len(variants), is_pinned=bool(pins)),
        name=name,
        baseline=baseline,
        unproven=build_baseline(best, singles.unproven, certified),
        rejected=_rejections(best, results),
        sensitivities=sensitivities(best, remaining) if reasons else (),
        loads=cost_at_other_loads(best, singles, planning, remaining) if reasons else (),
        input_hashes=inputs,
        python_path=python_path,
    )
    return plan.model_copy(
        update={"cheapest_single": None if cheapest == baseline else cheapest, "saving_steps": steps}
    )


@dataclass
class _Results:
    """The outcome of placing all candidates.

    Attributes:
        placed: The candidates that have a placement.
        rejections: Each other candidate's cascade, with the reason why it has none.
        open_bounds: Lower bounds on the total cost of the candidates for which time ran out.
    """

    placed: list[PlacedCandidate] = field(default_factory=list)
    rejections: list[tuple[Cascade, str]] = field(default_factory=list)
    open_bounds: list[float] = field(default_factory=list)


def _place_all(
    candidates: Sequence[Candidate], progress: Callable[[int, int], None] | None, remaining: RemainingTime | None
) -> _Results:
    """Place the candidates in order, each with the best total cost so far as its cutoff."""
    results = _Results()
    for done, candidate in enumerate(candidates, start=1):
        incumbent_usd_per_hour = min((placed.total_usd_per_hour for placed in results.placed), default=math.inf)
        try:
            result = place_candidate(candidate, incumbent_usd_per_hour, remaining)
        except Unavailable:
            if not results.placed:
                raise
            problems = (candidate.problem, *candidate.other_clusters)
            bounds = [lower_bound_usd_per_hour(interval_relaxation(problem)) for problem in problems]
            bound = min((usd for usd in bounds if usd is not None), default=0.0) + candidate.mistakes_usd_per_hour
            results.open_bounds.append(bound)
            result = f"not searched within the time limit; costs at least ${bound:.3f} per hour"

        if isinstance(result, PlacedCandidate):
            results.placed.append(result)
        else:
            results.rejections.append((candidate.cascade, result))

        if progress:
            progress(done, len(candidates))
    return results


def _add_simulated_placement(
    results: _Results,
    cascades: Sequence[Cascade],
    candidates: Sequence[Candidate],
    inputs: PlanningInputs,
    remaining: RemainingTime | None,
) -> None:
    """Add a placement that the simulator accepts, if there is a cheaper one than all within the latency bound."""
    if inputs.judge is None:
        return

    # A lower target utilization only repairs placements that were chosen by the bound.
    as_given = replace(inputs, utilizations={})
    searched = [candidate for candidate in candidates if candidate.cascade.tiers not in inputs.utilizations]
    searched += [build_candidate(cascade, as_given) for cascade in cascades if cascade.tiers in inputs.utilizations]

    incumbent_usd_per_hour = min((placed.total_usd_per_hour for placed in results.placed), default=math.inf)
    cheaper = cheapest_by_simulation(searched, as_given, incumbent_usd_per_hour, remaining)
    if cheaper is not None:
        results.placed.append(cheaper)


def _rejections(best: PlacedCandidate, results: _Results) -> tuple[str, ...]:
    """Return the first few distinct reasons why the other candidates were not chosen."""
    more_expensive = [
        f"{placed.cascade.in_words}: {placed.describe_cost()}, versus {best.describe_cost()} for the chosen plan"
        for placed in results.placed
        if placed.cascade is not best.cascade
    ]
    unplaced = [
        f"{cascade.in_words}: {reason}" for cascade, reason in results.rejections if cascade is not best.cascade
    ]
    distinct = dict.fromkeys([*unplaced, *more_expensive])
    return tuple(distinct)[:_MAX_REJECTIONS]


def _infeasibility_error(candidates: Sequence[Candidate]) -> Infeasible:
    """Explain why no candidate has a placement. With several cascades, each line names the one that it is about."""
    if all(candidate.problem.homeless for candidate in candidates):
        return Infeasible([explain_unplaceable_members([candidate.problem for candidate in candidates])])

    # Cascades that differ only in their thresholds have the same name. Explain the first of them.
    by_name = {candidate.cascade.in_words: candidate for candidate in reversed(candidates)}
    errors = {name: explain_infeasibility(infeasible_problem(by_name[name])) for name in reversed(by_name)}
    if len(errors) == 1:
        return next(iter(errors.values()))

    conflict = [f"{name}: {line}" for name, error in errors.items() for line in error.conflict]
    nearest = [f"for {name}, {line}" for name, error in errors.items() for line in error.nearest]
    return Infeasible(conflict, nearest)


def _solver_report(
    best: PlacedCandidate, results: _Results, single: PlacedCandidate | None, num_candidates: int, *, is_pinned: bool
) -> SolverReport:
    """Return the report on optimality. The plan is proved optimal if no candidate's lower bound is below its cost."""
    unproved_bounds = [
        placed.solution.bound_usd_per_hour + placed.mistakes_usd_per_hour
        for placed in results.placed
        if not placed.solution.proved
    ]
    total_bound = min([best.total_usd_per_hour, *unproved_bounds, *results.open_bounds])
    bound = total_bound - best.mistakes_usd_per_hour

    notes = []
    if is_pinned:
        notes.append("Only what `placement` allows was considered.")
    if single is not None and single.rank < best.rank and single.cascade.tiers != best.cascade.tiers:
        notes.append(f"A SINGLE MODEL IS CHEAPER at this load: {single.cascade.in_words}, {single.describe_cost()}.")

    return SolverReport(
        status="proved" if bound > best.usd_per_hour - USD_TOLERANCE else "gap",
        usd_per_hour=best.usd_per_hour,
        bound_usd_per_hour=bound,
        candidates=num_candidates,
        message=" ".join(notes),
    )


# --- Validation of the inputs ---


def _validate_members(pool: Pool, cascades: Sequence[Cascade], table: PredictionTable, workload: Workload) -> None:
    """Check that all members are in the pool and have predictions. The reference model needs only predictions."""
    if not cascades:
        raise InvalidInput(Problem("cascades", "at least one is needed"))

    # Both lookups raise for a name that they do not have.
    members = dict.fromkeys(member for cascade in cascades for member in cascade.members)
    for member in members:
        pool.member(member)
    table.columns([*members, workload.reference])


def _validate_certificates(cascades: Sequence[Cascade], table: PredictionTable, workload: Workload) -> None:
    """Check that each certificate covers the accuracy guarantee, and that together they stay within its delta."""
    problems: list[Problem] = []
    delta_by_test: dict[str, float] = {}
    for number, cascade in enumerate(cascades):
        certificate = verify_certificate(cascade, table)
        problems += _certificate_problems(cascade, certificate, workload)

        # Cascades that were certified in the same test share its fingerprint, and spend its delta only once.
        test = "".join(certificate.looks.questions[-1:]) or str(number)
        delta_by_test[test] = certificate.delta

    total_delta = sum(delta_by_test.values())
    if total_delta > workload.delta + _ROUNDING:
        rule = (
            f"to choose among {len(cascades)} cascades, the deltas of their certificates must sum to at most "
            f"{workload.delta:g} (Bonferroni correction)"
        )
        remedy = f"calibrate each with --delta {workload.delta / len(cascades):g}"
        problems.append(Problem("certificates", rule, f"{total_delta:g}", remedy))

    if problems:
        raise InvalidInput(problems)


def _certificate_problems(cascade: Cascade, certificate: Certificate, workload: Workload) -> Iterator[Problem]:
    """Yield each way in which a certificate is weaker than the workload's accuracy guarantee."""
    where = f"cascade '{cascade.in_words}'"
    if certificate.reference != workload.reference:
        yield Problem(where, f"must be certified against {workload.reference}", certificate.reference)

    if certificate.epsilon > workload.max_accuracy_loss + _ROUNDING:
        rule = f"must be certified for a loss of at most {workload.max_accuracy_loss:.2%}"
        yield Problem(where, rule, f"{certificate.epsilon:.2%}", "certify it for this workload")

    certified_loss = {guarantee.name: guarantee.epsilon for guarantee in certificate.classes}
    for name, max_loss in (workload.max_class_loss or {}).items():
        if certified_loss.get(name, 1.0) > max_loss + _ROUNDING:
            rule = f"must be certified for a recall loss of at most {max_loss:.2%} on class '{name}'"
            value = f"{certified_loss[name]:.2%}" if name in certified_loss else "no limit for this class"
            yield Problem(where, rule, value, "search with max_class_loss, and certify")
