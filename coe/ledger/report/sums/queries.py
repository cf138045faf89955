"""The single queries of a report, in a few bytes each: item, answer and latency.

They come from the benchmark's client if there is one, and otherwise from the ledger.
"""

from __future__ import annotations

import math
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.types import MISSING_VOTE, BoolArray, FloatArray, IntArray, Plan
from coe.types.records import Answer, Bench
from coe.types.tables import PredictionTable

BLOCK = 100_000
"""Queries that are handled at once, in arrays of eight bytes for each figure."""

Ints = NDArray[np.signedinteger[Any]]


# --- Collecting ---


class AnswerColumns:
    """The part of the answers that a report needs: 15 bytes of each, and 4 more with recorded predictions."""

    def __init__(self, tiers: int, rows: Mapping[str, int] | None = None) -> None:
        """Start empty columns. `rows` maps each item to its row in the prediction table."""
        self._tiers = tiers
        self._row_of = rows

        self.answers = array("i")
        self.tiers = array("b")
        self.degraded = array("b")
        self.is_reduced = array("b")
        self.without: Counter[str] = Counter()
        self.latency_s = array("d")
        self.rows = array("i")

    def add(self, answer: Answer) -> None:
        """Count the answer to one more query."""
        if self._row_of is not None:
            self.rows.append(self._row_of.get(answer.query_id, -1))
        is_answered = answer.answer != MISSING_VOTE
        self.answers.append(answer.answer)
        self.tiers.append(answer.tier if 0 <= answer.tier < self._tiers else -1)
        self.degraded.append(answer.degraded)
        self.is_reduced.append(bool(answer.without))
        if answer.without:
            self.without[answer.without] += 1
        self.latency_s.append(answer.done_s - answer.arrival_s if is_answered else math.inf)


class ReceivedQueries:
    """The client's queries that a ledger has an answer to, and the number of other answers."""

    def __init__(self, queries: Iterable[str]) -> None:
        self._asked = Counter(queries)
        self._written = dict.fromkeys(self._asked, 0)
        self._others = 0

    def add(self, answer: Answer) -> None:
        """Count an answer; a query that failed has none."""
        if answer.answer == MISSING_VOTE:
            return
        if answer.query_id in self._written:
            self._written[answer.query_id] += 1
        else:
            self._others += 1

    def __contains__(self, query_id: str) -> bool:
        return query_id in self._asked

    def lacking(self, answered: Iterable[str]) -> int:
        """Number of these queries, which the client has answers to, without an answer in the ledger."""
        return sum(max(0, count - self._written[query]) for query, count in Counter(answered).items())

    @property
    def others(self) -> int:
        """Answers to queries that the client did not send, or not as often."""
        return self._others + sum(max(0, count - self._asked[query]) for query, count in self._written.items())


def rows_of(table: PredictionTable | None) -> dict[str, int] | None:
    """Item -> its row."""
    return None if table is None else {item: row for row, item in enumerate(table.items.tolist())}


# --- Counting ---


@dataclass(frozen=True)
class Block:
    """Consecutive queries, as arrays of shape (queries,).

    Attributes:
        answers: The class index, or `MISSING_VOTE` if the query failed.
        labels: The true class, or `MISSING_VOTE` if it is unknown.
        tiers: The tier that answered.
        degraded: Whether a vote was missing.
        is_reduced: Whether a reduced cascade answered.
        rows: The row in the prediction table, or -1.
        is_first: Whether it is the first answer to its item. Further ones are no new evidence.
        is_of_table: Whether only queries that are in the prediction table are judged.
    """

    answers: IntArray
    labels: IntArray
    tiers: IntArray
    degraded: BoolArray
    is_reduced: BoolArray
    rows: IntArray
    is_first: BoolArray
    is_of_table: bool

    @property
    def answered(self) -> BoolArray:
        """Whether each query has an answer."""
        return np.asarray(self.answers != MISSING_VOTE, dtype=np.bool_)

    @property
    def judged(self) -> BoolArray:
        """Whether each query counts toward accuracy: it has a label, and the first answer to its item."""
        labelled = np.asarray(self.is_first & (self.labels != MISSING_VOTE), dtype=np.bool_)
        return labelled & (self.rows >= 0) if self.is_of_table else labelled

    @property
    def correct(self) -> BoolArray:
        """True for right answers; a failed query is not correct."""
        return np.asarray(self.answered & (self.answers == self.labels), dtype=np.bool_)


@dataclass(frozen=True)
class CompactQueries:
    """All queries, in as few bytes as possible; `blocks` has them as arrays for computing.

    Attributes not listed here are those of `Block`.

    Attributes:
        without: The answers of each reduced cascade, by its absent voters.
        latency_s: The latencies in rising order; infinite if a query failed.
        rows: Empty if there is no prediction table.
        labels: The client's labels; empty if there is no client.
        recorded: The table's labels, by row.
    """

    answers: Ints
    tiers: Ints
    degraded: Ints | BoolArray
    is_reduced: Ints | BoolArray
    without: Mapping[str, int]
    latency_s: FloatArray
    rows: Ints
    is_first: BoolArray
    labels: Ints
    recorded: IntArray

    @classmethod
    def of_ledger(cls, columns: AnswerColumns, table: PredictionTable | None) -> CompactQueries:
        """The queries as the router recorded them. Sorts the columns' response times."""
        latency_s: FloatArray = np.asarray(columns.latency_s)
        latency_s.sort()
        answers, rows = np.asarray(columns.answers), np.asarray(columns.rows)
        return cls(
            answers,
            tiers=np.asarray(columns.tiers),
            degraded=np.asarray(columns.degraded),
            is_reduced=np.asarray(columns.is_reduced),
            without=columns.without,
            latency_s=latency_s,
            rows=rows,
            is_first=_first_answers(answers, rows),
            labels=np.empty(0, dtype=np.int64),
            recorded=_recorded_labels(table),
        )

    @classmethod
    def of_client(cls, bench: Bench, table: PredictionTable | None) -> CompactQueries:
        """The queries as the client saw them. Raises `InvalidInput` where its label differs from the table's."""
        row_of = rows_of(table)
        answers = _ints(a.answer if a.http_status == 200 else MISSING_VOTE for a in bench.answers)
        took_s = np.array([a.latency_s for a in bench.answers], dtype=np.float64)
        asked = cls(
            answers,
            tiers=_ints(a.tier for a in bench.answers),
            degraded=np.array([a.degraded for a in bench.answers], dtype=np.bool_),
            is_reduced=np.array([bool(a.without) for a in bench.answers], dtype=np.bool_),
            without=Counter(a.without for a in bench.answers if a.without),
            latency_s=np.sort(np.where(answers != MISSING_VOTE, took_s, np.inf)),
            rows=_ints(() if row_of is None else (row_of.get(a.item, -1) for a in bench.answers)),
            is_first=_first_answers(answers, np.array([a.item for a in bench.answers])),
            labels=_ints(a.label for a in bench.answers),
            recorded=_recorded_labels(table),
        )
        _refuse_other_labels(bench, asked)
        return asked

    def __len__(self) -> int:
        return len(self.answers)

    def blocks(self) -> Iterator[Block]:
        """All queries, one block at a time."""
        return (self._block(start, is_of_table=self._is_of_table) for start in range(0, len(self), BLOCK))

    def count(self, which: Callable[[Block], BoolArray]) -> int:
        """Count the queries for which a condition holds."""
        return sum(int(which(block).sum()) for block in self.blocks())

    @property
    def accuracy(self) -> float | None:
        """Accuracy among the judged queries, for dollars per correct answer; None where there are none."""
        return self.accuracy_of(lambda _: True)

    def accuracy_of(self, which: Callable[[Block], BoolArray | Literal[True]]) -> float | None:
        """Accuracy among the judged queries for which a condition holds; None where there are none."""
        among = self.count(lambda b: b.judged & which(b))
        return self.count(lambda b: b.judged & b.correct & which(b)) / among if among else None

    def are_recorded(self) -> bool:
        """True where there are judged queries and all of them are in the prediction table."""
        return self.count(lambda b: b.judged) > 0 and not self.count(lambda b: b.judged & (b.rows < 0))

    @cached_property
    def _is_of_table(self) -> bool:
        """True where any query with a known label is in the prediction table."""
        blocks = (self._block(start, is_of_table=True) for start in range(0, len(self.rows), BLOCK))
        return any(bool(block.judged.any()) for block in blocks)

    def _block(self, start: int, *, is_of_table: bool) -> Block:
        part = slice(start, start + BLOCK)
        answers = self.answers[part].astype(np.int64)
        rows = _or_missing(self.rows[part], len(answers))
        labels = _or_missing(self.labels[part], len(answers))
        if len(self.recorded):
            recorded = np.where(rows >= 0, self.recorded[np.maximum(rows, 0)], MISSING_VOTE)
            labels = np.where(labels == MISSING_VOTE, recorded, labels)
        return Block(
            answers,
            labels=labels,
            tiers=self.tiers[part].astype(np.int64),
            degraded=self.degraded[part].astype(np.bool_),
            is_reduced=self.is_reduced[part].astype(np.bool_),
            rows=rows,
            is_first=self.is_first[part],
            is_of_table=is_of_table,
        )


def _first_answers(answers: Ints, items: NDArray[Any]) -> BoolArray:
    """(queries,): True for the first answer to each item. All False where `items` is empty."""
    first = np.zeros(len(answers), dtype=np.bool_)
    if len(items):
        answered = np.flatnonzero(answers != MISSING_VOTE)
        first[answered[np.unique(items[answered], return_index=True)[1]]] = True
    return first


def _or_missing(column: Ints, count: int) -> IntArray:
    """A column in eight bytes; where it is empty, all `MISSING_VOTE`, which also means no row."""
    return column.astype(np.int64) if len(column) else np.full(count, MISSING_VOTE, dtype=np.int64)


def _recorded_labels(table: PredictionTable | None) -> IntArray:
    return np.empty(0, dtype=np.int64) if table is None else np.asarray(table.labels)


def _refuse_other_labels(bench: Bench, asked: CompactQueries) -> None:
    """Raise `InvalidInput` where client and table have different labels for an item."""
    if not len(asked.recorded):
        return
    recorded = np.where(asked.rows >= 0, asked.recorded[np.maximum(asked.rows, 0)], MISSING_VOTE)
    differ = (asked.rows >= 0) & (asked.labels != MISSING_VOTE) & (asked.labels != recorded)
    if differ.any():
        first = int(np.flatnonzero(differ)[0])
        item, label = bench.answers[first].item, bench.answers[first].label
        found = f"item '{item}' is {label} for the client and {recorded[first]} in the predictions"
        remedy = "pass the predictions for the data that was sent"
        raise InvalidInput(Problem("bench and predictions", "must agree on every label", found, remedy))


def refuse_other_classes(plan: Plan, table: PredictionTable | None) -> None:
    """Raise `InvalidInput` for predictions of another task."""
    if table is not None and table.classes != plan.pool.classes:
        remedy = "pass the predictions that the plan was made from"
        raise InvalidInput(Problem("predictions", "must have the classes of the plan's pool", remedy=remedy))


def _ints(values: Iterable[int]) -> IntArray:
    return np.array(list(values), dtype=np.int64)
