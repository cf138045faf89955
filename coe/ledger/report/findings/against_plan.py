"""The observed figures beside the plan's and the baseline's: dollars per query, reach and time per item."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from coe.cost.model import SECONDS_PER_HOUR
from coe.ledger.report.findings.quality import Quality, row_of
from coe.ledger.report.pricing.baseline import Comparison, planned_usd_per_1k, planned_usd_per_hour
from coe.ledger.report.pricing.bill import Bill, per_1k
from coe.ledger.report.sums.tier_flow import planned_accepted, planned_reach, tier_flow
from coe.ledger.report.sums.usage import Usage
from coe.ledger.report.types import Basis, BestSingle, CallRow, MeteredCost, PlannedAndMetered, Saving, TierRow
from coe.types import Plan, Tier

# --- Dollars per query ---


def metered_costs(plan: Plan, usage: Usage, bill: Bill, quality: Quality) -> tuple[MeteredCost, MeteredCost]:
    """Return the bill on the bases of usage and of allocation. The predicted allocation follows the observed load."""
    hours = usage.window.hours

    def cost(basis: Basis, usd: float, predicted_per_hour: float, predicted_per_1k: float) -> MeteredCost:
        usd_per_1k = per_1k(usd, usage.answers)
        planned_per_1k = planned_usd_per_1k(plan, basis)
        return MeteredCost(
            basis=basis,
            usd=usd,
            usd_per_hour=usd / hours if hours else None,
            usd_per_1k=usd_per_1k,
            usd_per_1k_correct=_per_correct(usd_per_1k, quality.observed),
            usd_per_hour_predicted=predicted_per_hour,
            usd_per_1k_predicted=predicted_per_1k,
            usd_per_1k_correct_predicted=_per_correct(predicted_per_1k, plan.stats.accuracy) or 0.0,
            usd_per_1k_planned=planned_per_1k,
            usd_per_1k_correct_planned=_per_correct(planned_per_1k, plan.stats.accuracy),
        )

    usd_per_hour = planned_usd_per_hour(plan, usage)
    queries_per_hour = SECONDS_PER_HOUR * (usage.rate_per_s or plan.workload.rate_per_s)
    return (
        cost("usage", bill.usage_usd, plan.cost.usd_per_hour_usage, plan.cost.usd_per_1k_usage),
        cost("allocation", bill.usd, usd_per_hour, 1000 * usd_per_hour / queries_per_hour),
    )


def best_single(
    comparison: Comparison, usage: Usage, costs: tuple[MeteredCost, MeteredCost], quality: Quality
) -> BestSingle | None:
    """Return the baseline with its dollars per query on both bases; None if the plan has no baseline."""
    baseline = comparison.plan.baseline
    if baseline is None or comparison.single_usd_per_hour is None:
        return None

    observed = row_of(quality.rows, "best single model")
    accuracy = baseline.accuracy if observed is None else observed.accuracy

    on_usage, on_allocation = costs
    allocation_per_1k = per_1k(comparison.single_usd_per_hour * usage.window.hours, usage.answers)
    savings = (
        _saving(on_usage, baseline.cost.usd_per_1k_usage, accuracy),
        _saving(on_allocation, allocation_per_1k, accuracy),
    )

    return BestSingle(
        member=baseline.member,
        node_type=baseline.node_type,
        nodes=baseline.nodes,
        savings=tuple(s for s in savings if s is not None),
        note=baseline.note,
        is_uncertified=baseline.is_uncertified,
        engine=baseline.engine,
    )


def _saving(cascade: MeteredCost, baseline_per_1k: float | None, accuracy: float) -> Saving | None:
    """Return the saving on one basis; None if nothing was answered."""
    if cascade.usd_per_1k is None or baseline_per_1k is None:
        return None

    correct = _per_correct(baseline_per_1k, accuracy)
    return Saving(
        basis=cascade.basis,
        cascade_usd_per_1k=cascade.usd_per_1k,
        baseline_usd_per_1k=baseline_per_1k,
        saved=_saved(cascade.usd_per_1k, baseline_per_1k),
        saved_planned=_saved(cascade.usd_per_1k_predicted, baseline_per_1k),
        cascade_usd_per_1k_correct=cascade.usd_per_1k_correct,
        baseline_usd_per_1k_correct=correct,
        saved_correct=_saved(cascade.usd_per_1k_correct, correct),
    )


def _saved(cascade: float | None, baseline: float | None) -> float | None:
    return 1 - cascade / baseline if cascade is not None and baseline else None


def _per_correct(usd: float | None, accuracy: float | None) -> float | None:
    return usd / accuracy if usd is not None and accuracy else None


# --- Tiers and models ---


def tier_rows(plan: Plan, usage: Usage, bill: Bill, quality: Quality) -> Iterator[TierRow]:
    """Yield the reach, the escalations and the dollars of each tier."""
    stats = plan.stats
    flow = tier_flow(plan, usage)
    expected_reach = planned_reach(plan)
    expected_accepted = planned_accepted(plan)

    for number, tier in enumerate(plan.cascade.tiers):
        reached = flow.reached[number]
        accepted = flow.accepted[number]
        calls = [row for row in bill.calls if row.tier == number]

        yield TierRow(
            tier=number,
            members=tier.members,
            rule=rule_in_words(tier),
            reach_predicted=expected_reach[number],
            reach=reached / flow.queries if flow.queries else None,
            accepted_predicted=expected_accepted[number],
            accepted=accepted / flow.queries if flow.queries else None,
            escalated_predicted=_escalated(expected_accepted[number], expected_reach[number]) or 0.0,
            escalated=_escalated(reached if tier is plan.cascade.tiers[-1] else accepted, reached),
            accuracy_predicted=stats.accuracy_accepted[number],
            accuracy=None if quality.by_tier is None else quality.by_tier[number],
            usd_per_1k_predicted=sum(row.usd_per_1k_predicted for row in calls),
            usd_per_1k=per_1k(sum(row.usd + row.usd_fees for row in calls), usage.answers),
        )


def _escalated(accepted: float, reached: float) -> float | None:
    return min(1.0, max(0.0, 1 - accepted / reached)) if reached else None


def rule_in_words(tier: Tier) -> str:
    """Describe the condition for a tier's answer: ``3 of 3 votes``, ``score at least 0.83``."""
    if tier.always_answers:
        return "always answers"
    if tier.quorum is not None:
        score = "" if tier.threshold is None else f", score at least {tier.threshold:.4g}"
        return f"{tier.quorum} of {len(tier.members)} votes{score}"
    return f"{tier.rule_in_words} at least {tier.threshold:.4g}"


def planned_and_metered(
    plan: Plan,
    costs: Sequence[MeteredCost],
    quality: Quality,
    tiers: Sequence[TierRow],
    calls: Sequence[CallRow],
) -> Iterable[PlannedAndMetered]:
    """Yield every figure that the plan predicts and the service shows."""
    for cost in costs:
        name = f"{cost.basis}, $ per 1,000 queries"
        yield PlannedAndMetered(name=name, unit="usd", predicted=cost.usd_per_1k_predicted, metered=cost.usd_per_1k)

    _, rented = costs
    name = "allocation, $ per hour"
    yield PlannedAndMetered(name=name, unit="usd", predicted=rented.usd_per_hour_predicted, metered=rented.usd_per_hour)

    if (mistakes := plan.stats.mistakes_usd) is not None:
        name = "mistakes, $ per query"
        yield PlannedAndMetered(name=name, unit="usd", predicted=mistakes, metered=quality.mistakes_usd)

    cascade = row_of(quality.rows, "cascade")
    observed = cascade.accuracy if cascade is not None else None
    yield PlannedAndMetered(name=plan.workload.measure, unit="share", predicted=plan.stats.accuracy, metered=observed)

    for tier in tiers[1:]:
        name = f"reach of tier {tier.tier + 1}"
        yield PlannedAndMetered(name=name, unit="share", predicted=tier.reach_predicted, metered=tier.reach)

    for row in calls:
        if row.batch_predicted is not None and row.busy_per_item_predicted_s is not None:
            name = f"busy per item, {row.member} on {row.node_type}"
            yield PlannedAndMetered(
                name=name, unit="s", predicted=row.busy_per_item_predicted_s, metered=row.busy_per_item_s
            )
            name = f"items per call, {row.member} on {row.node_type}"
            yield PlannedAndMetered(name=name, unit="items", predicted=row.batch_predicted, metered=row.batch)
