"""Keeps an item that hangs a model away from its new replicas, however often a client sends it.

An item gets a strike when a replica ends while a call with it hangs. One strike proves nothing, since the item may only
have shared the batch or waited behind it, so an answer clears it. With a second strike, the item is quarantined.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from coe.router.queries import Item

MIN_HANG_S = 30.0
"""The shortest time after which a call counts as hung."""
QUARANTINE_S = 3600.0
"""The time for which a second strike bars an item. Strikes are remembered for twice as long."""


class _Strikes(NamedTuple):
    number: int
    latest_s: float


class Quarantine:
    """The suspect items of one member.

    Attributes:
        suspects: The strikes, by the hash of the item. While it is empty, no item needs to be hashed.
    """

    def __init__(self) -> None:
        self.suspects: dict[int, _Strikes] = {}

    def on_replica_lost(self, items: Iterable[Item], sent_s: float, now_s: float) -> None:
        """Record a call that ended with its replica. Calls that hung at the same time are one strike."""
        if now_s - sent_s < MIN_HANG_S:
            return

        for key in map(_key, items):
            strikes = self.suspects.get(key, _Strikes(0, sent_s))
            if strikes.latest_s <= sent_s:
                self.suspects.pop(key, None)  # keeps the oldest strike first
                self.suspects[key] = _Strikes(strikes.number + 1, now_s)

    def on_reply(self, items: Iterable[Item], now_s: float) -> None:
        """Clear the items that the model has answered, and forget old strikes."""
        for key in map(_key, items):
            self.suspects.pop(key, None)

        while self.suspects and now_s - next(iter(self.suspects.values())).latest_s > 2 * QUARANTINE_S:
            del self.suspects[next(iter(self.suspects))]

    def bars(self, item: Item, now_s: float) -> bool:
        """Return whether an item must not be sent to the model."""
        strikes = self.suspects.get(_key(item))
        return strikes is not None and strikes.number > 1 and now_s - strikes.latest_s < QUARANTINE_S


def _key(item: Item) -> int:
    return hash(tuple(item.flat)) if item.dtype.kind in "OU" else hash(item.tobytes())
