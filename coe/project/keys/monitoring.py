"""A project's audits, from the keys `monitoring` and `service.audits`, and their description in `coe check`."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost.fees import call_fee_usd, servers_usd_per_hour
from coe.cost.formatting import duration
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.cost.money import dollars, monthly
from coe.errors import InvalidInput, Problem
from coe.ledger.report.findings.monitoring import live_plan, needs_monitoring, not_monitored
from coe.ledger.report.sums.audits import describe_unmonitored, unmonitored_parts
from coe.project.file import FILE, AuditSettings, ProjectFile
from coe.router.audit_sizing import (
    AuditForecast,
    forecast_audits,
    sized_share,
    sized_usd_per_hour,
    spare_share,
    tightening_share,
)
from coe.router.audits import (
    audited_class_limits,
    audits_can_refute,
    measured_threshold,
    with_alert_threshold,
)
from coe.types import BEST, Audits, Plan
from coe.types.base import significant
from coe.types.tables import PredictionTable


def audits_of(file: ProjectFile, plan: Plan, predictions: PredictionTable) -> Audits | None:
    """Return the audits of a plan, or None if they are off or the plan has only one tier.

    Raises:
        InvalidInput: `tighten` is on, although the plan is meant to differ from the reference model.
    """
    if _is_meant_to_differ(plan) and file.service.audits is not None and file.service.audits.tighten:
        rule = (
            "cannot be combined with a gain or a budget: it replaces the answers that the certified accuracy rests on"
        )
        raise InvalidInput(Problem(f"{FILE}: service.audits.tighten", rule, "true", "write `tighten: false`"))

    is_shadow = plan.cascade.shadow_of is not None
    if len(plan.cascade.tiers) == 1 and not is_shadow:
        return None
    if not file.asks_for_audits and not is_shadow:
        return None

    settings = file.service.audits or AuditSettings()
    values = settings.model_dump()
    if is_shadow or settings.share is None:
        threshold = settings.alarm_above or _default_threshold(plan, predictions, settings)
        values["alarm_above"] = threshold
        if is_shadow:
            values["share"] = 1.0
        elif settings.tighten:
            values["share"] = tightening_share(plan, threshold, file.service.scaling, settings.usd_per_hour)
        else:
            values["share"] = sized_share(plan, threshold)

    if is_shadow or settings.usd_per_hour is None:
        values["usd_per_hour"] = sized_usd_per_hour(plan, values["share"])
    if is_shadow:
        values["tighten"] = False
    return Audits.model_validate(values)


def _is_meant_to_differ(plan: Plan) -> bool:
    return plan.workload.seeks_accuracy and not plan.workload.is_label_free


def _default_threshold(plan: Plan, predictions: PredictionTable, settings: AuditSettings) -> float:
    """Return the allowed loss, or more if the cascade differed more often when its accuracy was certified."""
    allowed_loss = 0.0 if _is_meant_to_differ(plan) else plan.workload.max_accuracy_loss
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
        live_share = plan.cascade.live_share
        clients = f"{_percent(1 - live_share)} of the queries" if live_share else "Clients"
        return f"{clients} get the answers of {reference}. Once you write `monitoring: audits`: {saving}"

    # Only queries keep a model running, and an audit tier gets none.
    scaling = file.service.scaling
    if plan.cascade.has_audit_tier and scaling is not None and not scaling.min_replicas_of(reference):
        return (
            f"{not_monitored(plan)} Audits do not start {reference} once it has scaled to zero. "
            "Set its `service.scaling.min_replicas` to 1."
        )

    if forecast is not None:
        sentences = (_audits_line(plan, forecast), _coverage_line(plan), _tighten_line(file, plan, forecast))
        return " ".join(filter(None, sentences))
    if not needs_monitoring(plan):
        # With `best`, a cheap model may have become the reference without the user's knowledge.
        is_requested = file.asks_for_audits and (file.shadow_share > 0 or file.service.audits is not None)
        is_unexpected = is_requested and file.reference == BEST and not file.cascade
        return f"No audits: {reference} is the most accurate model, and thus the reference." if is_unexpected else ""

    if not file.asks_for_audits:
        return f"{not_monitored(plan)} To detect drift, remove {' and '.join(_lines_against_audits(file))}."
    if reference in plan.cascade.members:
        return f"{not_monitored(plan)} Audits need {reference} in a later tier."
    return (
        f"{not_monitored(plan)} Audits need a replica of {reference}, which cannot be placed on these instance types."
    )


def _lines_against_audits(file: ProjectFile) -> Iterator[str]:
    """Yield the settings that turn audits off."""
    if file.monitoring is None:
        yield "`monitoring: null`"
    if "audits" in file.service.model_fields_set:
        yield "`audits: null` under `service`"


def _has_idle_servers_for(plan: Plan, forecast: AuditForecast) -> bool:
    """Return whether the audits' fees are only a share of servers that are paid for anyway."""
    auditors = [p for p in plan.placements if p.member in plan.cascade.tiers[-1].members]
    calls_per_hour = SECONDS_PER_HOUR * plan.workload.rate_per_s
    used_usd = sum(calls_per_hour * plan.stats.calls[p.member] * call_fee_usd(plan, p) for p in auditors)

    idle_usd_per_month = HOURS_PER_MONTH * (servers_usd_per_hour(plan) - used_usd)
    return all(p.servers for p in auditors) and forecast.fees_usd_per_month <= idle_usd_per_month


def _audits_line(plan: Plan, forecast: AuditForecast) -> str:
    auditor = " + ".join(plan.cascade.tiers[-1].members)

    costs = []
    if plan.audit_tier_usd_per_month >= 0.01:
        costs.append(f"{dollars(plan.audit_tier_usd_per_month)} a month of the total")
    if forecast.fees_usd_per_month and not _has_idle_servers_for(plan, forecast):
        costs.append(f"{dollars(forecast.fees_usd_per_month)} a month in fees on top of the total")
    cost = " and ".join(costs) or f"{dollars(forecast.usage_usd_per_month)} a month of idle time"

    doubled = _percent(min(1.0, 2 * forecast.threshold))
    delay = "would go unnoticed" if forecast.delay_s is None else f"alerts in about {duration(forecast.delay_s)}"
    limit = " Some disagreement is intended, so audits show a change in traffic." * _is_meant_to_differ(plan)
    return (
        f"Audits: {auditor} rechecks {_percent(forecast.share)} of early answers, for {cost}. "
        f"Disagreement of {doubled}, twice the threshold, {delay}.{limit}"
    )


def _coverage_line(plan: Plan) -> str:
    """Say which parts of the guarantee the audits test."""
    classes = audited_class_limits(plan)
    sentences = ["Each limited class has its own alert."] if classes else []
    if parts := unmonitored_parts(plan.cascade, classes):
        sentences.append(f"{describe_unmonitored(parts)}.")
    return " ".join(sentences)


def _tighten_line(file: ProjectFile, plan: Plan, forecast: AuditForecast) -> str:
    """Say how much drift the planned fleet can absorb. Empty without `tighten`."""
    if file.service.audits is None or not file.service.audits.tighten:
        return ""

    last_tier = " + ".join(plan.cascade.tiers[-1].members)
    spare = spare_share(plan, forecast.share)
    if spare >= 1 - plan.stats.reach[-1]:
        return f"`tighten` can leave every query to {last_tier}."

    # Escalating a share s of the early answers at random lowers the disagreement by that share.
    absorbed = forecast.threshold / (1 - spare / (1 - plan.stats.reach[-1]))
    room = (
        f"At the peak, `tighten` can leave another {_percent(spare)} of the queries to {last_tier}. That absorbs a "
        f"disagreement of {_percent(min(1.0, absorbed))}, or more if the least confident answers differ most."
    )
    if file.service.scaling is not None:
        return f"{room} Beyond that, autoscaling adds replicas up to its limits."

    outcome = "rejected" if plan.workload.rejects_degraded else "degraded"
    return f"{room} Beyond that, answers are {outcome}; `service.scaling: true` would add replicas."


def _percent(share: float) -> str:
    return f"{significant(100 * share, 2)}%"
