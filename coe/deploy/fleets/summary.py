"""A fleet's plan and its what-ifs as text."""

from __future__ import annotations

from collections.abc import Sequence

from coe.cost.formatting import align_columns, seconds, served_cascade
from coe.cost.money import SAME, dollars
from coe.deploy.fleets.what_if import FleetVariant
from coe.types import Plan
from coe.types.fleets import FleetPlan
from coe.types.plans import certificate_lines, replica_line
from coe.types.provenance import timing_estimates


def fleet_summary(fleet: FleetPlan) -> str:
    """Return the cost, its comparisons, and a table of the projects."""
    rows = [("project", "serves", "on", "SLO", "alone")]
    for folder, tenant in fleet.tenants.items():
        plan = tenant.plan
        slo = f"p{100 * plan.workload.latency_quantile:g} {seconds(plan.workload.latency_s)}"
        rows.append((folder, served_cascade(plan.cascade), _devices(plan), slo, dollars(tenant.alone_usd)))

    paragraphs = [
        [_headline(fleet), *_saving_lines(fleet), *_estimate_lines(fleet)],
        align_columns(rows, "lllrr"),
        [
            *_node_lines(fleet),
            "Each project meets its SLO at its peak, even if all its neighbors are in overload.",
        ],
    ]
    return "\n\n".join("\n".join(lines) for lines in paragraphs)


def fleet_details(fleet: FleetPlan) -> str:
    """Return each project's replicas, simulation and certificate."""
    paragraphs = []
    for folder, tenant in fleet.tenants.items():
        plan = tenant.plan
        lines = [
            *(replica_line(plan, placement) for placement in plan.placements),
            f"{plan.router.replicas} x router on {plan.router.in_words}",
            *filter(None, [plan.simulated]),
            *(line.strip() for line in certificate_lines(plan)),
        ]
        paragraphs.append("\n  ".join([f"{folder}: {served_cascade(plan.cascade)}", *lines]))
    return "\n\n".join(paragraphs)


def variant_table(variants: Sequence[FleetVariant]) -> str:
    """Return a row for each variant, of which the first is the fleet as it is written."""
    now = variants[0].plan
    rows = [("", "a month", "change", "separately", "nodes")]
    remarks = []
    for variant in variants:
        fleet = variant.plan
        if fleet is None:
            rows.append((variant.name, "-", "-", "-", "no plan"))
            remarks.append(f"{variant.name}: {variant.problem}")
            continue

        change = "" if now is None or fleet is now else _signed(fleet.usd - now.usd)
        separate = "-" if fleet.separate_usd is None else dollars(fleet.separate_usd)
        rows.append((variant.name, dollars(fleet.usd), change, separate, _nodes(fleet)))
        if variant.forecasts:
            remarks.append(f"{variant.name}: a forecast, because {', '.join(variant.forecasts)} would need a new test.")

    return "\n".join([*align_columns(rows, "lrrrl"), *([""] if remarks else []), *remarks])


def _headline(fleet: FleetPlan) -> str:
    costs = f"{len(fleet.tenants)} projects cost {dollars(fleet.usd)} a month on one fleet"
    separate_usd = fleet.separate_usd
    if separate_usd is None:
        return f"{costs}. Their separate plans would need more nodes than you have or may rent."
    if fleet.usd >= (1 - SAME) * separate_usd:
        return f"{costs}, and {dollars(separate_usd)} with separate plans."
    return f"{costs}, instead of {dollars(separate_usd)} with separate plans ({1 - fleet.usd / separate_usd:.0%} less)."


def _saving_lines(fleet: FleetPlan) -> list[str]:
    saving = fleet.saving
    if saving is None:
        return []

    steps = {"sharing": saving.sharing_usd, "precision": saving.precision_usd, "cascades": saving.cascades_usd}
    changes = ", ".join(f"{source} {_signed(-usd)}" for source, usd in steps.items())
    return [f"Each baseline on its own nodes costs {dollars(saving.baseline_usd)} in all: {changes}."]


def _estimate_lines(fleet: FleetPlan) -> list[str]:
    estimated = [folder for folder, tenant in fleet.tenants.items() if timing_estimates(tenant.plan.profile_origins)]
    return [f"These figures rest on estimated timings for {', '.join(estimated)}."] if estimated else []


def _node_lines(fleet: FleetPlan) -> list[str]:
    lines = [f"Nodes: {_nodes(fleet)}. The head is a {fleet.head}."]
    for offer in (offer for offer in fleet.offers if offer.paid):
        used = fleet.node_counts.get(offer.node_type, 0)
        lines.append(f"The cost includes all {offer.quota} paid {offer.node_type}, of which the fleet uses {used}.")
    return lines


def _nodes(fleet: FleetPlan) -> str:
    counts = []
    for node_type, most in fleet.node_counts.items():
        fewest = fleet.min_nodes.get(node_type, 0)
        counts.append(f"{most if fewest == most else f'{fewest} to {most}'} x {node_type}")
    return ", ".join(counts)


def _devices(plan: Plan) -> str:
    return ", ".join(
        placement.api or f"{placement.replicas} x {plan.replica_size(placement)} of {placement.node_type}"
        for placement in plan.placements
    )


def _signed(usd: float) -> str:
    return "$0" if abs(usd) < 0.005 else f"{'+' if usd > 0 else '-'}{dollars(abs(usd))}"
