"""The path of pooled cascades: its thresholds compared with brute force, and its role in search and certification."""

from __future__ import annotations

import itertools
import sys

import numpy as np
import pytest

from coe.cascade.candidates import expected_certified_cost
from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import certify, certify_all
from coe.cascade.evaluate import route
from coe.cascade.path import _optimize_gates, _Stage, pooled_path
from coe.cascade.search import search
from coe.types import Cascade, FloatArray, Front
from coe.types.tables import PredictionTable
from tests.support import factories

COSTS = {"small": 1.0, "other": 1.2, "middle": 3.0, "large": 30.0}


def costs_of(sample: PredictionTable) -> FloatArray:
    return np.tile([COSTS[member] for member in sample.members], (len(sample), 1))


def cost_and_accuracy(cascade: Cascade, sample: PredictionTable) -> tuple[float, float]:
    routing = route(cascade, sample)
    cost = (costs_of(sample)[:, sample.columns(cascade.members)] * routing.asked).sum(axis=1).mean()
    return float(cost), float((routing.answer == sample.labels).mean())


@pytest.fixture(scope="module")
def table() -> PredictionTable:
    return factories.table(n=6000, seed=5)


@pytest.fixture(scope="module")
def front(table: PredictionTable) -> Front:
    return search(table, COSTS, "large", max_loss=0.03)


@pytest.mark.parametrize("value", [0.5, 3.0, 20.0])
def test_two_stage_threshold_maximizes_utility(value: float) -> None:
    rng = np.random.default_rng(3)
    score, first, last = rng.random(60).round(1), rng.random(60), rng.random(60)
    cost = np.array([[0.2, 1.0]]).repeat(60, axis=0)
    stages = [_Stage.from_scores(score, first), _Stage.from_scores(np.zeros(60), last)]
    optimum = _optimize_gates(stages, cost, np.array([value]), rounds=2)

    def utility(bar: float) -> float:
        return float(np.where(score >= bar, value * first, value * last - 1.0).mean() - 0.2)

    bars = [2.0, *np.unique(score)[1:]]  # without its last model, the sequence would be a shorter one
    assert optimum.utility[0] == pytest.approx(max(map(utility, bars)))


def test_cost_and_accuracy_decrease_along_the_path(table: PredictionTable) -> None:
    sample = table.split("calibration")
    path = pooled_path(sample, costs_of(sample), "large", 0.03)
    points = [cost_and_accuracy(cascade, sample) for cascade in path]
    assert len(path) > 5
    assert all(later[0] < earlier[0] * 1.02 for earlier, later in itertools.pairwise(points))
    assert points[0][1] > points[-1][1]


@pytest.mark.slow
def test_path_is_used_only_for_certification(table: PredictionTable, front: Front) -> None:
    assert front.path
    pooled = [point.cascade for point in front.path]
    assert not any(point.cascade in pooled for point in (*front.points, *front.candidates, front.chosen))
    certified = certify_all(front, table)
    costs = [cascade.compared.cost_per_1k for cascade in certified if cascade.compared is not None]
    assert costs == sorted(costs)
    for cascade in certified:
        certificate = verify_certificate(cascade, table)
        assert certificate.tested_at <= front.delta


@pytest.mark.slow
def test_path_lowers_the_certified_cost(table: PredictionTable, front: Front) -> None:
    both = certify(front, table)
    without = certify(front.model_copy(update={"path": ()}), table)
    assert both.compared is not None
    assert without.compared is not None
    assert both.compared.cost_per_1k < without.compared.cost_per_1k


def test_path_is_empty_if_all_models_cost_the_same(table: PredictionTable) -> None:
    sample = table.split("calibration")
    assert not pooled_path(sample, np.ones((len(sample), len(sample.members))), "large", 0.03)


def test_pooled_path_gives_way_to_thresholds_if_it_costs_more_than_the_candidates(
    table: PredictionTable, front: Front, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.modules[search.__module__], "pooled_path", lambda *_, **__: (front.candidates[0].cascade,))
    path = search(table, COSTS, "large", max_loss=0.03).path
    assert path
    assert front.candidates[0] not in path


def test_expected_certified_cost_matches_simulation() -> None:
    safety, cost = np.array([4.0, 2.5, 2.0, 1.0]), np.array([0.8, 0.5, 0.6, 0.2])
    searched, tested = np.random.default_rng(0).normal(size=(2, 100_000, 1))
    drawn = np.where(safety - searched + tested >= 1.645, cost, 1.0).min(axis=1).mean()
    assert expected_certified_cost(list(zip(safety - 1.645, cost, strict=True)), 1.0) == pytest.approx(drawn, abs=0.005)
