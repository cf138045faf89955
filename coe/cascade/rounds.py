"""The rules of retraining in rounds: which rows train, which certify, and when the new cascade replaces the old one.

A service buys an answer of the reference model with every escalation and audit. These rows are harder than the
traffic, so they only train. A round is tested on a uniform sample of the queries that arrived after all its training
rows, and no query is ever part of two rounds' samples.

Keeping only the rounds that look cheaper would favor lucky tests. So all rounds since the last release share one error
budget, and the probability that the next release has a false certificate is at most delta, however many it takes.

One budget for all releases would leave late rounds without statistical power. A round waits until its whole sample is
answered, because escalated queries get their answers first.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, fields, replace
from typing import Any, Literal, NamedTuple

import numpy as np
import scipy  # It imports its subpackages on first use.
from numpy.typing import NDArray

from coe.types import BoolArray, FloatArray, IntArray, Looks, Probabilities

OWN_ROWS_S = -math.inf
"""The time of a project's own rows. They precede every query, and never expire."""
CALIBRATION_SHARE = 0.3
"""The earliest part of a sample, on which the cascade is chosen. The rest certifies it."""
TRAINING_SHARE_AFTER_DRIFT = 0.4
"""After drift, the history is outdated, so this part of a sample trains. The remainder is divided as usual."""
SAME_COST = 0.005
"""Costs that differ by less than this fraction are equal."""

Reason = Literal["needed", "cheaper"]


@dataclass(frozen=True)
class AnsweredRows:
    """Inputs with the reference model's answers.

    Attributes:
        x: The inputs, as in `DataSet.x`.
        keys: Identifies each query. A query that was both escalated and sampled has one key.
        answers: The reference model's class indices; negative if it gave no answer.
        probs: Its probabilities, of shape (rows, classes).
        at_s: The time of each query, or `OWN_ROWS_S`.
        chances: The probability with which each query was sampled. For an escalated or audited query, it is
            conditional on the reference model having answered it.
        sources: The fingerprint of the reference model that gave each answer.
    """

    x: NDArray[Any]
    keys: NDArray[np.str_]
    answers: IntArray
    probs: Probabilities
    at_s: FloatArray
    chances: FloatArray
    sources: NDArray[np.str_]

    def __len__(self) -> int:
        return len(self.keys)

    def rows(self, which: BoolArray | IntArray | slice) -> AnsweredRows:
        """Return some of the rows."""
        return AnsweredRows(*(getattr(self, field.name)[which] for field in fields(self)))

    def followed_by(self, *others: AnsweredRows) -> AnsweredRows:
        """Return these rows and the others."""
        parts = (self, *others)
        return AnsweredRows(*(np.concatenate([getattr(part, field.name) for part in parts]) for field in fields(self)))


class Round(NamedTuple):
    """The rows of one round.

    Attributes:
        training: The rows for the students.
        calibration: The rows for the search.
        certification: The rows for the test, which arrived last.
        looks: The earlier rounds with which the test shares its error budget.
    """

    training: AnsweredRows
    calibration: AnsweredRows
    certification: AnsweredRows
    looks: Looks


@dataclass(frozen=True)
class History:
    """The state that a project carries from one retraining round to the next.

    Attributes:
        rows: The answered rows, oldest first.
        tested_until_s: The time of the last query that a round has used. Only later ones may certify.
        released_until_s: The same for the last round that replaced the cascade.
        failed_rounds: The number of rounds since then.
    """

    rows: AnsweredRows
    tested_until_s: float = 0.0
    released_until_s: float = 0.0
    failed_rounds: int = 0

    def add(self, new: AnsweredRows, now_s: float, max_rows: int, max_age_s: float) -> History:
        """Return the history with the new rows that have an answer, and without the oldest beyond the limits."""
        rows = self.rows.followed_by(new)
        is_current = (rows.at_s > now_s - max_age_s) | (rows.at_s == OWN_ROWS_S)
        rows = rows.rows(is_current & (rows.answers >= 0))

        rows = rows.rows(np.argsort(rows.at_s, kind="stable"))
        first_of_key = np.sort(np.unique(rows.keys, return_index=True)[1])
        return replace(self, rows=rows.rows(first_of_key[-max_rows:]))

    def next_round(self, sample: AnsweredRows, *, is_after_drift: bool = False) -> Round:
        """Divide the history and a new sample into the rows of a round.

        Args:
            sample: A uniform sample of the queries after `tested_until_s`, in time order, with or without answers.
            is_after_drift: Whether the traffic has changed since the history was collected.

        Raises:
            ValueError: The queries were not all sampled with the same probability, or an earlier round has used some.
        """
        if np.ptp(sample.chances) or not (0 < sample.chances[0] <= 1):
            raise ValueError("only a uniform sample may certify")
        if sample.at_s[0] <= self.tested_until_s or (np.diff(sample.at_s) < 0).any():
            raise ValueError("only queries after the last round may certify, in time order")

        calibration_start = round(TRAINING_SHARE_AFTER_DRIFT * len(sample)) if is_after_drift else 0
        certification_start = calibration_start + round(CALIBRATION_SHARE * (len(sample) - calibration_start))

        is_earlier = self.rows.at_s < sample.at_s[certification_start]
        is_held_out = np.isin(self.rows.keys, sample.keys[calibration_start:])
        failed = (f"round {number + 1} after {self.released_until_s}" for number in range(self.failed_rounds))
        return Round(
            training=self.rows.rows(is_earlier & ~is_held_out),
            calibration=sample.rows(slice(calibration_start, certification_start)),
            certification=sample.rows(slice(certification_start, None)),
            looks=Looks(questions=tuple(failed)),
        )

    def after(self, tested: Round, *, is_released: bool) -> History:
        """Return the history after a round's test. A release starts a new error budget."""
        until_s = float(tested.certification.at_s[-1])
        if is_released:
            return replace(self, tested_until_s=until_s, released_until_s=until_s, failed_rounds=0)
        return replace(self, tested_until_s=until_s, failed_rounds=self.failed_rounds + 1)


def is_refuted(differing: int, rows: int, epsilon: float, delta: float) -> bool:
    """Return whether a cascade differs on significantly more rows of a uniform sample than its limit allows."""
    return differing > 0 and bool(scipy.special.bdtrc(differing - 1, rows, epsilon) <= delta)


class Cost(NamedTuple):
    """The cost of a plan: its bill, and its calls as a share of those of the reference model alone."""

    usd_per_month: float
    call_share: float


def reason_to_replace(running: Cost | None, certified: Cost) -> Reason | None:
    """Return why a newly certified cascade replaces the running one, or None if it does not.

    Args:
        running: The cost of the running cascade; None if it no longer meets the guarantee.
        certified: The cost of the new one. The calls decide between equal bills, because nodes are rented whole.
    """
    if running is None:
        return "needed"
    if certified.usd_per_month > running.usd_per_month:
        return None

    is_cheaper = any(new < (1 - SAME_COST) * old for new, old in zip(certified, running, strict=True))
    return "cheaper" if is_cheaper else None
