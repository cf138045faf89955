"""One bill for the projects of a fleet, from the ledgers of their services.

1. Money enters once, as the fleet's node time x price. Its nodes count while any of its services runs.
2. A service pays for its models' busy time and its routers' vCPUs, at the separate prices of GPUs and vCPUs.
3. The rest of the nodes is idle.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import NamedTuple

import numpy as np

from coe.cost.shared_nodes import NodeParts, price_fractions
from coe.ledger.report.pricing.timeline import is_local
from coe.ledger.report.types import Report
from coe.types import FloatArray, Offer, Placement, Plan
from coe.types.fleets import FleetSaving
from coe.types.records import NodeSpan
from coe.types.sums import HOUR_S, LedgerSums, Period
from coe.types.tenancy import SharedNodes


class TenantUsage(NamedTuple):
    """The part of one plan's ledger that a bill covers.

    Attributes:
        project: The project's folder in the fleet.
        plan: The served plan, which has a `tenancy`.
        sums: Its ledger.
        report: The report on `with_whole_nodes` of that, so that its baseline has nodes of its own.
    """

    project: str
    plan: Plan
    sums: LedgerSums
    report: Report


@dataclass(frozen=True)
class ServiceRow:
    """The cost of one project, and that of its baseline on nodes of its own, which may be unknown."""

    project: str
    answers: int
    rent_usd: NodeParts
    fees_usd: float
    baseline_usd: float | None

    @property
    def usd(self) -> float:
        """The rent and the fees."""
        return self.rent_usd.total + self.fees_usd


@dataclass(frozen=True)
class NodeTypeRow:
    """The counted time of one instance type, with its rent and the charges for disks and addresses."""

    node_type: str
    node_hours: float
    rent_usd: NodeParts
    charges_usd: float


@dataclass(frozen=True)
class FleetBill:
    """The cost of a fleet in a period.

    Attributes:
        period: The time from the first record to the last.
        services: One row for each project that has served.
        nodes: One row for each instance type.
        extra_mistakes_usd: The price of the misclassifications that the baselines would not have made.
        has_paid_nodes: Whether some nodes are reserved or owned, which every baseline would claim for itself.
    """

    period: Period
    services: tuple[ServiceRow, ...]
    nodes: tuple[NodeTypeRow, ...]
    extra_mistakes_usd: float
    has_paid_nodes: bool

    @property
    def rent_usd(self) -> NodeParts:
        """The rent of all nodes."""
        return _sum(row.rent_usd for row in self.nodes)

    @property
    def idle_usd(self) -> NodeParts:
        """The rent that no service has used."""
        return self.rent_usd.plus(_sum(row.rent_usd for row in self.services).times(-1))

    @property
    def fees_usd(self) -> float:
        """The fees of all services."""
        return math.fsum(row.fees_usd for row in self.services)

    @property
    def charges_usd(self) -> float:
        """The charges for disks and addresses."""
        return math.fsum(row.charges_usd for row in self.nodes)

    @property
    def usd(self) -> float:
        """The total."""
        return self.rent_usd.total + self.fees_usd + self.charges_usd

    @property
    def saved_usd(self) -> float | None:
        """The saving in rent, fees and misclassifications; None if it is unknown."""
        baselines_usd = _sum_if_known([row.baseline_usd for row in self.services])
        if baselines_usd is None or self.has_paid_nodes:
            return None
        return baselines_usd - self.rent_usd.total - self.fees_usd - self.extra_mistakes_usd

    def saving_by_source(self, planned: FleetSaving | None) -> dict[str, float]:
        """Divide the saving in the planned proportions. The result is empty unless both save something."""
        if planned is None or self.saved_usd is None:
            return {}

        sources = {"sharing": planned.sharing_usd, "cascades": planned.cascades_usd, "precision": planned.precision_usd}
        planned_usd = sum(sources.values())
        if min(planned_usd, self.saved_usd) <= 0:
            return {}
        return {source: self.saved_usd * usd / planned_usd for source, usd in sources.items()}


def with_whole_nodes(plan: Plan, sums: LedgerSums) -> tuple[NodeSpan, ...]:
    """Return a ledger's node time at the full prices, as if no other service had paid a part."""
    prices = {node.node_type: node.usd_per_hour for node in plan.rentable_nodes}
    return tuple(span._replace(usd_per_hour=prices.get(span.node_type, span.usd_per_hour)) for span in sums.spans)


def fleet_bill(usages: Sequence[TenantUsage]) -> FleetBill:
    """Return the bill for at least one ledger."""
    by_project = defaultdict(list)
    for usage in usages:
        by_project[usage.project].append(usage)

    offers = {offer.node_type: offer for usage in usages for offer in _offers(usage.plan).values()}
    nodes = (_node_type_row(offer, usages) for offer in offers.values())
    baselines = filter(None, (usage.report.baseline for usage in usages))

    return FleetBill(
        period=(min(u.sums.extent_s[0] for u in usages), max(u.sums.extent_s[1] for u in usages)),
        services=tuple(_service_row(project, own) for project, own in by_project.items()),
        nodes=tuple(row for row in nodes if row.node_hours),
        extra_mistakes_usd=math.fsum(baseline.extra_mistakes_usd for baseline in baselines),
        has_paid_nodes=any(offer.paid for offer in offers.values()),
    )


def _sum(amounts: Iterable[NodeParts]) -> NodeParts:
    return reduce(NodeParts.plus, amounts, NodeParts())


def _sum_if_known(amounts: Sequence[float | None]) -> float | None:
    return None if None in amounts else math.fsum(filter(None, amounts))


def _fleet_nodes(plan: Plan) -> tuple[SharedNodes, ...]:
    assert plan.tenancy is not None
    return plan.tenancy.nodes


def _offers(plan: Plan) -> dict[str, Offer]:
    """Return the instance types of a plan's fleet, and that of a head node which was added at its deployment."""
    own = () if is_local(plan) else plan.offers
    return {offer.node_type: offer for offer in (*(nodes.offer for nodes in _fleet_nodes(plan)), *own)}


def _usd_per_hour(offer: Offer) -> NodeParts:
    return price_fractions(offer).times(offer.usd_per_hour)


# --- Services ---


def _service_row(project: str, usages: Sequence[TenantUsage]) -> ServiceRow:
    reports = [usage.report for usage in usages]
    total_usd = math.fsum(line.usd for report in reports for line in (*report.usage_lines, *report.other_lines))
    nodes_usd = math.fsum(node.usd for report in reports for node in report.nodes)

    return ServiceRow(
        project=project,
        answers=sum(report.served.answered for report in reports),
        rent_usd=_sum(map(_used_rent_usd, usages)),
        fees_usd=round(total_usd - nodes_usd, 12),
        baseline_usd=_sum_if_known([None if report.baseline is None else report.baseline.usd for report in reports]),
    )


def _used_rent_usd(usage: TenantUsage) -> NodeParts:
    plan = usage.plan
    placements = {(name, p.node_type): p for p in plan.all_placements if p.api is None for name in p.cost_shares()}
    models_usd = _sum(
        _replica_usd_per_hour(plan, placement).times(row.busy_s / HOUR_S)
        for row in usage.report.calls
        if (placement := placements.get((row.member, row.node_type))) is not None
    )

    if is_local(plan):  # This machine stands in for the whole fleet.
        machine_usd_per_hour = sum(node.usd_per_hour for node in plan.nodes)
        fleet_usd_per_hour = _sum(_usd_per_hour(nodes.offer).times(nodes.min_count) for nodes in _fleet_nodes(plan))
        return fleet_usd_per_hour.times(models_usd.total / machine_usd_per_hour if machine_usd_per_hour else 0.0)

    window = usage.report.window
    return models_usd.plus(_router_usd_per_hour(plan).times(plan.router.replicas * window.clusters * window.hours))


def _replica_usd_per_hour(plan: Plan, placement: Placement) -> NodeParts:
    device = plan.device(placement)
    is_nominal = is_local(plan) and not device.accelerators_per_node  # it reserves little, but keeps a core busy
    share = 1.0 if is_nominal else placement.share

    usd = _usd_per_hour(plan.offer(placement.node_type)).times(share / device.devices_per_node)
    return NodeParts(gpus=usd.gpus) if device.accelerators_per_node else NodeParts(vcpus=usd.vcpus)


def _router_usd_per_hour(plan: Plan) -> NodeParts:
    offer = plan.offer(plan.router.node_type)
    if plan.router.vcpus is None:
        return _usd_per_hour(offer)
    return NodeParts(vcpus=_usd_per_hour(offer).vcpus * min(1.0, plan.router.vcpus / offer.cpu_side.devices_per_node))


# --- Nodes ---


def _node_type_row(offer: Offer, usages: Sequence[TenantUsage]) -> NodeTypeRow:
    """Count the nodes of one type at every moment.

    Between the fleet's minimum and maximum, they are the parts that its services have paid for. A service that has
    counted more nodes by itself is believed.
    """
    usages = [usage for usage in usages if offer.node_type in _offers(usage.plan)]
    periods = [period for usage in usages for served in usage.sums.clusters.values() for period in served]
    periods += [(span.start_s, span.end_s) for usage in usages for span in usage.sums.spans]
    edges_s = np.unique(periods)

    def over_time(values: Iterable[tuple[Period, float]]) -> FloatArray:
        """Return the sum of the values that apply between each two edges."""
        changes = np.zeros(len(edges_s))
        for period, value in values:
            np.add.at(changes, np.searchsorted(edges_s, period), (value, -value))
        return np.cumsum(changes)[:-1]

    fewest, most = defaultdict(list), defaultdict(list)  # by cluster
    counted, paid, prices = [], [], []
    for usage in usages:
        price = _offers(usage.plan)[offer.node_type].usd_per_hour
        spans = [span for span in usage.sums.spans if span.node_type == offer.node_type]
        counted.append(over_time(((s.start_s, s.end_s), s.count) for s in spans))
        paid.append(over_time(((s.start_s, s.end_s), s.count * s.usd_per_hour / (price or 1.0)) for s in spans))
        prices.append(price * (counted[-1] > 0))

        for cluster, served, nodes in _shared_periods(usage, offer.node_type):
            is_served = over_time((period, 1) for period in served) > 0
            fewest[cluster].append(nodes.min_count * is_served)
            most[cluster].append(nodes.max_count * is_served)
            prices.append(price * is_served)

    lower, upper = (sum(np.max(counts, axis=0) for counts in bound.values()) for bound in (fewest, most))
    counts = np.maximum(np.max(counted, axis=0), np.clip(np.sum(paid, axis=0), lower, upper))
    node_hours = counts * np.diff(edges_s) / HOUR_S

    rent_usd = price_fractions(offer).times(float(node_hours @ np.max(prices, axis=0)))
    total_hours = float(node_hours.sum())
    return NodeTypeRow(offer.node_type, total_hours, rent_usd, total_hours * offer.charges_usd_per_hour)


def _shared_periods(usage: TenantUsage, node_type: str) -> Iterator[tuple[str, Sequence[Period], SharedNodes]]:
    """Yield each cluster that has served a plan, with the times and the fleet's nodes of a type."""
    for nodes in _fleet_nodes(usage.plan):
        if nodes.offer.node_type == node_type:
            yield from ((cluster, served, nodes) for cluster, served in usage.sums.clusters.items())
