"""The cheapest plan for certified cascades that also keeps its latency promise in a simulation.

    plan = plan([cascade], predictions, pool, profiles, prices, workload)

The solver bounds latencies by formulas; only a simulation shows queues and bursts. If the plan misses its promise there, its
cascade is placed again with a lower utilisation, until the cheapest plan keeps the promise. If none does, there is no plan.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence

from coe.errors import Infeasible, Unavailable
from coe.planner.branch_and_bound import RemainingTime
from coe.planner.candidates import TargetUtilizations
from coe.planner.pins import Pins
from coe.scheduler import fleet as optimize
from coe.scheduler.acceptance import SimulationJudge
from coe.simulator.verify import Verdict, judged, tightened
from coe.types import Cascade, Plan, Pool, Prices, Profiles, Tier, Workload
from coe.types.tables import PredictionTable

LOOSER = (1.1, 1.5)
"""Latency promises to try where no plan keeps its own, as factors of the best that was observed."""

PlanAt = Callable[[Workload, TargetUtilizations], Plan]
"""The cheapest plan for a workload, with the target utilisations of those cascades that need a lower one."""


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

    The solver bounds latency analytically, and a simulation then checks the effect of queueing and bursts. If a plan
    misses the SLO in the simulation, its cascade is placed again at a lower target utilization. The simulation may also
    accept a cheaper plan that the bound rejects.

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
        python_path: The folder of the pool file, which must be importable where the models run. It is recorded in the plan.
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
        >>> plan = coe.plan(
        ...     project.cascades(), project.predictions(), project.pool, project.profiles(), project.prices, project.workload()
        ... )
        >>> print(plan)
        first..., then large: $... per hour ...
    """
    candidates = [cascades] if isinstance(cascades, Cascade) else list(cascades)
    sample = predictions.split(optimize.SPLIT)
    judge = SimulationJudge(sample) if simulated else None

    def plan_at(asked: Workload, utilisations: TargetUtilizations) -> Plan:
        return optimize.place(
            pool,
            candidates,
            predictions,
            profiles,
            prices,
            asked,
            inputs=inputs or {},
            uncertified=uncertified,
            any_dispatch=any_dispatch,
            reasons=reasons,
            python_path=python_path,
            progress=progress,
            remaining=remaining,
            utilizations=utilisations,
            pins=pins,
            baseline_profiles=baseline_profiles,
            judge=judge,
        )

    if not simulated:
        return plan_at(workload, {})
    return verified(plan_at, workload, profiles, sample)


def verified(plan_at: PlanAt, workload: Workload, profiles: Profiles, sample: PredictionTable) -> Plan:
    """The cheapest plan that keeps its latency promise in a simulation.

    Where a plan misses it, the utilisation of its cascade alone is lowered, since others may keep the promise as they are. The
    plan's field `simulated` has the result; its workload has the utilisation of its cascade. Raises `Infeasible` where no
    utilisation is low enough, and `Unavailable` where time ran out before a plan was found.
    """
    found = _first_that_holds(plan_at, workload, profiles, sample)
    if isinstance(found, Plan):
        return found
    missed = found.worst_s / workload.latency_s - 1
    promise = f"{workload.latency_quantile:.0%} of answers within {workload.latency_s:g} s"
    conflict = f"{promise}: in simulation, the best plan needs {found.worst_s:.3g} s ({missed:.0%} more)"
    raise Infeasible([conflict], _looser_promise(plan_at, workload, profiles, sample, found.worst_s))


def _first_that_holds(
    plan_at: PlanAt, workload: Workload, profiles: Profiles, sample: PredictionTable
) -> Plan | Verdict:
    """A plan that keeps the promise, or else the verdict on the best one."""
    best: Verdict | None = None
    utilisations: dict[tuple[Tier, ...], float] = {}
    while True:
        try:
            plan = plan_at(workload, utilisations)
        except Infeasible:  # every cascade needs too low a utilisation
            if best is None:
                raise
            return best
        except Unavailable as error:
            if best is None:
                raise
            near = f"the best plan so far takes {best.worst_s:.3g} s, but the SLO is {best.promised_s:g} s"
            raise Unavailable(f"timed out before finding a plan that meets the latency SLO; {near}") from error
        verdict, tiers = judged(plan, profiles, sample), plan.cascade.tiers
        if verdict.kept or plan.backlog_s:  # such a plan has passed, and a lower utilization would not change it
            usual = workload.target_utilisation
            lowered = (
                f"; target utilization lowered from {usual:.0%}" if tiers in utilisations and not plan.backlog_s else ""
            )
            return plan.model_copy(update={"simulated": f"{verdict}{lowered}"})
        best = verdict if best is None or verdict.worst_s < best.worst_s else best
        utilisations[tiers] = _lower_utilisation(plan)


def _lower_utilisation(plan: Plan) -> float:
    """The next target utilisation that changes the plan; 0 where it would be lower than makes sense."""
    busiest = max(p.utilisation for p in plan.placements)
    asked = tightened(plan.workload)
    while asked is not None and asked.target_utilisation >= busiest:
        asked = tightened(asked)
    return 0.0 if asked is None else asked.target_utilisation


def _looser_promise(
    plan_at: PlanAt, workload: Workload, profiles: Profiles, sample: PredictionTable, worst_s: float
) -> list[str]:
    """A latency promise that a plan was found to keep; none where time ran out."""
    for factor in LOOSER:
        latency_s = _two_digits_up(factor * worst_s)
        asked = workload.model_copy(update={"latency_s": latency_s})
        try:
            found = _first_that_holds(plan_at, asked, profiles, sample)
        except (Infeasible, Unavailable):
            return []
        if isinstance(found, Plan):
            usd = found.cost.usd_per_hour_allocation
            return [f"a latency SLO of {latency_s:g} s instead of {workload.latency_s:g} s (${usd:.3f} per hour)"]
    return []


def _two_digits_up(value: float) -> float:
    unit = 10.0 ** (math.floor(math.log10(value)) - 1)
    return float(f"{math.ceil(value / unit - 1e-9) * unit:.3g}")
