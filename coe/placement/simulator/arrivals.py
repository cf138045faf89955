"""Arrival times of queries: drawn from a random generator, or replayed from a trace."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.types import FloatArray
from coe.types.base import significant


def stream(seed: int, purpose: str) -> np.random.Generator:
    """A random generator for one purpose, so that the draws of one part of a simulation do not affect another's."""
    return np.random.default_rng(np.random.SeedSequence([seed, *purpose.encode()]))


def poisson(rng: np.random.Generator, rate_per_s: float, duration_s: float) -> FloatArray:
    """Memoryless arrivals, in seconds from 0."""
    return gamma(rng, rate_per_s, duration_s, 1.0)


def gamma(rng: np.random.Generator, rate_per_s: float, duration_s: float, burstiness: float) -> FloatArray:
    """Independent gamma gaps whose coefficient of variation is `burstiness`: 1 is Poisson, above 1 comes in bursts."""
    _check(rate_per_s, duration_s)
    if burstiness <= 0:
        raise InvalidInput(Problem("burstiness", "must be above 0", f"{burstiness:g}"))
    shape = 1 / burstiness**2
    arrivals = np.empty(0)
    end = 0.0
    while end < duration_s:
        count = max(16, math.ceil(1.1 * rate_per_s * (duration_s - end)))
        more = end + np.cumsum(rng.gamma(shape, 1 / (shape * rate_per_s), count))
        arrivals = np.concatenate([arrivals, more])
        end = float(arrivals[-1])
    return arrivals[arrivals < duration_s]


def replay(times_s: FloatArray) -> FloatArray:
    """A trace with times from 0. `InvalidInput` where it is empty or its times are not in order."""
    if len(times_s) == 0:
        raise InvalidInput(Problem("trace", "contains no requests"))
    if not np.all(np.isfinite(times_s)):
        raise InvalidInput(Problem("trace", "contains a time that is not a finite number"))
    back = np.flatnonzero(np.diff(times_s) < 0)
    if len(back):
        row = int(back[0]) + 1
        found = f"{times_s[row]:g} s after {times_s[row - 1]:g} s"
        raise InvalidInput(
            Problem(f"trace: request {row + 1}", "is earlier than the previous request", found, "sort the trace")
        )
    replayed: FloatArray = times_s - times_s[0]
    return replayed


@dataclass(frozen=True)
class TraceSummary:
    """The load of a trace. `peak_per_s`: mean rate of its busiest stretch of `peak_s`; `burstiness`: spread of the gaps
    over their mean, 1 for Poisson."""

    requests: int
    duration_s: float
    mean_per_s: float
    peak_per_s: float
    peak_s: float
    burstiness: float

    def __str__(self) -> str:
        mean, peak = significant(self.mean_per_s), significant(self.peak_per_s)
        return (
            f"{self.requests} requests in {self.duration_s:.0f} s, {mean}/s on average, {peak}/s in the busiest "
            f"{self.peak_s:g} s; inter-arrival times have a coefficient of variation of {self.burstiness:.2g} "
            "(Poisson: 1)"
        )


def summary(times_s: FloatArray, peak_s: float) -> TraceSummary:
    """The load of rising arrival times from 0; a trace shorter than `peak_s` has its mean rate as its peak.

    Raises `InvalidInput` for fewer than two requests, or all at one moment.
    """
    if len(times_s) < 2 or times_s[-1] <= 0:
        raise InvalidInput(
            Problem("trace", "must contain at least two requests at different times", f"{len(times_s)} requests")
        )
    duration_s = float(times_s[-1])
    window_s = min(peak_s, duration_s)
    ends = np.searchsorted(times_s, times_s + window_s)
    mean_per_s = len(times_s) / duration_s
    gaps = np.diff(times_s)
    return TraceSummary(
        len(times_s),
        duration_s,
        mean_per_s,
        max(mean_per_s, float((ends - np.arange(len(times_s))).max() / window_s)),
        window_s,
        float(gaps.std() / gaps.mean()),
    )


def check_warm_up(arrival_s: FloatArray, warm_up_s: float) -> None:
    """Raise `InvalidInput` where nothing arrives, or nothing after the warm-up."""
    if len(arrival_s) == 0:
        raise InvalidInput(Problem("arrivals", "there are none", remedy="simulate longer, or at a higher rate"))
    if not 0 <= warm_up_s < arrival_s[-1]:
        found = f"{warm_up_s:g} s of {arrival_s[-1]:g} s"
        raise InvalidInput(Problem("warm-up", "must end before the last arrival", found, "simulate longer"))


def _check(rate_per_s: float, duration_s: float) -> None:
    for name, value in (("rate", rate_per_s), ("duration", duration_s)):
        if not 0 < value < math.inf:
            raise InvalidInput(Problem(name, "must be above 0", f"{value:g}"))
