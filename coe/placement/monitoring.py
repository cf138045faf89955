"""Capacity for audits and shadow mode. Monitoring never changes which cascade is chosen.

The chosen cascade is placed again, with the reference model as an audit tier or in shadow mode. Both are fields of
`Cascade`, so the planner and the simulator size them like any other cascade.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from coe.cost.money import monthly
from coe.errors import Infeasible
from coe.placement.request import PlanRequest
from coe.types import Plan
from coe.types.plan_parts import PlanCosts

Planner = Callable[[PlanRequest], Plan]
"""Returns the cheapest plan of a request's cascades as they are."""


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
    return _in_shadow_mode(plan, request, plan_for) if request.shadow_share else plan


def _with_audit_tier(plan: Plan, request: PlanRequest, plan_for: Planner) -> Plan:
    audited = plan_for(request.for_cascades(plan.cascade.audited_by(request.workload.reference)))
    extra_usd = max(0.0, monthly(audited).usd - monthly(plan).usd)
    return audited.model_copy(update={"audit_tier_usd_per_month": extra_usd})


def _in_shadow_mode(plan: Plan, request: PlanRequest, plan_for: Planner) -> Plan:
    reference = request.workload.reference
    mode = {"shadow_of": reference, "live_share": round(1 - request.shadow_share, 12)}
    cascade = plan.cascade.off_peak.audited_by(reference).model_copy(update=mode)
    try:
        shadow = plan_for(request.for_cascades(cascade))
    except Infeasible as error:
        queries = f"{100 * request.shadow_share:g}% of the queries" if cascade.live_share else "every query"
        conflict = [f"`monitoring: shadow`, which sends {queries} to {reference}", *error.conflict]
        raise Infeasible(conflict, [*error.nearest, "`monitoring: audits`"]) from None

    costs = PlanCosts(**{field: getattr(plan, field) for field in PlanCosts.model_fields})
    return shadow.model_copy(update={"after_shadow": costs, "saving_steps": (), "unproven": None})
