"""`coe.plan`: the scheduler for callers that have their own cascades, profiles and prices."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from coe.cascade.accuracy_bounds import most_accurate_first
from coe.cascade.certificates import verify_certificate
from coe.errors import InvalidInput, Problem
from coe.placement.effort import Effort
from coe.placement.request import SPLIT, PlanRequest
from coe.placement.schedule import schedule
from coe.placement.solver.branch_and_bound import RemainingTime
from coe.placement.solver.candidates import dispatch_variants
from coe.placement.solver.pins import Pins
from coe.types import Cascade, Certificate, Plan, Pool, Prices, Profiles, Workload
from coe.types.tables import PredictionTable

_ROUNDING = 1e-12


def plan(
    cascades: Cascade | Sequence[Cascade],
    predictions: PredictionTable,
    pool: Pool,
    profiles: Profiles,
    prices: Prices,
    workload: Workload,
    *,
    uncertified: bool = False,
    any_dispatch: bool = False,
    reasons: bool = True,
    simulated: bool = True,
    inputs: Mapping[str, str] | None = None,
    python_path: str = "",
    progress: Callable[[int, int], None] | None = None,
    remaining: RemainingTime | None = None,
    pins: Pins = (),
    baseline_profiles: Profiles | None = None,
) -> Plan:
    """Find the cheapest cascade and placement that meet the workload's guarantee and latency SLO.

    The cost is rent plus fees plus misclassifications. At equal cost, the reference model alone wins, and then the most
    accurate cascade. If the workload has a `budget`, the plan has the cascade within it that is most accurate on the
    calibration split. The plan and its baseline must both meet the SLO in a simulation, which includes queueing and
    bursts.

    Args:
        cascades: One certified cascade, or several to choose from.
        predictions: The prediction table. Accuracy and escalation rates come from its certification split.
        pool: The models of the cascades.
        profiles: The latency and memory of each model on each device.
        prices: The available instance types and hosted models, with their prices.
        workload: The load, the latency SLO and the accuracy guarantee.
        uncertified: Whether to skip the check that each cascade's certificate supports the workload's guarantee.
        any_dispatch: Whether each tier may be parallel or staged, whichever is cheaper.
        reasons: Whether to add a sensitivity analysis: the cost under looser constraints and at other loads.
        simulated: Whether to check the latency SLO by simulation.
        inputs: Hashes of the inputs, by name, to record in the plan.
        python_path: The folder that must be importable where the models run, to record in the plan.
        progress: A callback that receives the number of candidates done and their total.
        remaining: A function that returns the seconds left for solving. If time runs out, the plan reports its
            optimality gap.
        pins: Parts of the placement to keep fixed. They do not apply to the baseline.
        baseline_profiles: The timings at which the baseline is priced, if you run your models in a slower engine today.

    Returns:
        The cheapest `Plan`, with your cheapest single model as its baseline. Students and variants are not yours.

    Raises:
        Infeasible: If no plan exists. The error names the conflicting constraints, the amount by which the latency SLO
            is missed, and the smallest changes that would make a plan possible.
        InvalidInput: If the inputs do not match, or if a certificate is stale or does not support the workload's
            guarantee.
        Unavailable: If time runs out before any plan is found.

    Examples:
        >>> project = coe.open(".")
        >>> models = (project.cascades(), project.predictions(), project.pool, project.profiles())
        >>> plan = coe.plan(*models, project.prices, project.workload())
        >>> print(plan)
        first..., then large: $... per hour ...
    """
    candidates = [cascades] if isinstance(cascades, Cascade) else list(cascades)
    validate_members(pool, candidates, predictions, workload)
    if workload.max_accuracy_loss < 0:  # `certify_all` ends with the reference model, which has no gain
        candidates = [cascade for cascade in candidates if cascade.members != (workload.reference,)] or candidates
    if not uncertified:
        validate_certificates(candidates, predictions, workload)

    if any_dispatch:
        candidates = [variant for cascade in candidates for variant in dispatch_variants(cascade)]

    request = PlanRequest(
        pool,
        predictions.split(SPLIT),
        profiles,
        prices,
        workload,
        pins,
        cascades=tuple(candidates) if workload.budget is None else most_accurate_first(candidates, predictions),
        budget=workload.budget,
        baseline_profiles=baseline_profiles,
        effort=Effort.FULL if simulated else Effort.BOUND,
        has_reasons=reasons,
        fingerprints=inputs or {},
        python_path=python_path,
        progress=progress,
        remaining=remaining,
    )
    return schedule(request)


def validate_members(pool: Pool, cascades: Sequence[Cascade], table: PredictionTable, workload: Workload) -> None:
    """Check that all members are in the pool and have predictions. The reference model needs only predictions."""
    if not cascades:
        raise InvalidInput(Problem("cascades", "at least one is needed"))

    # Both lookups raise for a name that they do not have.
    members = dict.fromkeys(member for cascade in cascades for member in cascade.members)
    for member in members:
        pool.member(member)
    table.columns([*members, workload.reference])


def validate_certificates(cascades: Sequence[Cascade], table: PredictionTable, workload: Workload) -> None:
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
        remedy = f"search for each with delta={workload.delta / len(cascades):g}"
        problems.append(Problem("certificates", rule, f"{total_delta:g}", remedy))

    if problems:
        raise InvalidInput(problems)


def _certificate_problems(cascade: Cascade, certificate: Certificate, workload: Workload) -> Iterator[Problem]:
    """Yield each way in which a certificate is weaker than the workload's accuracy guarantee."""
    where = f"cascade '{cascade.in_words}'"
    if certificate.reference != workload.reference:
        yield Problem(where, f"must be certified against {workload.reference}", certificate.reference)

    max_loss = workload.max_accuracy_loss
    if (certificate.claim == "error") == workload.limits_loss:
        rule = "must have a bound on its accuracy if the workload has a budget without a limit, and only then"
        yield Problem(where, rule, f"the claim '{certificate.claim}'", "certify it for this workload")
    elif workload.limits_loss and certificate.epsilon > max_loss + _ROUNDING:
        limit = f"a gain of at least {-max_loss:.2%}" if max_loss < 0 else f"a loss of at most {max_loss:.2%}"
        rule = f"must be certified for {limit}"
        yield Problem(where, rule, f"{certificate.epsilon:.2%}", "certify it for this workload")

    certified_loss = {guarantee.name: guarantee.epsilon for guarantee in certificate.classes}
    for name, max_loss in (workload.max_class_loss or {}).items():
        if certified_loss.get(name, 1.0) > max_loss + _ROUNDING:
            rule = f"must be certified for a recall loss of at most {max_loss:.2%} on class '{name}'"
            value = f"{certified_loss[name]:.2%}" if name in certified_loss else "no limit for this class"
            yield Problem(where, rule, value, "search with max_class_loss, and certify")
