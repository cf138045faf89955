"""The gateway's figures for Prometheus: requests, dollars, savings and alarms, by route, client and team.

Counters are the sums since the gateway's first request. They survive a restart, and `coe forget` moves those of a client to
`others`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING

from coe.gateway.routes.money import NOBODY, PART, Bill, Month, team_of
from coe.io.web.prometheus import Readings, as_text, counter, families, gauge

if TYPE_CHECKING:
    from coe.gateway.service import GatewayService

OF_CLIENT = ("route", "client", "team")
"""Labels: the route, the token's name, and what the header `x-coe-team` says."""

METRICS = {
    "coe_gateway_requests_total": counter(
        "Requests to a route, by the kind of model that answered.", *OF_CLIENT, "answered_by"
    ),
    "coe_gateway_cost_usd_total": counter(
        "Provider charges in USD. Charges without a client label are the cost of comparing models.", *OF_CLIENT
    ),
    "coe_gateway_unpriced_calls_total": counter(
        "Calls with an unknown price. They are excluded from all cost metrics.", *OF_CLIENT
    ),
    "coe_gateway_failed_requests_total": counter("Requests that got a provider error or no response.", *OF_CLIENT),
    "coe_gateway_saved_usd": gauge(
        "Cumulative savings in USD against the expensive model alone, net of comparisons. Can decrease.",
        "route",
    ),
    "coe_gateway_tasks": gauge(
        "Tasks by status. alarm: cheap replies violated the guarantee, and the task is back in shadow mode.",
        "route",
        "status",
    ),
    "coe_gateway_pairs_to_judge": gauge("Reply pairs awaiting review on this gateway's dashboard.", "route"),
    "coe_gateway_alarms": gauge("Active alerts, such as models that keep failing. The dashboard shows the details."),
    "coe_gateway_requests_in_flight": gauge("Requests in flight in this process."),
    "coe_gateway_requests_limit": gauge("Maximum number of requests in flight in this process."),
    "coe_gateway_refused_total": counter("Requests rejected with 503 because this process was overloaded."),
}


def exposition(service: GatewayService, client: str | None = None) -> bytes:
    """The text that Prometheus scrapes. client: the only one whose figures are shown; None for all."""
    return as_text(families(METRICS, _readings(service, client)))


def _readings(service: GatewayService, client: str | None) -> Readings:
    bills = {name: route.state.bill for name, route in service.routes.items()}
    months = {
        (route, *_labels(name)): month
        for route, bill in bills.items()
        for name, month in _all_time(bill).items()
        if client in (None, team_of(name))
    }
    requests: dict[tuple[str, ...], float] = {}
    for labels, month in months.items():
        if labels[1] != NOBODY:
            requests |= {(*labels, "cheap"): month.early, (*labels, "expensive"): month.requests - month.early}
    yield "coe_gateway_requests_total", requests
    yield "coe_gateway_cost_usd_total", {labels: month.usd for labels, month in months.items()}
    yield "coe_gateway_unpriced_calls_total", {labels: month.unknown_calls for labels, month in months.items()}
    failed = {labels: month.failed for labels, month in months.items() if labels[1] != NOBODY}
    yield "coe_gateway_failed_requests_total", failed
    if client is None:
        yield from _of_routes(service, bills)


def _of_routes(service: GatewayService, bills: Mapping[str, Bill]) -> Readings:
    """The metrics of whole routes, for those who run the gateway."""
    routes = service.routes.items()
    yield "coe_gateway_saved_usd", {name: _saved_usd(bill) for name, bill in bills.items()}
    statuses = Counter((name, proof.status) for name, route in routes for proof in route.state.proofs.values())
    yield "coe_gateway_tasks", statuses
    yield "coe_gateway_pairs_to_judge", {name: len(route.judge.waiting) for name, route in routes}
    yield "coe_gateway_alarms", len(service.problems)
    yield "coe_gateway_requests_in_flight", service.capacity.in_flight
    yield "coe_gateway_requests_limit", service.capacity.most
    yield "coe_gateway_refused_total", service.capacity.refused


def _all_time(bill: Bill) -> dict[str, Month]:
    """Each client's sums over all months."""
    found: dict[str, Month] = {}
    for clients in bill.by_client.values():
        for name, month in clients.items():
            found[name] = found.get(name, Month()) + month
    return found


def _saved_usd(bill: Bill) -> float | None:
    """The expensive model's estimated cost less all charges; None while that is unknown."""
    alone = [bill.alone(month) for month in bill.by_client]
    known = [estimate.usd for estimate in alone if estimate is not None]
    return sum(known) - sum(month.usd for month in bill.months.values()) if len(known) == len(alone) else None


def _labels(name: str) -> tuple[str, str]:
    client, _, team = name.partition(PART)
    return client, team
