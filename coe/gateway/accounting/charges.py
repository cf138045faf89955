"""A gateway's bill as the lines of a statement: by month, route, team and model.

The routes know each team's calls by model, but only the total of their shadow calls, audits and judges. The ledger
knows each model's total. What a model cost beyond the teams' calls is therefore divided among the remaining lines, so
that each provider's lines add up to its invoice.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from coe.cost.charges import PeriodOf, hour_of, merged, part_within, parts_of, total_usd
from coe.gateway.routes.money import NOBODY, month_of
from coe.gateway.routes.savings import cost_of
from coe.gateway.routes.state import RouteState
from coe.types.billing import BillingPeriod, Charge, month_period
from coe.types.records import NodeSpan
from coe.types.sums import HOUR_S, CallSums

NOTHING_USD = 1e-10
"""A remainder below this comes from rounding."""


def gateway_charges(
    states: Sequence[RouteState], ledger: Sequence[CallSums | NodeSpan], providers: Mapping[str, str]
) -> Iterator[Charge]:
    """Yield the routes' lines, and lines for everything else in the ledger.

    Args:
        states: The routes.
        ledger: The ledger's calls and rent.
        providers: The provider of each hosted model.
    """
    spent = _by_month_and_model(ledger)
    rented = {entry.node_type for entry in ledger if isinstance(entry, NodeSpan)}
    models = {state.route.name: (*state.route.members, state.route.expensive, *state.route.judges) for state in states}

    for month in sorted({*spent, *(name for state in states for name in state.bill.by_client)}):
        start_s, end_s = month_period(month)
        blank = Charge(start_s=start_s, end_s=end_s, kind="fees", description="", usd=0.0)
        lines = [line for state in states for line in _route_charges(state, month, blank)]

        for line in _with_models(lines, spent[month], models, blank):
            if line.kind == "savings":
                yield line
            elif abs(line.usd) > NOTHING_USD:
                provider = _shared_provider([line.model] if line.model else models[line.route], providers)
                yield replace(line, kind="machines" if line.model in rented else "fees", provider=provider)


def daily_charges(ledger: Iterable[CallSums | NodeSpan], period: BillingPeriod) -> list[Charge]:
    """Return the fees and the rent of each day in a period."""
    return _totals(ledger, period, period.day_of)


def hourly_rent(spans: Iterable[NodeSpan], period: BillingPeriod) -> list[Charge]:
    """Return the rent of each hour in a period. The ledger does not record the servers' nodes."""
    return _totals(spans, period, hour_of)


def _totals(ledger: Iterable[CallSums | NodeSpan], period: BillingPeriod, period_of: PeriodOf) -> list[Charge]:
    inside = filter(None, (part_within(_charge(entry), period) for entry in ledger))
    return merged(replace(part, model="") for charge in inside if charge.usd for part in parts_of(charge, period_of))


def _charge(entry: CallSums | NodeSpan) -> Charge:
    if isinstance(entry, CallSums):
        end_s = entry.start_s + HOUR_S
        return Charge(
            start_s=entry.start_s, end_s=end_s, kind="fees", description="fees", usd=entry.fee_usd, model=entry.member
        )

    usd = entry.count * entry.usd_per_hour * (entry.end_s - entry.start_s) / HOUR_S
    return Charge(
        start_s=entry.start_s, end_s=entry.end_s, kind="machines", description="servers", usd=usd, model=entry.node_type
    )


def _by_month_and_model(ledger: Iterable[CallSums | NodeSpan]) -> dict[str, dict[str, float]]:
    spent: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for entry in ledger:
        for part in parts_of(_charge(entry), lambda at_s: month_period(month_of(at_s))):
            spent[month_of(part.start_s)][part.model] += part.usd
    return spent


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
            name = f"route {route.name}: saved against {route.expensive} alone"
            yield replace(
                line, kind="savings", description=name, saved_usd=cost.alone.usd - cost.usd, source="estimate"
            )


def _with_models(
    lines: Sequence[Charge], spent: Mapping[str, float], models: Mapping[str, Collection[str]], blank: Charge
) -> Iterator[Charge]:
    """Divide a month's lines that lack a model among the models, and add lines for the rest of the ledger.

    Args:
        lines: The routes' lines.
        spent: The ledger's dollars by model.
        models: The models of each route.
        blank: A line of the month.
    """
    unassigned = {model: usd - total_usd(line for line in lines if line.model == model) for model, usd in spent.items()}
    outside_usd = sum(spent.values()) - total_usd(lines)

    for line in lines:
        if line.model or line.usd <= 0:
            yield line
            continue

        # A route's own models come first. It may have had others earlier in the month.
        parts = _take(line.usd, unassigned, models[line.route])
        parts += _take(line.usd - sum(usd for _, usd in parts), unassigned, spent)
        yield from (replace(line, usd=usd, model=model) for model, usd in parts)
        yield replace(line, usd=line.usd - sum(usd for _, usd in parts))

    if outside_usd > 1e-9 * total_usd(lines):
        for model, usd in _take(outside_usd, unassigned, sorted(spent)):
            yield replace(blank, description=f"without a route: {model}", usd=usd, model=model)


def _take(usd: float, unassigned: dict[str, float], models: Iterable[str]) -> list[tuple[str, float]]:
    """Take up to `usd` from some models' unassigned dollars, in proportion to them."""
    available = {model: unassigned[model] for model in models if unassigned.get(model, 0.0) > NOTHING_USD}
    if not available or usd <= NOTHING_USD:
        return []

    share = min(1.0, usd / sum(available.values()))
    for model in available:
        unassigned[model] *= 1 - share
    return [(model, share * model_usd) for model, model_usd in available.items()]


def _shared_provider(models: Iterable[str], providers: Mapping[str, str]) -> str:
    """Return the provider of all these models, or an empty string if they have none or several."""
    names = {providers.get(model, "") for model in models}
    return names.pop() if len(names) == 1 else ""
