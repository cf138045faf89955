"""A negative allowed loss certifies a gain, and a budget's ladder gets lower bounds on accuracy."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import binomtest, multinomial

import coe
from coe.cascade.accuracy_bounds import bound_all, most_accurate_first, with_ladder
from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import certify_all
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import route
from coe.errors import InvalidInput
from coe.router.audits import certified_rate
from coe.types.tables import PredictionTable

COSTS = {"left": 1.0, "right": 1.0, "large": 4.0}


def views(rows=3000, seed=0, positives=0.5, **fields):
    """Three models that see independent evidence. Together they are about 6 points more accurate than `large`."""
    rng = np.random.default_rng(seed)
    labels = (rng.random(rows) < positives).astype(np.int64)
    strength = np.array([0.9, 0.9, 1.2])
    evidence = (2 * labels - 1)[:, None] * strength + rng.normal(size=(rows, 3))
    positive = 1 / (1 + np.exp(-2 * strength * evidence))
    probs = np.stack([1 - positive, positive], axis=2).astype(np.float32)
    return PredictionTable(
        members=tuple(COSTS),
        classes=("no", "yes"),
        items=np.array([f"{seed}-{row}" for row in range(rows)]),
        labels=labels,
        splits=np.where(np.arange(rows) < rows // 3, "calibration", "certification"),
        answers=probs.argmax(axis=2),
        probs=probs,
        **fields,
    )


FUTURE = views(30_000, seed=1)
VARIANTS = {
    "independent": {},
    "grouped": {"groups": (np.arange(3000) // 2).astype(str)},
    "rebalanced": {"prevalence": {"yes": 0.2}},
}
REBALANCED_FUTURE = replace(FUTURE, **VARIANTS["rebalanced"])


def true_accuracy(cascade, table):
    future = REBALANCED_FUTURE if table.prevalence else FUTURE
    return future.mean(route(cascade, future).answer == future.labels)


def ladder_of(table):
    front = coe.search(table, COSTS, "large")
    return with_ladder(front, [(*front.points, *front.singles)])


@pytest.mark.slow
@pytest.mark.parametrize("variant", VARIANTS)
def test_a_certified_gain_holds_on_new_rows(variant, tmp_path):
    table = views(**VARIANTS[variant])
    front = coe.search(table, COSTS, "large", max_loss=-0.01)
    *certified, reference = certify_all(front, table)

    assert certified
    assert reference.certificate.epsilon == 0
    for cascade in certified:
        assert verify_certificate(cascade, table).upper_bound <= -0.01
        assert true_accuracy(cascade, table) >= true_accuracy(reference, table) + 0.01
        assert certified_rate(cascade) is None

    assert "At least 1 point more accurate than large" in certified[0].explain()
    for name, value in (("front.json", front), ("cascade.yaml", certified[0])):
        coe.write(tmp_path / name, value)
        assert coe.read(tmp_path / name) == value


def test_a_gain_may_cost_more_than_the_reference_model():
    table = views()
    cascade = coe.certify(coe.search(table, {"left": 4.0, "right": 4.0, "large": 4.0}, "large", max_loss=-0.02), table)

    assert cascade.compared.cost_per_1k > cascade.compared.reference_cost_per_1k
    assert "% more)" in cascade.explain()


def test_the_reference_model_cannot_claim_a_gain():
    table = views()
    reference = coe.certify(coe.search(table, COSTS, "large", max_loss=-0.2), table)
    forged = reference.model_copy(update={"certificate": reference.certificate.model_copy(update={"epsilon": -0.2})})

    assert "no gain of 20 points could be certified" in reference.explain()
    with pytest.raises(InvalidInput, match="must support"):
        verify_certificate(forged)


def test_a_gain_needs_labels():
    with pytest.raises(InvalidInput, match="only the claim 'excess' counts gains"):
        coe.search(views(), COSTS, "large", max_loss=-0.01, claim="disagreement")


@pytest.mark.parametrize(("losses", "gains"), [(0.0, 0.05), (0.0, 0.03), (0.02, 0.07), (0.1, 0.15)])
def test_the_paired_test_of_a_gain_keeps_its_level_exactly(losses, gains):
    """Sum the probabilities of all outcomes that pass, at true gains of at most the required 5 points."""
    rows = 60

    passing = 0.0
    for lost in range(14):
        passes = (g for g in range(lost + 3, rows - lost) if PairedCounts("excess", lost, g, rows).passes(-0.05, 0.05))
        least = next(passes)
        outcomes = [(lost, gained, rows - lost - gained) for gained in range(least, rows - lost + 1)]
        passing += multinomial.pmf(outcomes, rows, [losses, gains, 1 - losses - gains]).sum()

    assert 0 < passing <= 0.05


def test_priced_mistakes_add_expensive_candidates_and_keep_the_others():
    table = views()
    costs = {"left": 3.0, "right": 3.0, "large": 4.0}
    cheap = coe.search(table, costs, "large", max_loss=0.02)
    both = coe.search(table, costs, "large", max_loss=0.02, allow_expensive=True)

    added = both.candidates[: len(both.candidates) - len(cheap.candidates)]
    assert added
    assert both.candidates[len(added) :] == cheap.candidates
    assert all(point.cost_per_1k >= both.alone.cost_per_1k for point in added)


# --- Budgets ---


@pytest.mark.slow
@pytest.mark.parametrize("variant", VARIANTS)
def test_every_step_of_the_ladder_has_a_bound_that_holds_on_new_rows(variant):
    table = views(**VARIANTS[variant])
    cascades = bound_all(ladder_of(table), table)

    assert len(cascades) > 5
    for cascade in cascades:
        bound = verify_certificate(cascade, table).min_accuracy
        assert true_accuracy(cascade, table) - 0.07 < bound <= true_accuracy(cascade, table)


def test_the_bounds_are_clopper_pearson_with_the_bonferroni_correction():
    table = views()
    cascades = bound_all(ladder_of(table), table)
    certificate = cascades[-1].certificate

    level = 0.7 * 0.05 / len(cascades)
    interval = binomtest(certificate.losses, certificate.items, alternative="less").proportion_ci(1 - level)
    assert certificate.epsilon == pytest.approx(interval.high, abs=1e-6)
    assert bound_all(ladder_of(table), table, certificate.looks)[-1].certificate == certificate


@pytest.mark.slow
def test_the_ladder_ignores_the_certification_labels_and_its_order_the_test_labels():
    table = views()

    def flipped(split):
        return replace(table, labels=np.where(table.splits == split, 1 - table.labels, table.labels))

    def order(table):
        return [cascade.tiers for cascade in most_accurate_first(bound_all(ladder_of(table), table), table)]

    assert ladder_of(flipped("certification")).candidates == ladder_of(table).candidates
    assert order(flipped("test")) == order(table)


def test_a_raised_bound_is_detected():
    table = views()
    cascade = bound_all(ladder_of(table), table)[0]
    raised = cascade.certificate.model_copy(update={"epsilon": cascade.certificate.epsilon - 0.01})

    with pytest.raises(InvalidInput, match="must support"):
        verify_certificate(cascade.model_copy(update={"certificate": raised}))
