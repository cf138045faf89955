"""Notes on shadow mode, on shifts in traffic and on missing audits, for reports and the dashboard."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost import formatting
from coe.cost.model import SECONDS_PER_HOUR
from coe.errors import Command
from coe.ledger.report.findings.headline import headline
from coe.ledger.report.pricing.baseline import as_served, at_paid_share, compare, planned_usd_per_hour
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.sums.usage import Usage
from coe.ledger.report.types import TimeWindow
from coe.router.audit_sizing import audit_fees_usd
from coe.router.audits import usd_per_audit
from coe.types import Plan
from coe.types.decisions import UNCOMPARED_SIDES, side_key
from coe.types.shift import ShiftStatus
from coe.types.sums import cut


def not_monitored(plan: Plan) -> str:
    """Return the sentence for a plan without audits."""
    shifts = "" if plan.answer_profile is None else " A shift in traffic raises an alert."
    return f"Live {plan.workload.measure} is not monitored.{shifts}"


def shift_alert(plan: Plan, status: ShiftStatus | None, *, has_audits: bool) -> str:
    """Return the text of the shift alert, which is empty unless that is firing."""
    if status is None or status.since_s is None:
        return ""

    step = f"see the audits in {Command('report')}"
    if not has_audits:
        step = f"set `monitoring: audits` in coe.yaml to measure it, or {recovery_steps(plan, samples_inputs=False)}"

    first_tier = " + ".join(plan.cascade.tiers[0].members)
    return (
        f"Shift: since {formatting.moment(status.since_s)}, the queries differ from the certification rows. The first "
        f"tier ({first_tier}) decides differently: {status.says}. This proves no loss of {plan.workload.measure}, but "
        f"the certificate may not apply. Next: {step}"
    )


def cleared_shift_notes(status: ShiftStatus | None, window: TimeWindow) -> Iterator[str]:
    """Yield a note if the latest shift alert that has cleared was firing within a report's period."""
    if status is not None and status.previous is not None and cut([status.previous], window.start_s, window.end_s):
        yield (
            f"A shift alert fired and cleared ({formatting.span(*status.previous)}): the queries then differed from "
            "the certification rows, which proves no loss."
        )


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
    cascade = plan.cascade.without_shadow
    return plan.model_copy(update={**dict(plan.after_shadow), "cascade": cascade, "after_shadow": None})


def shadow_findings(plan: Plan, usage: Usage, audits: Audited | None) -> Iterator[str]:
    """Yield what a cascade in shadow mode would have changed and saved. `usage` must cover the time of the audits."""
    reference = plan.cascade.shadow_of
    compared = usage.answers - usage.totals.degraded  # The reference model did not give the degraded answers.
    compared -= sum(usage.totals.decisions[side_key(side, "answers")] for side in UNCOMPARED_SIDES)
    if reference is None or audits is None or compared <= 0:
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
    served = at_paid_share(as_served(live, usage), usage)
    usd_per_hour = planned_usd_per_hour(served, usage) + extra_per_hour * _usd_per_escalation(plan)

    comparison = compare(live, usage, usd_per_hour * usage.window.hours)
    saving = headline(comparison.plan, comparison.month, usage.rate_per_s)
    yield f"Estimate for this traffic without shadow mode: {saving.sentence}"


def _usd_per_escalation(plan: Plan) -> float:
    """Return the cost of one more query in the last tier, including the idle time that comes with its busy time."""
    fees_usd = audit_fees_usd(plan)
    return fees_usd + (usd_per_audit(plan) - fees_usd) / plan.workload.target_utilisation
