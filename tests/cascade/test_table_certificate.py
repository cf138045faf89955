"""The certificate for one table: the hypergeometric test, its coverage, and the choice of the first tier."""

from __future__ import annotations

import itertools

import numpy as np
import pytest
from scipy.stats import hypergeom

from coe.cascade.table_certificate import (
    TableGuarantee,
    answers_and_scores,
    cheapest_first_tier,
    count_reaching,
    gated_tier,
    last_passing_threshold,
)
from coe.cascade.table_classes import max_missed_rows
from coe.members.predict import predictions


@pytest.mark.parametrize(
    ("rows", "budget", "sampled"),
    [(23_000, 700, 800), (1000, 20, 149), (1000, 20, 100), (30, 25, 20), (10**9, 10**7, 10**5)],
)
def test_critical_value_is_the_largest_count_that_passes(rows: int, budget: int, sampled: int) -> None:
    allowed = TableGuarantee(rows, budget, 0.05).critical_value(sampled)
    p_values = hypergeom.cdf([allowed, allowed + 1], rows, budget + 1, sampled)
    assert p_values[0] <= 0.05 < p_values[1]


def test_last_passing_threshold_is_chosen() -> None:
    goal = TableGuarantee(1000, 20, 0.05)
    assert (goal.critical_value(100), goal.critical_value(149)) == (-1, 0)
    assert last_passing_threshold(goal, 149, np.array([0, 0, 0, 1])) == 2
    assert last_passing_threshold(goal, 100, np.array([0, 0, 0, 1])) is None


def test_budget_is_an_exact_share_of_the_whole_table() -> None:
    assert TableGuarantee.excluding_pilot(100, 10, 0.29, 0.95) == TableGuarantee(90, 29, pytest.approx(0.05))


@pytest.mark.parametrize("wrong", [(0, 1, 2), (1, 5, 6, 7), (4, 8, 9, 10, 11), (9, 10, 11)])
def test_guarantee_fails_on_at_most_delta_of_all_samples(wrong: tuple[int, ...]) -> None:
    score, bars, goal = np.linspace(1, 0.1, 12), tuple(np.linspace(1, 0.1, 12)), TableGuarantee(12, 2, 0.2)
    differs, failures, passes = np.isin(np.arange(12), wrong), [], []
    for sample in itertools.combinations(range(12), 5):
        is_drawn = np.isin(np.arange(12), sample)
        index = last_passing_threshold(goal, 5, count_reaching(score[is_drawn & differs], bars))
        passes.append(index or 0)
        failures.append(differs[: passes[-1] + 1].sum() > goal.budget)
    assert 0 < np.mean(failures) <= goal.delta
    assert max(passes) > goal.budget


def pilot(**outputs: np.ndarray):
    return predictions(outputs, outputs["large"], np.arange(len(outputs["large"])), sample="traffic")


def test_models_without_probabilities_vote() -> None:
    rng = np.random.default_rng(0)
    right = rng.integers(0, 10, 1000)
    one, other = (np.where(rng.random(1000) < 0.85, right, rng.integers(0, 10, 1000)) for _ in range(2))
    table = pilot(one=one, other=other, large=right)
    tier = cheapest_first_tier(
        table, "large", {"one": 0.1, "other": 0.1, "large": 1.0}, TableGuarantee(100_000, 2000, 0.05)
    )
    assert (tier.members, tier.rule, tier.thresholds) == (("one", "other"), "vote", (2.0,))
    assert tier.accepted == pytest.approx((one == other).mean(), rel=0.01)
    assert (
        answers_and_scores(tier.members, tier.rule, table.outputs(tier.members))[1] == np.where(one == other, 2, -1)
    ).all()
    assert gated_tier(tier.members, tier.rule, 2.0).quorum == 2


def test_no_first_tier_is_chosen_if_it_would_cost_more() -> None:
    right = np.arange(1000) % 2
    table, goal = pilot(one=right, other=right, large=right), TableGuarantee(100_000, 2000, 0.05)
    assert cheapest_first_tier(table, "large", {"one": 0.2, "other": 0.2, "large": 1.0}, goal) is not None
    assert cheapest_first_tier(table, "large", {"one": 0.5, "other": 0.5, "large": 1.0}, goal) is None
    assert (
        cheapest_first_tier(table, "large", {"one": 0.2, "other": 0.2, "large": 1.0}, TableGuarantee(0, 0, 0.05))
        is None
    )


@pytest.mark.parametrize(("class_rows", "sampled", "limit"), [(60, 20, 0.3), (500, 45, 0.15), (10**5, 400, 0.05)])
def test_a_class_just_above_its_limit_passes_in_at_most_delta_of_the_samples(class_rows, sampled, limit):
    allowed = max_missed_rows(sampled, 0.05)

    assert allowed >= 2
    assert hypergeom.cdf(allowed, class_rows, int(limit * class_rows) + 1, sampled) <= 0.05
