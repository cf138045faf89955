"""The suspects of a service with several routers. See `coe.router.suspects`.

A client may send an input to another router as soon as it has failed. A router therefore sends its table to the others
at once, instead of waiting for the exchange of totals. This module does not use Ray.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

from coe.router.suspects import Fact, Suspects
from coe.types import Pool


class SuspectNews(NamedTuple):
    """One router's facts, by member, and the models that they concern."""

    pool: Pool
    facts: dict[str, dict[bytes, Fact]]


class SharedSuspects:
    """One router's copy of the suspects of all.

    Args:
        pool: The plan's models.
        send: Passes news to the router with an ID, and returns whether it has taken them.
        clock: Returns the time in seconds.

    Attributes:
        by_member: The suspects of each member.
        peers: The IDs of the other routers.
    """

    def __init__(
        self, pool: Pool, send: Callable[[str, SuspectNews], Awaitable[bool]], clock: Callable[[], float]
    ) -> None:
        self.by_member: defaultdict[str, Suspects] = defaultdict(Suspects)
        self.peers: Collection[str] = ()
        self._pool = pool
        self._send = send
        self._clock = clock
        self._sent_changes: dict[str, int] = {}  # by peer

    def take(self, news: SuspectNews) -> None:
        """Adopt the facts of another router, for the models that are the same."""
        for member in self._same_members(news.pool).intersection(news.facts):
            self.by_member[member].merge(news.facts[member], self._clock())

    def hand_over(self, successor: SharedSuspects) -> None:
        """Keep one table per model with the router's next plan, which also learns how the calls in flight end."""
        successor.peers = self.peers
        for member in self._same_members(successor._pool):
            successor.by_member[member] = self.by_member[member]

    def _same_members(self, pool: Pool) -> set[str]:
        return {member.name for member in pool.members if member in self._pool.members}

    async def share(self) -> None:
        """Send the table to the routers that lack a change, and wait until each has responded or timed out."""
        changes = sum(suspects.changes for suspects in self.by_member.values())
        self._sent_changes = {peer: self._sent_changes.get(peer, 0) for peer in self.peers}
        behind = [peer for peer, sent in self._sent_changes.items() if sent < changes]
        if not behind:
            return

        news = SuspectNews(self._pool, {member: dict(own.facts) for member, own in self.by_member.items()})
        are_taken = await asyncio.gather(*(self._send(peer, news) for peer in behind))
        for peer, is_taken in zip(behind, are_taken, strict=True):
            if is_taken:
                self._sent_changes[peer] = max(changes, self._sent_changes.get(peer, 0))
