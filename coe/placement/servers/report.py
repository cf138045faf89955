"""A forecast for servers of one's own, in words and tables."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from coe.cost.formatting import usd
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import dollars
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.ledger.report.views.text import in_text
from coe.placement.servers.forecast import Forecast, ForecastMonth, TokenCost
from coe.types.base import significant
from coe.types.hardware import provenance
from coe.types.servers import ServerPlacement, ServerPlan


def verdict_text(found: Forecast) -> str:
    """The verdict, and what it rests on."""
    return in_text(list(_verdict(found)), _notes(found))


def plan_text(found: Forecast) -> str:
    """The same with the servers on their machines, and the cost of their tokens."""
    parts = [_servers("Servers once cheap models answer", found.saving)]
    if found.now.plan.machines != found.saving.plan.machines or _layout(found.now) != _layout(found.saving):
        parts.append(_servers("Servers until then (deployed by `coe up` now)", found.now))
    return in_text(list(_verdict(found)), [*parts, *([_tokens(found.tokens)] if found.tokens else []), *_notes(found)])


def difference_text(before: Forecast, after: Forecast, names: tuple[str, str]) -> str:
    """Two forecasts, the second with its verdict."""
    head = f"{names[1]}: {dollars(after.saving.usd)} a month; {names[0]}: {dollars(before.saving.usd)}."
    return in_text([head, *_verdict(after)], [_servers(names[0], before.saving), _servers(names[1], after.saving)])


def _layout(month: ForecastMonth) -> set[tuple[str, int, float]]:
    return {(each.deployment, each.replicas, each.gpus) for each in month.plan.placements}


def _verdict(found: Forecast) -> Iterator[str]:
    large, cost, saved = " and ".join(found.expensive), dollars(found.saving.usd), found.saved_usd
    load = f"{significant(found.load_per_s)} requests/s"
    if found.untimed:
        yield f"Savings are unknown: the speed of {', '.join(found.untimed)} is neither measured nor estimated."
        yield f"The configured replicas cost {cost} a month, assuming that they can handle {load}."
        return
    if found.alone is None or saved is None:
        yield f"About {cost} a month at {load}; {large} alone cannot meet the latency SLO on these instance types."
        return
    both = f"{cost} instead of {dollars(found.alone.usd)} for {large} alone, at {load}"
    if saved > 0:
        yield f"About {dollars(saved)} a month saved ({saved / found.alone.usd:.0%}): {both}."
    else:
        yield f"No savings: the monthly cost is {both}."
        if sum(each.count for each in found.alone.plan.machines) == 1:
            yield f"{large} handles the whole load on {_machines(found.alone.plan)}, which cheap models cannot replace."
    if found.break_even_per_s is not None:
        yield f"Below about {significant(found.break_even_per_s, 2)} requests/s, use {large} alone."
        if saved <= 0 and found.break_even_per_s < found.load_per_s:
            yield "Above that, savings depend on the load, because nodes are rented whole."
    elif saved <= 0:
        yield f"No load was found at which cheap models save money on these instance types: use {large} alone."
    if found.saved_usd_range is not None:
        slow, fast = map(_outcome, found.saved_usd_range)
        yield f"Speeds are estimated: at the slow end {slow}, at the fast end {fast}."
    if round(found.now.usd) > round(found.saving.usd):
        yield f"Until the cheap models are proved, {large} answers all requests: {dollars(found.now.usd)} a month."


def _outcome(saved_usd: float | None) -> str:
    if saved_usd is None:
        return "no plan meets the latency SLO"
    return f"it saves {dollars(saved_usd)}" if saved_usd > 0 else f"it costs {dollars(abs(saved_usd))} more"


def _machines(plan: ServerPlan) -> str:
    return ", ".join(f"{each.count} x {each.offer.node_type}" for each in plan.nodes)


def _notes(found: Forecast) -> Iterator[Section]:
    prices = f"Prices, excluding disks and network traffic: {provenance(found.saving.plan.offers)}."
    yield Section("basis", "Basis", sentences=(*found.basis, prices))
    if found.warnings:
        yield Section("warnings", "Before you rent", sentences=found.warnings)


def _table(titles: Sequence[str], sides: str, rows: Iterable[Sequence[str]]) -> Table:
    return Table(tuple(titles), sides, tuple(TableRow(tuple(row)) for row in rows))


def _servers(title: str, month: ForecastMonth) -> Section:
    plan, rows = month.plan, []
    for each in plan.placements:
        whole = sum(other.replicas * (other.tokens_per_s or 1) for other in plan.of(each.model))
        rate = month.requests_per_s.get(each.model, 0.0) * each.replicas * (each.tokens_per_s or 1) / whole
        devices = f"{each.gpus:g} {plan.offer(each.node_type).accelerator}" if each.gpus else f"{each.cpus} vCPU"
        rent = dollars(HOURS_PER_MONTH * each.replicas * each.usd_per_hour)
        rows.append((each.model, each.node_type, f"{each.replicas} x {devices}", significant(rate), _speed(each), rent))
    for name, fees_usd in month.fees_usd.items():
        rows.append((name, "hosted", "", significant(month.requests_per_s[name]), "", dollars(fees_usd)))
    if plan.gateway is not None:
        rent = dollars(HOURS_PER_MONTH * plan.gateway.count * plan.gateway.offer.usd_per_hour)
        rows.append(("gateway", plan.gateway.offer.node_type, "", "", "", rent))
    rows.append(("total", "", "", "", "", dollars(month.usd)))
    titles = ("model", "instance type", "replicas", "requests/s", "tokens/s per replica", "per month")
    return Section("servers", title, _table(titles, "lllrlr", rows), (f"Nodes: {_machines(plan)}.",))


def _speed(placement: ServerPlacement) -> str:
    if placement.tokens_per_s is None:
        return "unknown"
    ends = placement.tokens_per_s_range or (placement.tokens_per_s,)
    return f"{' to '.join(significant(end, 2) for end in ends)}, {placement.origin}"


def _tokens(costs: Sequence[TokenCost]) -> Section:
    def row(cost: TokenCost) -> tuple[str, ...]:
        own = (cost.model, usd(cost.usd_per_million), usd(cost.full_usd_per_million))
        if cost.hosted is None:
            return (*own, "not specified", "")
        turns = "never on these nodes" if cost.full_usd_per_million else "unknown"
        if cost.break_even_per_s is not None:
            turns = f"{significant(cost.break_even_per_s, 2)} requests/s"
        return (*own, f"{usd(cost.hosted_usd_per_million)} ({cost.hosted})", turns)

    titles = ("model", "with idle time", "at full load", "hosted", "break-even load")
    return Section("tokens", "Cost per 1M tokens (input and output)", _table(titles, "lrrrr", map(row, costs)))
