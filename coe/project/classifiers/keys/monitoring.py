"""A project's audits, from the keys `monitoring` and `service.audits`, and their description in `coe check`."""

from __future__ import annotations

from coe.project.file import AuditSettings, ProjectFile
from coe.report.findings.monitoring import live_plan, needs_monitoring, not_monitored
from coe.report.formatting import duration
from coe.report.money import dollars, monthly
from coe.router.audit_sizing import AuditForecast, forecast_audits, sized_share, sized_usd_per_hour
from coe.router.audits import audits_can_refute, default_audits, measured_threshold, with_alert_threshold
from coe.types import BEST, Audits, Plan
from coe.types.base import significant
from coe.types.tables import PredictionTable


def audits_of(file: ProjectFile, plan: Plan, predictions: PredictionTable) -> Audits | None:
    """Return the audits of a plan, or None if they are off or the plan has only one tier."""
    is_shadow = plan.cascade.shadow_of is not None
    if len(plan.cascade.tiers) == 1 and not is_shadow:
        return None
    if not file.asks_for_audits and not is_shadow:
        return None if "audits" in file.service.model_fields_set else default_audits(plan)

    settings = file.service.audits or AuditSettings()
    values = settings.model_dump()
    if is_shadow or settings.share is None:
        threshold = settings.alarm_above or _default_threshold(plan, predictions, settings)
        values["alarm_above"] = threshold
        values["share"] = 1.0 if is_shadow else sized_share(plan, threshold)

    if is_shadow or settings.usd_per_hour is None:
        values["usd_per_hour"] = sized_usd_per_hour(plan, values["share"])
    if is_shadow:
        values["tighten"] = False
    return Audits.model_validate(values)


def _default_threshold(plan: Plan, predictions: PredictionTable, settings: AuditSettings) -> float:
    """Return the allowed loss, or more if the cascade differed more often when its accuracy was certified."""
    allowed_loss = 0.0 if plan.workload.seeks_accuracy else plan.workload.max_accuracy_loss
    if audits_can_refute(plan.cascade):
        return allowed_loss

    measured = measured_threshold(plan.cascade, predictions, settings.delta, tighten=settings.tighten)
    return max(allowed_loss, measured)


def audit_forecast(plan: Plan, audits: Audits | None, predictions: PredictionTable) -> AuditForecast | None:
    """Return the cost and detection delay of sampled audits, or None if there are none."""
    if audits is None or plan.cascade.shadow_of is not None:
        return None
    return forecast_audits(plan, with_alert_threshold(audits, plan, predictions))


def monitoring_line(file: ProjectFile, plan: Plan, forecast: AuditForecast | None) -> str:
    """Describe how live accuracy is monitored, and at what price. Empty if there is nothing to audit."""
    reference = plan.workload.reference
    if plan.cascade.shadow_of is not None:
        saving = monthly(live_plan(plan)).sentence
        return f"Clients get the answers of {reference}. Once you write `monitoring: audits`: {saving}"

    # Only queries keep a model running, and an audit tier gets none.
    scaling = file.service.scaling
    if plan.cascade.has_audit_tier and scaling is not None and not scaling.min_replicas_of(reference):
        return (
            f"{not_monitored(plan)} Audits do not start {reference} once it has scaled to zero. "
            "Set its `service.scaling.min_replicas` to 1."
        )

    if forecast is not None:
        return _audits_line(plan, forecast)
    if not needs_monitoring(plan):
        # With `best`, a cheap model may have become the reference without the user's knowledge.
        is_unexpected = file.asks_for_audits and file.reference == BEST and not file.cascade
        return f"No audits: {reference} is the most accurate model, and thus the reference." if is_unexpected else ""

    if not file.asks_for_audits:
        remedy = "remove `service.audits`, and add" if "audits" in file.service.model_fields_set else "add"
        return f"{not_monitored(plan)} To detect drift, {remedy} `monitoring: audits`."
    if reference in plan.cascade.members:
        return f"{not_monitored(plan)} Audits need {reference} in a later tier."
    return (
        f"{not_monitored(plan)} Audits need a replica of {reference}, which cannot be placed on these instance types."
    )


def _audits_line(plan: Plan, forecast: AuditForecast) -> str:
    auditor = " + ".join(plan.cascade.tiers[-1].members)

    costs = []
    if plan.audit_tier_usd_per_month >= 0.01:
        costs.append(f"{dollars(plan.audit_tier_usd_per_month)} a month of the total")
    if forecast.fees_usd_per_month:
        costs.append(f"{dollars(forecast.fees_usd_per_month)} a month in fees on top of the total")
    cost = " and ".join(costs) or f"{dollars(forecast.usage_usd_per_month)} a month of idle time"

    doubled = _percent(min(1.0, 2 * forecast.threshold))
    delay = "would go unnoticed" if forecast.delay_s is None else f"alerts in about {duration(forecast.delay_s)}"
    limit = ""
    if plan.workload.seeks_accuracy:
        limit = " Some disagreement is intended, so audits show a change in traffic, but only labels show the accuracy."
    return (
        f"Audits: {auditor} rechecks {_percent(forecast.share)} of early answers, for {cost}. "
        f"Disagreement of {doubled}, twice the threshold, {delay}.{limit}"
    )


def _percent(share: float) -> str:
    return f"{significant(100 * share, 2)}%"
