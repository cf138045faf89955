"""The shadowed queries of one cascade, under all its plans, joined with their labels.

A shadowed query has two answers. If they differ, an `Audit` has both. Otherwise the query is a tie whatever its label,
so only the number of such queries matters.

A sampled ledger has every audit, but lacks most answers. Their number then comes from the hourly sums, and is spread
evenly over the hour's audits. That removes only the chance in the order of the ties, so the bounds keep their
confidence.
"""

from __future__ import annotations

import math
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from coe.types import MISSING_VOTE, FloatArray
from coe.types.decisions import UNCOMPARED_SIDES, side_key
from coe.types.records import Answer, Audit, Auditing, Record
from coe.types.sums import HOUR_S, HourSums

COMPARED_OUTCOMES = ("same", "differs")


class QueryKind(NamedTuple):
    """The outcome of a shadowed query. Without a label, neither answer is known to be correct."""

    differs: bool
    is_labeled: bool = False
    is_cascade_correct: bool = False
    is_reference_correct: bool = False


class _Reply(NamedTuple):
    """Identifies the answer that a client got, since clients may reuse an ID."""

    query_id: str
    done_s: float
    answer: int


@dataclass(frozen=True)
class _Timeline:
    """The times of one plan's lines, in order. The first `lines[i]` of them stand for `queries[i]` queries."""

    times_s: FloatArray
    lines: Sequence[float]
    queries: Sequence[float]

    @classmethod
    def of_answers(cls, times_s: FloatArray) -> _Timeline:
        return cls(times_s, (0, len(times_s)), (0, len(times_s)))

    @classmethod
    def of_audits(cls, times_s: FloatArray, hours: Iterable[HourSums]) -> _Timeline:
        answers: Counter[float] = Counter()
        audits: Counter[float] = Counter()
        for hour in hours:
            uncompared = sum(hour.decisions.get(side_key(side, "answers"), 0) for side in UNCOMPARED_SIDES)
            answers[hour.start_s] += sum(hour.faultless.values()) - uncompared
            audits[hour.start_s] += sum(sum(hour.audits.get(outcome, {}).values()) for outcome in COMPARED_OUTCOMES)

        lines = [0.0]
        queries = [0.0]
        pending = 0
        for start_s in sorted(answers):
            pending += answers[start_s]
            if not audits[start_s]:
                continue

            # The lines of an hour may have expired, and their queries with them.
            first, end = np.searchsorted(times_s, [start_s, start_s + HOUR_S]).tolist()
            if end > first:
                lines.append(end)
                queries.append(queries[-1] + (end - first) * max(1.0, pending / audits[start_s]))
            pending = 0
        return cls(times_s, lines, queries)

    def count_until(self, ends_s: FloatArray) -> FloatArray:
        return np.asarray(np.interp(np.searchsorted(self.times_s, ends_s, side="right"), self.lines, self.queries))


class ShadowedQueries:
    """Counts the shadowed queries of any period by their kind.

    Args:
        labels: The true class of some queries, by ID.

    Attributes:
        settings: The audits' settings, which have the alert threshold.
        live_labeled: The labeled queries that got the cascade's answer, and so are not shadowed.
        live_correct: Those of them that are correct.
    """

    def __init__(self, labels: Mapping[str, int]) -> None:
        self._labels = labels
        self._timelines: list[_Timeline] = []
        self._differing_s = array("d")
        self._labeled: Counter[tuple[float, QueryKind]] = Counter()
        self.settings: list[Auditing] = []
        self.live_labeled = 0
        self.live_correct = 0

    def counted(self, records: Iterable[Record], hours: Iterable[HourSums] | None = None) -> Iterator[Record]:
        """Pass on the records of one plan in shadow mode. They count once all have passed.

        Args:
            records: The plan's records.
            hours: Its hourly sums, if only a sample of the answers has a record.
        """
        answers_s = array("d")
        audits_s = array("d")
        labeled_answers: Counter[_Reply] = Counter()
        labeled_audits: list[Audit] = []

        for record in records:
            if type(record) is Answer:
                is_labeled = record.query_id in self._labels
                if record.status == "ok" and record.side not in UNCOMPARED_SIDES:
                    answers_s.append(record.done_s)
                    if is_labeled:
                        labeled_answers[_Reply(record.query_id, record.done_s, record.answer)] += 1
                elif is_labeled and record.side == "cascade" and record.answer != MISSING_VOTE:
                    self.live_labeled += 1
                    self.live_correct += record.answer == self._labels[record.query_id]

            elif type(record) is Audit and record.outcome in COMPARED_OUTCOMES:
                if hours is not None:
                    audits_s.append(record.done_s)
                if record.outcome == "differs":
                    self._differing_s.append(record.done_s)
                if record.query_id in self._labels:
                    labeled_audits.append(record)

            elif type(record) is Auditing:
                self.settings.append(record)
            yield record

        self._add_labeled(labeled_answers, labeled_audits)
        if hours is None:
            self._timelines.append(_Timeline.of_answers(np.sort(answers_s)))
        else:
            self._timelines.append(_Timeline.of_audits(np.sort(audits_s), hours))

    def _add_labeled(self, answers: Counter[_Reply], audits: Sequence[Audit]) -> None:
        for audit in audits:
            label = self._labels[audit.query_id]
            differs = audit.outcome == "differs"
            cascade_answer = audit.answer if differs else audit.last
            self._labeled[audit.done_s, QueryKind(differs, True, cascade_answer == label, audit.last == label)] += 1

        unaudited = answers - Counter(_Reply(audit.query_id, audit.done_s, audit.last) for audit in audits)
        for reply, count in unaudited.items():
            is_correct = reply.answer == self._labels[reply.query_id]
            self._labeled[reply.done_s, QueryKind(False, True, is_correct, is_correct)] += count

    @property
    def differing_s(self) -> FloatArray:
        """The times of the queries whose answers differ, in any order."""
        return np.array(self._differing_s)

    @property
    def latest_s(self) -> float:
        """The time of the latest query."""
        return max((float(line.times_s[-1]) for line in self._timelines if len(line.times_s)), default=-math.inf)

    @property
    def latest_label_s(self) -> float:
        """The time of the latest query with a label."""
        return max((done_s for done_s, _ in self._labeled), default=-math.inf)

    def count_until(self, ends_s: FloatArray) -> FloatArray:
        """Return the number of queries up to each of some times."""
        return sum((timeline.count_until(ends_s) for timeline in self._timelines), np.zeros(len(ends_s)))

    def kinds_between(self, after_s: float, until_s: float) -> Counter[QueryKind]:
        """Count the queries after one time and up to another."""
        kinds: Counter[QueryKind] = Counter()
        for (done_s, kind), count in self._labeled.items():
            if after_s < done_s <= until_s:
                kinds[kind] += count

        differing_s = self.differing_s
        differing = int(np.count_nonzero((after_s < differing_s) & (differing_s <= until_s)))
        kinds[QueryKind(differs=True)] = differing - sum(count for kind, count in kinds.items() if kind.differs)

        before, until = self.count_until(np.array([after_s, until_s])).tolist()
        kinds[QueryKind(differs=False)] = round(until - before) - kinds.total()
        return +kinds
