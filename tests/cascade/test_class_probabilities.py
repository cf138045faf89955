"""Calibrated probabilities: proper scores on held-out rows, and one scale for all tiers."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from sklearn.metrics import log_loss, roc_auc_score

from coe.cascade.class_probabilities import calibrated_probabilities, fitted_scales, scales_to_reference
from coe.cascade.evaluate import route
from coe.cascade.probabilities import with_top_k
from coe.types import Cascade, Tier
from coe.types.tables import PredictionTable
from tests.support import factories


def world(classes: int, *, probs: bool = True, n: int = 8000) -> PredictionTable:
    """Members of which all are far too sure of themselves, each in its own way."""
    table = factories.table(n=n, classes=classes, seed=5, probs=probs)
    if table.probs is None:
        return table
    sure = table.probs.astype(np.float64) ** np.array([2.0, 3.0, 4.0, 5.0])[None, :, None]
    sure /= sure.sum(axis=2, keepdims=True)
    return factories_table(table, sure)


def factories_table(table: PredictionTable, probs: np.ndarray) -> PredictionTable:
    return replace(table, probs=probs.astype(np.float32))


def served(cascade: Cascade, table: PredictionTable, fitted_on: PredictionTable) -> tuple[np.ndarray, np.ndarray]:
    """(items, classes) calibrated probabilities as the service computes them, and (items,) the tier that answered."""
    scales, routing = fitted_scales(cascade, fitted_on), route(cascade, table)
    result = np.zeros((len(table), len(table.classes)))
    for number, scale in enumerate(scales):
        rows = routing.tier == number
        outputs = table.outputs(cascade.voters(number)).rows(rows)
        probs = outputs.probs
        if probs is None:
            probs = (outputs.answers[:, :, None] == np.arange(len(table.classes))).astype(np.float32)
        result[rows] = calibrated_probabilities(scale, outputs.answers, probs)
    return result, routing.tier


def calibration_error(given: np.ndarray, happened: np.ndarray) -> float:
    """The mean distance between probability and frequency, over ten groups of equal size."""
    groups = np.array_split(np.argsort(given), 10)
    return float(np.mean([abs(given[g].mean() - happened[g].mean()) for g in groups]))


@pytest.mark.parametrize("classes", [2, 5])
@pytest.mark.parametrize("rule", ["score", "vote"])
def test_probabilities_are_calibrated_on_held_out_rows_in_every_tier(classes: int, rule: str) -> None:
    table = world(classes, probs=rule == "score")
    cascade = factories.cascade(rule=rule, threshold=0.95 if rule == "score" else None)
    test = table.split("test")
    given, tier = served(cascade, test, table.split("certification"))
    np.testing.assert_allclose(given.sum(axis=1), 1)
    right = given[np.arange(len(test)), test.labels]
    for number in (0, 1):
        own = tier == number
        assert own.sum() > 300
        for c in range(classes):
            assert calibration_error(given[own, c], test.labels[own] == c) < 0.04
    if test.probs is not None:
        plain = np.where(tier[:, None] == 0, test.probs[:, :3].mean(axis=1), test.probs[:, 3])
        assert -np.log(right).mean() < log_loss(test.labels, plain, labels=range(classes)) - 0.02


def test_ranking_across_tiers_is_close_to_the_reference() -> None:
    table = world(2)
    cascade = factories.cascade(threshold=0.95)
    test = table.split("test")
    given, _ = served(cascade, test, table.split("certification"))
    alone, _ = served(Cascade(tiers=(Tier(members=("large",)),)), test, table.split("certification"))
    ours, theirs = (roc_auc_score(test.labels, p[:, 1]) for p in (given, alone))
    assert ours > theirs - 0.015


def test_few_rows_or_missing_votes_give_valid_probabilities() -> None:
    table = world(5)
    scale, _ = fitted_scales(factories.cascade(), table.split("test").rows(np.arange(2)))
    assert scale.shifts == ()
    assert 0.5 < scale.slope < 2
    none = calibrated_probabilities(scale, np.array([[-1, -1]]), np.zeros((1, 2, 5), dtype=np.float32))
    np.testing.assert_allclose(none, 0.2)


def test_a_table_of_top_classes_gives_the_scale_of_the_full_table():
    """With three classes, the two most probable determine the third."""
    table = factories.table(n=2000, classes=3)
    listed = with_top_k(table.outputs(table.members), 2)
    top_table = replace(table, probs=listed.probs, top=listed.top)
    cascade = factories.cascade(rule="vote")

    for scale, expected in zip(fitted_scales(cascade, top_table), fitted_scales(cascade, table), strict=True):
        assert scale.slope == pytest.approx(expected.slope, rel=1e-2)
        assert scale.shifts == pytest.approx(expected.shifts, abs=1e-2)


@pytest.mark.parametrize("carry", [0, 1])
def test_without_labels_all_tiers_give_the_reference_probabilities(carry: int) -> None:
    table = factories.table(n=4000, classes=3)
    reference_probs = np.random.default_rng(0).dirichlet([3, 3, 3], len(table))
    distorted = reference_probs**2 * [1, 2, 3]
    probs = np.stack([distorted / distorted.sum(axis=1, keepdims=True)] * 3 + [reference_probs], axis=1)
    table = replace(table, probs=probs.astype(np.float32), answers=probs.argmax(axis=2))

    first = Tier(members=table.members[:1], rule="score", threshold=0.6)
    cascade = Cascade(tiers=(first, Tier(members=("large",), rule="mean", carry=carry)))
    scales = scales_to_reference(cascade, table, "large", classes=3)

    for tier, tolerance in enumerate((0.02, 0.0)):
        votes = table.outputs(cascade.voters(tier))
        given = calibrated_probabilities(scales[tier], votes.answers, votes.probs)
        np.testing.assert_allclose(given, table.probs[:, 3], rtol=0, atol=tolerance)


def test_the_ranking_of_an_overconfident_student_is_kept() -> None:
    table = factories.table(n=2000, classes=2)
    reference_probs = np.random.default_rng(0).dirichlet([4, 4], len(table))
    sharp = reference_probs**20
    probs = np.stack([sharp / sharp.sum(axis=1, keepdims=True)] * 3 + [reference_probs], axis=1)
    table = replace(table, probs=probs.astype(np.float32), answers=probs.argmax(axis=2))

    student = table.members[:1]
    (scale,) = scales_to_reference(Cascade(tiers=(Tier(members=student),)), table, "large", classes=2)
    votes = table.outputs(student)
    np.testing.assert_allclose(calibrated_probabilities(scale, votes.answers, votes.probs), reference_probs, atol=0.02)
