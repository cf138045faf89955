"""The scheduler's entry point: the steps from a request to a plan."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace

from coe.cascade.answer_profile import answer_profile
from coe.cascade.class_probabilities import scales_for_workload
from coe.cost.fees import hosted_model_names
from coe.cost.money import SAME, monthly_invoice_usd
from coe.errors import Infeasible
from coe.placement.baseline import choose_baselines
from coe.placement.budget import plan_within_budget, plan_within_ceiling
from coe.placement.fleet import cheapest_fleet
from coe.placement.fleet_state import FleetResult
from coe.placement.headroom import TARGETS, has_target_from_trace
from coe.placement.infeasibility import explain_no_fleet
from coe.placement.monitoring import with_monitoring
from coe.placement.month import with_month
from coe.placement.outages import with_outages
from coe.placement.request import PlanRequest
from coe.placement.saving_steps import saving_steps
from coe.placement.sensitivity import cost_at_other_loads, sensitivities
from coe.placement.simulator.month import price_month
from coe.placement.solver.candidates import PlacedCandidate
from coe.placement.solver.pins import without_replica_counts
from coe.placement.solver.plan_builder import build_plan
from coe.placement.spare_voters import covering_requests, survives_loss_of_covered_voters, with_covered_voters_pinned
from coe.placement.standbys import with_standbys
from coe.types import Plan

PINNED_UTILIZATIONS = (0.8, 0.95)
"""The utilizations that a fixed number of replicas may reach if the simulation meets the SLO. The default is 60%."""
NO_MARGIN = "The plan meets its latency SLO only without the margin for noise in the measured times. Loosen the SLO."


def schedule(request: PlanRequest) -> Plan:
    """Return the cheapest plan for a request, or the most accurate one within its budget.

    Raises:
        Infeasible: No plan meets all requirements.
        InvalidInput: The request lacks something that a cascade needs, such as a profile.
        Unavailable: The request's time limit ran out before any placement was found.
    """
    if request.budget is not None:
        return plan_within_budget(request, request.budget, schedule)
    if request.max_rent_usd_per_hour is not None:
        return plan_within_ceiling(request, request.max_rent_usd_per_hour, schedule)

    plan = _unmonitored_plan(request)
    plan = with_monitoring(plan, request, _unmonitored_plan)
    if not request.is_price_only:
        plan = with_standbys(plan, request, request.scaling)
        plan = with_outages(plan, request)

    source = {"name": request.name, "inputs": dict(request.fingerprints), "python_path": request.python_path}
    return plan.model_copy(update=source)


def peak_plan(request: PlanRequest) -> Plan:
    """Return the first step of `schedule`: the cheapest fixed fleet for the peak load, compared with the baseline."""
    return _peak_plan(*_peak_fleet(request))


def _unmonitored_plan(request: PlanRequest) -> Plan:
    """Return the cheapest plan of the request's cascades as they are, with spare replicas or with covered voters."""
    try:
        request, best, fleet = _peak_fleet(request)
    except Infeasible:
        if (covered := _covered_plan(request, math.inf)) is None:
            raise
        return covered

    plan = _complete_plan(request, best, fleet)
    covered = _covered_plan(request, best.total_usd_per_hour)
    if covered is None or (
        plan.month is not None and monthly_invoice_usd(covered) > (1 - SAME) * monthly_invoice_usd(plan)
    ):
        return plan
    return covered


def _covered_plan(request: PlanRequest, usd_per_hour: float) -> Plan | None:
    """Return a plan in which voters protect each other, if one costs less than this at the peak."""
    for covering in covering_requests(request):
        try:
            widened, best, fleet = _peak_fleet(covering)
        except Infeasible:
            return None
        if best.total_usd_per_hour > (1 - SAME) * usd_per_hour:
            return None

        plan = _complete_plan(widened, best, fleet)
        if survives_loss_of_covered_voters(with_outages(plan, widened)):
            return plan
    return None


def _complete_plan(request: PlanRequest, best: PlacedCandidate, fleet: FleetResult) -> Plan:
    """Return the plan of a fleet: for the peak, and then for the month."""
    plan = _peak_plan(request, best, fleet)
    if plan.cascade.borderline is None:
        plan = with_month(plan, with_covered_voters_pinned(request.with_one_threshold(), plan))
    else:
        plan = _with_month_of_one_threshold(plan, request)
    if request.is_price_only:
        return plan

    scales = scales_for_workload(plan.cascade, request.sample, request.workload)
    loads = cost_at_other_loads(plan, request) if request.has_reasons else ()
    is_reference = plan.cascade.members == (request.workload.reference,)
    profile = None if is_reference else answer_profile(plan.cascade, request.sample)
    return plan.model_copy(update={"scales": scales, "loads": loads, "answer_profile": profile})


def _with_month_of_one_threshold(plan: Plan, request: PlanRequest) -> Plan:
    """Price the month of a fixed fleet with two thresholds, beside the fixed and the autoscaled fleet with one."""
    if request.load is None:
        return plan

    fixed = price_month(plan, request.load, None)
    steady = replace(request.with_one_threshold(), pins=without_replica_counts(request.pins), has_reasons=False)
    try:
        month = with_month(peak_plan(steady), steady).month
    except Infeasible:  # one threshold exceeds a quota, with or without autoscaling
        month = with_month(plan, steady, is_baseline_only=True).month
        assert month is not None
        return plan.model_copy(update={"month": month.model_copy(update={"autoscaled": fixed})})

    assert month is not None
    priced = {"month": month.model_copy(update={"fixed": fixed}), "one_threshold_usd_per_month": month.fixed.usd}
    return plan.model_copy(update=priced)


def _peak_fleet(request: PlanRequest) -> tuple[PlanRequest, PlacedCandidate, FleetResult]:
    """Return the cheapest fleet at the peak load, with the request that it satisfies.

    If there is none, the request is widened as far as its user allows. A late deployment is the last resort.
    """
    late = None
    failed = request, FleetResult(None)
    for widened, fleet in _widened_fleets(request):
        if fleet.best is None:
            failed = widened, fleet
        elif fleet.is_late:
            late = late or (widened, fleet.best, fleet)
        else:
            return widened, fleet.best, fleet

    if late is None:
        raise explain_no_fleet(*failed)
    return late


def _widened_fleets(request: PlanRequest) -> Iterator[tuple[PlanRequest, FleetResult]]:
    """Yield the request and its wider forms in order of preference, each with its cheapest fleet."""
    requests = [request, *(_with_pinned_target(request, target) for target in _pinned_targets(request))]

    for widened in requests:
        yield widened, cheapest_fleet(widened, frees_gpus=True)

    # An unlisted type is only for routers that outnumber the listed nodes and find no room on them.
    for extended in filter(None, map(PlanRequest.with_router_type, requests)):
        rented = cheapest_fleet(extended, frees_gpus=True)
        if rented.best is not None and rented.best.problem.router_replicas > request.max_router_nodes:
            yield extended, rented

    if (exact := request.without_noise_margin()) is not None:
        fleet = cheapest_fleet(exact, frees_gpus=True)
        if fleet.solver is not None:
            yield exact, fleet.with_remark(NO_MARGIN, lacks_margin=True)


def _pinned_targets(request: PlanRequest) -> list[float]:
    """Return the higher target utilizations to try for fixed numbers of replicas, lowest first.

    The first that fits may become the autoscaler's target. It must not exceed the one that a trace chose for the same
    replicas, or pasting a plan into coe.yaml would change its month. If no trace can choose one, a finer step would
    only keep more replicas running.
    """
    if not any(pin.replicas for pin in request.pins):
        return []

    targets = set(PINNED_UTILIZATIONS)
    if has_target_from_trace(request):
        targets.update(TARGETS)
    return sorted(target for target in targets if target > request.workload.target_utilisation)


def _with_pinned_target(request: PlanRequest, target: float) -> PlanRequest:
    """Return the request with a higher target utilization for fixed numbers of replicas. Other models keep theirs."""
    own_target = request.workload.target_utilisation
    widened = replace(request.with_workload(target_utilisation=target), unwidened_utilization=own_target)

    # The month is planned again at the autoscaler's target, which is the same for all models.
    if has_target_from_trace(request) or (request.scaling is not None and request.scaling.target_utilization):
        return widened

    members = {member for cascade in request.cascades for member in cascade.members}
    fixed = {pin.member for pin in request.pins if pin.replicas}
    hosted = hosted_model_names(request.pool, request.prices)
    return replace(widened, member_targets=dict.fromkeys(sorted(members.difference(fixed, hosted)), own_target))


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
    if request.has_reasons and baselines.baseline is not None:
        fields["saving_steps"] = saving_steps(best, baselines.baseline, request)
    if request.has_reasons and request.has_details:
        fields["sensitivities"] = sensitivities(best, fleet.problem, request)
    return build_plan(best, request, solver).model_copy(update=fields)
