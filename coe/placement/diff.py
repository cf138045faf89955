"""Compares two plans: what changes in cost, deployments, guarantees and cascade, and whether that needs a redeploy."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from coe.cost.increase import FleetCost
from coe.cost.model import HOURS_PER_MONTH
from coe.types import Certificate, CostLine, Placement, Plan, PredictedCost

_USD_TOLERANCE = 1e-9
_RELATIVE_TOLERANCE = 1e-6
"""Amounts that are closer than this count as unchanged."""

_LINE_DECIMALS = 4

_MIN_VISIBLE_RATIO = 0.0005
"""Smaller relative changes would be printed as 0.0%."""


@dataclass(frozen=True)
class PlanChange:
    """One property of a plan, formatted before and after. `ratio` is its relative change if it is a cost."""

    what: str
    before: str
    after: str
    ratio: float | None = None


@dataclass(frozen=True)
class PlanDiff:
    """The differences between two plans.

    Attributes:
        before: The name of the first plan.
        after: The name of the second plan.
        cost_increase: The relative change in allocation cost per query.
        dollars: The total costs, whether or not they changed.
        lines: The lines of the allocation cost that changed.
        placements: The deployments and routers that changed.
        promises: The changes to the workload, the guarantees and the cascade.
    """

    before: str
    after: str
    cost_increase: float
    dollars: tuple[PlanChange, ...]
    lines: tuple[PlanChange, ...]
    placements: tuple[PlanChange, ...]
    promises: tuple[PlanChange, ...]


def diff(before: Plan, after: Plan, names: tuple[str, str] = ("before", "after")) -> PlanDiff:
    """Compare two plans. The cost increase is per query, so their loads may differ."""
    return PlanDiff(
        before=names[0],
        after=names[1],
        cost_increase=_relative_increase(
            _mean_cost(before).usd_per_1k_allocation, _mean_cost(after).usd_per_1k_allocation
        ),
        dollars=tuple(_total_changes(before, after)),
        lines=tuple(_line_changes(before.allocation_lines, after.allocation_lines)),
        placements=tuple(_placement_changes(before, after)),
        promises=tuple(_property_changes(before, after)),
    )


def fleet_cost(plan: Plan) -> FleetCost:
    """Return what a cost gate compares of a plan."""
    counts: Mapping[str, float] = plan.node_counts
    if plan.month is not None:
        counts = {name: hours / HOURS_PER_MONTH for name, hours in plan.month.served.node_hours.items()}

    nodes = [(plan.offer(name), count) for name, count in counts.items()]
    return FleetCost(_mean_cost(plan).usd_per_hour_allocation, nodes, plan.mean_rate_per_s)


def _mean_cost(plan: Plan) -> PredictedCost:
    """Return a plan's cost, averaged over the month if its load varies."""
    month = plan.month
    if month is None:
        return plan.cost

    usage_usd_per_hour = plan.cost.usd_per_hour_usage * month.mean_per_s / plan.workload.rate_per_s
    return PredictedCost.of(
        usage_usd_per_hour, month.served.usd / HOURS_PER_MONTH, month.mean_per_s, plan.stats.accuracy
    )


def _relative_increase(old: float, new: float) -> float:
    if old:
        return new / old - 1
    return math.inf if new else 0.0


def _total_changes(before: Plan, after: Plan) -> Iterator[PlanChange]:
    has_mistakes = before.stats.mistakes_usd is not None or after.stats.mistakes_usd is not None
    old_totals = _totals_usd(before, with_mistakes=has_mistakes)
    new_totals = _totals_usd(after, with_mistakes=has_mistakes)

    for name, old in old_totals.items():
        new = new_totals[name]
        new = old if _is_same_amount(old, new) else new

        decimals = max(_decimals_to_show(old), _decimals_to_show(new))
        decimals = _decimals_to_distinguish(old, new, decimals)
        yield PlanChange(name, f"${old:,.{decimals}f}", f"${new:,.{decimals}f}", new / old - 1 if old else None)


def _is_same_amount(old_usd: float, new_usd: float) -> bool:
    return math.isclose(old_usd, new_usd, rel_tol=_RELATIVE_TOLERANCE, abs_tol=_USD_TOLERANCE)


def _decimals_to_show(usd: float) -> int:
    """Return the number of decimals for three significant digits, and at least for cents."""
    if usd < _USD_TOLERANCE:
        return 2
    return max(2, 2 - math.floor(math.log10(usd)))


def _decimals_to_distinguish(old_usd: float, new_usd: float, minimum: int) -> int:
    """Return the fewest decimals, from `minimum` on, with which different amounts are printed differently."""
    decimals = minimum
    while not _is_same_amount(old_usd, new_usd) and round(old_usd, decimals) == round(new_usd, decimals):
        decimals += 1
    return decimals


def _totals_usd(plan: Plan, *, with_mistakes: bool) -> dict[str, float]:
    cost = _mean_cost(plan)
    totals = {
        "allocation cost per month": HOURS_PER_MONTH * cost.usd_per_hour_allocation,
        "usage cost per month": HOURS_PER_MONTH * cost.usd_per_hour_usage,
        "allocation cost per million queries": 1000 * cost.usd_per_1k_allocation,
        "usage cost per million queries": 1000 * cost.usd_per_1k_usage,
    }
    if with_mistakes:
        totals["cost of mistakes per million queries"] = 1e6 * (plan.stats.mistakes_usd or 0.0)
    return totals


def _line_changes(before: Sequence[CostLine], after: Sequence[CostLine]) -> Iterator[PlanChange]:
    """Yield the cost lines that were added or removed, or whose amount or unit price changed."""
    old_lines = {line.name: line for line in before}
    new_lines = {line.name: line for line in after}

    for name in old_lines | new_lines:
        old = old_lines.get(name)
        new = new_lines.get(name)
        if old is None or new is None:
            yield PlanChange(name, _format_line(old), _format_line(new))
        elif not (_is_same_amount(old.usd, new.usd) and _is_same_amount(old.unit_price_usd, new.unit_price_usd)):
            decimals = _decimals_to_distinguish(old.usd, new.usd, _LINE_DECIMALS)
            decimals = _decimals_to_distinguish(old.unit_price_usd, new.unit_price_usd, decimals)
            ratio = new.usd / old.usd - 1 if old.usd else None
            yield PlanChange(name, _format_line(old, decimals), _format_line(new, decimals), ratio)


def _format_line(line: CostLine | None, decimals: int = _LINE_DECIMALS) -> str:
    if line is None:
        return "-"
    return f"{line.quantity:g} {line.unit} x ${line.unit_price_usd:.{decimals}f} = ${line.usd:.{decimals}f}"


def _placement_changes(before: Plan, after: Plan) -> Iterator[PlanChange]:
    """Yield the deployments that were added, removed or changed, then any change to the routers."""
    old_placements = {placement.deployment: placement for placement in before.placements}
    new_placements = {placement.deployment: placement for placement in after.placements}

    for name in old_placements | new_placements:
        old = _format_placement(old_placements.get(name))
        new = _format_placement(new_placements.get(name))
        if old != new:
            yield PlanChange(name, old, new)

    if _format_routers(before) != _format_routers(after):
        yield PlanChange("routers", _format_routers(before), _format_routers(after))


def _format_placement(placement: Placement | None) -> str:
    if placement is None:
        return "-"
    unit = " vCPU" if placement.on_vcpus else ""
    return f"{placement.replicas} x {placement.share:g}{unit}, batch <= {placement.batch_size}"


def _format_routers(plan: Plan) -> str:
    per_node = f", up to {plan.router.per_node} per node" if plan.router.per_node > 1 else ""
    return f"{plan.router.replicas} x {plan.router.in_words}{per_node}"


def _property_changes(before: Plan, after: Plan) -> Iterator[PlanChange]:
    new_properties = _format_properties(after)
    for name, old in _format_properties(before).items():
        if old != new_properties[name]:
            yield PlanChange(name, old, new_properties[name])


def _format_properties(plan: Plan) -> dict[str, str]:
    """Return the plan's cascade, workload, latency and accuracy as text, by the label under which each is shown."""
    workload = plan.workload
    certificate = plan.cascade.certificate
    gates = [f"{tier.rule_in_words} {tier.bar:g}" for tier in plan.cascade.tiers[:-1]]

    return {
        "cascade": plan.cascade.in_words,
        "gates": ", ".join(gates) or "none",
        "load": f"{workload.rate_per_s:g}/s",
        "mean load": "constant" if plan.month is None else f"{plan.month.mean_per_s:g}/s",
        "autoscaling": "on" if plan.month is not None and plan.month.is_autoscaled else "off",
        "latency SLO": f"{workload.latency_quantile:.0%} within {workload.latency_s:g} s",
        "latency bound": f"{plan.latency_bound_s:.3f} s",
        "accuracy": "" if workload.is_label_free else f"{plan.stats.accuracy:.2%}",
        "differs": f"{1 - plan.stats.accuracy:.2%}" if workload.is_label_free else "",
        "reach": ", ".join(f"{reach:.1%}" for reach in plan.stats.reach),
        "certificate": "none" if certificate is None else _certified_limit(certificate),
        "budget": "" if workload.budget is None else str(workload.budget),
    }


def _certified_limit(certificate: Certificate) -> str:
    if certificate.claim == "error":
        return f"at least {certificate.min_accuracy:.1%}"
    return f"{abs(certificate.epsilon):.2%} {'above' if certificate.epsilon < 0 else 'below'} {certificate.reference}"


# --- Output ---


def format_diff(plan_diff: PlanDiff) -> str:
    """Format the differences for a terminal."""
    monthly = plan_diff.dollars[0]
    amounts = _format_change(monthly, unit=" a month")
    headline = f"{plan_diff.before} -> {plan_diff.after}: {amounts}, {_format_increase(plan_diff.cost_increase)}"

    sections = {
        "Dollars": plan_diff.dollars,
        "Allocation cost": plan_diff.lines,
        "Deployments": plan_diff.placements,
        "Guarantees, SLOs and cascade": plan_diff.promises,
    }
    blocks = [_format_section(title, changes) for title, changes in sections.items() if changes]
    return "\n\n".join([headline, *blocks]) + "\n"


def _format_change(change: PlanChange, unit: str = "") -> str:
    if change.before == change.after:
        return f"{change.before}{unit} (unchanged)"
    return f"{change.before} -> {change.after}{unit}"


def _format_increase(increase: float) -> str:
    if abs(increase) < _MIN_VISIBLE_RATIO:
        return "the same cost per query"
    return f"{abs(increase):.1%} {'more' if increase > 0 else 'less'} per query"


def _format_section(title: str, changes: Sequence[PlanChange]) -> str:
    width = max(len(change.what) for change in changes)
    lines = [title]
    for change in changes:
        line = f"  {change.what:<{width}}  {_format_change(change)}"
        if change.ratio is not None and abs(change.ratio) >= _MIN_VISIBLE_RATIO:
            line += f"  ({change.ratio:+.1%})"
        lines.append(line)
    return "\n".join(lines)
