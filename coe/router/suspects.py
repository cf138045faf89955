"""The rule by which one input cannot stop a model, however often it is sent.

If a replica has started a call that is overdue, or stops during a call, the call's items are *suspects*. If a later
tier can answer without the model, they escalate. Otherwise only another call can tell a harmless item from a bad one,
so a suspect gets one *trial*: it is sent alone, and only while that leaves half of the running replicas free, and never
to the last of several. An answer clears it. If its trial costs the replica, it is *barred*. So is an item that was
alone in a call that cost a replica while there was no room for a trial.

A call that its replica has not started says nothing about its items, and may go to another replica.

The state is a table of facts, in which the higher revision wins. Routers can therefore merge their tables in any order.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import NamedTuple
from uuid import uuid4

from coe.router.diagnosis import MAX_HANG_S
from coe.router.queries import Item, holds_files

MEMORY_S = 3600.0
"""The time for which an item stays a suspect, or barred."""
LOSS_NOTICE_S = 20.0
"""The time for which a replica that has stopped may still be listed as running."""
CLEARED_MEMORY_S = 60.0
"""The time for which a cleared fact is kept, so that it reaches the other routers."""

_KEY_BYTES = 16


class State(IntEnum):
    """An item's status, or with `OCCUPIED` that of a call's replica. At equal revisions, the higher one wins."""

    CLEARED = 0
    SUSPECT = 1
    BARRED = 2
    OCCUPIED = 3


class Fact(NamedTuple):
    """The state of an item or a call, until it expires.

    Attributes:
        call: For an item, the key of the call that has put it into this state.
        cause: The kind of `Cause` with which it is refused.
        replicas: For an item, the model's replicas when it became a suspect. For a call that has lost its replica,
            the running ones at that time.
    """

    revision: int
    state: State
    until_s: float
    call: bytes = b""
    cause: str = ""
    replicas: int = 0


_UNKNOWN = Fact(0, State.CLEARED, 0.0)
_HELD_BACK = (State.SUSPECT, State.BARRED)


class Suspects:
    """The suspect items of one member, and the replicas that they occupy.

    Attributes:
        facts: By the hash of an item, or the random key of a call.
        changes: The number of changes so far.
    """

    def __init__(self) -> None:
        self.facts: dict[bytes, Fact] = {}
        self.changes = 0
        self._held_back: set[bytes] = set()
        self._next_expiry_s = math.inf

    def __bool__(self) -> bool:
        """Return whether there are any. While there are none, no item needs to be hashed."""
        return bool(self._held_back)

    def __contains__(self, item: Item) -> bool:
        return _key(item) in self._held_back

    def cause_of(self, item: Item) -> str:
        """Return the kind of `Cause` with which an item is refused, or an empty string."""
        return self.facts.get(_key(item), _UNKNOWN).cause

    # --- Calls --------------------------------------------------------------------------------------------------------

    def suspect(self, items: Iterable[Item], cause: str, replicas: int, now_s: float) -> bytes:
        """Record a call that has started, and is overdue or has lost its replica. Return its key."""
        call = self._occupy(now_s)
        for key in map(_key, items):
            if key not in self._held_back:
                self._revise(key, Fact(0, State.SUSPECT, now_s + MEMORY_S, call, cause, replicas))
        return call

    def may_try(self, item: Item, running: int, now_s: float) -> bool:
        """Return whether an item may go alone to one of so many running replicas."""
        self.forget_expired(now_s)
        state = self.facts.get(_key(item), _UNKNOWN).state
        return state == State.CLEARED or (state == State.SUSPECT and self.spare_replicas(item, running) > 0)

    def spare_replicas(self, item: Item, running: int) -> int:
        """Return the number of replicas that a trial of this item may still occupy."""
        earlier = self.facts.get(_key(item), _UNKNOWN).replicas
        kept_free = max(running, min(2, earlier)) // 2
        return running - self.occupied_replicas(running) - kept_free

    def occupied_replicas(self, running: int) -> int:
        """Return how many of the running replicas calls with suspects hold or have just cost, behind any router."""
        occupied = [fact for fact in self.facts.values() if fact.state == State.OCCUPIED]
        running_at_losses = [fact.replicas for fact in occupied if fact.replicas]

        no_longer_listed = max([running, *running_at_losses]) - running
        return len(occupied) - min(no_longer_listed, len(running_at_losses))

    def begin_trial(self, item: Item, now_s: float) -> bytes:
        """Record that a suspect is about to go alone, and return the call's key. No other call may take it."""
        call = self._occupy(now_s)
        key = _key(item)
        self._revise(key, self.facts[key]._replace(state=State.BARRED, until_s=now_s + MEMORY_S, call=call))
        return call

    def clear(self, items: Iterable[Item], now_s: float) -> None:
        """Clear the items of a call that the model has finished."""
        for key in self._held_back.intersection(map(_key, items)):
            self._revise(key, _cleared(now_s))

    def end_call(self, call: bytes, state: State, now_s: float, *, lost_one_of: int = 0) -> None:
        """Record the end of a call, and give this state to the items that no other call has judged since.

        `lost_one_of` is the number of running replicas, if the call has lost its replica.
        """
        freed = Fact(0, State.OCCUPIED, now_s + LOSS_NOTICE_S, replicas=lost_one_of) if lost_one_of else _cleared(now_s)
        self._revise(call, freed)

        for key in [key for key in self._held_back if self.facts[key].call == call]:
            self._revise(key, _cleared(now_s) if state == State.CLEARED else self.facts[key]._replace(state=state))

    def _occupy(self, now_s: float) -> bytes:
        self.forget_expired(now_s)
        call = uuid4().bytes
        self._revise(call, Fact(0, State.OCCUPIED, now_s + MAX_HANG_S))
        return call

    # --- The table ----------------------------------------------------------------------------------------------------

    def merge(self, facts: Mapping[bytes, Fact], now_s: float) -> None:
        """Adopt the newer ones among the facts of another router."""
        self.forget_expired(now_s)
        for key, fact in facts.items():
            if fact.until_s > now_s and fact > self.facts.get(key, _UNKNOWN):
                self._store(key, fact)

    def forget_expired(self, now_s: float) -> None:
        """Remove the facts whose time is up."""
        if now_s < self._next_expiry_s:
            return

        self.facts = {key: fact for key, fact in self.facts.items() if fact.until_s > now_s}
        self._held_back.intersection_update(self.facts)
        self._next_expiry_s = min((fact.until_s for fact in self.facts.values()), default=math.inf)

    def _revise(self, key: bytes, fact: Fact) -> None:
        self._store(key, fact._replace(revision=self.facts.get(key, _UNKNOWN).revision + 1))

    def _store(self, key: bytes, fact: Fact) -> None:
        self.facts[key] = fact
        self.changes += 1
        self._next_expiry_s = min(self._next_expiry_s, fact.until_s)

        if fact.state in _HELD_BACK:
            self._held_back.add(key)
        else:
            self._held_back.discard(key)


def _cleared(now_s: float) -> Fact:
    return Fact(0, State.CLEARED, now_s + CLEARED_MEMORY_S)


def _key(item: Item) -> bytes:
    """Return a hash that is the same in every process."""
    if holds_files(item):
        content = item[0]
    elif item.dtype.kind in "OU":
        content = repr(item.tolist()).encode()
    else:
        content = item.tobytes()
    return hashlib.blake2b(content, digest_size=_KEY_BYTES).digest()
