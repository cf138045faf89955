"""The part of `coverage` for reduced cascades: the whole procedure, from the main test to that without each voter.

A resample counts as wrong for a voter if any cascade that passed the main test gets a false certificate without it.
That covers every choice that the scheduler can make among them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import numpy as np

from coe.cascade.certify import CERTIFICATION_SPLIT, certify_all
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import accuracy_interval, route
from coe.cascade.reduced import ReducedCascades
from coe.cascade.search import SPLIT, search
from coe.cascade.user_defined import WrittenCascade, WrittenTier
from coe.cost.calls import CallCosts
from coe.router.outages import is_voter
from coe.types import Cascade, Front, Tier
from coe.types.tables import PredictionTable
from tests.support import factories

EPSILON = 0.02
ROWS = 1000
SEARCHED_ROWS = 1500
COSTS = {"small": 1.0, "other": 1.2, "middle": 3.0, "large": 30.0}


def covered_without_voters(delta: float, resamples: int, rng: np.random.Generator) -> Iterator[dict[str, object]]:
    """Yield the share of wrong certificates of the worst voter, for a search and for a written ensemble."""
    population = factories.table(n=40_000, seed=11)
    risks: dict[tuple[Tier, ...], float] = {}

    def is_wrong(cascade: Cascade) -> bool:
        if cascade.tiers not in risks:
            answers = route(cascade, population).answer
            risks[cascade.tiers] = PairedCounts.from_answers(answers, population, "large", "excess").rate
        return risks[cascade.tiers] > EPSILON

    searched_rows = rng.integers(0, len(population), SEARCHED_ROWS)
    for name, front in _fronts(_resample(population, searched_rows, ROWS, rng), delta).items():
        wrong: Counter[str] = Counter()
        is_certified = []
        for _ in range(resamples):
            results = list(_reduced_cascades(front, _resample(population, searched_rows, ROWS, rng)))
            wrong.update({voter for voter, reduced in results if reduced is not None and is_wrong(reduced)})
            is_certified += [reduced is not None for _, reduced in results]

        most_wrong = max(wrong.values(), default=0)
        low, high = accuracy_interval(most_wrong, resamples)
        yield {
            "claim": f"excess, without a voter ({name})",
            "items": ROWS,
            "resamples": resamples,
            "delta": delta,
            "wrong claims": most_wrong / resamples,
            "95% low": low,
            "95% high": high,
            "certified": sum(is_certified) / max(1, len(is_certified)),
        }


def _fronts(table: PredictionTable, delta: float) -> dict[str, Front]:
    costs = CallCosts(table.members, np.array([COSTS[member] for member in table.members]))
    tiers = [WrittenTier((tier,)) for tier in factories.cascade(rule="vote").tiers]
    written = WrittenCascade(tiers, table, costs, factories.workload(delta=delta))
    return {"searched": search(table, COSTS, "large", EPSILON, delta), "written": written.front(EPSILON)}


def _resample(
    population: PredictionTable, searched_rows: np.ndarray, items: int, rng: np.random.Generator
) -> PredictionTable:
    """Return a table with the same calibration rows, and new certification rows."""
    assert population.probs is not None
    rows = np.concatenate([searched_rows, rng.integers(0, len(population), items)])
    return PredictionTable(
        members=population.members,
        classes=population.classes,
        items=np.arange(len(rows)).astype(str),
        labels=population.labels[rows],
        splits=np.repeat([SPLIT, CERTIFICATION_SPLIT], [len(searched_rows), items]),
        answers=population.answers[rows],
        probs=population.probs[rows],
    )


def _reduced_cascades(front: Front, table: PredictionTable) -> Iterator[tuple[str, Cascade | None]]:
    reduced = ReducedCascades(front, table)
    for cascade in certify_all(front, table):
        for voter in cascade.members:
            if is_voter(cascade, [voter]):
                yield voter, reduced.certify(cascade, [voter])
