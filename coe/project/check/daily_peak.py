"""What `coe check` says about a constant load that may really be a daily peak. `coe plan` prices that month in full."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import monthly
from coe.ledger.report.views.month import load_warnings, unpriced_autoscaling_advice
from coe.placement.month import can_shrink, has_nodes_to_release, with_daily_cycle
from coe.placement.request import PlanRequest
from coe.project.folder import ProjectFolder
from coe.project.stages.stored_advice import stored_notes
from coe.types import Plan
from coe.types.loads import TYPICAL_PEAK_TO_MEAN
from coe.types.notes import Note


def daily_peak_notes(project: ProjectFolder, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield a warning if the autoscaled baseline would beat a fixed plan, and a tip if the plan could shrink."""

    def warnings() -> list[Note]:
        return list(load_warnings(plan, with_daily_cycle(plan, request, is_baseline_only=True)))

    if has_nodes_to_release(plan) and _baseline_may_win(plan):
        yield from stored_notes(project, "autoscaled-baseline", request, warnings, plan)
    if can_shrink(plan):
        yield Note("autoscaling", unpriced_autoscaling_advice(plan))


def _baseline_may_win(plan: Plan) -> bool:
    """Return whether the baseline would cost less at the mean load if its nodes were always at their target."""
    cost = monthly(plan)
    baseline = plan.baseline
    if baseline is None or cost.is_single:
        return False

    # Fees are not rent, and so do not grow with the headroom.
    target = 1.0 if baseline.fees_usd_per_hour else plan.workload.target_utilisation
    peak_usd_per_hour = min(baseline.cost.usd_per_hour_usage / target, baseline.cost.usd_per_hour_allocation)
    return HOURS_PER_MONTH * peak_usd_per_hour / TYPICAL_PEAK_TO_MEAN < cost.usd
