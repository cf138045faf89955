"""Certifying a front: the result never costs more than the reference model, and is rarely false."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import binom

from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import certify
from coe.cascade.evaluate import loss_mask, route
from coe.cascade.search import search
from coe.types import Claim
from coe.types.cascades import saving_in_words
from coe.types.tables import PredictionTable
from tests.support import factories

COST = {"small": 0.0001, "middle": 0.00016, "other": 0.00012, "large": 0.002}


@pytest.mark.slow
@pytest.mark.parametrize("claim", ["excess", "loss", "disagreement"])
def test_certified_cascade_is_cheaper_than_the_reference(claim: Claim) -> None:
    table = factories.table(n=8000, seed=3)
    certified = certify(search(table, COST, "large", max_loss=0.04, claim=claim), table)
    certificate = verify_certificate(certified, table)
    assert certificate.claim == claim
    assert certified.compared is not None
    assert certified.compared.cost_per_1k < certified.compared.reference_cost_per_1k == pytest.approx(2.0)
    explanation = certified.explain()
    assert f"${certified.compared.cost_per_1k:.3f} per 1,000 queries instead of $2.00 for large alone" in explanation
    assert "with 95% confidence" in explanation


@pytest.mark.slow
def test_reference_stays_if_small_models_are_expensive() -> None:
    """A walk down the whole front would end at a cascade that costs more than the reference."""
    table = factories.table(n=8000)
    expensive = {"small": 0.0019, "middle": 0.00195, "other": 0.00195, "large": 0.002}
    front = search(table, expensive, "large", max_loss=0.01)
    assert max(p.cost_per_1k for p in front.points) > 2
    certified = certify(front, table)
    assert certified.members == ("large",)
    assert certified.compared is not None
    assert certified.compared.cost_per_1k == certified.compared.reference_cost_per_1k
    verify_certificate(certified, table)


@pytest.mark.slow
def test_reference_stays_with_few_labels_and_reports_the_shortfall() -> None:
    table = factories.table(n=400)
    certified = certify(search(table, COST, "large", max_loss=0.02), table)
    verify_certificate(certified, table)
    assert certified.members == ("large",)
    assert certified.compared is not None
    assert certified.compared.new_labels is not None
    assert f"About {certified.compared.new_labels:,} new certification labels" in certified.explain()


@pytest.mark.slow
def test_family_wise_error_rate_is_at_most_delta() -> None:
    """The true risk of every candidate is known, and each trial certifies on 250 items drawn from the population."""
    world = factories.table(n=20_000, seed=11, probs=False)
    epsilon, delta, trials = 0.04, 0.2, 400
    front = search(factories.table(n=1600, seed=12, probs=False), COST, "large", epsilon, delta, claim="loss")
    reference_answer = world.answers[:, world.members.index("large")]
    lost = {
        p.cascade.tiers: loss_mask(route(p.cascade, world).answer, reference_answer, world.labels)
        for p in front.candidates
    }
    truth = {tiers: float(rows.mean()) for tiers, rows in lost.items()} | {front.alone.cascade.tiers: 0.0}
    assert max(truth.values()) > epsilon, "a candidate must break the promise, or the test proves nothing"
    rng = np.random.default_rng(13)
    false = bold = saved = 0
    for _ in range(trials):
        drawn = rng.integers(0, len(world), 250)
        certified = certify(front, resampled(world, drawn))
        false += truth[certified.tiers] > epsilon
        saved += certified.tiers != front.alone.cascade.tiers
        observed = [p.cascade.tiers for p in front.candidates if lost[p.cascade.tiers][drawn].mean() <= epsilon]
        bold += bool(observed) and truth[observed[-1]] > epsilon
    assert false <= binom.ppf(0.999, trials, delta)
    assert bold > 1.5 * binom.ppf(0.999, trials, delta), "taking what looks good enough is false far more often"
    assert saved > trials / 3


def resampled(world: PredictionTable, drawn: np.ndarray) -> PredictionTable:
    """Items of the world as a certification split, under names of their own."""
    return replace(
        world,
        items=np.array([f"drawn-{i}" for i in range(len(drawn))]),
        labels=world.labels[drawn],
        splits=np.full(len(drawn), "certification"),
        answers=world.answers[drawn],
    )


def test_saving_is_never_rounded_to_100_percent() -> None:
    explanation = saving_in_words("small", "large", 0.0766, 25.2, "usd", 0.0)
    assert explanation == "small: $0.0766 per 1,000 queries instead of $25.20 for large alone (99.7% less)."
