"""A cloud's charges besides machines, estimated for a cluster as the cluster files start it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from coe.cost.model import HOURS_PER_MONTH
from coe.ledger.report.pricing.bill import Bill
from coe.ledger.report.types import CloudLine, NodeRow, Report
from coe.types import Plan
from coe.types.billing import KUBERNETES, LIST_USD_PER_HOUR, Overhead
from coe.types.sums import HOUR_S, Period, cut, seconds_in

LISTED_IN = {"aws": "us-east-1", "gcp": "us-central1"}


def cloud_lines(
    plan: Plan, bill: Bill | Report, clusters: Mapping[str, tuple[Period, ...]], usd_per_month: Mapping[Overhead, float]
) -> tuple[CloudLine, ...]:
    """Estimate the other charges in a bill's window.

    Args:
        plan: The served plan.
        bill: Its bill.
        clusters: The times in which each cluster served it.
        usd_per_month: The user's own prices. Nodes outside a cloud have only these charges.
    """
    rented = [node for node in bill.nodes if plan.offer(node.node_type).is_in_cloud]
    provider = (plan.offer(rented[-1].node_type).provider or "").lower() if rented else ""

    window = bill.window
    machine_hours = _machine_hours(plan, rented or bill.nodes)
    cluster_hours = window.clusters * window.hours
    on_kubernetes = [period for name, served in clusters.items() if name.startswith(KUBERNETES) for period in served]
    router_type_nodes = sum(nodes.count for nodes in plan.nodes if nodes.node_type == plan.router.node_type)
    hours: dict[Overhead, float] = {
        "disks": machine_hours,
        "addresses": machine_hours,
        "load_balancer": cluster_hours if min(plan.router.replicas, router_type_nodes) > 1 else 0.0,
        "zone_traffic": cluster_hours,
        "control_plane": seconds_in(cut(on_kubernetes, window.start_s, window.end_s)) / HOUR_S,
    }

    lines = []
    for kind, used in hours.items():
        if kind in usd_per_month:
            used = used or cluster_hours
            usd, source = used * usd_per_month[kind] / HOURS_PER_MONTH, "custom price"
        elif not rented or not used:
            continue
        elif kind in LIST_USD_PER_HOUR.get(provider, {}):
            usd, source = used * LIST_USD_PER_HOUR[provider][kind], f"list price in {LISTED_IN[provider]}"
        else:
            usd, source = None, "available only in the cloud's billing export"
        lines.append(CloudLine(kind=kind, hours=used, usd=usd, source=source))
    return tuple(lines)


def _machine_hours(plan: Plan, nodes: Sequence[NodeRow]) -> float:
    """Return the hours of the machines that run these nodes. A machine in parts counts once, a shared one in part."""
    hours = {}
    for node in nodes:
        offer = plan.offer(node.node_type)
        paid_share = node.usd_per_hour / offer.usd_per_hour if node.usd_per_hour < offer.usd_per_hour else 1.0
        hours[offer.part_of or offer.node_type] = paid_share * offer.machine_share * node.node_hours
    return sum(hours.values())
