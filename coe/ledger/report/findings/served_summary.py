"""The summary of a service: that of its plan, with the figures that its traffic has measured."""

from __future__ import annotations

from collections.abc import Sequence

from coe.cost import formatting
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import SAME
from coe.cost.peaks import calls_per_query
from coe.io.storage.migrations.plans import has_estimated_price
from coe.ledger.report.findings.quality import Quality, row_of
from coe.ledger.report.pricing.baseline import Comparison, downsized_month, is_rounded_down, is_underused
from coe.ledger.report.pricing.bill import Bill
from coe.ledger.report.pricing.timeline import is_stand_in
from coe.ledger.report.speeds import Speed
from coe.ledger.report.summary import (
    Evidence,
    Summary,
    SummaryCost,
    SummaryFigure,
    accuracy_figure,
    baseline_figure,
    cost_figure,
    escalated_figure,
    node_cost,
    planned_summary,
    summary_tiers,
    usd_per_million,
    utilization_figure,
    with_other_costs,
)
from coe.ledger.report.sums.tier_flow import tier_flow
from coe.ledger.report.sums.usage import Usage
from coe.router.audits import audits_can_refute
from coe.types import Placement, Plan
from coe.types.base import significant

SIMULATED = Evidence("estimated", "in a simulation")


def served_summary(
    plan: Plan,
    usage: Usage,
    bill: Bill,
    comparison: Comparison,
    speeds: Sequence[Speed],
    quality: Quality,
) -> Summary:
    """Return the summary of a window of service.

    Args:
        plan: The served plan.
        usage: What it used in the window.
        bill: The price of that.
        comparison: The bill beside the baseline.
        speeds: The measured speeds of the deployments.
        quality: What is known of the answers' accuracy.
    """
    planned = planned_summary(comparison.plan)
    if not usage.window.seconds:
        return planned

    month = comparison.month
    has_real_prices = not (is_stand_in(plan) or has_estimated_price(plan))
    is_metered = has_real_prices and month.mistakes_usd is None
    spending = Evidence("measured" if is_metered else "estimated", f"over {formatting.duration(usage.window.seconds)}")
    cost = cost_figure("cost", month.usd, usage.rate_per_s, SIMULATED if usage.window.is_simulated else spending)
    if usage.served_per_s > (1 + SAME) * usage.rate_per_s:
        cost = cost.model_copy(update={"detail": f"{cost.detail} with the start-up"})

    baseline = _baseline(comparison, usage)
    flow = tier_flow(plan, usage)
    requests = usage.totals.requests

    tiers, escalated = planned.tiers, planned.escalated
    if flow.reach is not None:
        tiers = summary_tiers(plan, [reached / requests for reached in flow.reached])
        queries = "queries" if flow.queries == requests else "decided queries"
        escalated = escalated_figure(plan.cascade, flow.reach, _from_traffic(usage, flow.queries), queries)

    return Summary(
        tiers=tiers,
        cost=cost,
        usd_per_million=usd_per_million(month.usd, usage.rate_per_s),
        baseline=baseline,
        saved_usd_per_month=None if baseline is None else baseline.value - month.usd,
        failed=_failed(usage),
        escalated=escalated,
        utilization=_highest_utilization(plan, comparison.plan, usage, speeds),
        accuracy=_served_accuracy(plan, quality) or planned.accuracy,
        guarantee=" ".join(filter(None, [planned.guarantee, _uncovered(plan, usage)])),
        costs=with_other_costs(plan, month, _rents(plan, bill)),
    )


def _failed(usage: Usage) -> SummaryFigure | None:
    totals = usage.totals
    if not totals.failed:
        return None

    share = totals.failed / totals.requests
    text = f"{significant(100 * share)}%"
    evidence = _from_traffic(usage, totals.requests)
    return SummaryFigure(name="failed", value=share, text=text, detail="of all queries", **evidence._asdict())


def _uncovered(plan: Plan, usage: Usage) -> str:
    """Count the answers that the certificate does not cover; empty if there are none."""
    degraded = usage.totals.degraded
    if not degraded or plan.cascade.certificate is None:
        return ""

    answers = "1 degraded answer" if degraded == 1 else f"{degraded:,} degraded answers"
    return f"This does not cover {answers} of {usage.totals.answers:,}."


def _from_traffic(usage: Usage, queries: int) -> Evidence:
    return SIMULATED if usage.window.is_simulated else _measured_on(queries)


def _measured_on(count: int, singular: str = "query", plural: str = "queries") -> Evidence:
    return Evidence("measured", f"on {count:,} {singular if count == 1 else plural}")


def _baseline(comparison: Comparison, usage: Usage) -> SummaryFigure | None:
    """Return the single model's cost on the nodes that this load needs, as the headline states it."""
    plan = comparison.plan
    load_per_s = comparison.load_per_s
    if not usage.answers:
        return None
    if not is_underused(plan, load_per_s):
        return baseline_figure(comparison.month, usage.rate_per_s)

    basis = "as a lower bound" if is_rounded_down(plan, load_per_s) else "at this load"
    return baseline_figure(downsized_month(plan, comparison.month, load_per_s), usage.rate_per_s, basis)


def _rents(plan: Plan, bill: Bill) -> list[SummaryCost]:
    """Return the rent of each instance type at this rate of spending, with its mean number of nodes."""
    hours = bill.window.hours
    costs = []
    for node in bill.nodes:
        count = significant(node.node_hours / hours)
        costs.append(node_cost(plan, node.node_type, count, HOURS_PER_MONTH * node.usd / hours, has_shares=False))
    return costs


def utilization(plan: Plan, placement: Placement, usage: Usage, speeds: Sequence[Speed]) -> float:
    """Return the load of a deployment, as a fraction of its throughput at its measured or planned speed."""
    slowdown = next((speed.factor for speed in speeds if speed.placement.deployment == placement.deployment), 1.0)
    return slowdown * _utilization_at_planned_speed(plan, placement, usage)


def _highest_utilization(plan: Plan, served_plan: Plan, usage: Usage, speeds: Sequence[Speed]) -> SummaryFigure:
    busiest = max(plan.placements, key=lambda placement: utilization(plan, placement, usage, speeds))
    is_measured = any(speed.placement.deployment == busiest.deployment for speed in speeds)
    evidence = Evidence("measured") if is_measured else Evidence("estimated", "from the load")
    return utilization_figure(served_plan, busiest, utilization(plan, busiest, usage, speeds), evidence)


def _utilization_at_planned_speed(plan: Plan, placement: Placement, usage: Usage) -> float:
    """Scale a deployment's planned utilization to the items that it received, which include audits."""
    calls = usage.totals.calls.get((plan.cascade.tier_of(placement.member), placement.member, placement.node_type))
    if calls is None or not usage.served_s:
        return 0.0

    items_per_s = usage.routers * calls.items / usage.served_s / usage.window.clusters
    planned_per_s = plan.workload.rate_per_s * calls_per_query(plan, placement.member) * placement.traffic
    if placement.utilisation and planned_per_s:
        return placement.utilisation * items_per_s / planned_per_s
    return items_per_s * placement.full_s / placement.batch_size / placement.replicas


def _served_accuracy(plan: Plan, quality: Quality) -> SummaryFigure | None:
    """Return the accuracy on a benchmark's labels, or the disagreement in recent audits; None without either."""
    if (served := row_of(quality.rows, "cascade")) is not None:
        reference = row_of(quality.rows, "reference")
        of_reference = None if reference is None else reference.accuracy
        return accuracy_figure(plan, served.accuracy, of_reference, _measured_on(served.items))

    audits = quality.audits
    is_comparable = plan.workload.is_label_free and audits_can_refute(plan.cascade)
    if audits is None or audits.rate is None or not audits.window_observed or not is_comparable:
        return None

    evidence = _measured_on(audits.window_observed, "recent audit", "recent audits")
    return accuracy_figure(plan, 1 - audits.rate, None, evidence)
