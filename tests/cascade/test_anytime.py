"""Anytime-valid bounds, checked against numerical integration and simulated streams."""

from __future__ import annotations

import math

import numpy as np
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from scipy.integrate import quad
from scipy.stats import beta

from coe.cascade.anytime import (
    ANY,
    MAX_HIT_WEIGHT,
    RARE,
    Bounds,
    Prior,
    log_evidence,
    lower_bound,
    sampled_log_evidence,
    sampled_upper_bound,
    upper_bound,
)
from coe.cascade.counts import loss_upper_bound

rates = st.floats(0.001, 0.999)


def integrated(hits: int, draws: int, m: float, prior: Prior) -> float:
    """The evidence from its definition: the stake on every p > m, and what is kept."""

    def won(p: float) -> float:
        return (p / m) ** hits * ((1 - p) / (1 - m)) ** (draws - hits) * float(beta.pdf(p, *prior))

    return float(beta.cdf(m, *prior)) + quad(won, m, 1, limit=200)[0]


@pytest.mark.slow
@given(st.integers(0, 30), st.integers(0, 30), st.floats(0.02, 0.9), st.sampled_from([RARE, ANY]))
def test_evidence_equals_the_mixture_integral(hits: int, misses: int, m: float, prior: Prior) -> None:
    found = math.exp(log_evidence(hits, hits + misses, m, prior))
    assert found == pytest.approx(integrated(hits, hits + misses, m, prior), rel=1e-5)


@given(st.integers(0, 500), st.integers(0, 500), rates, st.floats(0, 1))
def test_evidence_is_a_supermartingale_under_the_null(hits: int, misses: int, m: float, part: float) -> None:
    """A draw with a hit probability of at least m, sampled with probability 1/weight, adds no expected evidence."""
    chance, draws = part * m, hits + misses
    now = log_evidence(hits, draws, m)
    after_hit, after_miss = log_evidence(hits + 1, draws + 1, m), log_evidence(hits, draws + 1, m)
    mean = np.logaddexp(after_hit + (math.log(chance) if chance else -math.inf), after_miss + math.log1p(-chance))
    assert mean <= now + 1e-9


@given(st.integers(1, 2000), st.data(), rates, rates)
def test_evidence_decreases_toward_the_observed_rate(draws: int, data: st.DataObject, m: float, n: float) -> None:
    hits = data.draw(st.integers(1, draws))
    m, n = sorted((m, n))
    assume(m < n < hits / draws)
    assert log_evidence(hits, draws, m) >= log_evidence(hits, draws, n) - 1e-9


@given(st.integers(1, 3000), st.data(), st.sampled_from([0.01, 0.05, 0.2]))
def test_bounds_contain_the_fixed_sample_interval(draws: int, data: st.DataObject, delta: float) -> None:
    hits = data.draw(st.integers(0, draws))
    low, high = lower_bound(hits, draws, delta), upper_bound(hits, draws, delta)
    assert 0 <= low <= hits / draws <= high <= 1
    assert high >= loss_upper_bound(hits, draws, delta) - 1e-9
    assert lower_bound(hits, draws, delta / 2) <= low


def streams(rate: float, runs: int, draws: int, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Hits so far, (runs, draws), and draws so far."""
    rng = np.random.default_rng(seed)
    return np.cumsum(rng.random((runs, draws)) < rate, axis=1).astype(float), np.arange(1.0, draws + 1)


def is_refuted(hits: np.ndarray, at_most: float, delta: float) -> np.ndarray:
    """For each stream: whether the evidence against `at_most` reaches 1/delta after any draw.

    More hits among as many draws are more evidence, so each number of draws has a fewest number of hits that suffices.
    """
    fewest, enough = 1, []
    for draws in range(1, hits.shape[1] + 1):
        while fewest <= draws and log_evidence(fewest, draws, at_most) < math.log(1 / delta):
            fewest += 1
        enough.append(fewest)
    return (hits >= np.array(enough)).any(axis=1)


@pytest.mark.slow
@pytest.mark.parametrize("rate", [0.01, 0.05, 0.3])
def test_bounds_ever_fail_in_at_most_delta_of_streams(rate: float) -> None:
    """Both bounds are checked after each of 2,000 draws in 400 streams, allowing for the simulation's own error."""
    hits, draws = streams(rate, 400, 2000, seed=3)
    for wrong in (is_refuted(hits, rate, 0.1).sum(), is_refuted(draws - hits, 1 - rate, 0.1).sum()):
        assert wrong <= 40 + 3 * math.sqrt(400 * 0.1 * 0.9)


def test_fixed_sample_bound_fails_under_continuous_monitoring() -> None:
    """The same streams with the exact binomial bound checked after every draw show why it is not enough."""
    hits, draws = streams(0.05, 100, 2000, seed=4)
    low = np.where(hits > 0, beta.ppf(0.1, np.maximum(hits, 1), draws - hits + 1), 0.0)
    assert (low > 0.05).any(axis=1).mean() > 0.3
    assert is_refuted(hits, 0.05, 0.1).mean() < 0.15


def test_varying_rate_below_the_null_is_rarely_rejected() -> None:
    rng = np.random.default_rng(5)
    chances = 0.05 * (0.5 + 0.5 * np.sin(np.arange(2000) / 300.0))
    hits = np.cumsum(rng.random((200, 2000)) < chances, axis=1).astype(float)
    assert is_refuted(hits, 0.05, 0.1).mean() < 0.1


@pytest.mark.parametrize(("promised", "enough"), [(0.01, 3000), (0.05, 600)])
def test_doubled_rate_is_detected_quickly(promised: float, enough: int) -> None:
    hits, _ = streams(2 * promised, 300, enough, seed=6)
    assert is_refuted(hits, promised, 0.05).mean() > 0.9


@given(st.lists(st.booleans(), min_size=1, max_size=60))
def test_bounds_only_tighten(seen: list[bool]) -> None:
    bounds, before = Bounds(0.05), Bounds(0.05)
    for n in range(1, len(seen) + 1):
        bounds = before.after(sum(seen[:n]), n)
        assert before.low <= bounds.low <= bounds.high <= before.high or bounds.low > bounds.high
        assert bounds.low == pytest.approx(max(before.low, lower_bound(sum(seen[:n]), n, 0.05)), abs=1e-5)
        before = bounds


# --- Where only a part of the draws is looked at ---

weighted = st.dictionaries(st.integers(1, MAX_HIT_WEIGHT), st.integers(0, 20), max_size=3)


@given(weighted, st.integers(0, 3000), rates, st.floats(0, 1), st.integers(1, MAX_HIT_WEIGHT))
def test_sampled_evidence_is_a_supermartingale_under_the_null(
    hits: dict[int, int], misses: int, m: float, part: float, weight: int
) -> None:
    """A draw with a hit probability of at least m, sampled with probability 1/weight, adds no expected evidence."""
    draws, chance = sum(hits.values()) + misses, m + part * (1 - m)
    now, without = (sampled_log_evidence(hits, n, m) for n in (draws, draws + 1))
    after = sampled_log_evidence(hits | {weight: hits.get(weight, 0) + 1}, draws + 1, m)
    seen = chance / weight
    assert seen * math.exp(after - now) + (1 - seen) * math.exp(without - now) <= 1 + 1e-9


@given(weighted, st.integers(0, 3000), st.sampled_from([0.01, 0.05, 0.2]))
def test_sampled_bound_inverts_the_evidence(hits: dict[int, int], misses: int, delta: float) -> None:
    draws = sum(hits.values()) + misses
    high = sampled_upper_bound(hits, draws, delta)
    assert high == 1 or sampled_log_evidence(hits, draws, high) == pytest.approx(math.log(1 / delta), abs=0.01)


def test_sampled_evidence_rarely_rejects_a_true_null() -> None:
    """Looked at after every draw, with chances of a look that depend on what is known of each draw."""
    rng, streams, draws, m = np.random.default_rng(5), 400, 4_000, 0.03
    is_likely = rng.random((streams, draws)) < 0.2
    is_hit = rng.random((streams, draws)) < np.where(is_likely, 0.13, 0.00625)  # 3.1% in the mean
    weight = np.where(is_likely, 1, 5)
    weight = np.where(is_hit & (rng.random((streams, draws)) < 1 / weight), weight, 0)
    won = np.array([sampled_log_evidence({w: 1} if w else {}, 1, m) for w in range(MAX_HIT_WEIGHT + 1)])
    evidence = np.cumsum(won[weight], axis=1)
    assert 0 < np.mean(evidence.max(axis=1) >= math.log(20)) <= 0.05
