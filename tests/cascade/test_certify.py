"""Threshold calibration and certificates: exact values, fixed-sequence testing, verification and coverage."""

from __future__ import annotations

import itertools
from contextlib import suppress
from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import binom, binomtest

import coe
from coe.cascade.candidates import evenly_spaced
from coe.cascade.certificates import verify_certificate
from coe.cascade.counts import PairedCounts, loss_upper_bound, p_value, required_labels
from coe.cascade.evaluate import loss_mask, route
from coe.cascade.gates import distinct_gates, midpoint_thresholds
from coe.errors import CannotCertify, InvalidInput, Stale
from coe.types import Cascade, Tier
from coe.types.seen import part_of_delta
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support.calibration import calibrate, certify_path, threshold_path

EPSILON, DELTA = 0.03, 0.05


@pytest.mark.parametrize(("observed", "items"), [(0, 100), (3, 450), (20, 200), (7, 7)])
def test_bound_and_p_value_match_scipy(observed: int, items: int) -> None:
    test = binomtest(observed, items, p=EPSILON, alternative="less")
    assert p_value(observed, items, EPSILON) == pytest.approx(test.pvalue)
    high = test.proportion_ci(1 - DELTA, method="exact").high
    assert loss_upper_bound(observed, items, DELTA) == pytest.approx(high)


@pytest.mark.parametrize("observed", range(8))
def test_binomial_test_passes_exactly_if_the_bound_is_within_epsilon(observed: int) -> None:
    assert (p_value(observed, 300, EPSILON) <= DELTA) == (loss_upper_bound(observed, 300, DELTA) <= EPSILON)


def test_299_labels_without_loss_certify_one_percent() -> None:
    assert required_labels(PairedCounts("loss", 0, 0, 100), 0.01, 0.05) == 299
    assert required_labels(PairedCounts("loss", 2, 0, 100), 0.01, 0.05) is None
    n = required_labels(PairedCounts("loss", 1, 0, 200), 0.01, 0.05)
    assert n is not None
    assert p_value(int(np.ceil(0.005 * n)), n, 0.01) <= 0.05


@pytest.mark.slow
def test_threshold_path_only_loosens() -> None:
    table = factories.table(n=2000)
    steps = threshold_path(factories.cascade(), table.split("calibration"))
    assert len(steps) > 50
    accepted = [route(c, table).tier == 0 for c in steps]
    for strict, loose in itertools.pairwise(accepted):
        assert not (strict & ~loose).any()


def test_thresholds_lie_between_neighboring_scores() -> None:
    assert midpoint_thresholds(np.array([0.9, 0.5, 0.9, 0.7])) == pytest.approx([0.8, 0.6])
    assert len(midpoint_thresholds(np.linspace(0, 1, 10_000))) == 400


def test_gates_of_a_vote_are_its_quorums() -> None:
    gated = Cascade(tiers=(Tier(members=("small", "other", "middle"), quorum=2), Tier(members=("large",))))
    gates = distinct_gates(gated, 0, factories.table())
    assert [g.quorum for g in gates] == [3, 2]


@pytest.mark.slow
def test_loosest_step_before_the_first_failure_is_certified() -> None:
    table = factories.table(n=4000)
    certified = calibrate(factories.cascade(), table, "large", EPSILON, DELTA, "loss")
    certificate = certified.certificate
    assert certificate is not None
    assert certificate.upper_bound <= EPSILON
    held_out = table.split("certification")
    reference_answer = held_out.answers[:, held_out.members.index("large")]
    steps = threshold_path(factories.cascade(), table.split("calibration"))
    counts = [int(loss_mask(route(c, held_out).answer, reference_answer, held_out.labels).sum()) for c in steps]
    fine = [binom.cdf(k, len(held_out), EPSILON) <= DELTA for k in counts]
    last = fine.index(False) - 1
    assert certified.tiers == steps[last].tiers
    assert certificate.losses == counts[last]


def test_certificate_is_stale_if_tiers_or_predictions_change() -> None:
    table = factories.table(n=2000)
    certified = calibrate(factories.cascade(), table, "large", EPSILON, DELTA, "loss")
    assert verify_certificate(certified, table) == certified.certificate
    looser = certified.model_copy(update={"tiers": factories.cascade(threshold=0.5).tiers})
    with pytest.raises(Stale, match="tiers changed"):
        verify_certificate(looser)
    with pytest.raises(Stale, match="predictions have changed"):
        verify_certificate(certified, factories.table(n=2000, seed=1))
    with pytest.raises(InvalidInput, match="no certificate.*coe.certify"):
        verify_certificate(factories.cascade())


def test_certificate_stays_valid_if_an_unused_model_changes() -> None:
    table = factories.table(n=2000)
    certified = calibrate(factories.cascade(first=("middle",)), table, "large", EPSILON, DELTA, "loss")
    answers, probs = table.answers.copy(), table.probs.copy() if table.probs is not None else None
    column = table.members.index("small")
    answers[:, column] = 0
    changed = PredictionTable(
        table.members, table.classes, table.items.copy(), table.labels.copy(), table.splits.copy(), answers, probs
    )
    verify_certificate(certified, changed)


def test_empty_split_is_rejected() -> None:
    table = factories.table()
    with pytest.raises(InvalidInput, match="'calibration' has no items; available splits"):
        coe.search(table.rows(table.splits != "calibration"), factories.SERVICE_S, "large", EPSILON)


@pytest.mark.slow
@pytest.mark.parametrize("items", [100, 400])
def test_false_certificates_occur_in_at_most_delta_of_all_samples(items: int) -> None:
    """The true risk of every step is known from the population, so every certificate can be checked."""
    population = factories.table(n=40_000, seed=11)
    reference_answer = population.answers[:, population.members.index("large")]
    all_steps = threshold_path(factories.cascade(), factories.table(n=800, seed=12).split("calibration"))
    path = [all_steps[index] for index in evenly_spaced(len(all_steps), 10)]

    true_risk = {}
    for cascade in path:
        is_loss = loss_mask(route(cascade, population).answer, reference_answer, population.labels)
        true_risk[cascade.tiers] = float(is_loss.mean())

    # The hardest case: one step of the path just exceeds epsilon.
    epsilon = min(risk for risk in true_risk.values() if risk > 0.04) - 1e-6
    rng = np.random.default_rng(13)
    samples = [drawn_from(population, items, rng) for _ in range(300)]

    def false_certificates(delta: float) -> int:
        count = 0
        for sample in samples:
            with suppress(CannotCertify):
                certified = certify_path(path, sample, "large", epsilon, delta, claim="loss")
                count += true_risk[certified.tiers] > epsilon
        return count

    # A first attempt may use only its share of delta. The 99.9% quantile allows for the noise of the simulation.
    delta = 0.2
    allowed = binom.ppf(0.999, len(samples), delta * part_of_delta(1))
    assert 0 < false_certificates(delta) <= allowed
    assert false_certificates(4 * delta) > allowed, "an inflated level must be caught, or the test proves nothing"


def drawn_from(population: PredictionTable, items: int, rng: np.random.Generator) -> PredictionTable:
    """Draw a certification split with replacement, giving every row a new ID."""
    rows = rng.integers(0, len(population), items)
    return replace(
        population,
        items=np.array([f"drawn-{index}" for index in range(items)]),
        labels=population.labels[rows],
        splits=np.full(items, "certification"),
        answers=population.answers[rows],
        probs=population.probs[rows],
    )


def test_unknown_reference_is_rejected() -> None:
    with pytest.raises(InvalidInput, match="'giant' is not in the predictions; available: small"):
        coe.search(factories.table(), factories.SERVICE_S, "giant", EPSILON)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edit", "reason"),
    [
        ({"epsilon": 0.001}, "must support a loss of at most 0.10%, got .* losses among 500 items"),
        ({"delta": 1e-9}, "must support a loss of at most 3.00%"),
        ({"losses": 0}, "its certificate states 0 losses among 500 items, got [1-9]"),
        ({"items": 5000}, "its certificate states .* losses among 5000 items, got .* among 500"),
    ],
    ids=lambda value: next(iter(value)) if isinstance(value, dict) else "",
)
def test_edited_certificate_fails_verification(edit: dict[str, float], reason: str) -> None:
    table = factories.table(n=2000)
    certified = calibrate(factories.cascade(), table, "large", EPSILON, DELTA, "loss")
    assert certified.certificate is not None
    edited = certified.model_copy(update={"certificate": certified.certificate.model_copy(update=edit)})
    with pytest.raises(InvalidInput, match=reason):
        verify_certificate(edited, table)


@pytest.mark.slow
def test_excess_claim_certifies_a_looser_gate_than_loss() -> None:
    table = factories.table(n=4000, seed=4)
    excess = calibrate(factories.cascade(), table, "large", 0.05, DELTA, "excess")
    loss = calibrate(factories.cascade(), table, "large", 0.05, DELTA, "loss")
    assert excess.certificate is not None
    assert (excess.certificate.claim, excess.certificate.gains > 0) == ("excess", True)
    assert excess.tiers[0].bar <= loss.tiers[0].bar
    verify_certificate(excess, table)
    forged = excess.certificate.model_copy(update={"gains": excess.certificate.gains + 40})
    with pytest.raises(InvalidInput, match="states"):
        verify_certificate(excess.model_copy(update={"certificate": forged}), table)


@pytest.mark.slow
def test_disagreement_claim_ignores_labels() -> None:
    table = factories.table(n=8000, seed=4, accuracy={"small": 0.93, "middle": 0.94, "other": 0.94, "large": 0.96})
    unlabelled = replace(table, labels=np.random.default_rng(0).integers(0, 5, len(table)))
    one, other = (calibrate(factories.cascade(), t, "large", 0.08, DELTA, "disagreement") for t in (table, unlabelled))
    assert one.tiers == other.tiers, "labels do not matter"
    assert one.certificate is not None
    sample = table.split("certification")
    differ = route(one, sample).answer != sample.answers[:, sample.members.index("large")]
    assert one.certificate.losses == differ.sum()
