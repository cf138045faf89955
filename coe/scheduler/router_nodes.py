"""Rented nodes for the routers, if the load needs more routers than any listed instance type has nodes."""

from __future__ import annotations

from dataclasses import replace

from coe.cost.machines import with_cpu_nodes
from coe.errors import InvalidInput
from coe.planner.candidates import PlacedCandidate
from coe.scheduler.fleet import FleetResult, cheapest_fleet
from coe.scheduler.request import PlanRequest


def with_router_nodes(request: PlanRequest) -> tuple[PlanRequest, PlacedCandidate, FleetResult] | None:
    """Return a request with an unlisted instance type for the routers, and its cheapest fleet.

    The result is None if the listed types have enough nodes for the routers, or if another type does not help.
    """
    quotas = [offer.quota for offer in request.prices.offers if offer.market not in ("spot", "serverless")]
    if None in quotas:
        return None

    max_routers = max(filter(None, quotas), default=0)
    try:
        extended = replace(request, prices=with_cpu_nodes(request.prices, max_routers + 1))
        if extended.prices == request.prices:
            return None
        fleet = cheapest_fleet(extended)
    except InvalidInput:
        return None

    if fleet.best is None or fleet.best.problem.router_replicas <= max_routers:
        return None
    return extended, fleet.best, fleet
