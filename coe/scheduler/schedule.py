"""The scheduler's entry point: the steps from a request to a plan."""

from __future__ import annotations

from coe.cascade.class_probabilities import scales_for_workload
from coe.planner.candidates import PlacedCandidate
from coe.planner.plan_builder import build_plan
from coe.scheduler.baseline import choose_baselines
from coe.scheduler.budget import affordable_cascade
from coe.scheduler.fleet import FleetResult, cheapest_fleet
from coe.scheduler.headroom import TARGETS
from coe.scheduler.infeasibility import explain_no_fleet
from coe.scheduler.monitoring import with_monitoring
from coe.scheduler.month import with_month
from coe.scheduler.request import PlanRequest
from coe.scheduler.saving_steps import saving_steps
from coe.scheduler.sensitivity import cost_at_other_loads, sensitivities
from coe.scheduler.standbys import with_standbys
from coe.types import Plan

PINNED_UTILIZATIONS = (0.8, 0.95)
"""The utilizations that a fixed number of replicas may reach if the simulation meets the SLO. The default is 60%."""


def schedule(request: PlanRequest) -> Plan:
    """Return the cheapest plan for a request, or the most accurate one within its budget.

    Raises:
        Infeasible: No plan meets all requirements.
        InvalidInput: The request lacks something that a cascade needs, such as a profile.
        Unavailable: The request's time limit ran out before any placement was found.
    """
    if request.budget is not None:
        request = request.for_cascades(affordable_cascade(request, request.budget, schedule))

    plan = _unmonitored_plan(request)
    plan = with_monitoring(plan, request, _unmonitored_plan)
    if not request.is_price_only:
        plan = with_standbys(plan, request, request.scaling)

    source = {"name": request.name, "inputs": dict(request.fingerprints), "python_path": request.python_path}
    return plan.model_copy(update=source)


def peak_plan(request: PlanRequest) -> Plan:
    """Return the first step of `schedule`: the cheapest fixed fleet for the peak load, compared with the baseline."""
    return _peak_plan(*_peak_fleet(request))


def _unmonitored_plan(request: PlanRequest) -> Plan:
    """Return the cheapest plan of the request's cascades as they are: for the peak, and then for the month."""
    request, best, fleet = _peak_fleet(request)
    plan = with_month(_peak_plan(request, best, fleet), request)
    if request.is_price_only:
        return plan

    scales = scales_for_workload(plan.cascade, request.sample, request.workload)
    loads = cost_at_other_loads(plan, request) if request.has_reasons else ()
    return plan.model_copy(update={"scales": scales, "loads": loads})


def _peak_fleet(request: PlanRequest) -> tuple[PlanRequest, PlacedCandidate, FleetResult]:
    """Return the cheapest fleet at the peak load, with the request that it satisfies.

    If there is none, the request is widened as far as its user allows.
    """
    utilization = request.workload.target_utilisation
    requests = [request]
    if any(pin.replicas for pin in request.pins):
        requests += [request.with_workload(target_utilisation=u) for u in _pinned_targets(request) if u > utilization]

    for widened in requests:
        fleet = cheapest_fleet(widened, frees_gpus=True)
        if fleet.best is not None:
            return widened, fleet.best, fleet

    # An unlisted type is the last resort, for routers that outnumber the listed nodes and find no room on them.
    for extended in filter(None, map(PlanRequest.with_router_type, requests)):
        rented = cheapest_fleet(extended, frees_gpus=True)
        if rented.best is not None and rented.best.problem.router_replicas > request.max_router_nodes:
            return extended, rented.best, rented
    raise explain_no_fleet(widened, fleet)


def _pinned_targets(request: PlanRequest) -> list[float]:
    """Return the target utilizations to try for fixed numbers of replicas, lowest first.

    The first that fits may become the autoscaler's target. It must not exceed the one that a trace chose for the same
    replicas, or pasting a plan into coe.yaml would change its month.
    """
    scales_with_trace = request.scaling is not None and request.load is not None and request.load.kind == "trace"
    return sorted({*PINNED_UTILIZATIONS, *(TARGETS if scales_with_trace else ())})


def _peak_plan(request: PlanRequest, best: PlacedCandidate, fleet: FleetResult) -> Plan:
    """Build the plan for the peak, with the single models that it is compared with and the reasons for its choices."""
    assert fleet.solver is not None
    assert fleet.problem is not None

    solver = fleet.solver
    baselines = choose_baselines(best, request)
    single = baselines.unproven or baselines.cheapest
    is_other_cascade = single is not None and single.cascade.tiers != best.cascade.tiers
    is_cheaper = single is not None and single.rounded_total_usd_per_hour < best.rounded_total_usd_per_hour
    if single is not None and is_other_cascade and is_cheaper and not request.workload.seeks_accuracy:
        note = f"A SINGLE MODEL IS CHEAPER at this load: {single.cascade.in_words}, {single.describe_cost()}."
        solver = solver.model_copy(update={"message": f"{solver.message} {note}".strip()})

    fields = {"rejected": fleet.rejected, **baselines.plan_fields(best, request)}
    if request.has_reasons:
        fields["sensitivities"] = sensitivities(best, fleet.problem, request)
    if request.has_reasons and baselines.baseline is not None:
        fields["saving_steps"] = saving_steps(best, baselines.baseline, request)
    return build_plan(best, request, solver).model_copy(update=fields)
