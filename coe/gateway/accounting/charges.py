"""A gateway's bill as the lines of a statement: by month, route, team and model."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from coe.gateway.routes.money import NOBODY, month_of
from coe.gateway.routes.savings import cost_of
from coe.gateway.routes.state import RouteState
from coe.types.billing import Charge, month_period
from coe.types.records import NodeSpan
from coe.types.sums import HOUR_S, CallSums, cut, seconds_in

NOTHING_USD = 1e-10
"""A rest below this comes from rounding."""


def gateway_charges(
    states: Sequence[RouteState], ledger: Iterable[CallSums | NodeSpan], providers: Mapping[str, str]
) -> Iterator[Charge]:
    """The routes' lines, and those of all else that the ledger has. providers: model -> its seller."""
    spent, rented = _by_month_and_model(ledger)
    routed = {name for state in states for name in (state.route.expensive, *state.route.members, *state.route.judges)}
    for month in sorted({*spent, *(name for state in states for name in state.bill.by_client)}):
        start_s, end_s = month_period(month)
        blank = Charge(start_s=start_s, end_s=end_s, kind="fees", description="", usd=0.0)
        lines = [line for state in states for line in _route_charges(state, month, blank)]
        lines += _outside_routes(
            spent[month], routed | {line.model for line in lines}, sum(c.usd for c in lines), blank
        )
        for line in lines:
            if line.kind == "savings" or abs(line.usd) > NOTHING_USD:
                kind = "machines" if line.model in rented else line.kind
                yield replace(line, kind=kind, provider=providers.get(line.model, ""))


def _route_charges(state: RouteState, month: str, blank: Charge) -> Iterator[Charge]:
    route = state.route
    tiers = dict.fromkeys(route.members, 1) | {route.expensive: 2}
    for client, sums in state.bill.by_client.get(month, {}).items():
        line = replace(blank, route=route.name, team="" if client == NOBODY else client)
        for model, usd in sums.by_model.items():
            yield replace(line, description=f"route {route.name}: {model}", usd=usd, tier=tiers.get(model), model=model)
        yield replace(line, description=f"route {route.name}: comparisons and judges", usd=sums.learning_usd)
        rest_usd = sums.usd - sums.learning_usd - sum(sums.by_model.values())
        if abs(rest_usd) > 1e-9 * sums.usd:
            yield replace(line, description=f"route {route.name}: model not recorded", usd=rest_usd)
        cost = cost_of(client, sums, state.bill.alone(month, client))
        if cost.alone is not None and (cost.saved is not None or not sums.requests):
            name, saved_usd = f"route {route.name}: saved against {route.expensive} alone", cost.alone.usd - cost.usd
            yield replace(line, kind="savings", description=name, saved_usd=saved_usd, source="estimate")


def _outside_routes(
    spent: Mapping[str, float], routed: Collection[str], routes_usd: float, blank: Charge
) -> Iterator[Charge]:
    """Lines for the dollars of a month's ledger beyond those of the routes."""
    rest_usd = sum(spent.values()) - routes_usd
    for model in sorted(spent.keys() - routed):
        usd = min(spent[model], max(0.0, rest_usd))  # less where a route once paid for this model
        rest_usd -= usd
        yield replace(blank, description=f"without a route: {model}", usd=usd, model=model)
    if rest_usd > 1e-9 * routes_usd:
        yield replace(
            blank, description="without a route: idle servers, and direct calls of routes' models", usd=rest_usd
        )


def _by_month_and_model(ledger: Iterable[CallSums | NodeSpan]) -> tuple[dict[str, dict[str, float]], set[str]]:
    """The ledger's dollars, and the models that are paid by the hour."""
    spent: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    rented = set()
    for each in ledger:
        if isinstance(each, CallSums):
            spent[month_of(each.start_s)][each.member] += each.fee_usd
            continue
        rented.add(each.node_type)
        at_s = each.start_s
        while at_s < each.end_s:
            period = month_period(month_of(at_s))
            spent[month_of(at_s)][each.node_type] += _rent_usd([each], *period)
            at_s = period[1]
    return spent, rented


def _rent_usd(spans: Iterable[NodeSpan], start_s: float, end_s: float) -> float:
    return (
        sum(s.count * s.usd_per_hour * seconds_in(cut([(s.start_s, s.end_s)], start_s, end_s)) for s in spans) / HOUR_S
    )


def with_export(paid: Sequence[Charge], rent: Sequence[NodeSpan]) -> Iterator[Charge]:
    """An export's lines, and for each of its periods with machines one that takes back the rent at the plan's prices."""
    yield from paid
    for start_s, end_s in sorted({(row.start_s, row.end_s) for row in paid if row.kind == "machines"}):
        if usd := _rent_usd(rent, start_s, end_s):
            name = "rent at the plan's prices, replaced by the export"
            yield Charge(start_s=start_s, end_s=end_s, kind="machines", description=name, usd=-usd)
