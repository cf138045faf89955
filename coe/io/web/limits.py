"""What one client may use: requests at once, and dollars a day. A token's teams share its limits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from coe.io.web.clock import now_s
from coe.types import Access

CLIENTS_KEPT = 10_000
SECONDS_PER_DAY = 86_400


class OverLimit(Exception):
    """A client has used up a limit; the text says which. retry_after_s: seconds until it may ask again."""

    def __init__(self, says: str, retry_after_s: int, code: str) -> None:
        super().__init__(says)
        self.retry_after_s = retry_after_s
        self.code = code
        """OpenAI's name of the error."""


@dataclass
class Spending:
    """The dollars of each client on one day (UTC).

    Beyond `CLIENTS_KEPT` clients, those with the fewest dollars are forgotten.
    """

    day: int = 0
    """Days since 1970."""
    usd: dict[str, float] = field(default_factory=dict)

    def add(self, client: str, usd: float, day: int) -> None:
        """Add dollars; those of an earlier day no longer matter."""
        if day > self.day:
            self.day, self.usd = day, {}
        if day == self.day:
            self.usd[client] = self.usd.get(client, 0.0) + usd
        if len(self.usd) > CLIENTS_KEPT:
            self.usd = dict(sorted(self.usd.items(), key=lambda item: -item[1])[: CLIENTS_KEPT // 2])


class ClientLimits:
    """The requests in flight and the dollars of this day (UTC) of each client.

    Dollars are known when a request ends, so the last requests of a day may go beyond the limit.
    """

    def __init__(self, access: Access, spending: Spending | None = None, clock: Callable[[], float] = now_s) -> None:
        """spending: what was spent before."""
        self._at_once, self._usd_per_day = access.requests_at_once, access.usd_per_day
        self.are_set = self._at_once is not None or self._usd_per_day is not None
        self._spending = spending or Spending()
        self._clock = clock
        self._under_way: Counter[str] = Counter()
        self._paid_on, self._paid = 0, dict[str, tuple[float, int]]()
        """Client -> dollars and number of its requests that have cost something, this day and since the start."""

    def enter(self, client: str, *, is_free: bool = False) -> None:
        """A request begins; a free one needs no budget. Raises `OverLimit`, and then it does not count."""
        if self._usd_per_day is not None and not is_free:
            self._check_dollars(client, self._usd_per_day)
        if self._at_once is not None and self._under_way[client] >= self._at_once:
            raise OverLimit(
                f"{client} has reached its limit of {self._at_once} concurrent requests", 1, "rate_limit_exceeded"
            )
        self._under_way[client] += 1

    def _check_dollars(self, client: str, most_usd: float) -> None:
        """Raise `OverLimit` where a day's dollars are spent, or will be by requests under way that cost as much as the others."""
        today = self._today()
        spent = self._spending.usd.get(client, 0.0) if self._spending.day == today else 0.0
        if spent >= most_usd:
            left_s = SECONDS_PER_DAY - int(self._clock()) % SECONDS_PER_DAY
            raise OverLimit(
                f"{client} has used up its daily budget of ${most_usd:g} (UTC)", left_s, "insufficient_quota"
            )
        usd, count = self._paid.get(client, (0.0, 1))
        if spent + self._under_way[client] * usd / count >= most_usd:
            told = f"{client} has requests in flight that may use up its daily budget of ${most_usd:g} (UTC)"
            raise OverLimit(told, 1, "rate_limit_exceeded")

    def leave(self, client: str, usd: float) -> None:
        """A request has ended, and has cost so much."""
        self._under_way[client] -= 1
        if not self._under_way[client]:
            del self._under_way[client]
        if usd > 0 and self._usd_per_day is not None:
            self._spending.add(client, usd, self._today())
            before, count = self._paid.get(client, (0.0, 0))
            self._paid[client] = before + usd, count + 1
            if len(self._paid) > CLIENTS_KEPT:
                self._paid = {name: paid for name, paid in self._paid.items() if name in self._spending.usd}

    @property
    def spent_today(self) -> dict[str, float]:
        """Client -> its dollars of this day, where these are limited."""
        return dict(self._spending.usd) if self._spending.day == self._today() else {}

    def _today(self) -> int:
        """The number of this day. With a new one the requests so far no longer say what others cost."""
        today = int(self._clock()) // SECONDS_PER_DAY
        if today != self._paid_on:
            self._paid_on, self._paid = today, {}
        return today
