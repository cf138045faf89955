"""Circuit breakers, and the choice of a healthy placement for each call to a member.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from coe.utils.backoff import Backoff


class CircuitBreaker:
    """Tracks the health of one placement.

    A failed call makes the placement unhealthy and starts a backoff. After the backoff, one probe is let through.
    If it succeeds, the placement is healthy again. If it fails, the backoff doubles.

    Timeouts are treated more strictly than errors. A call to a placement that returns errors costs no time, so it is
    still worth trying as a last resort. A call to an unresponsive one would cost a whole timeout.
    """

    def __init__(self) -> None:
        self.is_unresponsive = False
        """Whether a call has timed out without any reply from the placement since it was sent."""
        self._backoff = Backoff()
        self._next_probe_s = -math.inf
        self._is_probe_pending = False
        self._last_reply_s = -math.inf

    @property
    def is_healthy(self) -> bool:
        """Whether no call has failed since the last success."""
        return not self._backoff.wait_s

    @property
    def is_open(self) -> bool:
        """Whether the placement is unresponsive and not being probed, so that no call should be sent to it."""
        return self.is_unresponsive and not self.is_healthy and not self._is_probe_pending

    def try_start_probe(self, now_s: float) -> bool:
        """Start a probe if the backoff is over, and return whether the caller should make the probe."""
        if self.is_healthy or self._next_probe_s > now_s:
            return False

        self._next_probe_s = now_s + self._backoff.wait_s
        self._is_probe_pending = True
        return True

    def retry_in_s(self, now_s: float) -> float:
        """Return the time until the next probe, or 0 if the placement is healthy."""
        if self.is_healthy:
            return 0.0
        return max(0.0, self._next_probe_s - now_s)

    def on_failure(self, now_s: float, *, is_late: bool = False) -> None:
        """Record a failed call, and start or extend the backoff.

        Args:
            now_s: The current time.
            is_late: Whether the call had already timed out. A prompt error shows that the placement responds.
        """
        if not is_late:
            self.is_unresponsive = False

        # Other calls that fail during the backoff were sent before it began, so they do not extend it.
        if self.is_healthy or self._is_probe_pending:
            self._next_probe_s = now_s + self._backoff.failed()
            self._is_probe_pending = False

    def on_timeout(self, now_s: float, sent_s: float) -> None:
        """Record the timeout of a call that was sent at `sent_s`."""
        # If another call has had a reply since then, only one of several replicas hangs.
        self.is_unresponsive = self._last_reply_s < sent_s
        self.on_failure(now_s, is_late=True)

    def on_reply(self, now_s: float, *, is_late: bool = False) -> None:
        """Record a reply. A late one shows that the placement responds, but does not make it healthy."""
        self.is_unresponsive = False
        self._last_reply_s = now_s

        if not is_late:
            self._backoff.succeeded()
            self._is_probe_pending = False


class PlacementPicker:
    """Smooth weighted round robin over a member's placements, with a circuit breaker for each.

    The order is deterministic and follows the traffic weights. A placement with a weight of 0 is
    picked only while no other is healthy. If none is healthy, all placements are tried except the unresponsive ones.

    Args:
        traffic: The weight of each placement, or None for one without replicas, which is never picked.
    """

    def __init__(self, traffic: Sequence[float | None]) -> None:
        self.breakers = [CircuitBreaker() for _ in traffic]
        self._traffic: dict[int, float] = {}
        self.set_traffic(traffic)

    def set_traffic(self, traffic: Sequence[float | None]) -> None:
        """Change the weights. A placement that has replicas again starts out healthy."""
        weights = {index: weight for index, weight in enumerate(traffic) if weight is not None}
        for index in weights.keys() - self._traffic.keys():
            self.breakers[index] = CircuitBreaker()

        if weights != self._traffic:
            self._traffic = weights
            self._credit = [0.0] * len(traffic)

    def accepts_calls(self, index: int) -> bool:
        """Return whether a placement has replicas, and is not unresponsive."""
        return index in self._traffic and not self.breakers[index].is_open

    @property
    def healthy(self) -> list[int]:
        """The indices of the healthy placements."""
        return [index for index in self._traffic if self.breakers[index].is_healthy]

    @property
    def is_unresponsive(self) -> bool:
        """Whether all placements are."""
        return all(self.breakers[index].is_unresponsive for index in self._traffic)

    def pick(self, now_s: float = 0.0) -> int | None:
        """Pick the placement for the next call and return its index, or None if all are unresponsive."""
        if len(self._traffic) == 1:
            (index,) = self._traffic
            if self.breakers[index].is_healthy:
                return index

        for index in self._traffic:
            if self.breakers[index].try_start_probe(now_s):
                return index

        candidates = self.healthy
        if not candidates:
            candidates = [index for index in self._traffic if not self.breakers[index].is_unresponsive]
        if not candidates:
            return None

        weights = {index: self._traffic[index] for index in candidates}
        if not any(weights.values()):
            weights = dict.fromkeys(candidates, 1.0)

        # Every candidate earns its weight as credit. The one with the most credit is picked and pays for the round.
        total = 0.0  # not `sum`, whose rounding would break ties differently from the compiled simulator
        for index, weight in weights.items():
            self._credit[index] += weight
            total += weight
        picked = max(candidates, key=self._credit.__getitem__)
        self._credit[picked] -= total
        return picked

    def retry_in_s(self, now_s: float) -> float | None:
        """Return the time until the next probe, or None if a placement is healthy."""
        if self.healthy:
            return None
        return min(self.breakers[index].retry_in_s(now_s) for index in self._traffic)


def earliest_retry_s(retries_in_s: Sequence[float | None]) -> float | None:
    """Combine several results of `retry_in_s`: return the shortest, or None if any member is healthy."""
    waits_s = [wait_s for wait_s in retries_in_s if wait_s is not None]
    if len(waits_s) < len(retries_in_s):
        return None
    return min(waits_s)
