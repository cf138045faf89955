"""Capacity for audits and shadow mode. Monitoring never changes which cascade is chosen."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from coe.cost.fees import hosted_model_names
from coe.errors import Infeasible, Unavailable
from coe.report.money import monthly
from coe.router.audits import audits_can_refute
from coe.scheduler.request import PlanRequest
from coe.types import Plan
from coe.types.plan_parts import PlanCosts

Planner = Callable[[PlanRequest], Plan]
"""Returns the cheapest plan of a request's cascades as they are."""

_CENT = 0.01


def with_monitoring(plan: Plan, request: PlanRequest, plan_for: Planner) -> Plan:
    """Place a plan's cascade again if its monitoring needs the reference model, or more of it.

    Raises:
        Infeasible: No plan has the capacity for shadow mode.
    """
    reference = request.workload.reference
    if plan.cascade.members == (reference,):
        return plan

    lacks_auditor = len(plan.cascade.tiers) == 1 and reference not in plan.cascade.members
    if lacks_auditor and request.has_audits:
        with suppress(Infeasible):  # `coe check` then says why the plan is not monitored
            plan = _with_audit_tier(plan, request, plan_for)
    elif lacks_auditor and _may_audit_for_free(plan, request):
        with suppress(Infeasible, Unavailable):
            audited = _with_audit_tier(plan, request, plan_for)
            plan = audited if _needs_nothing_more(audited, plan) else plan
    return _in_shadow_mode(plan, request, plan_for) if request.is_shadow else plan


def _with_audit_tier(plan: Plan, request: PlanRequest, plan_for: Planner) -> Plan:
    audited = plan_for(request.for_cascades(plan.cascade.audited_by(request.workload.reference)))
    extra_usd = max(0.0, monthly(audited).usd - monthly(plan).usd)
    return audited.model_copy(update={"audit_tier_usd_per_month": extra_usd})


def _may_audit_for_free(plan: Plan, request: PlanRequest) -> bool:
    """Return whether an audit tier would give a plan the default audits, without fees or a model that was never run."""
    reference = request.workload.reference
    if not request.has_free_audits or request.is_price_only:
        return False
    if not audits_can_refute(plan.cascade.audited_by(reference)):
        return False
    if reference in hosted_model_names(request.pool, request.prices) or request.pool.member(reference).logged:
        return False

    # Audits do not start a model that has scaled to zero.
    return request.scaling is None or request.scaling.min_replicas_of(reference) > 0


def _needs_nothing_more(audited: Plan, plan: Plan) -> bool:
    """Return whether a plan with an audit tier has no more nodes and no higher cost than the one without."""
    has_more_nodes = sum(nodes.count for nodes in audited.nodes) > sum(nodes.count for nodes in plan.nodes)
    return not has_more_nodes and audited.audit_tier_usd_per_month < _CENT


def _in_shadow_mode(plan: Plan, request: PlanRequest, plan_for: Planner) -> Plan:
    reference = request.workload.reference
    cascade = plan.cascade.audited_by(reference).model_copy(update={"shadow_of": reference})
    try:
        shadow = plan_for(request.for_cascades(cascade))
    except Infeasible as error:
        conflict = [f"`monitoring: shadow`, which sends every query to {reference}", *error.conflict]
        raise Infeasible(conflict, [*error.nearest, "`monitoring: audits`"]) from None

    costs = PlanCosts(**{field: getattr(plan, field) for field in PlanCosts.model_fields})
    return shadow.model_copy(update={"after_shadow": costs, "saving_steps": (), "unproven": None})
