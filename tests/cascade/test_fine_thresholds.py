"""Fine thresholds let a certificate use the whole of its allowance."""

from dataclasses import replace

import numpy as np
import pytest
from scipy import stats

from coe.cascade.certify import certify_all, initial_levels
from coe.cascade.evaluate import route
from coe.cascade.search import search
from coe.cascade.space import Space
from coe.cascade.thresholds import threshold_front
from coe.cascade.user_defined import WrittenCascade, WrittenTier
from coe.cost.calls import constant
from coe.types import Tier
from coe.types.tables import PredictionTable
from tests.support import factories

COSTS = constant({"small": 1, "large": 100})
EPSILON = 0.05


def predictions(seed, rows=3000):
    rng = np.random.default_rng(seed)
    scores = rng.normal(size=(rows, 1)) + rng.normal(size=(rows, 2)) * [0.7, 0.0]
    positive = 1 / (1 + np.exp(-scores))
    probs = np.stack([1 - positive, positive], axis=2).astype(np.float32)
    answers = probs.argmax(axis=2)
    splits = np.where(np.arange(rows) % 2, "calibration", "certification")
    items = np.arange(rows).astype(str)
    return PredictionTable(("small", "large"), ("no", "yes"), items, answers[:, 1].copy(), splits, answers, probs)


def unused_losses(front, table):
    """Return how many more disagreements a binomial test at the certificate's level would have allowed."""
    sample = table.split("certification")
    level = sum(initial_levels(front, 0.7 * 0.05)) if not front.path else max(initial_levels(front, 0.7 * 0.05))
    allowed = stats.binom.ppf(level, len(sample), EPSILON) - 1

    certified = certify_all(front, table)
    assert len(certified) < 15, "the scheduler gets only a few of the cascades that pass"
    return allowed - (route(certified[0], sample).answer != sample.labels).sum()


def searched(table, is_fine):
    return threshold_front(table, COSTS, "large", EPSILON, 0.05, fine_thresholds=is_fine)


def written(table, is_fine):
    small = Tier(members=("small",), rule="margin", threshold=1.0)
    tiers = [WrittenTier((small,), is_open=True), WrittenTier((Tier(members=("large",)),))]
    return WrittenCascade(tiers, table, COSTS, factories.workload(delta=0.05), fine_thresholds=is_fine).front(EPSILON)


@pytest.mark.parametrize("front_of", [searched, written])
@pytest.mark.slow
def test_fine_thresholds_leave_at_most_a_few_allowed_losses_unused(front_of):
    tables = [predictions(seed) for seed in range(6)]
    coarse, fine = ([unused_losses(front_of(table, is_fine), table) for table in tables] for is_fine in (False, True))

    assert min(fine) >= 0
    assert np.mean(fine) < min(2, np.mean(coarse))


def test_the_path_keeps_its_lineup_and_has_about_three_times_the_steps():
    coarse, fine = (searched(predictions(0), is_fine).path for is_fine in (False, True))

    assert {point.cascade.members for point in fine} == {point.cascade.members for point in coarse}
    assert 2.5 < len(fine) / len(coarse) < 3.5


@pytest.mark.slow
def test_a_pooled_path_goes_beyond_the_limit_on_the_searched_rows():
    table = factories.table(n=24_000, seed=12)
    table = replace(table, splits=np.where(np.arange(len(table)) % 2, "calibration", "certification"))
    costs = {"small": 1.0, "other": 1.2, "middle": 3.0, "large": 30.0}
    coarse, fine = (search(table, costs, "large", 0.01, space=Space(fine_thresholds=flag)) for flag in (False, True))

    def last_loss(front):
        assert any(tier.rule.startswith("pool") for tier in front.path[-1].cascade.tiers)
        return (front.path[-1].losses - front.path[-1].gains) / front.items

    assert last_loss(coarse) < 0.01 < last_loss(fine)
    assert len(fine.path) > len(coarse.path)
