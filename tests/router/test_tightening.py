"""The controller behind `tighten`, without a router."""

from __future__ import annotations

import numpy as np
import pytest

from coe.router.tightening import Debt, GateController, excess_bound
from tests.support.classifiers import drift


@pytest.mark.parametrize("distinct_scores", [1, 2, 1000])
def test_the_least_confident_share_is_withheld_even_with_ties(distinct_scores: int) -> None:
    rng = np.random.default_rng(0)
    controller = GateController(0.02, rng, lambda _percent: None)
    controller.adopt(Debt(answers=20.1, unit=1.0))

    scores = rng.integers(distinct_scores, size=5000)
    is_withheld = np.array([controller.withholds(0, (score,)) for score in scores.tolist()])

    assert controller.withheld_percent == 25
    assert is_withheld.mean() == pytest.approx(0.25, abs=0.02)
    assert scores[100:][is_withheld[100:]].max() <= 0.4 * distinct_scores


def test_gates_reopen_step_by_step() -> None:
    percents: list[int] = []
    controller = GateController(0.02, np.random.default_rng(0), percents.append)
    controller.adopt(Debt(answers=30.0, unit=1.0))

    for _ in range(2000):
        controller.count_answer()

    assert percents == list(range(100, -1, -1))


@pytest.mark.parametrize("name", drift.ADVERSARIES)
def test_hostile_traffic_stays_within_the_bound(name: str) -> None:
    adversary = drift.ADVERSARIES[name]
    bound = excess_bound(drift.MIN_PROBABILITY, adversary.hidden_audits + 1, delta=0.05)

    rng = np.random.default_rng(0)
    assert sum(drift.largest_excess(adversary, rng) > bound for _ in range(20)) <= 1
