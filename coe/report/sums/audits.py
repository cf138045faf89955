"""The counts of audits, and the verdict on the accuracy guarantee.

Counts cover the whole period. The rate, its bounds and the verdict describe the period's end; see
`coe.report.sums.drift`. Fallback answers and failed queries are outside the certificate's claim, and are not counted.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Literal

import numpy as np

from coe.report import formatting
from coe.report.sums.drift import AuditCounts, AuditWindow, DriftAlert
from coe.router.audits import audits_can_refute, certified_rate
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
from coe.types.records import Answer, Audit, Auditing, Record
from coe.types.sums import HourSums, audit_terms

Verdict = Literal["kept", "open", "drift"]

WITHHELD_OUTCOMES = ("withheld_same", "withheld_differs", "withheld_skipped")
TOLERATED_LOST_SHARE = 0.2
"""The share of skipped and failed audits above which the bounds come with a warning."""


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
    """`drift` while the drift alert fires; otherwise `kept` if the window's upper bound is within the limit."""
    is_broken: bool = False
    """The certificate claims the rate itself, and it is above that with confidence."""
    drift_since_s: float | None
    """When the current drift alert fired."""
    by_class: tuple[tuple[int, Count, Count], ...] = ()
    """Class index, the compared queries that the last tier gave it to, and those of them that were answered alike."""
    strictness: Count = 0
    """The percentage of early answers that `tighten` escalates; a number of steps in ledgers up to release 0.5.0."""
    window_start_s: float | None = None
    window_end_s: float | None = None
    window_observed: Count = 0
    """The completed audits in the window."""
    says: str


class AuditSums:
    """Counts records, which must come in time order. Before the first `Auditing` there are no audits.

    Attributes:
        settings: The latest settings.
        window: The latest audits of the answers that clients received.
        alert: The drift alert, which also counts the answers that `tighten` withheld.
    """

    def __init__(self, cascade: Cascade) -> None:
        self._cascade = cascade
        self._last = len(cascade.tiers) - 1
        self.settings: Auditing | None = None
        self._begin(0.0, 0.05)

    def _begin(self, since_s: float, delta: float) -> None:
        self._since_s = since_s
        self._outcomes: Counter[str] = Counter()
        self._by_class: dict[int, tuple[int, int]] = {}
        self._since_last_audit = AuditCounts(since_s, since_s)
        self.window = AuditWindow()
        self.alert = DriftAlert.with_head_start(delta)

    @property
    def drift_since_s(self) -> float | None:
        """When the current drift alert fired, or None if there is none."""
        return self.alert.since_s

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
            if record.status == "ok" and record.answer != MISSING_VOTE:
                self.add_answers(1, record.tier < self._last)
        elif isinstance(record, Audit) and record.asked_s >= self._since_s:  # else it is of an answer by earlier gates
            self.add_outcomes({(record.outcome, record.last): 1}, record.done_s)

    def add_answers(self, answers: int, early: int) -> None:
        """Count regular answers, of which `early` came from a tier before the last."""
        self._since_last_audit.answers += answers
        self._since_last_audit.early += early

    def add_outcomes(self, counts: Mapping[tuple[str, int], int], now_s: float) -> None:
        """Count several audits, which are given by their outcome and the last tier's answer."""
        if self.settings is None or not counts:
            return

        outcomes: Counter[str] = Counter()
        for (outcome, last), count in counts.items():
            outcomes[outcome] += count
            if outcome not in WITHHELD_OUTCOMES:
                self._outcomes[outcome] += count
            if outcome in ("same", "differs"):
                compared, same = self._by_class.get(last, (0, 0))
                self._by_class[last] = compared + count, same + count * (outcome == "same")

        self._update_window_and_alert(outcomes, now_s, self.settings)

    def _update_window_and_alert(self, outcomes: Counter[str], now_s: float, settings: Auditing) -> None:
        withheld = sum(outcomes[outcome] for outcome in WITHHELD_OUTCOMES)
        served = self._since_last_audit
        served.end_s = now_s
        served.observed = outcomes["same"] + outcomes["differs"]
        served.differing = outcomes["differs"]
        served.lost = outcomes.total() - withheld - served.observed
        if self._cascade.shadow_of is not None:  # No answer is early, and each that would have been is audited.
            served.early = served.observed
        self._since_last_audit = AuditCounts(now_s, now_s)

        # The planned gates would also have given the withheld answers, of which the outcomes are a sample.
        planned = served
        if withheld:
            planned = replace(
                served,
                early=served.early + round(withheld / settings.share),
                observed=served.observed + outcomes["withheld_same"] + outcomes["withheld_differs"],
                differing=served.differing + outcomes["withheld_differs"],
            )

        previous_since_s = self.alert.since_s
        self.alert.add(planned, settings.alarm_above, may_clear=not settings.withheld_percent)
        self.window.add(served, settings.alarm_above)
        if self.alert.since_s != previous_since_s:
            self.window.mark_change()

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

        window = self.window.total(self._since_last_audit)
        window.early = min(window.early, window.answers)  # In shadow mode, an answer may precede its audit's window.
        low, high = window.bounds(settings.delta)

        promised = certified_rate(self._cascade)
        is_drifting = self.drift_since_s is not None
        is_kept = high <= (settings.alarm_above if promised is None else promised)
        is_above_promise = promised is not None and (
            low > promised or (is_drifting and settings.alarm_above >= promised)
        )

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
            low=low,
            high=high,
            delta=settings.delta,
            promised=promised,
            alarm_above=settings.alarm_above,
            verdict="drift" if is_drifting else "kept" if is_kept else "open",
            is_broken=is_above_promise and audits_can_refute(self._cascade),
            drift_since_s=self.drift_since_s,
            strictness=settings.withheld_percent or settings.strictness,
            window_start_s=window.start_s,
            window_end_s=window.end_s,
            window_observed=window.observed,
            by_class=tuple((number, *counts) for number, counts in sorted(self._by_class.items())),
            says="",
        )
        sentences = _sentences(figures, window, settings, is_rate_certified=audits_can_refute(self._cascade))
        return figures.model_copy(update={"says": ". ".join(sentences)})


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
        answers = sum(hour.faultless.values())
        sums.add_answers(answers, answers - hour.faultless.get(last, 0))
        outcomes = {(name, said): n for name, counts in hour.audits.items() for said, n in counts.items()}
        sums.add_outcomes(outcomes, hour.last_s)
    return sums.figures(usd)


def _when(record: Auditing | Answer | Audit) -> tuple[float, int]:
    """A sort key: time and, within an instant, the order in which a router writes."""
    if isinstance(record, Auditing):
        return record.at_s, 0
    return record.done_s, 1 if isinstance(record, Answer) else 2


def _sentences(audits: Audited, window: AuditCounts, settings: Auditing, *, is_rate_certified: bool) -> Iterator[str]:
    if audits.verdict == "drift":
        threshold = formatting.percent(audits.alarm_above, 2)
        yield f"The planned cascade's disagreement with the last tier rose above {threshold} of all queries"

    yield _describe_window(audits, is_rate_certified=is_rate_certified)

    sampled = window.observed + window.lost
    if window.observed and window.lost > TOLERATED_LOST_SHARE * sampled:
        share = formatting.percent(window.lost / sampled, 0)
        yield f"Audits were skipped or failed for {share} of the sample, so busy periods may be underrepresented"

    if audits.is_broken and audits.promised is not None:
        yield f"The certified limit of {formatting.percent(audits.promised, 2)} does not hold for these queries"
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
    """Times of answers by earlier tiers and by the last, and times and outcomes of audits: 8 and 17 bytes for each."""

    def __init__(self, cascade: Cascade) -> None:
        self._cascade = cascade
        self._last = len(cascade.tiers) - 1
        self._settings: list[Auditing] = []
        self._early_s, self._last_s = array("d"), array("d")
        self._ended_s, self._asked_s, self._outcomes, self._said = array("d"), array("d"), array("b"), array("i")
        self._names: list[str] = []

    def add(self, record: Answer | Auditing | Audit, *, is_recent: bool = True) -> None:
        """Store a record. is_recent: False for a record from before the window; of these only settings count."""
        if isinstance(record, Auditing):
            self._settings.append(record)
        elif isinstance(record, Answer):
            if self._last and record.status == "ok" and record.answer != MISSING_VOTE:
                (self._early_s if record.tier < self._last else self._last_s).append(record.done_s)
        elif is_recent:
            if record.outcome not in self._names:
                self._names.append(record.outcome)
            self._ended_s.append(record.done_s)
            self._asked_s.append(record.asked_s)
            self._outcomes.append(self._names.index(record.outcome))
            self._said.append(record.last)

    def figures(self, usd: float) -> Audited | None:
        """The figures; None where no audits are made. usd: cost of the audits."""
        if not self._settings:
            return None
        early_s, last_s = np.asarray(self._early_s), np.asarray(self._last_s)
        early_s.sort()
        last_s.sort()
        sums, seen_early, seen = AuditSums(self._cascade), 0, 0
        for event, early, last in self._events(early_s, last_s):
            sums.add_answers(early + last - seen, early - seen_early)
            sums.add(event)
            seen_early, seen = early, early + last
        sums.add_answers(len(early_s) + len(last_s) - seen, len(early_s) - seen_early)
        return sums.figures(usd)

    def _events(self, early_s: FloatArray, last_s: FloatArray) -> Iterator[tuple[Auditing | Audit, int, int]]:
        """Settings and audits in the order of time, with the number of early and of last answers before each.

        Within an instant a router writes settings first, then answers, then audits.
        """
        settings = sorted(self._settings, key=lambda s: s.at_s)
        ended_s, asked_s, outcomes = (np.asarray(c) for c in (self._ended_s, self._asked_s, self._outcomes))
        order = np.argsort(ended_s, kind="stable")
        early, last = (np.searchsorted(times_s, ended_s[order], side="right") for times_s in (early_s, last_s))
        for number, at in enumerate(order.tolist()):
            done_s = float(ended_s[at])
            while settings and settings[0].at_s <= done_s:
                yield _settled(settings.pop(0), early_s, last_s)
            audit = Audit("", 0, 0, self._said[at], float(asked_s[at]), done_s, self._names[outcomes[at]])
            yield audit, int(early[number]), int(last[number])
        for setting in settings:
            yield _settled(setting, early_s, last_s)


def _settled(settings: Auditing, early_s: FloatArray, last_s: FloatArray) -> tuple[Auditing, int, int]:
    """Settings, and the number of answers before them."""
    return settings, int(np.searchsorted(early_s, settings.at_s)), int(np.searchsorted(last_s, settings.at_s))
