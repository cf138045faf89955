"""Rented nodes for the routers, if the load needs more routers than any listed instance type has nodes."""

from __future__ import annotations

from collections.abc import Callable

from coe.cost.machines import with_cpu_nodes
from coe.errors import Infeasible, InvalidInput
from coe.types import Plan, Prices


def with_added_router_nodes(plan_on: Callable[[Prices], Plan], prices: Prices) -> Plan | None:
    """Return a plan with an unlisted instance type for the routers; None if that is not needed or does not help.

    Args:
        plan_on: Returns the cheapest plan on the given offers.
        prices: The listed instance types, on which there is no plan.
    """
    quotas = [offer.quota for offer in prices.offers if offer.market not in ("spot", "serverless")]
    if None in quotas:
        return None

    max_routers = max(filter(None, quotas), default=0)
    try:
        extended = with_cpu_nodes(prices, max_routers + 1)
        if extended == prices:
            return None
        plan = plan_on(extended)
    except (Infeasible, InvalidInput):
        return None
    return plan if plan.router.replicas > max_routers else None
