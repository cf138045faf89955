"""Measures the bursts of a router's load, which hourly sums would hide."""

from __future__ import annotations

import math

WINDOW_S = 5.0
_STANDARD_DEVIATIONS = 5.0
"""Random arrivals exceed their mean by this much in far fewer than one of a week's windows."""


class BurstMeter:
    """Counts arrivals in consecutive windows."""

    def __init__(self) -> None:
        self._end_s = -math.inf
        self._queries = 0

    def add(self, queries: int, now_s: float) -> float | None:
        """Count queries. If they begin a window, return the lowest load that explains the previous one's count."""
        if now_s < self._end_s:
            self._queries += queries
            return None

        previous = self._queries
        self._queries = queries
        self._end_s = now_s + WINDOW_S
        return max(0.0, previous - _STANDARD_DEVIATIONS * math.sqrt(previous)) / WINDOW_S
