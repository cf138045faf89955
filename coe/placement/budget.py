"""The scheduler's second objective: the most accurate cascade whose cheapest plan is within a budget.

Each cascade is priced as it would be without a budget. So a larger budget never gives a less accurate cascade.

A budget limits rent and fees. So a cascade is affordable if its plan with the lowest rent is, and that plan is served
if the one with the lowest invoice rents too much. An autoscaler's ceiling in dollars has the same fallback.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from decimal import ROUND_CEILING, Context

from coe.cascade.evaluate import route
from coe.cost.fees import hosted_model_names
from coe.cost.item_work import relative_work, with_work
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR, unit_costs
from coe.cost.money import dollars, monthly
from coe.errors import Infeasible, InvalidInput
from coe.placement.request import PlanRequest
from coe.router.scaling import USD_TOLERANCE, planned_rent_usd_per_hour
from coe.types import Cascade, Plan
from coe.types.workloads import Budget

Planner = Callable[[PlanRequest], Plan]
"""Returns the cheapest plan of a request without a budget."""

_CENT = 0.005


def plan_within_budget(request: PlanRequest, budget: Budget, plan_for: Planner) -> Plan:
    """Return the plan of the most accurate cascade that a budget pays for.

    Raises:
        Infeasible: No cascade has a plan within the budget.
    """
    by_rent = request.for_lowest_rent()
    cascade = affordable_cascade(by_rent, budget, plan_for)

    if by_rent.prices != request.prices:
        with suppress(Infeasible):
            plan = plan_for(request.for_cascades(cascade))
            if monthly(plan).usd <= budget.monthly_usd(_queries_per_month(request)) + _CENT:
                return plan
    return _plan_with_lowest_rent(request.for_cascades(cascade), plan_for)


def plan_within_ceiling(request: PlanRequest, max_usd_per_hour: float, plan_for: Planner) -> Plan:
    """Return the plan with the lowest invoice, or that with the lowest rent if the former's peak exceeds a ceiling."""
    request = replace(request, max_rent_usd_per_hour=None)
    plan = plan_for(request)
    rent_usd_per_hour = planned_rent_usd_per_hour(plan)
    if rent_usd_per_hour <= max_usd_per_hour + USD_TOLERANCE or request.for_lowest_rent().prices == request.prices:
        return plan

    with suppress(Infeasible):
        by_rent = _plan_with_lowest_rent(request, plan_for)
        if planned_rent_usd_per_hour(by_rent) <= rent_usd_per_hour + USD_TOLERANCE:
            return by_rent
    return plan


def _plan_with_lowest_rent(request: PlanRequest, plan_for: Planner) -> Plan:
    """Return the plan that is chosen without regard to disks and addresses. Its invoice still includes them."""
    plan = plan_for(request.for_lowest_rent())

    listed = {offer.node_type: offer for offer in request.prices.offers}
    offers = []
    for offer in plan.offers:
        charged = listed.get(offer.node_type) or request.account.with_charges([offer])[0]
        offers.append(offer.model_copy(update={"own_charges_usd_per_hour": charged.own_charges_usd_per_hour}))
    return plan.model_copy(update={"offers": tuple(offers)})


def _queries_per_month(request: PlanRequest) -> float:
    mean_per_s = request.workload.rate_per_s if request.load is None else request.load.mean_per_s
    return HOURS_PER_MONTH * SECONDS_PER_HOUR * mean_per_s


def affordable_cascade(request: PlanRequest, budget: Budget, plan_for: Planner) -> Cascade:
    """Return the first of a request's cascades, which are the most accurate first, that a budget pays for.

    Raises:
        Infeasible: No cascade has a plan within the budget. The error names the smallest budget that has one.
    """
    pricing = _Pricing(request, plan_for)
    limit_usd = budget.monthly_usd(pricing.queries_per_month)

    for done, cascade in enumerate(request.cascades, start=1):
        if pricing.lower_bound_usd(cascade) <= limit_usd and pricing.usd(cascade) <= limit_usd + _CENT:
            return cascade
        if request.progress:
            request.progress(done, len(request.cascades))

    cheapest_usd = math.inf
    for cascade in sorted(request.cascades, key=pricing.lower_bound_usd):
        if pricing.lower_bound_usd(cascade) < cheapest_usd:
            cheapest_usd = min(cheapest_usd, pricing.usd(cascade))

    if math.isinf(cheapest_usd):
        plan_for(request.for_cascades(*request.cascades).for_price_only())  # raises the reason, which is not the budget

    smallest = _smallest_budget(budget, cheapest_usd, pricing.queries_per_month)
    limits = "the guarantee, " if request.workload.limits_loss or request.workload.max_class_loss else ""
    compared = request.cascades[0].compared
    conflict = [
        f"budget: {budget}",
        f"{limits}the load and the latency SLO, which cost at least {dollars(cheapest_usd)} a month",
        *([] if compared is None else map(str, compared.scarce[:1])),
    ]
    raise Infeasible(conflict, [f"`budget: {smallest}`"])


def _smallest_budget(budget: Budget, usd_per_month: float, queries_per_month: float) -> Budget:
    """Return a budget in the same unit that just covers a monthly cost, rounded up."""
    if budget.per == "month":
        return Budget(usd=math.ceil(usd_per_month - _CENT), per="month")

    usd_per_1k = Context(prec=3, rounding=ROUND_CEILING).create_decimal(1000 * usd_per_month / queries_per_month)
    return Budget(usd=float(usd_per_1k), per=budget.per)


class _Pricing:
    """The monthly cost of each cascade of a request, computed when it is first needed."""

    def __init__(self, request: PlanRequest, plan_for: Planner) -> None:
        self._request = replace(request, progress=None)
        self._plan_for = plan_for
        self._usd: dict[int, float] = {}
        self._lower_bound_usd: dict[int, float] = {}
        self.queries_per_month = _queries_per_month(request)

    def usd(self, cascade: Cascade) -> float:
        """Return the cost of a cascade's cheapest plan, or infinity if it has none."""
        if id(cascade) not in self._usd:
            self._usd[id(cascade)] = math.inf
            with suppress(Infeasible):
                self._usd[id(cascade)] = monthly(
                    self._plan_for(self._request.for_cascades(cascade).for_price_only())
                ).usd
        return self._usd[id(cascade)]

    def lower_bound_usd(self, cascade: Cascade) -> float:
        """Return the cost of a cascade's busy time on the cheapest devices. It is quick, and spares most plans."""
        if id(cascade) not in self._lower_bound_usd:
            self._lower_bound_usd[id(cascade)] = self.queries_per_month * self._busy_usd_per_query(cascade)
        return self._lower_bound_usd[id(cascade)]

    def _busy_usd_per_query(self, cascade: Cascade) -> float:
        request = self._request
        sample = request.sample
        hosted = hosted_model_names(request.pool, request.prices)

        asked = zip(cascade.members, route(cascade, sample).asked.T, strict=True)
        is_called = {member: mask for member, mask in asked if member not in hosted}
        profiles = with_work(request.profiles, relative_work(sample, is_called, request.profiles))

        # Models share a node's GPUs, vCPUs and preprocessing, so only the most expensive one is certain to add cost.
        with suppress(InvalidInput):  # the plan then says what is missing
            call_usd = unit_costs(is_called, profiles, request.prices)
            return max((call_usd[member] * sample.mean(mask) for member, mask in is_called.items()), default=0.0)
        return 0.0
