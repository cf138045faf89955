"""Notes on shadow mode and on missing audits, for reports and the dashboard."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost.model import SECONDS_PER_HOUR
from coe.errors import Command
from coe.report import formatting
from coe.report.findings.headline import headline
from coe.report.pricing.baseline import as_served, compare, planned_usd_per_hour
from coe.report.sums.audits import Audited
from coe.report.sums.usage import Usage
from coe.router.audit_sizing import audit_fees_usd
from coe.router.audits import usd_per_audit
from coe.types import Plan


def not_monitored(plan: Plan) -> str:
    """Return the sentence for a plan without audits."""
    return f"Live {plan.workload.measure} is not monitored."


def needs_monitoring(plan: Plan) -> bool:
    """Return whether a plan's answers can differ from the reference model's."""
    return plan.cascade.members != (plan.workload.reference,)


def recovery_steps(plan: Plan, *, samples_inputs: bool) -> str:
    """Return the steps from a drift alert to a new certificate. Older rows would dilute the new ones in its test."""
    is_label_free = plan.workload.is_label_free
    certificate = plan.cascade.certificate
    has_groups = certificate is not None and certificate.groups is not None

    if has_groups or not samples_inputs:
        rows = "recent rows" if is_label_free else "recent labeled rows"
        return f"replace the data with {rows}, then run {Command('check')}, then {Command('up')}"
    if is_label_free:
        return f"{Command('sample', '--recertify')}, then {Command('up')}, then {Command('report')}"

    recertify = Command("sample", "--recertify", "--labels", "labels.csv")
    return f"{Command('sample')}, label its rows in labels.csv, then {recertify}, then {Command('up')}"


def live_plan(plan: Plan) -> Plan:
    """Return a plan in shadow mode with the costs that it will have afterward. The result is only for pricing."""
    assert plan.after_shadow is not None
    cascade = plan.cascade.model_copy(update={"shadow_of": None})
    return plan.model_copy(update={**dict(plan.after_shadow), "cascade": cascade, "after_shadow": None})


def shadow_findings(plan: Plan, usage: Usage, audits: Audited | None) -> Iterator[str]:
    """Yield what a cascade in shadow mode would have changed and saved. `usage` must cover the time of the audits."""
    reference = plan.cascade.shadow_of
    compared = usage.answers - usage.totals.degraded  # The reference model did not give the degraded answers.
    if reference is None or audits is None or not compared:
        return

    live = live_plan(plan)
    planned_reach = live.stats.calls.get(reference, 0.0)
    reach = max(0.0, 1 - audits.observed / compared)
    yield (
        f"The cascade would have changed {audits.differing:,} of {compared:,} answers "
        f"({formatting.percent(audits.differing / compared, 2)}), and called {reference} for about "
        f"{formatting.percent(reach)} (planned: {formatting.percent(planned_reach)})."
    )

    # More escalations than planned need more replicas. Fewer are not assumed to free any.
    extra_per_hour = max(0.0, reach - planned_reach) * usage.rate_per_s * SECONDS_PER_HOUR
    usd_per_hour = planned_usd_per_hour(as_served(live, usage), usage) + extra_per_hour * _usd_per_escalation(plan)

    comparison = compare(live, usage, usd_per_hour * usage.window.hours)
    saving = headline(comparison.plan, comparison.month, usage.rate_per_s)
    yield f"Estimate for this traffic without shadow mode: {saving.sentence}"


def _usd_per_escalation(plan: Plan) -> float:
    """Return the cost of one more query in the last tier, including the idle time that comes with its busy time."""
    fees_usd = audit_fees_usd(plan)
    return fees_usd + (usd_per_audit(plan) - fees_usd) / plan.workload.target_utilisation
