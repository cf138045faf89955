"""Retraining rounds on simulated traffic, whose true errors are known."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from coe.cascade.certify import certify_all
from coe.cascade.evaluate import route
from coe.cascade.rounds import OWN_ROWS_S, AnsweredRows, Cost, History, Round, is_refuted, reason_to_replace
from coe.cascade.thresholds import threshold_front
from coe.cost.calls import CallCosts
from coe.types import BoolArray, Cascade, FloatArray, IntArray
from coe.types.tables import PredictionTable

EPSILON = 0.05
DELTA = 0.05
KINDS = 400
ROUNDS = 10
OWN_ROWS = 1000
QUERIES_PER_ROUND = 4000
SAMPLE_ROWS = 1000
MAX_HISTORY_ROWS = 100_000
COSTS = CallCosts(("student", "large"), np.array([1e-6, 1e-3]))


@dataclass(frozen=True)
class Model:
    """A cascade's behavior on each kind of query."""

    is_escalated: BoolArray
    answers: IntArray

    def differing(self, rows: AnsweredRows) -> int:
        """Return the rows on which it gives another answer than the reference model."""
        return int((~self.is_escalated[rows.x] & (self.answers[rows.x] != rows.answers)).sum())

    def cost(self, rows: AnsweredRows) -> Cost:
        """Return its cost on some rows, with a bill that follows the calls."""
        share = float(self.is_escalated[rows.x].mean())
        return Cost(share, share)


class Traffic:
    """A population of queries, with the probability of the reference model's second class for each kind."""

    def __init__(self, seed: int) -> None:
        self.rng = np.random.default_rng(seed)
        weights = 1 / np.arange(10, KINDS + 10)
        self.frequencies = weights / weights.sum()
        self.positive = self.rng.beta(0.3, 0.3, KINDS)
        self._drawn = 0

    def draw(self, count: int) -> AnsweredRows:
        """Return the next queries, one per second."""
        numbers = self._drawn + 1 + np.arange(count)
        self._drawn += count

        kinds = self.rng.choice(KINDS, count, p=self.frequencies)
        answers = (self.rng.random(count) < self.positive[kinds]).astype(np.int64)
        probs = np.eye(2, dtype=np.float32)[answers]
        keys = numbers.astype(np.str_)
        return AnsweredRows(kinds, keys, answers, probs, numbers.astype(float), np.ones(count), np.full(count, "large"))

    def sample(self, rows: AnsweredRows) -> AnsweredRows:
        """Return a random part of some rows, in their order."""
        chosen = np.sort(self.rng.permutation(len(rows))[:SAMPLE_ROWS])
        return replace(rows.rows(chosen), chances=np.full(len(chosen), len(chosen) / len(rows)))

    def true_rate(self, model: Model) -> float:
        """Return the exact share of the queries on which a cascade differs."""
        differs = np.where(model.answers == 1, 1 - self.positive, self.positive)
        return float(self.frequencies @ (differs * ~model.is_escalated))


class Tested(NamedTuple):
    """The cheapest cascade that one round has certified."""

    true_rate: float
    is_released: bool


def simulate(seed: int, *, on_escalated: bool = False) -> Iterator[Tested]:
    """Yield the certificates of one history. It starts with the reference model alone, which needs none."""
    traffic = Traffic(seed)
    history = History(replace(traffic.draw(OWN_ROWS), at_s=np.full(OWN_ROWS, OWN_ROWS_S)))
    running = Model(np.ones(KINDS, dtype=np.bool_), np.zeros(KINDS, dtype=np.int64))

    for _ in range(ROUNDS):
        queries = traffic.draw(QUERIES_PER_ROUND)
        escalated = queries.rows(running.is_escalated[queries.x])
        if on_escalated and len(escalated) < SAMPLE_ROWS // 10:
            continue

        sample = traffic.sample(escalated if on_escalated else queries)
        history = history.add(escalated.followed_by(sample), queries.at_s[-1], MAX_HISTORY_ROWS, np.inf)
        rows = history.next_round(sample)
        model = _certified_model(rows)

        is_valid = not is_refuted(running.differing(sample), len(sample), EPSILON, DELTA)
        is_released = reason_to_replace(running.cost(sample) if is_valid else None, model.cost(sample)) is not None
        history = history.after(rows, is_released=is_released)

        running = model if is_released else running
        if not model.is_escalated.all():
            yield Tested(traffic.true_rate(model), is_released)


def _certified_model(rows: Round) -> Model:
    """Train a student, and return the cheapest cascade that passes the test."""
    counts = np.bincount(rows.training.x, minlength=KINDS)
    positive = (np.bincount(rows.training.x, rows.training.answers, minlength=KINDS) + 0.5) / (counts + 1)

    held_out = rows.calibration.followed_by(rows.certification)
    splits = ["calibration"] * len(rows.calibration) + ["certification"] * len(rows.certification)
    table = _table(positive[held_out.x], held_out.answers, held_out.keys, splits)

    front = threshold_front(table, COSTS, "large", EPSILON, DELTA)
    return _on_all_kinds(certify_all(front, table, rows.looks)[0], positive)


def _on_all_kinds(cascade: Cascade, positive: FloatArray) -> Model:
    """Return a cascade's behavior. It escalates a kind if its answer follows the reference model's."""
    items = np.arange(KINDS).astype(np.str_)
    tables = (_table(positive, np.full(KINDS, answer), items, ["test"] * KINDS) for answer in (0, 1))
    first, second = (route(cascade, table).answer for table in tables)
    return Model(first != second, first)


def _table(positive: FloatArray, answers: IntArray, items: np.ndarray, splits: Sequence[str]) -> PredictionTable:
    second_class = np.stack([positive, answers], axis=1)
    probs = np.stack([1 - second_class, second_class], axis=2).astype(np.float32)
    members = ("student", "large")
    return PredictionTable(members, ("no", "yes"), items, answers, np.array(splits), probs.argmax(axis=2), probs)


def wrong_share(tested: Sequence[Tested]) -> float:
    """Return the share of some certificates whose cascade differs more often than they state."""
    return float(np.mean([each.true_rate > EPSILON for each in tested]))
