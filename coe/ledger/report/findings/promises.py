"""The SLO and the guarantees of a plan, each beside what was observed."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost import formatting
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.cost.money import SAME, Monthly, dollars
from coe.errors import Command
from coe.ledger.report.findings.quality import Quality, claimed, observed_in_words
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.types import AccuracyLoss, Latency, PromiseResult, ServedQueries
from coe.router.audits import audits_can_refute
from coe.types import Plan, Workload
from coe.types.workloads import Budget

_IS_MET = {"held": True, "contradicted": False, "not contradicted": None}
"""A loss above the target misses it only if it is too large for chance."""


def check_promises(
    plan: Plan, served: ServedQueries, latency: Latency | None, quality: Quality, month: Monthly
) -> Iterator[PromiseResult]:
    """Yield the results on latency, accuracy, the certificate, failed queries and missing records."""
    workload = plan.workload
    yield _latency_result(workload, latency)

    hint = "see the audits, or" if workload.is_label_free else "no labels;"
    unknown = f"{hint} run {Command('bench')}, then {Command('report', '--bench')}"

    if workload.budget is not None:
        yield _budget_result(workload.budget, month, served.rate_per_s, plan.mean_rate_per_s)

    # Without labels, and with only a budget, the certificate's claim is the only accuracy target.
    if not workload.is_label_free and workload.limits_loss:
        loss = workload.max_accuracy_loss
        limit = f"at least {formatting.points(-loss)} above" if loss < 0 else f"at most {formatting.points(loss)} below"
        yield PromiseResult(
            name="accuracy",
            promised=f"{limit} {workload.reference}",
            observed=unknown if quality.on_balance is None else _loss_in_words(quality.on_balance),
            kept=None if quality.on_balance is None else _IS_MET[quality.on_balance.verdict],
        )

    certificate = plan.cascade.certificate
    audits = quality.audits
    if certificate is not None:
        result = PromiseResult(
            name="differs" if workload.is_label_free else "certificate",
            promised=claimed(certificate),
            observed=unknown if quality.loss is None else observed_in_words(quality.loss),
            kept=None if quality.loss is None else quality.loss.verdict != "contradicted",
        )
        is_audited = audits is not None and audits.observed and audits_can_refute(plan.cascade)
        yield _from_audits(result, audits) if audits and is_audited and quality.loss is None else result

    before = f", besides {served.starting:,} during start-up" if served.starting else ""
    is_decided = served.failed or (served.requests and not served.unaccounted)
    yield PromiseResult(
        name="answers",
        promised="every query is answered",
        observed=f"{served.answered:,} of {served.requests:,}" + (" recorded" if served.unaccounted else "") + before,
        kept=served.failed == 0 if is_decided else None,
    )
    yield PromiseResult(
        name="ledger",
        promised="every answer is accounted for",
        observed=f"{served.unaccounted:,} unaccounted",
        kept=served.unaccounted == 0,
    )


def _from_audits(result: PromiseResult, audits: Audited) -> PromiseResult:
    """Judge a limit on the disagreement by the recent audits."""
    observed = f"{formatting.percent(audits.low, 2)} to {formatting.percent(audits.high, 2)} in recent audits"
    for entry in audits.classes:
        if entry.is_broken:
            observed += f"; at least {formatting.percent(entry.low, 0)} of '{entry.name}' missed"

    kept = None
    if audits.is_broken:
        kept = False
    elif audits.verdict == "kept":
        kept = True
    return result.model_copy(update={"observed": observed, "kept": kept})


def _budget_result(budget: Budget, month: Monthly, rate_per_s: float, planned_per_s: float) -> PromiseResult:
    """Compare the cost with the budget. Below the planned load, a limit per query applies as at that load."""
    queries_per_month = HOURS_PER_MONTH * SECONDS_PER_HOUR * max(rate_per_s, planned_per_s)
    limit_usd = budget.monthly_usd(queries_per_month)
    at_load = "" if budget.per == "month" else f" ({dollars(limit_usd)} a month)"
    return PromiseResult(
        name="budget",
        promised=f"at most {budget}{at_load}",
        observed=f"{dollars(month.usd)} a month at this rate of spending",
        kept=month.usd <= (1 + SAME) * limit_usd,
    )


def _latency_result(workload: Workload, latency: Latency | None) -> PromiseResult:
    share = f"{100 * workload.latency_quantile:.4g}%"
    promised = f"{share} answered within {formatting.seconds(workload.latency_s)}"

    if latency is None:
        observed = "no queries"
        is_met = None
    elif latency.observed_s is None:
        observed = f"fewer than {share} were answered"
        is_met = False
    else:
        observed = f"{share} within {formatting.seconds(latency.observed_s)}"
        is_met = latency.observed_s <= workload.latency_s

    return PromiseResult(name="latency", promised=promised, observed=observed, kept=is_met)


def _loss_in_words(loss: AccuracyLoss) -> str:
    if not loss.rate:
        return "equal"

    difference = f"{formatting.points(abs(loss.rate))} {'below' if loss.rate > 0 else 'above'}"
    return f"{difference} (not significant)" if loss.verdict == "not contradicted" else difference
