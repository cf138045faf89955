"""A burst is a load that random arrivals at the planned rate cannot explain."""

from __future__ import annotations

import numpy as np
import pytest

from coe.router.bursts import BurstMeter


def largest_burst_per_s(rates_per_s):
    meter = BurstMeter()
    counts = np.random.default_rng(0).poisson(rates_per_s).tolist()
    return max(meter.add(count, second) or 0.0 for second, count in enumerate(counts))


@pytest.mark.parametrize("rate_per_s", [2, 50, 5000])
def test_a_day_of_random_arrivals_has_no_burst(rate_per_s):
    assert largest_burst_per_s([rate_per_s] * 86_400) <= rate_per_s


def test_ten_busy_seconds_of_an_hour_are_a_burst():
    assert 1350 < largest_burst_per_s([1000] * 1802 + [1500] * 10 + [1000] * 1788) <= 1500
