"""The limit on each client's request rate."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from coe.io.web.limits import CLIENTS_KEPT


class RateLimiter:
    """A token bucket per client, which allows `rate_per_s` requests on average and `burst` at once after a pause.

    Beyond `CLIENTS_KEPT` clients, the least recently seen ones are evicted.
    """

    def __init__(self, rate_per_s: float, burst: int, clock: Callable[[], float]) -> None:
        self._rate_per_s = rate_per_s
        self._burst = burst
        self._clock = clock
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()  # client -> (tokens, time of update)

    def acquire(self, client: str) -> float:
        """Take a token from the client's bucket.

        Returns:
            0 on success, and otherwise the seconds until a token is available.
        """
        now_s = self._clock()
        tokens, updated_s = self._buckets.get(client, (float(self._burst), now_s))
        tokens = min(self._burst, tokens + (now_s - updated_s) * self._rate_per_s)

        wait_s = 0.0 if tokens >= 1 else (1 - tokens) / self._rate_per_s
        if wait_s == 0:
            tokens -= 1

        self._buckets[client] = (tokens, now_s)
        self._buckets.move_to_end(client)
        if len(self._buckets) > CLIENTS_KEPT:
            self._buckets.popitem(last=False)

        return wait_s
