"""The test of whether a log of answers came from a given model.

A log replaces that model's outputs. If it has no scores, the model is served without them, so that the service does
what was certified.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
import scipy  # It imports its subpackages on first use, so replicas start without them.

from coe.members.base import Batch
from coe.types import IntArray, Probabilities

MAX_ROWS = 200
MIN_ROWS = 32
BUDGET_S = 30.0
"""The time after which no rows beyond `MIN_ROWS` are compared."""
BATCH_ROWS = 8
NOISE = 0.01
"""The share of the rows on which the same model may differ in another engine or precision."""
MAX_SCORE_CHANGE = 0.1
FALSE_ALARM = 0.001
WRONG_LOG_REMEDY = "check its revision, prompt and classes, or remove `answers` to run it on all rows"


@dataclass(frozen=True)
class LogComparison:
    """The result of comparing a model with its log.

    Attributes:
        rows: The number of compared rows.
        differing: The number of those on which the model differs.
        tokens: The prompt and completion tokens of each compared row, if the model reports them.
    """

    rows: int = 0
    differing: int = 0
    tokens: Sequence[Sequence[int]] = ()

    @property
    def is_refuted(self) -> bool:
        """Whether significantly more rows differ than `NOISE` explains."""
        return self.differing > 0 and bool(scipy.special.bdtrc(self.differing - 1, self.rows, NOISE) < FALSE_ALARM)

    def __str__(self) -> str:
        return f"differs from its logged answers on {self.differing} of {self.rows} rows"

    @classmethod
    def find_in(cls, message: str) -> LogComparison | None:
        """Return the comparison that a message quotes. Ray Serve passes on only the text of a replica's error."""
        found = re.search(r"differs from its logged answers on (\d+) of (\d+) rows", message)
        return None if found is None else cls(rows=int(found[2]), differing=int(found[1]))


def compared_rows(answers: IntArray) -> IntArray:
    """Return random rows in which the classes take turns, so that a rare class is among the first.

    Unanswered rows are left out.
    """
    shuffled = np.random.default_rng(0).permutation(len(answers))
    shuffled = shuffled[answers[shuffled] >= 0]

    turns = np.empty(len(shuffled), dtype=np.int64)
    for answer in np.unique(answers):
        is_class = answers[shuffled] == answer
        turns[is_class] = np.arange(is_class.sum())
    return shuffled[np.argsort(turns, kind="stable")[:MAX_ROWS]]


def compare_with_log(
    predict: Callable[[Batch], Probabilities], x: Batch, logged: Probabilities, batch_rows: int = BATCH_ROWS
) -> LogComparison:
    """Run a model on as many of these rows as the time allows. Logged answers without scores are one-hot."""
    deadline_s = time.monotonic() + BUDGET_S

    changes: list[float] = []
    for start in range(0, len(x), batch_rows):
        rows = slice(start, start + batch_rows)
        changes += np.abs(np.nan_to_num(predict(x[rows].copy())) - logged[rows]).max(axis=1).tolist()
        if len(changes) >= MIN_ROWS and time.monotonic() > deadline_s:
            break
    return LogComparison(len(changes), sum(change > MAX_SCORE_CHANGE for change in changes))
