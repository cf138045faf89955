"""The rule for overdue calls, by which one input cannot stop all replicas of a model.

If a replica has started a call that is overdue, the call's items are *suspects*. A suspect is sent alone, one at a
time, and only while that leaves half of the replicas free of overdue calls. An answer clears it. If it is overdue
alone too, it is *barred*.

A call that its replica has not started says nothing about its items, and may go to another replica.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import NamedTuple

from coe.router.diagnosis import MAX_HANG_S
from coe.router.queries import Item

MEMORY_S = 3600.0
"""The time for which an item stays a suspect, or barred."""


class _Suspect(NamedTuple):
    since_s: float
    is_barred: bool


class Suspects:
    """The suspect items of one member, and the open calls that have made them suspects."""

    def __init__(self) -> None:
        self._items: dict[int, _Suspect] = {}
        """By the hash of the item, oldest first."""
        self._overdue_since_s: dict[Hashable, float] = {}

    def __bool__(self) -> bool:
        """Return whether there are any. While there are none, no item needs to be hashed."""
        return bool(self._items)

    def __contains__(self, item: Item) -> bool:
        return _key(item) in self._items

    def on_overdue(self, call: Hashable, items: Iterable[Item], now_s: float, *, bars: bool) -> None:
        """Record an overdue call that has started. With `bars`, its items are not sent again."""
        self._overdue_since_s[call] = now_s

        for key in map(_key, items):
            earlier = self._items.pop(key, None)
            self._items[key] = _Suspect(now_s, bars or (earlier is not None and earlier.is_barred))

    def on_end(self, call: Hashable, cleared: Iterable[Item], now_s: float) -> None:
        """Record the end of a call with the items that it has cleared, and forget old suspects."""
        self._overdue_since_s.pop(call, None)
        if not self._items:
            return

        for key in map(_key, cleared):
            self._items.pop(key, None)

        while self._items and now_s - next(iter(self._items.values())).since_s > MEMORY_S:
            del self._items[next(iter(self._items))]

    def may_send(self, item: Item, replicas: int, now_s: float) -> bool:
        """Return whether an item may go alone to one of so many replicas."""
        suspect = self._items.get(_key(item))
        if suspect is None:
            return True
        if suspect.is_barred and now_s - suspect.since_s <= MEMORY_S:
            return False

        occupied = sum(now_s - since_s < MAX_HANG_S for since_s in self._overdue_since_s.values())
        return occupied + 1 <= max(1, replicas // 2)


def _key(item: Item) -> int:
    return hash(tuple(item.flat)) if item.dtype.kind in "OU" else hash(item.tobytes())
