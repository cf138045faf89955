"""The counts of audits, and the verdict on the accuracy guarantee.

Counts cover the whole period. The rate, its bounds and the verdict describe the period's end; see
`coe.ledger.report.sums.drift`. The bounds cover every answer that a client received. With a live share, they cover the
queries in shadow mode, which stand for the others.

`at_peak` also promises a mean, so two periods are judged: all audits since the start, and the recent ones. Each has the
limit of `coe.ledger.report.sums.peak_limits`. The figures describe the former, unless only the latter is above it.
"""

from __future__ import annotations

import json
import math
from array import array
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Literal, NamedTuple, get_args

import numpy as np

from coe.cost import formatting
from coe.ledger.report.sums.drift import AuditCounts, AuditWindow, ClassMonitor, DriftAlert
from coe.ledger.report.sums.peak_limits import PeakLimits
from coe.router.audits import audit_dependence, audits_can_refute, certified_rate
from coe.types import (
    MISSING_VOTE,
    Cascade,
    Count,
    FloatArray,
    Fraction,
    FrozenModel,
    NotNegative,
    OpenFraction,
    Positive,
)
from coe.types.decisions import UNCOMPARED_SIDES, borderline_key, side_tier_key
from coe.types.records import Answer, Audit, Auditing, Record
from coe.types.sums import AuditWeights, HourSums, audit_terms

Verdict = Literal["kept", "open", "drift"]
AnswerKind = Literal["early", "last", "degraded", "escalated borderline", "answered borderline"]

_ANSWER_KINDS = get_args(AnswerKind)

WITHHELD_OUTCOMES = ("withheld_same", "withheld_differs", "withheld_skipped")
LABEL_OUTCOMES = ("label_same", "label_differs")
"""The outcomes for the single labels of an audited set."""
FREE_OUTCOMES = (*WITHHELD_OUTCOMES, *LABEL_OUTCOMES, "escalated")
"""The outcomes that needed no call of their own, because the last tier's answer was known."""
SAME_OUTCOMES = ("same", "label_same")
DIFFERING_OUTCOMES = ("differs", "label_differs")
LOST_OUTCOMES = ("failed", "busy", "unpaid")
"""The outcomes that may depend on the traffic. Audits that were dropped at a restart do not."""
MENTIONED_SHARE = 0.001
"""The share of lost audits or degraded answers from which the text explains their effect on the bounds."""
MAX_CLASSES_NAMED = 3


class ClassAudited(FrozenModel):
    """The audits of a class with a limit of its own.

    `low` and `high` bound the share that the cascade missed, of the recent queries that the last tier gives to it.
    """

    name: str
    observed: Count
    missed: Count
    low: Fraction
    high: Fraction
    alarm_above: Fraction
    drift_since_s: float | None
    is_broken: bool
    """The certificate limits that very share, and it is above the limit with confidence."""

    @property
    def says(self) -> str:
        """The figures in words."""
        return (
            f"The cascade missed {formatting.percent(self.low)} to {formatting.percent(self.high)} of the last tier's "
            f"'{self.name}' answers ({self.missed:,} of {self.observed:,} sampled); the alert threshold is "
            f"{formatting.percent(self.alarm_above)}"
        )


class Audited(FrozenModel):
    """Shadow audits: comparisons of early answers with the last tier's.

    Counts cover the whole period. `early`, `rate`, `low` and `high` cover the latest audits, from `window_start_s` to
    `window_end_s`. Each bound holds with confidence 1 - delta.
    """

    share: Fraction
    usd_per_hour: Positive
    """The budget of the routers that the other figures cover."""
    usd: NotNegative
    """Dollars spent so far; part of the usage."""
    chosen: Count
    """Early answers that were chosen, and whose audit has ended."""
    observed: Count
    differing: Count
    failed: Count
    skipped: Count
    """Chosen answers that were not audited, for lack of money or of time."""
    early: Fraction | None
    """Share of the answered queries that a tier before the last answered."""
    rate: Fraction | None
    """Share of all queries on which the last tier answers differently, as observed."""
    low: Fraction
    high: Fraction
    delta: OpenFraction
    promised: Fraction | None
    """The most that the certificate allows for the rate, or for a quantity that the rate bounds."""
    alarm_above: Fraction
    verdict: Verdict
    """`drift` while a drift alert fires; otherwise `kept` if the upper bounds confirm every part of the guarantee."""
    is_broken: bool = False
    """The certificate limits the rate itself or that of a class, and a lower bound is above the limit."""
    drift_since_s: float | None
    """When the current drift alert fired."""
    by_class: tuple[tuple[int, Count, Count], ...] = ()
    """Index of a class or label, the compared queries that the last tier gave it to, and those answered alike."""
    strictness: Count = 0
    """The percentage of early answers that `tighten` escalates, or else the steps in `Auditing.strictness`."""
    window_start_s: float | None = None
    window_end_s: float | None = None
    window_observed: Count = 0
    """The completed audits in the window."""
    degraded: Fraction = 0.0
    """The share of the window's answers that were degraded. `high` counts them as differing."""
    classes: tuple[ClassAudited, ...] = ()
    unmonitored: tuple[str, ...] = ()
    """The parts of the guarantee that audits cannot test."""
    says: str


class _Period(NamedTuple):
    """Some audits, the bounds on their rate, and the factor of `at_peak` on its limit."""

    counts: AuditCounts
    low: float
    high: float
    factor: float

    def refutes(self, limit: float) -> bool:
        return self.low > self.factor * limit


def _described(periods: Sequence[_Period], limit: float) -> _Period:
    """Return the first period that refutes a limit, or else the first of all."""
    return next((period for period in periods if period.refutes(limit)), periods[0])


class AuditSums:
    """Counts records, which must come in time order. Before the first `Auditing` there are no audits.

    Attributes:
        settings: The latest settings.
        window: The latest audits of the answers that clients received.
        alert: The drift alert, which also counts the answers that `tighten` withheld.
        classes: The window and the alert of each limited class, by its index.
    """

    def __init__(self, cascade: Cascade) -> None:
        self._cascade = cascade
        self._last = len(cascade.tiers) - 1
        self._peaks = PeakLimits.of(cascade)
        self.settings: Auditing | None = None
        self._begin(0.0, 0.05)

    def _begin(self, since_s: float, delta: float) -> None:
        self._since_s = since_s
        self._outcomes: Counter[str] = Counter()
        self._by_class: dict[int, tuple[int, int]] = {}
        self._since_last_audit = AuditCounts(since_s, since_s)
        self.window = AuditWindow()
        self.alert = DriftAlert.with_head_start(delta)
        self.classes: dict[int, ClassMonitor] = {}
        self._unrounded_early = 0.0  # The part of an early answer that borderline queries have added up to.
        self._borderline_by_class: dict[int, tuple[int, int]] = {}  # The two counts since each class's last audit.
        self._awaiting_audit = 0  # Skipped audits that no completed one stands for yet.

    @property
    def drift_since_s(self) -> float | None:
        """When the earliest of the current drift alerts fired, or None if there is none."""
        limited = () if self.settings is None else _class_thresholds(self.settings.class_thresholds)
        alerts = [self.alert, *(self.classes[index].alert for index, _, _ in limited if index in self.classes)]
        return min((alert.since_s for alert in alerts if alert.since_s is not None), default=None)

    def add(self, record: Record) -> None:
        """Count a record; those that are neither answers nor audits change nothing."""
        if isinstance(record, Auditing):
            if audit_terms(self.settings) != audit_terms(record):
                outcomes = self._outcomes
                self._begin(record.at_s, record.delta)
                if self._cascade.shadow_of is not None:  # Its report compares these counts with all answers.
                    self._outcomes = outcomes
            self.settings = record
        elif isinstance(record, Answer):
            if kind := _kind_of(record, self._last):
                self.add_answers(*(int(kind == each) for each in _ANSWER_KINDS))
        elif isinstance(record, Audit) and record.asked_s >= self._since_s:  # else it is of an answer by earlier gates
            weights = AuditWeights()
            weights.add(record)
            self.add_outcomes({(record.outcome, record.last): 1}, record.done_s, weights)

    def add_answers(self, early: int, last: int, degraded: int = 0, escalated: int = 0, answered: int = 0) -> None:
        """Count the answers of each `AnswerKind`. The last two are the borderline ones."""
        borderline = escalated + answered
        period = self._since_last_audit
        period.answers += early + last + borderline
        period.early += early
        period.degraded += degraded

        if self.settings is not None and self.settings.follows_peaks:
            period.early += answered
            period.borderline += borderline
            period.answered_borderline += answered
        elif borderline:
            whole, self._unrounded_early = divmod(self._unrounded_early + borderline * self._peaks.credit, 1)
            period.early += int(whole)

    def add_outcomes(
        self, counts: Mapping[tuple[str, int], int], now_s: float, weights: AuditWeights | None = None
    ) -> None:
        """Count several audits, which are given by their outcome and the last tier's answer."""
        if self.settings is None or not counts:
            return

        outcomes: Counter[str] = Counter()
        for (outcome, last), count in counts.items():
            outcomes[outcome] += count
            if outcome not in FREE_OUTCOMES:
                self._outcomes[outcome] += count
            if outcome in SAME_OUTCOMES or outcome in DIFFERING_OUTCOMES:
                compared, same = self._by_class.get(last, (0, 0))
                self._by_class[last] = compared + count, same + count * (outcome in SAME_OUTCOMES)

        weights = weights or AuditWeights()
        served = self._close_period(outcomes, weights, now_s)
        self._update_classes(counts, weights, served, self.settings)
        self._update_window_and_alert(outcomes, served, self.settings)

    def _close_period(self, outcomes: Counter[str], weights: AuditWeights, now_s: float) -> AuditCounts:
        """Return the answers since the previous audits, with these audits."""
        extra = Counter({outcome: sum(by_label.values()) for outcome, by_label in weights.extra.items()})
        served = self._since_last_audit
        self._since_last_audit = AuditCounts(now_s, now_s)

        served.end_s = now_s
        served.observed = outcomes["same"] + outcomes["differs"]
        served.differing = outcomes["differs"]
        served.extra_observed = extra["same"] + extra["differs"]
        served.extra_differing = extra["differs"]
        served.lost = sum(outcomes[outcome] + extra[outcome] for outcome in LOST_OUTCOMES)
        has_weights = served.observed or served.lost or any(outcomes[outcome] for outcome in LABEL_OUTCOMES)
        served.max_weight = weights.largest if has_weights else 1
        if self._cascade.shadow_of is not None:  # No answer is early, and each that would have been is audited.
            served.early = served.observed

        is_represented = served.observed or outcomes["failed"]
        self._awaiting_audit = 0 if is_represented else self._awaiting_audit - extra["busy"] - extra["unpaid"]
        return served

    def _update_classes(
        self, counts: Mapping[tuple[str, int], int], weights: AuditWeights, served: AuditCounts, settings: Auditing
    ) -> None:
        # The class of a lost audit or a degraded answer is unknown, so each class counts it.
        lost = served.lost + math.ceil(settings.share * served.degraded)

        for index, _, threshold in _class_thresholds(settings.class_thresholds):
            differing = sum(counts.get((outcome, index), 0) for outcome in DIFFERING_OUTCOMES)
            observed = differing + sum(counts.get((outcome, index), 0) for outcome in (*SAME_OUTCOMES, "escalated"))

            borderline, answered = self._borderline_by_class.pop(index, (0, 0))
            borderline += served.borderline
            answered += served.answered_borderline
            if not observed and not lost:
                self._borderline_by_class[index] = borderline, answered
                continue

            extra_same = sum(weights.extra.get(outcome, {}).get(index, 0) for outcome in SAME_OUTCOMES)
            extra_differing = sum(weights.extra.get(outcome, {}).get(index, 0) for outcome in DIFFERING_OUTCOMES)
            of_class = AuditCounts(
                served.start_s,
                served.end_s,
                observed=observed,
                differing=differing,
                lost=lost,
                extra_observed=extra_same + extra_differing,
                extra_differing=extra_differing,
                max_weight=served.max_weight,
                borderline=borderline,
                answered_borderline=answered,
            )
            self._class_monitor(index, settings).add(of_class, threshold, self._dependence(settings), self._peaks)

    def _class_monitor(self, index: int, settings: Auditing) -> ClassMonitor:
        if index not in self.classes:
            self.classes[index] = ClassMonitor(AuditWindow(), DriftAlert.with_head_start(settings.delta))
        return self.classes[index]

    def _dependence(self, settings: Auditing) -> float:
        return audit_dependence(self._cascade, settings.share)

    def _update_window_and_alert(self, outcomes: Counter[str], served: AuditCounts, settings: Auditing) -> None:
        # The planned gates would also have given the withheld answers, of which the outcomes are a sample.
        planned = served
        if withheld := sum(outcomes[outcome] for outcome in WITHHELD_OUTCOMES):
            planned = replace(
                served,
                early=served.early + round(withheld / settings.share),
                observed=served.observed + outcomes["withheld_same"] + outcomes["withheld_differs"],
                differing=served.differing + outcomes["withheld_differs"],
            )

        dependence = self._dependence(settings)
        previous_since_s = self.alert.since_s
        may_clear = not settings.withheld_percent
        self.alert.add(planned, settings.alarm_above, may_clear=may_clear, dependence=dependence, peaks=self._peaks)
        self.window.add(served, settings.alarm_above, dependence)
        if self.alert.since_s != previous_since_s:
            self.window.mark_change()

    def _periods(
        self,
        window: AuditWindow,
        latest: AuditCounts,
        bounds: Callable[[AuditCounts, float, float], tuple[float, float]],
        settings: Auditing,
    ) -> list[_Period]:
        """Return the periods to judge, which share the error rate."""
        totals = [window.total(latest)]
        if self._cascade.borderline is not None:
            totals.insert(0, window.total_since_start(latest))

        periods = []
        for total in totals:
            total.early = min(total.early, total.answers)  # In shadow mode, an answer may precede its audit's window.
            low, high = bounds(total, settings.delta / len(totals), self._dependence(settings))
            periods.append(_Period(total, low, high, self._peaks.factor(total.answered_borderline, total.borderline)))
        return periods

    def _class_figures(self, settings: Auditing) -> Iterator[tuple[ClassAudited, list[_Period]]]:
        limits = _class_limits(self._cascade) if audits_can_refute(self._cascade) else {}
        latest = self._since_last_audit
        lost = self._awaiting_audit + math.ceil(settings.share * latest.degraded)
        unaudited = AuditCounts(latest.start_s, latest.end_s, lost=lost)

        for index, name, threshold in _class_thresholds(settings.class_thresholds):
            monitor = self._class_monitor(index, settings)
            periods = self._periods(monitor.window, unaudited, AuditCounts.rate_bounds, settings)
            period = _described(periods, limits.get(name, 1.0))
            figures = ClassAudited(
                name=name,
                observed=period.counts.observed,
                missed=period.counts.differing,
                low=period.low,
                high=period.high,
                alarm_above=threshold,
                drift_since_s=monitor.alert.since_s,
                is_broken=period.refutes(limits.get(name, 1.0)),
            )
            yield figures, periods

    def _confirms_guarantee(
        self, periods: Sequence[_Period], by_class: Mapping[ClassAudited, Sequence[_Period]], settings: Auditing
    ) -> bool:
        """Return whether the upper bounds prove the whole certificate, or without one, the alert thresholds."""
        can_refute = audits_can_refute(self._cascade)

        def highest(judged: Sequence[_Period]) -> float:
            return max(period.high / period.factor if can_refute else period.high for period in judged)

        if self._cascade.certificate is None:
            are_classes_kept = all(highest(judged) <= entry.alarm_above for entry, judged in by_class.items())
            return highest(periods) <= settings.alarm_above and are_classes_kept

        promised = certified_rate(self._cascade)
        class_highs = {entry.name: highest(judged) for entry, judged in by_class.items()} if can_refute else {}
        limits = _class_limits(self._cascade)
        are_classes_kept = all(class_highs.get(name, 1.0) <= limit for name, limit in limits.items())
        return promised is not None and highest(periods) <= promised and are_classes_kept

    def figures(self, usd: float, routers: int = 1) -> Audited | None:
        """Return the figures, or None if no audits are made.

        Args:
            usd: The cost of the audits.
            routers: The number of routers that share the budget, if these are the counts of only one.
        """
        settings = self.settings
        if settings is None:
            return None

        chosen = self._outcomes.total()
        differing = self._outcomes["differs"]
        observed = self._outcomes["same"] + differing
        failed = self._outcomes["failed"]

        latest = replace(self._since_last_audit, lost=self._awaiting_audit)
        periods = self._periods(self.window, latest, AuditCounts.bounds, settings)
        by_class = dict(self._class_figures(settings))
        classes = tuple(by_class)

        promised = certified_rate(self._cascade)
        period = periods[0]
        is_refuted = False
        if promised is not None and audits_can_refute(self._cascade):
            period = _described(periods, promised)
            is_refuted = period.refutes(promised)
            promised *= period.factor

        window = period.counts
        is_drifting = self.drift_since_s is not None
        is_kept = self._confirms_guarantee(periods, by_class, settings)

        figures = Audited(
            share=settings.share,
            usd_per_hour=settings.usd_per_hour / routers,
            usd=usd,
            chosen=chosen,
            observed=observed,
            differing=differing,
            failed=failed,
            skipped=chosen - observed - failed,
            early=window.early_share,
            rate=window.disagreement,
            low=period.low,
            high=period.high,
            delta=settings.delta,
            promised=promised,
            alarm_above=settings.alarm_above,
            verdict="drift" if is_drifting else "kept" if is_kept else "open",
            is_broken=is_refuted or any(entry.is_broken for entry in classes),
            drift_since_s=self.drift_since_s,
            strictness=settings.withheld_percent or settings.strictness,
            window_start_s=window.start_s,
            window_end_s=window.end_s,
            window_observed=window.observed,
            by_class=tuple((number, *counts) for number, counts in sorted(self._by_class.items())),
            degraded=window.degraded_share,
            classes=classes,
            unmonitored=() if is_kept else unmonitored_parts(self._cascade, [entry.name for entry in classes]),
            says="",
        )
        sentences = _sentences(
            figures, window, settings, self._cascade, is_rate_drifting=self.alert.since_s is not None
        )
        return figures.model_copy(update={"says": ". ".join(sentences)})


def _kind_of(answer: Answer, last_tier: int) -> AnswerKind | None:
    """Return how an answer counts toward the audited rate, or None if it does not."""
    if answer.answer == MISSING_VOTE:
        return None
    if answer.status != "ok":
        return "degraded"
    if answer.side in UNCOMPARED_SIDES:
        return None
    if answer.borderline:
        return "answered borderline" if answer.borderline == "answered" else "escalated borderline"
    return "early" if answer.tier < last_tier else "last"


@lru_cache(maxsize=8)
def _class_thresholds(stored: str) -> tuple[tuple[int, str, float], ...]:
    """Parse `Auditing.class_thresholds`."""
    return tuple((index, name, threshold) for index, name, threshold in json.loads(stored or "[]"))


def _class_limits(cascade: Cascade) -> dict[str, float]:
    certificate = cascade.certificate
    return {} if certificate is None else {limit.name: limit.epsilon for limit in certificate.classes}


def unmonitored_parts(cascade: Cascade, audited_classes: Collection[str]) -> tuple[str, ...]:
    """Return the parts of a cascade's guarantee that audits cannot test, in words."""
    certificate = cascade.certificate
    if certificate is None:
        return ()

    can_refute = audits_can_refute(cascade)
    measure = f"agreement with {certificate.reference}" if certificate.claim == "disagreement" else "accuracy"
    classes = [name for name in _class_limits(cascade) if not can_refute or name not in audited_classes]
    return (*([] if can_refute else [measure]), *(f"the recall of '{name}'" for name in classes))


def describe_unmonitored(parts: Sequence[str]) -> str:
    """Return the sentence that names the unmonitored parts of a guarantee, without its period."""
    named = ", ".join(parts[: 1 + MAX_CLASSES_NAMED])
    if (more := len(parts) - 1 - MAX_CLASSES_NAMED) > 0:
        named += f" and {more} more"

    reason = ". Audits see only disagreement; accuracy needs labels (`coe report --labels`)" * ("accuracy" in parts)
    return f"Not monitored: {named}{reason}"


def audited(cascade: Cascade, records: Iterable[Record], usd: float) -> Audited | None:
    """The figures of a whole ledger, or of several routers' ledgers together, whose records need no order."""
    sums = AuditSums(cascade)
    for record in sorted((r for r in records if isinstance(r, Auditing | Answer | Audit)), key=_when):
        sums.add(record)
    return sums.figures(usd)


def audited_by_hour(cascade: Cascade, hours: Iterable[HourSums], usd: float) -> Audited | None:
    """Return the figures from hourly sums. The window and the alert then move in whole hours."""
    sums, last = AuditSums(cascade), len(cascade.tiers) - 1
    audited_hours = [(max(h.start_s, h.auditing.at_s), h.auditing, h) for h in hours if h.auditing is not None]
    for _, settings, hour in sorted(audited_hours, key=lambda each: (each[0], each[2].start_s, each[2].last_s)):
        sums.add(settings)
        degraded = sum(hour.answered.values()) - sum(hour.faultless.values())
        sums.add_answers(*audited_answers(hour.faultless, degraded, Counter(hour.decisions), last))
        outcomes = {(name, said): n for name, counts in hour.audits.items() for said, n in counts.items()}
        sums.add_outcomes(outcomes, hour.last_s, hour.audit_weights)
    return sums.figures(usd)


def audited_answers(
    regular: Mapping[int, int], degraded: int, decisions: Counter[str], last_tier: int
) -> tuple[int, int, int, int, int]:
    """Return the arguments of `AuditSums.add_answers` for the sums of a period. Answers count as in `_kind_of`.

    Args:
        regular: The answers of each tier that were no fallbacks.
        degraded: The fallbacks.
        decisions: The period's counts of `coe.types.decisions`.
        last_tier: The index of the last tier.
    """
    by_tier = {
        tier: count - sum(decisions[side_tier_key(side, tier)] for side in UNCOMPARED_SIDES)
        for tier, count in regular.items()
    }
    last = by_tier.pop(last_tier, 0)
    escalated = decisions[borderline_key("escalated")]
    answered = decisions[borderline_key("answered")]
    return sum(by_tier.values()) - answered, last - escalated, degraded, escalated, answered


def _when(record: Auditing | Answer | Audit) -> tuple[float, int]:
    """A sort key: time and, within an instant, the order in which a router writes."""
    if isinstance(record, Auditing):
        return record.at_s, 0
    return record.done_s, 1 if isinstance(record, Answer) else 2


def _sentences(
    audits: Audited, window: AuditCounts, settings: Auditing, cascade: Cascade, *, is_rate_drifting: bool
) -> Iterator[str]:
    if is_rate_drifting:
        threshold = formatting.percent(audits.alarm_above, 2)
        at_peak = ", or above the limit at the peak" if settings.follows_peaks else ""
        yield f"The planned cascade's disagreement with the last tier rose above {threshold} of all queries{at_peak}"

    yield _describe_window(audits, is_rate_certified=audits_can_refute(cascade))

    sampled = window.observed_weight + window.lost
    if window.observed and window.lost > MENTIONED_SHARE * sampled:
        share = formatting.percent(window.lost / sampled)
        yield f"Audits were skipped or failed for {share} of the sample, which the upper bound counts as differing"
    if audits.degraded > MENTIONED_SHARE:
        share = formatting.percent(audits.degraded)
        yield f"{share} of the answers were degraded, which the upper bound counts as differing"

    if audits_can_refute(cascade) and audits.promised is not None and audits.low > audits.promised:
        yield f"The certified limit of {formatting.percent(audits.promised, 2)} does not hold for these queries"

    worst_first = sorted(audits.classes, key=lambda entry: (entry.drift_since_s is None, entry.alarm_above - entry.low))
    yield from (entry.says for entry in worst_first[:MAX_CLASSES_NAMED])
    if audits.unmonitored:
        yield describe_unmonitored(audits.unmonitored)

    if settings.withheld_percent:
        yield f"`tighten` escalates {settings.withheld_percent}% of the early answers"
    elif settings.strictness:
        yield f"Drift has tightened the gates to step {settings.strictness}"


def _describe_window(audits: Audited, *, is_rate_certified: bool) -> str:
    if not audits.window_observed or audits.window_start_s is None or audits.window_end_s is None:
        return f"No early answers have been audited {'recently' if audits.observed else 'yet'}"

    high = formatting.percent(audits.high, 2)
    bounds = f"at most {high}" if audits.verdict == "kept" else f"{formatting.percent(audits.low, 2)} to {high}"

    limit = f"the alert threshold is {formatting.percent(audits.alarm_above, 2)}"
    if audits.promised is not None:
        allowed = formatting.percent(audits.promised, 2)
        if is_rate_certified:
            limit = f"the certificate allows {allowed}"
        else:
            limit += f". The allowed {allowed} is a loss of accuracy, so more answers than that may differ"

    period = formatting.span(audits.window_start_s, audits.window_end_s)
    confidence = formatting.percent(1 - audits.delta, 0)
    return (
        f"In the last {audits.window_observed:,} audits ({period}), the last tier disagreed on {bounds} of all "
        f"answers, with {confidence} confidence; {limit}"
    )


class AuditTimes:
    """Stores the times of answers and the outcomes of audits compactly, to count them in time order."""

    def __init__(self, cascade: Cascade) -> None:
        self._cascade = cascade
        self._last = len(cascade.tiers) - 1
        self._settings: list[Auditing] = []

        self._answers_s = {kind: array("d") for kind in _ANSWER_KINDS}

        self._asked_s = array("d")
        self._ended_s = array("d")
        self._outcomes = array("b")
        self._last_labels = array("i")
        self._weights = array("q")
        self._outcome_names: list[str] = []

    def add(self, record: Answer | Auditing | Audit, *, is_recent: bool = True) -> None:
        """Store a record. Of those from before the report's window, which are not recent, only settings count."""
        if isinstance(record, Auditing):
            self._settings.append(record)
        elif isinstance(record, Answer):
            if self._last and (kind := _kind_of(record, self._last)):
                self._answers_s[kind].append(record.done_s)
        elif is_recent:
            if record.outcome not in self._outcome_names:
                self._outcome_names.append(record.outcome)
            self._asked_s.append(record.asked_s)
            self._ended_s.append(record.done_s)
            self._outcomes.append(self._outcome_names.index(record.outcome))
            self._last_labels.append(record.last)
            self._weights.append(record.stands_for)

    def figures(self, usd: float) -> Audited | None:
        """Return the figures, or None if no audits are made. `usd` is their cost."""
        if not self._settings:
            return None

        answers_s = [np.asarray(times_s) for times_s in self._answers_s.values()]
        for times_s in answers_s:
            times_s.sort()

        sums = AuditSums(self._cascade)
        counted = [0] * len(answers_s)
        for event, answers in self._events(answers_s):
            sums.add_answers(*(now - before for now, before in zip(answers, counted, strict=True)))
            if event is not None:
                sums.add(event)
            counted = answers
        return sums.figures(usd)

    def _events(self, answers_s: Sequence[FloatArray]) -> Iterator[tuple[Auditing | Audit | None, list[int]]]:
        """Yield settings and audits in time order, and finally None, with the answers of each kind before them.

        Within an instant a router writes settings first, then answers, then audits.
        """
        settings = sorted(self._settings, key=lambda setting: setting.at_s)
        ended_s = np.asarray(self._ended_s)
        order = np.argsort(ended_s, kind="stable")
        before_audit = np.stack([np.searchsorted(times_s, ended_s[order], side="right") for times_s in answers_s], 1)

        def before(setting: Auditing) -> list[int]:
            return [int(np.searchsorted(times_s, setting.at_s)) for times_s in answers_s]

        for number, row in enumerate(order.tolist()):
            while settings and settings[0].at_s <= self._ended_s[row]:
                setting = settings.pop(0)
                yield setting, before(setting)
            yield self._audit(row), before_audit[number].tolist()

        for setting in settings:
            yield setting, before(setting)
        yield None, [len(times_s) for times_s in answers_s]

    def _audit(self, row: int) -> Audit:
        outcome = self._outcome_names[self._outcomes[row]]
        times_s = (self._asked_s[row], self._ended_s[row])
        return Audit("", 0, 0, self._last_labels[row], *times_s, outcome, self._weights[row])
