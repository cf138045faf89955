"""From records to hourly sums, a column at a time: a router does this for every query."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, compress
from operator import itemgetter
from typing import Any

import numpy as np

from coe.ledger.node_time import Spans
from coe.types import MISSING_VOTE, FloatArray
from coe.types.decisions import count_decisions
from coe.types.records import STARTING, Answer, Audit, Auditing, BatchRun, NodeSpan, Record
from coe.types.sums import HOUR_S, TIMED, CallSums, HourSums, add_counts, audit_terms, bucket_counts

_kind_of_call = itemgetter(*map(BatchRun._fields.index, ("tier", "member", "node_type", "share", "status", "audit")))


class Tally:
    """Hourly sums and node time of records. Answers count in the hour in which they were given, calls in that of their start."""

    def __init__(self, auditing: Auditing | None = None) -> None:
        """auditing: the settings of audits before the first record."""
        self.auditing = auditing
        self.spans = Spans()
        self._hours: dict[object, HourSums] = {}

    @property
    def hours(self) -> list[HourSums]:
        """The sums so far."""
        return list(self._hours.values())

    def take_hours(self) -> list[HourSums]:
        """The same, which it then forgets."""
        hours, self._hours = self.hours, {}
        return hours

    def merge(self, hours: Iterable[HourSums], spans: Iterable[NodeSpan] = ()) -> None:
        """Add other sums."""
        for hour in hours:
            merged = self._hour(hour.start_s, hour.auditing)
            if hour.last_s >= merged.last_s:
                merged.auditing = hour.auditing
            merged.merge(hour)
        for span in spans:
            self.spans.add(span)

    def add(self, records: Sequence[Record], one_in: int = 1, *, is_sample: bool = False) -> None:
        """Add records in the order in which they were made. Raises `ValueError` or `TypeError` for a figure that is no number.

        one_in: one in so many answers and calls has a line.   is_sample: these are the lines, and each stands for as many.
        """
        kinds: dict[type, list[Any]] = defaultdict(list)
        weight = one_in if is_sample else 1
        for record in records:
            if type(record) is Auditing:
                self._add_kinds(kinds, one_in, weight)
                kinds.clear()
                self._settle(record)
            else:
                kinds[type(record)].append(record)
        self._add_kinds(kinds, one_in, weight)

    def _settle(self, settings: Auditing) -> None:
        """Take new settings of audits; with the same terms as before they keep their first moment."""
        before = self.auditing
        is_restated = before is not None and audit_terms(before) == audit_terms(settings)
        self.auditing = settings._replace(at_s=before.at_s) if before and is_restated else settings
        hour = self._hour(settings.at_s, self.auditing)
        hour.auditing = self.auditing
        hour.cover(settings.at_s, settings.at_s)

    def _hour(self, at_s: float, auditing: Auditing | None) -> HourSums:
        start_s = float(at_s // HOUR_S * HOUR_S)
        key = start_s, auditing and max(start_s, auditing.at_s), audit_terms(auditing)
        return self._hours.get(key) or self._hours.setdefault(key, HourSums(start_s, auditing))

    def _add_kinds(self, kinds: dict[type, list[Any]], one_in: int, weight: int) -> None:
        self.merge((), kinds[NodeSpan])
        for records, answers in _columns_by_hour(kinds[Answer], "done_s"):
            self._add_answers(records, answers, weight)
        alike: dict[object, list[BatchRun]] = defaultdict(list)
        for run in kinds[BatchRun]:
            alike[_kind_of_call(run)].append(run)
        for runs in alike.values():
            for _, calls in _columns_by_hour(runs, "start_s"):
                self._add_calls(runs[0], calls, one_in, weight)
        for audit in kinds[Audit]:
            hour = self._hour(audit.done_s, self.auditing)
            hour.cover(audit.done_s, audit.done_s)
            if self.auditing is not None and audit.asked_s >= self.auditing.at_s:
                add_counts(hour.audits.setdefault(audit.outcome, {}), {int(audit.last): 1})
                hour.audit_weights.add(audit)

    def _add_answers(self, records: Sequence[Answer], answers: Any, weight: int) -> None:
        arrival_s, done_s = _finite(answers.arrival_s), answers.done_s
        hour, took_s = self._hour(done_s[0], self.auditing), done_s - arrival_s
        hour.cover(float(arrival_s.min()), float(done_s.max()))
        hour.requests += weight * len(done_s)
        hour.estimate_variance += weight * (weight - 1) * len(done_s)
        outcomes: Iterable[Any] = zip(answers.tier, answers.degraded, answers.status, strict=True)
        if MISSING_VOTE in answers.answer:
            hour.starting += weight * answers.status.count(STARTING)
            is_answered = [answer != MISSING_VOTE for answer in answers.answer]
            outcomes, took_s = compress(outcomes, is_answered), took_s[is_answered]
        for (tier, is_degraded, status), count in Counter(outcomes).items():
            add_counts(hour.answered, {int(tier): weight * count})
            hour.degraded += weight * count if is_degraded else 0
            if status == "ok":
                add_counts(hour.faultless, {int(tier): weight * count})
        if any(answers.without):
            add_counts(hour.without, {voters: weight * n for voters, n in Counter(answers.without).items() if voters})
        if any(answers.cause):
            add_counts(hour.causes, {cause: weight * n for cause, n in Counter(answers.cause).items() if cause})
        add_counts(hour.decisions, {key: weight * n for key, n in count_decisions(records).items()})
        add_counts(hour.latency, bucket_counts(took_s, weight))

    def _add_calls(self, like: BatchRun, calls: Any, one_in: int, weight: int) -> None:
        start_s, busy_s, fee_usd = calls.start_s, _finite(calls.busy_s), _finite(calls.fee_usd)
        hour = self._hour(start_s[0], self.auditing)
        kind = int(like.tier), like.member, like.node_type, float(like.share), like.status, bool(like.audit), weight > 1
        sums = CallSums(
            *kind,
            start_s=hour.start_s,
            calls=weight * len(start_s),
            items=weight * int(sum(calls.items)),
            busy_s=weight * float(busy_s.sum()),
            fee_usd=weight * float(fee_usd.sum()),
            prompt_tokens=weight * int(sum(calls.prompt_tokens)),
            completion_tokens=weight * int(sum(calls.completion_tokens)),
            unpriced=weight * int(sum(calls.unpriced)),
            busy_variance=weight * (one_in - 1) * float(busy_s @ busy_s),  # of the Horvitz-Thompson estimator
            fee_variance=weight * (one_in - 1) * float(fee_usd @ fee_usd),
        )
        if like.status in TIMED:
            for items, call_s in zip(calls.items, busy_s.tolist(), strict=True):
                sums.times.add(int(items), call_s, weight)

        hour.cover(float(start_s.min()), float((start_s + busy_s).max()))
        if (known := hour.calls.setdefault(" ".join(map(str, kind)), sums)) is not sums:
            known.merge(sums)


def _columns_by_hour(records: Sequence[Any], time: str) -> Iterator[tuple[Sequence[Any], Any]]:
    """For each hour of the field `time`, its records and one whose fields are their columns; that field is an array."""
    if not records:
        return
    values, width = list(chain.from_iterable(records)), len(records[0])  # zip would make an iterator for each record
    columns = records[0]._make(values[number::width] for number in range(width))
    times_s = _finite(getattr(columns, time))
    if times_s.min() // HOUR_S == times_s.max() // HOUR_S:
        yield records, columns._replace(**{time: times_s})
        return
    hours = times_s // HOUR_S
    for hour in np.unique(hours):
        yield from _columns_by_hour(list(compress(records, hours == hour)), time)


def _finite(column: Sequence[float]) -> FloatArray:
    values = np.fromiter(column, np.float64, len(column))
    if not math.isfinite(values.sum()):
        raise ValueError("a value is not a finite number")
    return values
