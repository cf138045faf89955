"""The exact paired test of the excess error: its tail probability, size, power and confidence bound."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from scipy.stats import multinomial

from coe.cascade.counts import loss_upper_bound
from coe.cascade.paired import (
    NUISANCE_SHARE,
    _clopper_pearson_interval,
    _lower_tail,
    excess_p_value,
    excess_upper_bound,
)


@given(
    n=st.integers(1, 14),
    observed=st.floats(-4, 4),
    epsilon=st.floats(-0.3, 0.5),
    target=st.floats(-0.3, 0.5),
    share=st.floats(0.0, 1.0),
)
def test_tail_matches_the_multinomial(n: int, observed: float, epsilon: float, target: float, share: float) -> None:
    gain = max(0.0, -epsilon) + share * ((1 - epsilon) / 2 - max(0.0, -epsilon))
    p = np.clip([gain + epsilon, gain, 1 - 2 * gain - epsilon], 0, 1)
    pairs = [(a, b) for a in range(n + 1) for b in range(n + 1 - a)]
    tail = [(a, b) for a, b in pairs if (a - b - n * target) / np.sqrt(a + b + 1) <= observed + 1e-10]
    exact = sum(multinomial.pmf((a, b, n - a - b), n, p / p.sum()) for a, b in tail)
    assert _lower_tail(observed, n, epsilon, target, np.array([gain]))[0] == pytest.approx(exact, abs=1e-6)


def test_a_grid_has_the_tails_of_its_single_rates() -> None:
    """The rates are so far apart that their likely numbers of discordant items do not overlap."""
    gain_rates = np.array([0.0, 0.05, 0.3])
    alone = [_lower_tail(-1.5, 2000, 0.02, 0.02, np.array([rate]))[0] for rate in gain_rates]

    assert _lower_tail(-1.5, 2000, 0.02, 0.02, gain_rates) == pytest.approx(alone, rel=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(("n", "most"), [(40, 40), (200, 50), pytest.param(600, 50, marks=pytest.mark.long)])
@pytest.mark.parametrize("epsilon", [0.005, 0.02])
def test_type_i_error_is_at_most_the_level(n: int, most: int, epsilon: float) -> None:
    """The exact probability, summed over all outcomes, for every discordance that leaves nearly none beyond `most`."""
    delta = 0.05
    cells = [(a, b) for a in range(n + 1) for b in range(n + 1 - a) if a + b <= most and a - b < n * epsilon]
    rejected = np.array([cell for cell in cells if excess_p_value(*cell, n, epsilon, delta) <= delta])
    lost, gained = rejected.T
    wrong = []
    for gain in np.linspace(0, most / n / 4, 60):
        p = np.array([gain + epsilon, gain, 1 - 2 * gain - epsilon])
        wrong.append(float(multinomial.pmf(np.stack([lost, gained, n - lost - gained], axis=1), n, p).sum()))
    assert delta / 2 < max(wrong) <= delta


@pytest.mark.slow
def test_standardized_statistic_has_more_power_than_the_difference() -> None:
    """With 2% losses and 2% gains in 600 rows, a test on the plain difference L - G has a power of 13%."""
    draws = np.random.default_rng(1).multinomial(600, [0.02, 0.02, 0.96], size=400)
    found = [excess_p_value(int(a), int(b), 600, 0.01) <= 0.05 for a, b, _ in draws]
    assert 0.24 < np.mean(found) < 0.33


@pytest.mark.slow
@given(lost=st.integers(0, 20), gained=st.integers(0, 20), epsilon=st.sampled_from([0.005, 0.01, 0.03]))
def test_bound_is_within_epsilon_exactly_if_the_test_passes(lost: int, gained: int, epsilon: float) -> None:
    bound = excess_upper_bound(lost, gained, 600, 0.05, target=epsilon)
    assert (bound <= epsilon) == (excess_p_value(lost, gained, 600, epsilon, 0.05) <= 0.05)


def test_the_bound_shrinks_with_the_sample_and_is_near_the_normal_one() -> None:
    bounds = [excess_upper_bound(3 * n // 100, 2 * n // 100, n, 0.05) for n in (100, 400, 1600, 6400)]
    assert bounds == sorted(bounds, reverse=True)
    n = 6400
    normal = 0.01 + 1.645 * np.sqrt((0.05 - 0.01**2) / n)
    assert normal < bounds[-1] < normal * 1.1


def test_gains_offset_losses_only_for_excess() -> None:
    assert excess_upper_bound(40, 40, 2000, 0.05) < loss_upper_bound(40, 2000, 0.05) / 2


@given(lost=st.integers(0, 30), gained=st.integers(0, 30), more=st.integers(1, 5))
def test_more_losses_and_fewer_gains_never_look_safer(lost: int, gained: int, more: int) -> None:
    n, epsilon = 300, 0.04
    assert excess_p_value(lost + more, gained, n, epsilon) >= excess_p_value(lost, gained, n, epsilon) - 2e-3


def test_impossible_excesses_are_ruled_out_and_the_interval_is_exact() -> None:
    assert excess_p_value(0, 0, 1000, 0.5, 0.02) == NUISANCE_SHARE * 0.02
    assert excess_p_value(0, 0, 1000, -0.5) == 1.0
    low, high = _clopper_pearson_interval(0, 100, 0.001)
    assert low == 0
    assert (1 - high) ** 100 == pytest.approx(0.0005, rel=1e-6)
    assert excess_upper_bound(0, 0, 100_000, 1e-6) < 0.0002


@pytest.mark.parametrize(("losses", "gains"), [(0, 0), (3, 1), (20, 14), (45, 20), (30, 60), (160, 110)])
def test_the_bound_is_where_the_full_test_begins_to_reject(losses: int, gains: int) -> None:
    bound = excess_upper_bound(losses, gains, 3000, 0.03, target=0.02)

    assert excess_p_value(losses, gains, 3000, bound, 0.03, target=0.02) <= 0.03
    assert excess_p_value(losses, gains, 3000, bound - 1e-5, 0.03, target=0.02) > 0.03
