"""The gateway's figures for Prometheus: requests, dollars, savings and alarms, by route, client and team.

Counters are the sums since the gateway's first request. They survive a restart, and `coe forget` moves those of a client to
`others`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from coe.gateway.routes.money import NOBODY, PART, Bill, Month, team_of
from coe.web.prometheus import as_text

if TYPE_CHECKING:
    from coe.gateway.service import GatewayService

Samples = Mapping[tuple[str, ...], float]
OF_CLIENT = ("route", "client", "team")
"""Labels: the route, the token's name, and what the header `x-coe-team` says."""


def exposition(service: GatewayService, client: str | None = None) -> bytes:
    """The text that Prometheus scrapes. client: the only one whose figures are shown; None for all."""
    return as_text(_metrics(service, client))


def _metrics(service: GatewayService, client: str | None) -> Iterator[Metric]:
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
    yield _counter(
        "coe_gateway_requests_total",
        "Requests that name a route, by the kind of model whose reply the client got.",
        (*OF_CLIENT, "answered_by"),
        requests,
    )
    yield _counter(
        "coe_gateway_cost_usd_total",
        "Dollars charged by providers. Those without a client were spent to compare models.",
        OF_CLIENT,
        {labels: month.usd for labels, month in months.items()},
    )
    yield _counter(
        "coe_gateway_unpriced_calls_total",
        "Calls whose price is unknown; no dollars here include them.",
        OF_CLIENT,
        {labels: month.unknown_calls for labels, month in months.items()},
    )
    yield _counter(
        "coe_gateway_failed_requests_total",
        "Requests that got an error of the provider, or no response.",
        OF_CLIENT,
        {labels: month.failed for labels, month in months.items() if labels[1] != NOBODY},
    )
    if client is None:
        yield from _of_routes(service, bills)


def _of_routes(service: GatewayService, bills: Mapping[str, Bill]) -> Iterator[Metric]:
    """The metrics of whole routes, for those who run the gateway."""
    saved = {name: _saved_usd(bill) for name, bill in bills.items()}
    text = "Dollars saved so far against the expensive model alone, comparisons paid. Falls while more is spent than saved."
    yield _gauge(
        "coe_gateway_saved_usd", text, ("route",), {(name,): usd for name, usd in saved.items() if usd is not None}
    )
    status: dict[tuple[str, ...], float] = defaultdict(float)
    for name, route in service.routes.items():
        for proof in route.state.proofs.values():
            status[name, proof.status] += 1
    text = "Tasks by status; alarm: cheap replies have broken the promise, and a new proof has begun."
    yield _gauge("coe_gateway_tasks", text, ("route", "status"), status)
    text = "Pairs of replies that wait for a person on the live page of this gateway."
    pairs: Samples = {(name,): len(route.judge.waiting) for name, route in service.routes.items()}
    yield _gauge("coe_gateway_pairs_to_judge", text, ("route",), pairs)
    text = "Things that an operator should look into, such as models that keep failing; the live page says what."
    yield _gauge("coe_gateway_alarms", text, (), {(): len(service.problems)})
    capacity = service.capacity
    yield _gauge("coe_gateway_requests_in_flight", "Requests in flight in this process.", (), {(): capacity.in_flight})
    yield _gauge("coe_gateway_requests_limit", "The most requests in flight in this process.", (), {(): capacity.most})
    text = "Clients that got a 503 since this process was full."
    yield _counter("coe_gateway_refused_total", text, (), {(): capacity.refused})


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


def _counter(name: str, text: str, labels: tuple[str, ...], samples: Samples) -> Metric:
    family = CounterMetricFamily(name, text, labels=labels)
    for values, value in samples.items():
        family.add_metric(values, value)
    return family


def _gauge(name: str, text: str, labels: tuple[str, ...], samples: Samples) -> Metric:
    family = GaugeMetricFamily(name, text, labels=labels)
    for values, value in samples.items():
        family.add_metric(values, value)
    return family
