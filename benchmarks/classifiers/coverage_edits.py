"""Histories in which the costs change again and again, while every certified cascade is kept.

A history has one certification sample, and a random sequence of costs. It is wrong if any cascade that it ever
certifies exceeds the limit in the population. The naive alternative tests every search with the whole of delta.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache, cached_property

import numpy as np

from coe.cascade.certify import CERTIFICATION_SPLIT, initial_levels
from coe.cascade.counts import PairedCounts, reference_answers
from coe.cascade.evaluate import route
from coe.cascade.retesting import attempt_of, fronts_to_certify, tested_points
from coe.cascade.search import search
from coe.cascade.simple_path import with_simple_path
from coe.cascade.space import Space
from coe.cost.calls import constant
from coe.types import Front, IntArray, Looks
from coe.types.tables import PredictionTable
from tests.support import factories

EPSILON = 0.02
REFERENCE = "large"
POPULATION = 20_000
CHECKS = 6
"""The length of a history: a first check and five edits."""
HISTORIES_PER_SEQUENCE = 250
"""The histories that share their costs and their calibration rows, since the searches take most of the time."""


@dataclass(frozen=True)
class _Attempt:
    """The initial level of each cascade of a front, and its loss (1) or gain (-1) on each item of the population."""

    levels: Sequence[float]
    excess: IntArray

    @classmethod
    def of(cls, front: Front, level: float, world: PredictionTable) -> _Attempt:
        is_right = [route(point.cascade, world).answer == world.labels for point in tested_points(front)]
        is_reference_right = reference_answers(world, REFERENCE) == world.labels
        excess = is_reference_right.astype(np.int8) - np.reshape(is_right, (-1, len(world)))
        return cls(initial_levels(front, level), excess)

    @cached_property
    def _above_limit(self) -> list[IntArray]:
        return [excess for excess in self.excess if excess.mean() > EPSILON]

    def certified_risks(self, rows: IntArray) -> Iterator[float]:
        """Yield the true risk of each cascade that passes the fallback procedure on these rows."""
        level = 0.0
        for initial_level, excess in zip(self.levels, self.excess, strict=True):
            level += initial_level
            if level and _counts(excess[rows]).passes(EPSILON, level):
                yield float(excess.mean())
            else:
                level = 0.0

    def is_wrong(self, rows: IntArray) -> bool:
        """Return whether a cascade above the limit passes."""
        # The exact tests are slow, and none passes by less than one standard error.
        margins = (_counts(excess[rows]).safety_margin(EPSILON) for excess in self._above_limit)
        return any(margin > 1 for margin in margins) and any(risk > EPSILON for risk in self.certified_risks(rows))


def _counts(excess: IntArray) -> PairedCounts:
    return PairedCounts("excess", int((excess > 0).sum()), int((excess < 0).sum()), len(excess))


def wrong_histories(items: int, histories: int, delta: float, rng: np.random.Generator) -> tuple[int, int, int]:
    """Return the numbers of histories with a wrong certificate, with any certificate, and with a naively wrong one."""
    wrong = certified = naive_wrong = 0
    for number in range(histories):
        attempts, naive = _attempts(number // HISTORIES_PER_SEQUENCE, delta)
        rows = rng.integers(0, POPULATION, items)

        certified += any(next(attempt.certified_risks(rows), None) is not None for attempt in attempts)
        wrong += any(attempt.is_wrong(rows) for attempt in attempts)
        naive_wrong += any(attempt.is_wrong(rows) for attempt in naive)
    return wrong, certified, naive_wrong


@cache
def _attempts(seed: int, delta: float) -> tuple[list[_Attempt], list[_Attempt]]:
    """Return the tests that coe runs in one sequence of costs, and the naive ones. Neither depend on the sample."""
    rng = np.random.default_rng(seed)
    table = factories.table(n=3000, seed=100 + seed)
    sample = table.split(CERTIFICATION_SPLIT)

    searched = []
    tested: Sequence[Front] = ()
    looks = Looks()
    for _ in range(CHECKS):
        costs = {model: 1.0 if model == REFERENCE else 10 ** rng.uniform(-2, 0.3) for model in table.members}
        front = search(table, costs, REFERENCE, EPSILON, delta)
        searched.append(with_simple_path(front, table, constant(costs, "usd", "drawn"), Space()))

        tested = fronts_to_certify(tested, searched[-1], sample, looks, [costs])
        looks = looks.asking(attempt_of(tested[-1], sample))

    world = factories.table(n=POPULATION, seed=11)
    attempts = [_Attempt.of(front, delta * looks.part(attempt_of(front, sample)), world) for front in tested]
    return attempts, [_Attempt.of(front, delta, world) for front in searched]
