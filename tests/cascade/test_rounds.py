"""The rules of retraining rounds, and the share of wrong certificates over many of them."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import binomtest

from coe.cascade.rounds import OWN_ROWS_S, AnsweredRows, Cost, History, is_refuted, reason_to_replace
from tests.support.classifiers.retraining_rounds import DELTA, Traffic, simulate, wrong_share


def own_rows(traffic: Traffic, count: int) -> AnsweredRows:
    return replace(traffic.draw(count), at_s=np.full(count, OWN_ROWS_S))


def test_the_history_keeps_each_answered_query_once_within_its_size_and_age() -> None:
    traffic = Traffic(0)
    history = History(own_rows(traffic, 10))
    queries = traffic.draw(100)
    queries.answers[-1] = -1

    history = history.add(queries.followed_by(queries), now_s=110, max_rows=1000, max_age_s=50)
    assert history.rows.at_s.tolist() == [OWN_ROWS_S] * 10 + list(range(61, 110))

    history = history.add(queries, now_s=110, max_rows=20, max_age_s=50)
    assert history.rows.at_s.tolist() == list(range(90, 110))


@pytest.mark.parametrize(("is_after_drift", "sizes"), [(False, (30, 70)), (True, (18, 42))])
def test_a_round_certifies_on_queries_after_all_its_training_rows(is_after_drift: bool, sizes: tuple) -> None:
    traffic = Traffic(0)
    own = own_rows(traffic, 50)
    queries = traffic.draw(300)
    sample = queries.rows(slice(0, None, 3))

    rows = History(own).add(queries, 400, 1000, 1000).next_round(sample, is_after_drift=is_after_drift)

    held_out = {*rows.calibration.keys, *rows.certification.keys}
    earlier = queries.keys[queries.at_s < rows.certification.at_s[0]]
    assert (len(rows.calibration), len(rows.certification)) == sizes
    assert set(rows.training.keys) == {*own.keys, *earlier} - held_out


def test_unequal_chances_and_used_queries_cannot_certify() -> None:
    traffic = Traffic(0)
    history = History(own_rows(traffic, 50))
    sample = traffic.draw(100)

    with pytest.raises(ValueError, match="uniform"):
        history.next_round(replace(sample, chances=np.linspace(0.1, 1, 100)))
    with pytest.raises(ValueError, match="after the last round"):
        history.after(history.next_round(sample), is_released=False).next_round(sample.rows(slice(99, None)))


def test_the_rounds_of_one_release_share_its_error_budget() -> None:
    traffic = Traffic(0)
    history = History(own_rows(traffic, 50))

    parts = []
    for number in range(31):
        rows = history.next_round(traffic.draw(10))
        parts.append(rows.looks.part("this round"))
        history = history.after(rows, is_released=number == 29)

    assert 0.89 < sum(parts[:30]) < 1
    assert parts[30] == parts[0]


@pytest.mark.parametrize(
    ("running", "new", "reason"),
    [
        (Cost(100, 0.3), Cost(90, 0.4), "cheaper"),
        (Cost(100, 0.3), Cost(100, 0.2), "cheaper"),
        (Cost(100, 0.3), Cost(99.9, 0.3), None),
        (Cost(100, 0.3), Cost(110, 0.1), None),
        (None, Cost(1000, 1.0), "needed"),
    ],
)
def test_a_cascade_is_replaced_only_if_that_is_cheaper_or_needed(running: Cost | None, new: Cost, reason: str) -> None:
    assert reason_to_replace(running, new) == reason


def test_refutation_is_the_exact_binomial_test() -> None:
    for differing in range(30):
        p_value = binomtest(differing, 300, 0.05, alternative="greater").pvalue
        assert is_refuted(differing, 300, 0.05, DELTA) == (p_value <= DELTA)


@pytest.mark.slow
@pytest.mark.parametrize("histories", [3, pytest.param(200, marks=pytest.mark.long)])
def test_certificates_hold_over_ten_rounds_unless_they_rest_on_escalated_rows(histories: int) -> None:
    uniform = [tested for seed in range(histories) for tested in simulate(seed)]
    escalated = [tested for seed in range(histories) for tested in simulate(seed, on_escalated=True)]

    assert len(uniform) > 5 * histories
    assert wrong_share(uniform) <= DELTA
    assert wrong_share(escalated) > 4 * DELTA

    released = [tested for tested in uniform if tested.is_released]
    assert wrong_share(released) <= max(DELTA, 1 / len(released)), "few seeds may have one wrong release"
