"""The confidence sequence for the excess error: its coverage under repeated looks, and its width."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.optimize import brentq

from coe.cascade.paired_sequence import _STAKES, PairedOutcomes

DELTA = 0.2
LOOKS = np.unique(np.geomspace(20, 20_000, 15).astype(int))


def draw_looks(rng: np.random.Generator, loss: float, gain: float, group_size: int = 1) -> list[PairedOutcomes]:
    """Return the counts of one stream at each look. All queries of a group have the same outcome."""
    steps = rng.multinomial(np.diff(LOOKS, prepend=0), [loss, gain, 1 - loss - gain])
    totals = group_size * steps.cumsum(axis=0)
    return [PairedOutcomes(int(row.sum()), int(row[0]), int(row[1])) for row in totals]


def covers(interval: tuple[float, float], excess: float) -> bool:
    return interval[0] <= excess <= interval[1]


def normal_interval(outcomes: PairedOutcomes) -> tuple[float, float]:
    """Return the fixed-sample interval with the confidence 1 - DELTA."""
    mean = (outcomes.losses - outcomes.gains) / outcomes.queries
    variance = (outcomes.losses + outcomes.gains) / outcomes.queries - mean**2
    margin = 1.2816 * np.sqrt(variance / outcomes.queries)
    return mean - margin, mean + margin


@pytest.mark.parametrize(("loss", "gain", "group_size"), [(0.02, 0.0, 1), (0.1, 0.12, 1), (0.03, 0.01, 20)])
def test_repeated_looks_keep_the_coverage_that_a_fixed_interval_loses(
    loss: float, gain: float, group_size: int
) -> None:
    rng = np.random.default_rng(0)
    streams = [draw_looks(rng, loss, gain, group_size) for _ in range(40)]

    covered = [all(covers(look.interval(DELTA, group_size), loss - gain) for look in looks) for looks in streams]
    covered_by_fixed = [all(covers(normal_interval(look), loss - gain) for look in looks) for looks in streams]

    assert np.mean(covered) >= 1 - DELTA
    assert np.mean(covered_by_fixed) < 0.5


def test_the_interval_is_less_than_three_times_as_wide_as_a_fixed_one() -> None:
    outcomes = PairedOutcomes(queries=5000, losses=100, gains=60)
    low, high = outcomes.interval(DELTA)
    fixed_low, fixed_high = normal_interval(outcomes)

    assert low < fixed_low < fixed_high < high
    assert high - low < 3 * (fixed_high - fixed_low)


@pytest.mark.parametrize(("losses", "gains"), [(30, 0), (0, 30), (0, 0), (12, 9)])
def test_missing_labels_allow_for_whatever_they_are(losses: int, gains: int) -> None:
    low, high = PairedOutcomes(1000, 10, 5, possible_losses=30, possible_gains=30).interval(DELTA)
    complete_low, complete_high = PairedOutcomes(1000, 10 + losses, 5 + gains).interval(DELTA)

    assert low <= complete_low < complete_high <= high


def test_no_queries_bound_nothing() -> None:
    assert PairedOutcomes(0, 0).interval(DELTA) == (-1.0, 1.0)


def test_each_bound_spends_half_of_the_error_probability() -> None:
    low, high = PairedOutcomes(queries=100, losses=0).interval(DELTA)
    capital = np.mean((1 + _STAKES * high / (1 - high)) ** 100)

    assert 1 / capital == pytest.approx(DELTA / 2, rel=1e-3)
    assert low == -high


def rejected_from(losses: float, gains: float, ties: float) -> float:
    """Return the mean at which the capital, averaged over the stakes, reaches 2 / DELTA."""
    counts = {1: losses, -1: gains, 0: ties}

    def capital(mean: float) -> float:
        return np.prod([(1 + _STAKES * (mean - x) / (1 - mean)) ** n for x, n in counts.items()], axis=0).mean()

    return brentq(lambda mean: capital(mean) - 2 / DELTA, -1.0, 0.999)


@pytest.mark.parametrize(("losses", "gains", "ties"), [(7, 3, 50), (3, 7, 50), (45, 2, 3), (2, 45, 3), (1, 1, 3)])
def test_the_bounds_are_the_first_means_that_the_bets_reject(losses: int, gains: int, ties: int) -> None:
    low, high = PairedOutcomes(losses + gains + ties, losses, gains).interval(DELTA)

    assert 0 <= high - rejected_from(losses, gains, ties) < 1e-5
    assert 0 <= -low - rejected_from(gains, losses, ties) < 1e-5


def test_an_unknown_outcome_is_a_loss_in_the_upper_bound_and_a_gain_in_the_lower_one() -> None:
    interval = PairedOutcomes(60, losses=7, gains=3, possible_losses=5, possible_gains=6).interval(DELTA)

    assert interval == pytest.approx((-rejected_from(9, 7, 44), rejected_from(12, 3, 45)), abs=1e-5)


def test_dependent_queries_count_as_their_number_of_groups() -> None:
    grouped = PairedOutcomes(203, losses=22, gains=9, possible_losses=7, possible_gains=5)
    expected = -rejected_from(3.5, 5.5, 41.75), rejected_from(7.25, 2.25, 41.25)

    assert grouped.interval(DELTA, dependence=4) == pytest.approx(expected, abs=1e-5)


def test_outcomes_that_are_not_given_did_not_occur() -> None:
    assert PairedOutcomes(60, 7).interval(DELTA) == PairedOutcomes(60, 7, 0, 0, 0).interval(DELTA)


def test_no_bound_exceeds_the_range_of_the_outcomes() -> None:
    assert PairedOutcomes(5000, losses=5000).interval(DELTA)[1] == 1
    assert PairedOutcomes(5000, losses=0, gains=5000).interval(DELTA)[0] == -1
