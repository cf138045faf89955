"""How often a certificate of `at_peak` is false, for `benchmarks.classifiers.coverage --peaks`.

Each resample is certified for a daily cycle. The router's rule then meets the worst traffic: a last tier that is always
full, which any peak becomes if it lasts long enough. A certificate is false if any of the proposed pairs of thresholds
then exceeds its limit on average or at the peak. The naive alternative takes the observed rates for the bounds.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from coe.cascade.borderline import Ladder, borderline_cascades, certify_ladder, ladder_cascades
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import route
from coe.cascade.search import search
from coe.router.credit import Credit, can_afford, count_answer
from coe.types import Cascade, Claim, Looks
from coe.types.loads import LoadCurve
from coe.types.tables import PredictionTable
from tests.support import factories

EPSILON: dict[Claim, float] = {"disagreement": 0.05, "excess": 0.03}
PEAK_FACTOR = 3
MEMBERS = ("small", "large")
DAY = LoadCurve.daily(20, 100)
_QUERIES = 2000


def wrong_peak_certificates(
    claim: Claim, items: int, resamples: int, delta: float, rng: np.random.Generator
) -> tuple[int, int, int]:
    """Return the resamples with a false certificate, those with any, and those with a false naive choice."""
    epsilon = EPSILON[claim]
    searched = factories.table(n=8000, members=MEMBERS, seed=11)
    front = search(searched, {"small": 1.0, "large": 30.0}, "large", epsilon, delta, claim=claim)
    cascades = ladder_cascades(front, searched, PEAK_FACTOR * epsilon)

    world = factories.table(n=100_000, members=MEMBERS, seed=12)
    true_risks = {cascade.tiers: _risk(cascade, world, claim) for cascade in cascades}

    def is_false(choices: Sequence[Cascade]) -> bool:
        for cascade in choices:
            strict, loose = true_risks[cascade.tiers], true_risks[cascade.at_peak.tiers]
            used = _used_at_an_endless_peak(cascade)
            if max(strict, (1 - used) * strict + used * loose) > epsilon or loose > PEAK_FACTOR * epsilon:
                return True
        return False

    wrong = certified = naive_wrong = 0
    names = np.array([f"fresh-{number}" for number in range(items)])
    for _ in range(resamples):
        drawn = world.resampled(rng.integers(0, len(world), items))
        sample = replace(drawn, items=names, splits=np.full(items, "certification"))

        ladder = certify_ladder(front, cascades, sample, PEAK_FACTOR * epsilon, Looks())
        choices = borderline_cascades(ladder, DAY)
        wrong += is_false(choices)
        certified += bool(choices)
        naive_wrong += is_false(borderline_cascades(_without_margins(ladder, sample, claim), DAY))
    return wrong, certified, naive_wrong


def _risk(cascade: Cascade, table: PredictionTable, claim: Claim) -> float:
    return PairedCounts.from_answers(route(cascade, table).answer, table, "large", claim).rate


def _used_at_an_endless_peak(cascade: Cascade) -> float:
    assert cascade.borderline is not None
    credit = Credit(cascade.borderline.credit)
    early = 0
    for _ in range(_QUERIES):
        is_early = can_afford(credit)
        count_answer(credit, is_early)
        early += is_early
    return early / _QUERIES


def _without_margins(ladder: Ladder, sample: PredictionTable, claim: Claim) -> Ladder:
    observed = [(rung, _risk(rung.cascade, sample, claim) / EPSILON[claim]) for rung in ladder.rungs]
    return ladder.model_copy(update={"rungs": [rung.model_copy(update={"bounds": (risk,)}) for rung, risk in observed]})
