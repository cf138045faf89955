"""A rebalanced sample with declared prevalence, checked against a sample from the production distribution."""

from __future__ import annotations

import itertools
from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import binom

import coe
from coe.cascade.certificates import verify_certificate
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import evaluate, mistakes_usd, route
from coe.errors import InvalidInput
from coe.placement.simulator.network import items_of
from coe.types.cascades import StratumLoss
from tests.cascade.tables_case import COSTS, table

IN_SERVICE = 0.01
PREVALENCE = {"fraud": IN_SERVICE}
PRICES = {"fraud": {"fine": 120.0}, "fine": {"fraud": 2.0}}


def rebalanced(n: int = 8000) -> coe.PredictionTable:
    """Half of the rows are fraud, and 1% of the queries."""
    return replace(table(n, share=0.5, seed=3), prevalence=PREVALENCE)


def test_prevalence_weights_the_predictions() -> None:
    labels = ["fraud", "none"] * 50
    made = coe.predictions({"a": labels, "b": ["none"] * 100}, labels, np.arange(100), prevalence={"fraud": 0.1})
    assert [made.mean(made.answers[:, column] == made.labels) for column in (0, 1)] == pytest.approx([1, 0.9])
    with pytest.raises(InvalidInput, match="prevalence: is not a class in the data, got 'froud'"):
        coe.predictions({"a": labels}, labels, np.arange(100), prevalence={"froud": 0.1})


@pytest.mark.slow
def test_rebalanced_sample_gives_the_stats_of_a_natural_one() -> None:
    balanced, natural = rebalanced(), table(50_000, IN_SERVICE, seed=4)
    cascade = coe.Cascade(
        tiers=(coe.Tier(members=("cheap",), rule="score", threshold=0.95), coe.Tier(members=("large",)))
    )
    weighted, plain = evaluate(cascade, balanced), evaluate(cascade, natural)
    assert weighted.accuracy == pytest.approx(plain.accuracy, abs=0.005)
    assert weighted.accuracy_low < plain.accuracy < weighted.accuracy_high
    assert weighted.reach == pytest.approx(plain.reach, abs=0.02)
    assert evaluate(cascade, replace(balanced, prevalence={})).reach[1] > 1.5 * plain.reach[1]
    answers = [route(cascade, sample).answer for sample in (balanced, natural)]
    ours, theirs = (mistakes_usd(a, s, PRICES) for a, s in zip(answers, (balanced, natural), strict=True))
    assert ours == pytest.approx(theirs, abs=0.02)
    drawn = balanced.labels[items_of(balanced, 50_000, None, seed=0)]
    assert drawn.mean() == pytest.approx(IN_SERVICE, abs=0.002)


def test_rows_are_resampled_by_prevalence() -> None:
    strata = replace(rebalanced(), prevalence={"fraud": 0.1}).strata
    assert strata is not None
    again, once = strata.as_in_service(), strata.as_in_service(once=True)
    assert (len(again), len(once)) == (8000, int(strata.rows[1] / 0.9))
    assert len(np.unique(once)) == len(once)
    for drawn in (again, once):
        assert (strata.number[drawn] == 0).mean() == pytest.approx(0.1, abs=0.001)


@pytest.mark.slow
def test_certificate_from_a_rebalanced_sample_holds_in_production() -> None:
    balanced, natural = rebalanced(), table(50_000, IN_SERVICE, seed=5)
    front = coe.search(balanced, COSTS, "large", max_loss=0.01)
    cascade = coe.certify(front, balanced)
    certificate = verify_certificate(cascade, balanced)
    assert cascade.compared is not None
    assert cascade.compared.cost_per_1k < 0.5 * cascade.compared.reference_cost_per_1k
    assert sum(each.share * (each.epsilon or 0) for each in certificate.strata) == pytest.approx(0.01)
    assert PairedCounts.from_answers(route(cascade, natural).answer, natural, "large", "excess").rate <= 0.01
    loose = tuple(each.model_copy(update={"epsilon": 0.5}) for each in certificate.strata)
    forged = cascade.model_copy(update={"certificate": certificate.model_copy(update={"strata": loose})})
    with pytest.raises(InvalidInput, match="must support a loss"):
        verify_certificate(forged)


@pytest.mark.parametrize("expected", [(0, 0), (1, 15)])
def test_stratified_type_i_error_is_at_most_the_level(expected: tuple[int, int]) -> None:
    """Sums over all outcomes, for every way to exceed epsilon slightly. The limits are chosen from `expected`."""
    shares, rows, epsilon, level = (0.9, 0.1), (300, 200), 0.03, 0.05
    limits = _counts(shares, rows, expected).best_strata_limits(epsilon)
    assert np.dot(shares, limits) == pytest.approx(epsilon)
    most = []  # losses in each stratum with which the test passes
    for at in range(2):
        passes = [
            _counts(shares, rows, (lost, 0) if at == 0 else (0, lost)).with_limits(limits).passes(epsilon, level)
            for lost in range(60)
        ]
        most.append(passes.index(False) - 1)
    assert max(most) > 0, "the test can pass"
    rare = np.linspace(0, min(1.0, epsilon / shares[1]), 200)
    common = (epsilon - shares[1] * rare) / shares[0]
    chance = binom.cdf(most[0], rows[0], common) * binom.cdf(most[1], rows[1], rare)
    assert chance.max() <= level


def test_limits_that_were_not_fixed_in_advance_ignore_the_observed_losses():
    """Limits that adapted to the losses would pass more often than the level allows."""
    shares = (0.9, 0.1)
    rows = (300, 200)
    limits = _counts(shares, rows, (0, 0)).best_strata_limits(0.03)

    outcomes = set()
    for losses in itertools.product(range(8), range(0, 24, 3)):
        counts = _counts(shares, rows, losses)
        outcomes.add(counts.passes(0.03, 0.05))
        assert counts.passes(0.03, 0.05) == counts.with_limits(limits).passes(0.03, 0.05), losses
    assert outcomes == {True, False}


def _counts(shares: tuple[float, ...], rows: tuple[int, ...], lost: tuple[int, ...]) -> PairedCounts:
    strata = tuple(
        StratumLoss(classes=(f"{number}",), share=share, items=n, losses=own, gains=0)
        for number, (share, n, own) in enumerate(zip(shares, rows, lost, strict=True))
    )
    return PairedCounts("loss", sum(lost), 0, sum(rows), strata)


@pytest.mark.parametrize(
    ("prevalence", "rule"),
    [
        ({"froud": 0.1}, "is not a class"),
        ({"fraud": 1.5}, "must be above 0 and below 1"),
        ({"fraud": 0.1, "fine": 0.5}, "must add up to 1"),
    ],
)
def test_impossible_prevalence_is_rejected(prevalence: dict[str, float], rule: str) -> None:
    plain = table(100, share=0.5)
    with pytest.raises(InvalidInput, match=rule):
        replace(plain, prevalence=prevalence).mean(plain.labels == 1)
