"""An exact unconditional test for paired proportions, and its confidence bound, for the claim ``excess``.

Of n items, a cascade loses L (only the reference model is correct) and gains G (only the cascade is correct). If their
probabilities are l and g, the excess error is l - g, and (L, G, n - L - G) is multinomial. The test statistic measures
the distance from a target excess in standard deviations:

    T = (L - G - n target) / sqrt(L + G + 1)

The null hypothesis "the excess is at least epsilon" is rejected if the lower tail probability of T is at most the level
for every (l, g) with l - g = epsilon. The test is most powerful if the target is epsilon. For a fixed l + g, L - G
grows with l - g, so excesses above epsilon need no separate test.

The discordance rate l + g is a nuisance parameter. The tail probability is maximized only over a confidence interval
for it, and the interval's error probability is added to the p-value (Berger and Boos 1994).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import lru_cache

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.types import FloatArray, IntArray
from coe.utils.bisection import bisect

NUISANCE_SHARE = 0.01
"""The share of a test's level that is spent on the confidence interval for the discordance rate."""

_TRUNCATED_MASS = 1e-10
"""The largest probability that is cut off each end of the distribution of L + G."""

_ROUNDING_SLACK = 1e-9
"""Added before rounding down, so that the observed outcome is always part of its own tail."""

_SMOOTH_ABOVE = 200
"""With more discordant items than this, the tail probability has no ripples in g that a coarse grid could miss."""

_BOUND_TOLERANCE = 1e-5


@lru_cache(maxsize=10_000)
def excess_p_value(
    losses: int, gains: int, items: int, epsilon: float, level: float = 0.05, target: float | None = None
) -> float:
    """Compute the p-value of the null hypothesis that the excess error is at least epsilon.

    Args:
        losses: The number of items that only the reference model answers correctly.
        gains: The number of items that only the cascade answers correctly.
        items: The number of independent items.
        epsilon: The excess error under the null hypothesis, between -1 and 1.
        level: The level that the p-value will be compared with. It must be fixed in advance, because it determines the
            confidence interval for the discordance rate.
        target: The excess on which the test statistic is centered. Defaults to `epsilon`.
    """
    grid_size = 9 if losses + gains > _SMOOTH_ABOVE else 41
    return _p_value_on_grid(losses, gains, items, epsilon, level, epsilon if target is None else target, grid_size)


def _p_value_on_grid(
    losses: int, gains: int, items: int, epsilon: float, level: float, target: float, grid_size: int
) -> float:
    """Return the p-value from this many discordance rates, which include both ends of their interval."""
    interval_error = NUISANCE_SHARE * level
    min_discordance, max_discordance = _clopper_pearson_interval(losses + gains, items, interval_error)

    # Under the null hypothesis, g = (discordance - epsilon) / 2 and l = g + epsilon. Both must be probabilities.
    min_gain_rate = max((min_discordance - epsilon) / 2, -epsilon, 0.0)
    max_gain_rate = min((max_discordance - epsilon) / 2, (1 - epsilon) / 2)
    if min_gain_rate > max_gain_rate:  # the interval rules out the discordance that such an excess requires
        return interval_error if epsilon > 0 else 1.0

    statistic = (losses - gains - items * target) / math.sqrt(losses + gains + 1)

    # Maximize the tail probability on a coarse grid, and then on a fine grid around the best point.
    coarse_grid = np.linspace(min_gain_rate, max_gain_rate, grid_size)
    coarse_tails = _lower_tail(statistic, items, epsilon, target, coarse_grid)

    best = int(coarse_tails.argmax())
    fine_grid = np.linspace(coarse_grid[max(best - 1, 0)], coarse_grid[min(best + 1, grid_size - 1)], grid_size)
    fine_tails = _lower_tail(statistic, items, epsilon, target, fine_grid)

    max_tail = max(float(coarse_tails.max()), float(fine_tails.max()))
    return min(1.0, max_tail + interval_error)


@lru_cache(maxsize=10_000)
def excess_upper_bound(losses: int, gains: int, items: int, delta: float, target: float = 0.0) -> float:
    """Compute a one-sided upper confidence bound on the excess error, by inverting the test.

    Args:
        losses: The number of items that only the reference model answers correctly.
        gains: The number of items that only the cascade answers correctly.
        items: The number of independent items.
        delta: The error probability. The confidence level is ``1 - delta``.
        target: An excess that was fixed in advance, such as the allowed one. If its test rejects, the bound is at most
            `target`.

    Returns:
        The smallest epsilon whose test rejects, rounded up by at most 1e-5.
    """

    def is_rejected(epsilon: float) -> bool:
        return excess_p_value(losses, gains, items, epsilon, delta, target) <= delta

    def is_rejected_at_ends(epsilon: float) -> bool:
        return _p_value_on_grid(losses, gains, items, epsilon, delta, target, grid_size=2) <= delta

    # The tail is usually largest at an end of the discordance rate's interval. One full test then confirms the bound.
    bound = _smallest_rejected(is_rejected_at_ends, losses, gains, items, target)
    if is_rejected(bound):
        return bound
    return _smallest_rejected(lambda epsilon: epsilon > bound and is_rejected(epsilon), losses, gains, items, target)


def _smallest_rejected(
    is_rejected: Callable[[float], bool], losses: int, gains: int, items: int, target: float
) -> float:
    # Bracket the bound, in steps of about two standard errors from the observed excess.
    step = 2 * math.sqrt((losses + gains + 1) / items**2)
    low = (losses - gains) / items
    high = min(low + step, 1.0)
    if low < target < high and is_rejected(target):
        high = target
    while high < 1.0 and not is_rejected(high):
        low = high
        high = min(high + step, 1.0)

    return bisect(is_rejected, low, high, atol=_BOUND_TOLERANCE).high


def _clopper_pearson_interval(count: int, items: int, error: float) -> tuple[float, float]:
    """Return the exact two-sided confidence interval of a proportion (Clopper and Pearson 1934)."""
    tail = error / 2
    low = float(scipy.special.betaincinv(count, items - count + 1, tail)) if count else 0.0
    high = float(scipy.special.betaincinv(count + 1, items - count, 1 - tail)) if count < items else 1.0
    return low, high


def _lower_tail(statistic: float, items: int, epsilon: float, target: float, gain_rates: FloatArray) -> FloatArray:
    """Return P(T <= statistic) for every g in `gain_rates`, with l = g + epsilon.

    The number of discordant items D = L + G is binomial with rate l + g. Given D, L is binomial with rate l / (l + g).
    """
    discordance = np.clip(2 * gain_rates + epsilon, 0.0, 1.0)
    loss_share = np.divide(gain_rates + epsilon, discordance, out=np.zeros(len(gain_rates)), where=discordance > 0)
    loss_share = np.clip(loss_share, 0.0, 1.0)
    discordant, pmf = _truncated_binomials(items, discordance)

    # Given D, T is at most the statistic if and only if L is at most this number.
    max_losses = np.floor((discordant + items * target + statistic * np.sqrt(discordant + 1)) / 2 + _ROUNDING_SLACK)

    # The distribution function takes most of the time, so it is computed only where it counts.
    conditional_tail = np.where(max_losses >= discordant, 1.0, np.zeros_like(pmf))
    row, column = np.nonzero((pmf > 0) & (max_losses >= 0) & (max_losses < discordant))
    conditional_tail[row, column] = scipy.special.bdtr(max_losses[column], discordant[column], loss_share[row])

    # To be conservative, the truncated values of D count as part of the tail.
    tails: FloatArray = (pmf * conditional_tail).sum(axis=1) + 2 * _TRUNCATED_MASS
    return tails


def _truncated_binomials(trials: int, rates: FloatArray) -> tuple[IntArray, FloatArray]:
    """Return the values of binomial distributions, and their probabilities in an array of shape (rates, values).

    Each distribution is cut off by at most `_TRUNCATED_MASS` at each end, where its probabilities are 0.
    """
    rate = rates[:, None]
    mean = trials * rate
    variance = mean * (1 - rate)

    # Bernstein's inequality.
    exponent = -math.log(_TRUNCATED_MASS)
    radius = exponent / 3 + np.sqrt(exponent**2 / 9 + 2 * exponent * variance)
    lowest = np.maximum(np.floor(mean - radius), 0)
    highest = np.minimum(np.ceil(mean + radius), trials)
    values = np.arange(int(lowest.min()), int(highest.max()) + 1)

    gammaln = scipy.special.gammaln
    log_combinations = gammaln(trials + 1) - gammaln(values + 1) - gammaln(trials - values + 1)
    pmf = np.exp(log_combinations + scipy.special.xlogy(values, rate) + scipy.special.xlog1py(trials - values, -rate))
    return values, np.where((lowest <= values) & (values <= highest), pmf, 0.0)
