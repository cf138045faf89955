"""Accurate cascades with collapsed recall on a rare class are not proposed, and the proposal says why."""

from __future__ import annotations

import numpy as np
import pytest

import coe
from coe.cascade.certify import certify_all
from coe.cascade.evaluate import collapsed_class, recall_by_class
from coe.types.cascades import ReferenceComparison
from coe.types.tables import PredictionTable

N = 6000
COSTS = {"never": 0.00001, "sure": 0.0001, "large": 0.001}


def table(rare: int, found: float = 0.0) -> PredictionTable:
    """`rare` rows are fraud. `large` and `sure` have full recall and `never` has less; `sure` doubts other rows."""
    rng = np.random.default_rng(1)
    fraud = np.zeros(N, dtype=bool)
    fraud[rng.permutation(N)[:rare]] = True
    labels = np.where(fraud, "fraud", "fine")

    def probabilities(says: np.ndarray, certainty: np.ndarray | float = 0.99) -> np.ndarray:
        p = np.where(says, certainty, 1 - np.asarray(certainty))
        return np.stack([1 - p, p], axis=1)

    outputs = {
        "never": probabilities(fraud & (rng.random(N) < found)),
        "sure": probabilities(fraud, np.where(rng.random(N) < 0.3, 0.6, 0.99)),
        "large": probabilities(fraud),
    }
    return coe.predictions(outputs, labels, np.arange(N), classes=["fine", "fraud"])


def test_model_with_collapsed_recall_is_rejected() -> None:
    predictions = table(60)
    front = coe.search(predictions, COSTS, reference="large", max_loss=0.02, max_class_loss=None)
    assert "never" not in front.chosen.cascade.members
    assert "Rejected: never. It is cheaper per call, but correctly classifies only 0 of the " in str(front)
    cascades = certify_all(front, predictions)
    assert [cascade.members for cascade in cascades if cascade.members == ("never",)] == []
    assert cascades[0].members == ("sure",)
    compared = cascades[0].compared
    assert compared is not None
    assert compared.passed_over is not None
    fraud = int((predictions.split("certification").labels == 1).sum())
    missed = compared.passed_over.missed
    assert (missed.name, missed.rows, missed.found, missed.by_reference) == ("fraud", fraud, 0, fraud)
    assert f"only 0 of the {fraud} rows of class 'fraud' (large: {fraud})." in cascades[0].explain()


def test_reference_stays_if_all_others_have_collapsed_recall() -> None:
    predictions = table(60).only(["never", "large"])
    cascade = coe.certify(coe.search(predictions, COSTS, reference="large", max_loss=0.02), predictions)
    assert cascade.members == ("large",)
    assert "nothing cheaper that preserves the recall of every class could be certified" in cascade.explain()


def test_certification_detects_collapsed_recall_that_the_search_missed() -> None:
    predictions = table(60).only(["never", "large"])
    front = coe.search(predictions, COSTS, reference="large", max_loss=0.02)
    (never,) = (point for point in front.singles if point.cascade.members == ("never",))
    unaware = never.model_copy(update={"missed": None})
    front = front.model_copy(update={"candidates": (unaware,), "chosen": unaware, "singles": (unaware, front.alone)})
    cascade = coe.certify(front, predictions)
    assert cascade.members == ("large",)
    assert cascade.compared is not None
    assert cascade.compared.passed_over is not None


@pytest.mark.parametrize(("rare", "found"), [(4, 0.0), (300, 0.8)], ids=["too few rows to tell", "most are found"])
def test_model_without_conclusive_collapse_is_proposed(rare: int, found: float) -> None:
    predictions = table(rare, found)
    front = coe.search(predictions, COSTS, reference="large", max_loss=0.03, max_class_loss=None)
    cascade = coe.certify(front, predictions)
    assert cascade.members == ("never",)
    assert "Rejected" not in cascade.explain()


def test_a_rare_class_gets_a_limit_by_default() -> None:
    predictions = table(300, 0.8)

    cascade = coe.certify(coe.search(predictions, COSTS, reference="large", max_loss=0.03), predictions)

    assert cascade.members == ("sure",)
    assert [limit.name for limit in cascade.certificate.classes] == ["fraud"]


@pytest.mark.parametrize(
    ("found", "by_reference", "is_missed"),
    [(0, 4, False), (0, 5, True), (2, 6, False), (4, 10, True), (5, 10, False), (30, 80, True), (0, 0, False)],
)
def test_recall_below_half_collapses_only_if_significant(found: int, by_reference: int, is_missed: bool) -> None:
    rare = np.arange(200) < 100
    large, cheap = np.arange(200) < by_reference, np.arange(200) < found
    predictions = coe.predictions({"large": large}, rare, np.arange(200), sample="traffic")
    missed = collapsed_class(cheap.astype(int), predictions, "large")
    assert (missed is not None) == is_missed
    worst = recall_by_class(cheap.astype(int), predictions, "large")[0]
    assert by_reference <= found or (worst.name, worst.found, worst.by_reference) == ("True", found, by_reference)


def test_passed_over_is_not_serialized_if_unset() -> None:
    """Ledgers name the fingerprints of older plans."""
    compared = ReferenceComparison(reference="m", answered_early=0, cost_per_1k=1, reference_cost_per_1k=1)
    assert "passed_over" not in compared.model_dump()
