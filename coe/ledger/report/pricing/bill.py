"""The bill of a window. Reports, statements and the dashboard all get their dollars from `price_usage`.

1. Money enters as node time x price, and as the fees of calls.
2. Time without a record counts as rented as planned, so that a killed router does not lower the bill.
3. Models receive shares of the rent by their busy time, routers by what they reserve, and the rest is idle.
4. Servers that `coe` does not start count as running in the planned number. Their calls' fees are shares of that rent.
   The replicas of a Ray Serve deployment count as recorded.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from coe.cost import formatting
from coe.cost.fees import SERVER_HOURS, call_fee_usd, deployment_placements
from coe.cost.model import SECONDS_PER_HOUR, total_usd, usd_per_busy_s
from coe.ledger.report.sums.totals import CallKey, CallTotals, NodeTime
from coe.ledger.report.sums.usage import Usage, tiers_by_model
from coe.ledger.report.types import CallRow, NodeRow, TimeWindow
from coe.types import CostLine, Offer, Placement, Plan, PlannedNodes
from coe.types.hardware import age_days
from coe.types.plans import router_node_share

_ROUNDING = 1e-9


@dataclass(frozen=True)
class Bill:
    """The dollars of a window.

    Attributes:
        window: The time that is billed.
        nodes: The rent of each instance type. That of the routers comes last.
        calls: Each model on each instance type that was planned or called, in the order of the cascade.
        usage_lines: The lines for busy time and fees.
        other_lines: The lines for routers and idle time.
        idle_servers: Those of them for servers that `coe` does not start.
    """

    window: TimeWindow
    nodes: tuple[NodeRow, ...]
    calls: tuple[CallRow, ...]
    usage_lines: tuple[CostLine, ...]
    other_lines: tuple[CostLine, ...]
    idle_servers: tuple[CostLine, ...] = ()

    @property
    def usd(self) -> float:
        """The total, which is the cost on the basis of allocation."""
        return total_usd(self.usage_lines + self.other_lines)

    @property
    def usage_usd(self) -> float:
        """The part of `usd` for busy time and fees."""
        return total_usd(self.usage_lines)

    @property
    def audits_usd(self) -> float:
        """The part of `usage_usd` for audits."""
        return sum(row.usd_audits for row in self.calls)


def price_usage(plan: Plan, usage: Usage) -> Bill:
    """Return the bill for what a plan's service has used."""
    rents = {node.node_type: _rent(plan, node, usage) for node in plan.rentable_nodes}
    calls = _call_rows(plan, usage, rents)

    # A standby's instance type appears only once it has been used.
    called = {row.node_type for row in calls}
    billed = [
        node for node in plan.rentable_nodes if node.count or rents[node.node_type].hours or node.node_type in called
    ]
    routers_last = sorted(billed, key=lambda node: node.node_type == plan.router.node_type)
    nodes = {node.node_type: _node_row(plan, node, rents[node.node_type], calls, usage.window) for node in routers_last}

    deployments = {placement.member for placement in deployment_placements(plan)}
    on_nodes = [row for row in calls if row.busy_s > 0 and row.member not in deployments]
    busy_lines = [_busy_line(row, nodes[row.node_type]) for row in on_nodes]
    fee_lines = [_fee_line(row) for row in calls if row.usd_fees > 0 or row.unpriced > 0]
    idle_servers = tuple(_idle_server_lines(plan, usage))
    return Bill(
        window=usage.window,
        nodes=tuple(nodes.values()),
        calls=calls,
        usage_lines=(*busy_lines, *fee_lines),
        other_lines=(*(line for row in nodes.values() for line in other_lines(row)), *idle_servers),
        idle_servers=idle_servers,
    )


def rent_usd(plan: Plan, usage: Usage) -> float:
    """Return the part of the bill that is not the fees of calls."""
    nodes_usd = sum(_rent(plan, node, usage).usd for node in plan.rentable_nodes)
    return nodes_usd + total_usd(_idle_server_lines(plan, usage))


def rent_share(plan: Plan, usage: Usage) -> float:
    """Return the share of its nodes' rent that a service has paid. Other services on them have paid the rest."""
    rents = [(_rent(plan, node, usage), node) for node in plan.rentable_nodes]
    whole_usd = sum(rent.hours * node.usd_per_hour for rent, node in rents)
    paid_usd = sum(rent.usd for rent, _ in rents)
    return paid_usd / whole_usd if paid_usd < (1 - _ROUNDING) * whole_usd else 1.0


def per_1k(usd: float | None, answers: int) -> float | None:
    """Return the dollars per 1,000 answers; None if the dollars are unknown, or nothing was answered."""
    return 1000 * usd / answers if usd is not None and answers else None


# --- Nodes ---


@dataclass(frozen=True)
class _Rent:
    """The billed time of one instance type, and the mean price of one node in that time."""

    hours: float
    router_hours: float
    unmetered_hours: float
    usd_per_hour: float

    @property
    def usd(self) -> float:
        return self.hours * self.usd_per_hour


def _unmetered_s(recorded: NodeTime, window: TimeWindow) -> float:
    """Return the time without a record. Each cluster is expected to record the whole time in which it served."""
    metered_s = recorded.span_s if window.clusters > 1 else recorded.covered_s
    return max(0.0, window.clusters * window.seconds - metered_s)


def _rent(plan: Plan, planned: PlannedNodes, usage: Usage) -> _Rent:
    recorded = usage.nodes.get(planned.node_type, NodeTime())
    gap_s = _unmetered_s(recorded, usage.window)

    unmetered_node_s = gap_s * planned.count
    node_s = recorded.node_s() + unmetered_node_s
    price_s = recorded.price_s + unmetered_node_s * planned.usd_per_hour

    router_nodes = _max_router_nodes(plan, planned.node_type)
    router_node_s = recorded.node_s(router_nodes) + gap_s * min(planned.count, router_nodes)
    routers_per_node = plan.router.replicas / plan.router.nodes
    router_share = routers_per_node * router_node_share(plan)

    return _Rent(
        hours=node_s / SECONDS_PER_HOUR,
        router_hours=router_share * router_node_s / SECONDS_PER_HOUR,
        unmetered_hours=unmetered_node_s / SECONDS_PER_HOUR,
        usd_per_hour=price_s / node_s if node_s > 0 else planned.usd_per_hour,
    )


def _max_router_nodes(plan: Plan, node_type: str) -> float:
    """Return how many nodes of a type can run a router. If they run no model, all of them do."""
    if node_type != plan.router.node_type:
        return 0

    runs_models = any(placement.node_type == node_type and placement.api is None for placement in plan.all_placements)
    return plan.router.nodes if runs_models else math.inf


def _node_row(plan: Plan, planned: PlannedNodes, rent: _Rent, calls: Sequence[CallRow], window: TimeWindow) -> NodeRow:
    offer = plan.offer(planned.node_type)
    calls_here = [row for row in calls if row.node_type == planned.node_type]

    busy_usd = sum(row.usd for row in calls_here)
    router_usd = rent.router_hours * rent.usd_per_hour
    busy_device_hours = sum(row.device_s for row in calls_here) / SECONDS_PER_HOUR
    model_device_hours = (rent.hours - rent.router_hours) * offer.devices_per_node

    return NodeRow(
        node_type=planned.node_type,
        accelerator=offer.accelerator,
        devices_per_node=offer.devices_per_node,
        planned=planned.count,
        node_hours=rent.hours,
        router_hours=rent.router_hours,
        busy_device_hours=busy_device_hours,
        idle_device_hours=model_device_hours - busy_device_hours,
        unmetered_node_hours=rent.unmetered_hours,
        usd_per_hour=rent.usd_per_hour,
        usd=rent.usd,
        usd_busy=busy_usd,
        usd_router=router_usd,
        usd_idle=rent.usd - busy_usd - router_usd,
        market=offer.market,
        region=offer.region,
        source=offer.source,
        date=offer.date,
        age_days=age_days(offer, formatting.day(window.end_s)),
    )


# --- Calls ---


def _call_rows(plan: Plan, usage: Usage, rents: Mapping[str, _Rent]) -> tuple[CallRow, ...]:
    tier_of = tiers_by_model(plan)
    placements = {(tier_of[name], name, p.node_type): p for p in plan.all_placements for name in p.cost_shares()}
    node_types = list(rents)

    def position(key: CallKey) -> tuple[int, int, int]:
        tier, member, node_type = key
        return tier, list(tier_of).index(member), node_types.index(node_type)

    planned = {key for key, placement in placements.items() if not placement.is_standby}

    rows = []
    for key in sorted(planned | usage.totals.calls.keys(), key=position):
        _, _, node_type = key
        as_billed = plan.offer(node_type).model_copy(update={"usd_per_hour": rents[node_type].usd_per_hour})
        calls = usage.totals.calls.get(key, CallTotals())
        rows.append(_call_row(plan, key, placements.get(key), calls, as_billed, usage.answers))
    return tuple(rows)


def _call_row(
    plan: Plan, key: CallKey, placement: Placement | None, calls: CallTotals, offer: Offer, answers: int
) -> CallRow:
    tier, member, node_type = key
    usd_per_device_s = usd_per_busy_s(offer, 1.0)
    usd = calls.device_s * usd_per_device_s
    planned_share = placement.cost_shares()[member] if placement else 0.0

    return CallRow(
        tier=tier,
        member=member,
        node_type=node_type,
        calls=calls.calls,
        items=calls.items,
        batch_predicted=placement.expected_batch if placement else None,
        batch=calls.items / calls.calls if calls.calls else None,
        busy_s=calls.busy_s,
        device_s=calls.device_s,
        busy_per_item_predicted_s=planned_share * placement.expected_busy_s if placement else None,
        busy_per_item_s=calls.busy_s / calls.items if calls.items else None,
        usd=usd,
        usd_per_1k_predicted=1000 * planned_share * _predicted_usd_per_query(plan, placement) if placement else 0.0,
        usd_per_1k=per_1k(usd + calls.fee_usd, answers),
        usd_fees=calls.fee_usd,
        unpriced=calls.unpriced,
        late=calls.late,
        failed=calls.failed,
        cancelled=calls.cancelled,
        saved_items=calls.saved_items,
        usd_wasted=calls.wasted_device_s * usd_per_device_s,
        usd_audits=calls.audit_device_s * usd_per_device_s + calls.audit_fee_usd,
    )


def _predicted_usd_per_query(plan: Plan, placement: Placement) -> float:
    """Return the planned cost of a placement's busy time and fees, for each query of the service."""
    per_busy_s = usd_per_busy_s(plan.offer(placement.node_type), placement.billed_share)
    per_call = placement.expected_busy_s * per_busy_s + call_fee_usd(plan, placement)
    return plan.stats.calls[placement.member] * placement.traffic * per_call


# --- Lines ---


def _busy_line(row: CallRow, node: NodeRow) -> CostLine:
    return CostLine(
        name=f"tier {row.tier + 1}: {row.member} on {row.node_type}",
        quantity=row.device_s / SECONDS_PER_HOUR,
        unit="busy device-h",
        unit_price_usd=node.usd_per_hour / node.devices_per_node,
        usd=row.usd,
    )


def _fee_line(row: CallRow) -> CostLine:
    thousands = row.items / 1000
    unknown = f" + {formatting.number(row.unpriced)} requests of unknown price" if row.unpriced else ""
    return CostLine(
        name=f"tier {row.tier + 1}: fees of {row.member}{unknown}",
        quantity=thousands,
        unit="1,000 items",
        unit_price_usd=row.usd_fees / thousands if thousands else 0.0,
        usd=row.usd_fees,
    )


def server_hours(placement: Placement, usage: Usage) -> float:
    """Return the billed time of a hosted model's servers: as recorded, and otherwise in the planned number."""
    recorded = usage.nodes.get(str(placement.api), NodeTime())
    unmetered_s = _unmetered_s(recorded, usage.window)
    return (recorded.node_s() + unmetered_s * (placement.servers or 0)) / SECONDS_PER_HOUR


def _idle_server_lines(plan: Plan, usage: Usage) -> Iterable[CostLine]:
    """Yield the rent of each hosted model's servers that its calls have not paid for."""
    for placement in plan.placements:
        price = None if placement.api is None else plan.api(placement.api).servers
        if price is None or placement.servers is None:
            continue

        fees_usd = sum(
            calls.fee_usd for (_, model, _), calls in usage.totals.calls.items() if model == placement.member
        )
        idle_hours = server_hours(placement, usage) - fees_usd / price.usd_per_hour

        # Replicas that were counted cost no more than their rent, even if they carry more than their planned load.
        is_counted = placement.api in usage.nodes
        idle_hours = idle_hours if is_counted else max(0.0, idle_hours)

        kind = "replicas" if placement.calls_deployment else "servers"
        yield CostLine(
            name=f"{'idle' if idle_hours >= 0 else 'above the planned load'}: {kind} of {placement.member}",
            quantity=idle_hours,
            unit=SERVER_HOURS,
            unit_price_usd=price.usd_per_hour,
            usd=idle_hours * price.usd_per_hour,
        )


def other_lines(node: NodeRow) -> Iterable[CostLine]:
    """Yield the lines for the routers and the idle time of one instance type."""
    if node.router_hours > 0:
        yield CostLine(
            name=f"router: {node.node_type}",
            quantity=node.router_hours,
            unit="node-h",
            unit_price_usd=node.usd_per_hour,
            usd=node.usd_router,
        )

    if node.node_hours > node.router_hours or node.busy_device_hours > 0:
        yield CostLine(
            name=f"idle: {node.node_type}",
            quantity=node.idle_device_hours,
            unit="idle device-h",
            unit_price_usd=node.usd_per_hour / node.devices_per_node,
            usd=node.usd_idle,
        )
