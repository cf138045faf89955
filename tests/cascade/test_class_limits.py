"""Per-class recall targets in the search and the certificate, including classes with too few rows."""

from __future__ import annotations

import itertools
from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import certify_all, initial_levels
from coe.cascade.counts import PairedCounts, class_losses, rows_enough
from coe.cascade.evaluate import route
from coe.errors import InvalidInput
from coe.types.tables import PredictionTable
from tests.cascade.tables_case import COSTS, table


def found(cascade: coe.Cascade, predictions: PredictionTable) -> float:
    """The share of the fraud that is found in the rows on which nothing was decided."""
    test = predictions.split("test")
    return float((route(cascade, test).answer == 1)[test.labels == 1].mean())


@pytest.mark.slow
def test_search_finds_a_cascade_that_meets_a_recall_target() -> None:
    predictions = table()
    usual = coe.certify(coe.search(predictions, COSTS, "large", max_loss=0.04, max_class_loss=None), predictions)
    front = coe.search(predictions, COSTS, "large", max_loss=0.04, max_class_loss={"fraud": 0.05})
    careful = coe.certify(front, predictions)
    assert found(usual, predictions) < 0.8, "accurate enough on the whole"
    assert found(careful, predictions) > 0.93
    assert careful.compared is not None
    assert careful.compared.cost_per_1k < 0.5 * careful.compared.reference_cost_per_1k
    certificate = verify_certificate(careful, predictions)
    (fraud,) = certificate.classes
    assert fraud.upper_bound is not None
    assert fraud.upper_bound <= 0.05
    assert "and recall of 'fraud' at most 5 points lower, with 95% confidence" in str(certificate)


@pytest.mark.slow
def test_edited_class_count_fails_verification() -> None:
    predictions = table()
    front = coe.search(predictions, COSTS, "large", max_loss=0.04, max_class_loss=0.05)
    cascade = coe.certify(front, predictions)
    assert cascade.certificate is not None
    fine, fraud = cascade.certificate.classes
    for forged, rule in (
        (fraud.items, "must support a loss of at most 5.00% of class 'fraud'"),
        (0, "states 0 losses"),
    ):
        classes = (fine, fraud.model_copy(update={"losses": forged, "gains": 0, "items": fraud.items + 1}))
        certificate = cascade.certificate.model_copy(update={"classes": classes})
        with pytest.raises(InvalidInput, match=rule):
            verify_certificate(cascade.model_copy(update={"certificate": certificate}), predictions)


@pytest.mark.slow
def test_search_covers_every_cascade_that_meets_the_targets() -> None:
    """Against a walk over all thresholds: the cheapest that finds as much fraud as the reference."""
    predictions = table(n=500)
    sample = replace(predictions, splits=np.full(500, "calibration"))
    front = coe.search(sample, COSTS, "large", max_loss=0.5, max_class_loss={"fraud": 0.01})
    limits = {"fraud": 0.01}

    def loses_nothing(cascade: coe.Cascade) -> bool:
        (own,) = class_losses(route(cascade, sample).answer, sample, "large", limits)
        return own.losses <= own.gains

    scores = np.unique(sample.outputs(["cheap"]).probs.max(axis=2))
    walked = []
    for low, high in itertools.pairwise(scores):
        first = coe.Tier(members=("cheap",), rule="score", threshold=float((low + high) / 2))
        cascade = coe.Cascade(tiers=(first, coe.Tier(members=("large",))))
        if loses_nothing(cascade):
            walked.append(float(route(cascade, sample).asked[:, 1].mean()))
    kept = [point for point in front.candidates if loses_nothing(point.cascade) and len(point.cascade.tiers) == 2]
    assert min(point.stats.reach[1] for point in kept) <= min(walked) + 1e-9


def test_scarce_class_is_reported_without_spending_delta() -> None:
    predictions = table(share=0.006)
    fraud = int((predictions.split("certification").labels == 1).sum())
    front = coe.search(predictions, COSTS, "large", max_loss=0.04, max_class_loss=0.05)
    *_, alone = cascades = certify_all(front, predictions)
    assert len(cascades) == 1
    assert alone.members == ("large",)
    assert alone.certificate is not None
    assert alone.certificate.looks.questions == ()
    assert alone.compared is not None
    (scarce,) = alone.compared.scarce
    assert (
        f"has {fraud} certification rows, too few to certify its recall within 5 points. "
        f"That takes {scarce.enough} rows" in str(alone)
    )
    level = max(initial_levels(front, 0.05 * 0.7))
    assert 0.95**scarce.enough <= level < 0.95 ** (scarce.enough - 1), "the binomial tail of no loss"
    assert scarce.in_data > 1.5 * scarce.enough


def test_59_rows_without_loss_certify_five_points() -> None:
    assert rows_enough(0.05, 0.05) == 59
    assert not PairedCounts("excess", 0, 0, 58).passes(0.05, 0.05)


def test_target_for_an_absent_class_is_rejected() -> None:
    with pytest.raises(
        InvalidInput, match="names a class that has no rows, got 'frod'. classes with rows: fine, fraud"
    ):
        coe.search(table(n=300), COSTS, "large", max_class_loss={"frod": 0.05})
