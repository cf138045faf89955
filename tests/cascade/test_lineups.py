"""Threshold paths: their forecasts against independent computations, and what they certify on few rows."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.special import expit, ndtr
from scipy.stats import binom

from coe.cascade.certify import certify, certify_all, initial_levels
from coe.cascade.evaluate import route
from coe.cascade.forecast import PlannedTest, event_probabilities, expected_cost
from coe.cascade.lineups import _LineupSearch
from coe.cascade.prepared import PreparedSample
from coe.cascade.search import budget_choices, search
from coe.cascade.space import AGREEMENT_RULES, Space
from coe.cascade.thresholds import max_disagreements, threshold_front
from coe.cost.calls import constant
from coe.types import Front
from coe.types.tables import PredictionTable

pytestmark = pytest.mark.slow


def noisy_models(noise, rows=620, seed=0, labeled=False):
    """Models that see one score with different noise. Three rows in ten are for calibration."""
    rng = np.random.default_rng(seed)
    truth = rng.choice([-1.0, 1.0], rows) + 0.5 * rng.normal(size=rows)
    positive = expit(3 * (truth[:, None] + rng.normal(size=(rows, len(noise))) * list(noise.values())))
    probs = np.stack([1 - positive, positive], axis=2).astype(np.float32)
    return PredictionTable(
        members=tuple(noise),
        classes=("no", "yes"),
        items=np.char.add(f"{seed}-", np.arange(rows).astype(str)),
        labels=(truth > 0).astype(np.int64) if labeled else probs[:, -1].argmax(axis=1),
        splits=np.where(np.arange(rows) < 0.3 * rows, "calibration", "certification"),
        answers=probs.argmax(axis=2),
        probs=probs,
    )


def mean_cost(cascade, table, costs):
    return (route(cascade, table).asked @ [costs[model] for model in cascade.members]).mean()


def test_event_probabilities_recover_the_true_ones_from_uncalibrated_scores():
    rng = np.random.default_rng(0)
    clarity = rng.normal(size=20_000)
    true = expit(-3 - 2 * clarity)

    fitted = event_probabilities(expit(clarity) ** 5, rng.random(20_000) < true, np.ones(20_000))

    assert fitted == pytest.approx(true, abs=0.03)


@pytest.mark.parametrize("rate", [0.01, 0.014, 0.018])
def test_the_forecast_of_passing_is_close_to_the_binomial_probability(rate):
    test = PlannedTest(epsilon=0.02, delta=0.05, rows=2000, searched_rows=1e9)
    exact = binom.cdf(max_disagreements(2000, 0.02, 0.7 * 0.05), 2000, rate)

    assert ndtr(test.pass_scores(np.array([rate]), np.zeros(1))) == pytest.approx(exact, abs=0.05)


def test_expected_cost_matches_simulated_fixed_sequence_tests():
    costs = np.array([0.8, 0.5, 0.6, 0.2])
    scores = np.array([2.0, 0.5, 1.0, -1.0])
    passed = np.logical_and.accumulate(np.random.default_rng(0).normal(size=(100_000, 1)) < scores, axis=1)

    assert expected_cost(costs, scores, 1.0) == pytest.approx(np.where(passed, costs, 1).min(axis=1).mean(), abs=0.005)


def test_the_costs_of_a_grid_of_steps_equal_those_of_routing():
    costs = {"tiny": 1, "medium": 10, "large": 100}
    table = noisy_models({"tiny": 0.8, "medium": 0.3, "large": 0})
    prepared = PreparedSample.of(table, constant(costs), "large", Space(), {})
    lineups = _LineupSearch(prepared, "disagreement", PlannedTest(0.02, 0.05, 600, 600), None)
    lineup = next(lineup for lineup in lineups.lineups() if len(lineup.tiers) == 2)

    grid, _, _ = lineups._means_by_steps(lineup.tiers)

    for steps in np.random.default_rng(0).integers(1, grid.shape, size=(30, 2)):
        cascade = prepared.cascade(lineups._tiers_at(lineup, steps))
        assert grid[tuple(steps)] == pytest.approx(mean_cost(cascade, table, costs))


def test_a_few_hundred_labels_certify_a_saving_that_holds_on_new_rows():
    noise = {"first": 0.5, "second": 0.5, "large": 0.2}
    costs = {"first": 0.05, "second": 0.05, "large": 1.0}
    new_rows = noisy_models(noise, rows=50_000, seed=100, labeled=True)
    large_accuracy = np.mean(new_rows.answers[:, -1] == new_rows.labels)

    for seed in range(6):
        table = noisy_models(noise, seed=seed, labeled=True)
        front = search(table, costs, "large", max_loss=0.01)
        cascade = certify(front, table)

        assert sum(initial_levels(front, 0.05)) == pytest.approx(0.05)
        assert mean_cost(cascade, new_rows, costs) < 0.7
        assert np.mean(route(cascade, new_rows).answer == new_rows.labels) >= large_accuracy - 0.01


def test_a_stored_front_keeps_its_levels_and_one_without_a_share_has_the_former_ones():
    table = noisy_models({"small": 0.5, "large": 0.2}, labeled=True)
    front = search(table, {"small": 0.05, "large": 1.0}, "large", max_loss=0.02)

    stored = Front.model_validate_json(front.model_dump_json())
    earlier = Front.model_validate_json(front.model_dump_json(exclude={"path_share"}))

    assert initial_levels(stored, 1.0)[len(front.candidates)] == 0.9
    assert initial_levels(earlier, 1.0)[len(front.candidates)] == 0.75


def test_a_budget_can_choose_cascades_on_the_path_of_a_limit():
    table = noisy_models({"tiny": 0.8, "medium": 0.4, "large": 0.2}, labeled=True)
    costs = constant({"tiny": 1, "medium": 10, "large": 100})
    front = search(table, costs, "large", max_loss=0.05)

    choices = budget_choices(search(table, costs, "large"), table, costs)

    offered = {point.cascade.tiers for points in choices for point in points}
    assert sum(point.cascade.tiers in offered for point in front.path) >= 5


def test_a_student_that_suffices_is_certified_alone():
    table = noisy_models({"weak": 0.8, "good": 0.05, "large": 0})
    front = threshold_front(table, constant({"weak": 4, "good": 5, "large": 100}), "large", 0.05, 0.05)

    assert certify(front, table).members == ("good",)


def test_required_agreement_gives_only_tiers_with_a_quorum():
    table = noisy_models({"weak": 0.8, "good": 0.4, "large": 0})
    costs = constant({"weak": 5, "good": 5, "large": 100})

    free = certify(threshold_front(table, costs, "large", 0.03, 0.05), table)
    *agreeing, _ = certify_all(threshold_front(table, costs, "large", 0.03, 0.05, rules=AGREEMENT_RULES), table)

    assert free.tiers[0].members == ("good",)
    assert {cascade.tiers[0].quorum for cascade in agreeing} == {2}


def test_both_precisions_of_a_student_are_certified_and_never_vote_together():
    table = noisy_models({"student-a": 0.5, "large": 0})
    table = replace(table.only(["student-a"]), members=("student-a.float16",)).beside(table)
    costs = constant({"student-a.float16": 1, "student-a": 20, "large": 100})

    *cascades, _ = certify_all(threshold_front(table, costs, "large", 0.03, 0.05), table)

    assert {cascade.members for cascade in cascades} == {("student-a", "large"), ("student-a.float16", "large")}
