"""Limits on a batch besides its number of items: its bytes, and its time if it belongs to bulk requests."""

from __future__ import annotations

import math

from coe.cost.capacity import MAX_BATCH_WORK
from coe.router.queries import Item, holds_files
from coe.router.work import WorkEstimate

MAX_PADDING_BYTES = 4 * 2**20
"""The most padding that a batch of texts may contain."""
BULK_SHARE = 0.25
"""The share of the SLO for which one request may delay others."""
MIN_TURN_FACTOR = 1.5
"""A turn may take this multiple of the smallest batch's time. Shorter ones would lose throughput and gain little."""
IDLE_SLOS = 10
"""After this multiple of the SLO without an ordinary query, bulk requests get full batches."""
TIMING_TOLERANCE = 1.25
"""A batch counts as on time up to this multiple of its planned time."""


class BatchBytes:
    """The size of a batch that is being formed. In an array, every text is padded to the longest."""

    __slots__ = ("_items", "_longest_bytes", "_max_bytes", "_payload_bytes")

    def __init__(self, max_bytes: float) -> None:
        self._max_bytes = max_bytes
        self._items = 0
        self._payload_bytes = 0
        self._longest_bytes = 0

    def add(self, item: Item) -> bool:
        """Count an item, and return whether the batch still fits into one call."""
        if holds_files(item):
            self._payload_bytes += len(item[0])
            return self._payload_bytes <= self._max_bytes

        self._items += 1
        self._payload_bytes += item.nbytes
        self._longest_bytes = max(self._longest_bytes, item.nbytes)

        array_bytes = self._items * self._longest_bytes
        return array_bytes <= self._max_bytes and array_bytes - self._payload_bytes <= MAX_PADDING_BYTES


class TurnSize:
    """The limit on a batch of bulk requests, which cannot be interrupted once it runs.

    The work of long texts is overestimated if a model truncates them. Their batches therefore double while they are
    fast, as in TCP's slow start.

    Args:
        work: Estimates the time of the tier's batches.
        batch_size: The items of a full batch.
        slo_s: The time within which a query that reaches the tier should be answered.
        tiers: The number of tiers, in each of which a query may wait for a turn.

    Attributes:
        turn_s: The time for which bulk requests may hold a replica.
        shared_work: The work of a turn, if the tier also has ordinary queries.
        last_ordinary_s: When the latest of those arrived.
    """

    def __init__(self, work: WorkEstimate, batch_size: int, slo_s: float, tiers: int) -> None:
        self._work = work
        self._idle_after_s = IDLE_SLOS * slo_s
        self.last_ordinary_s = -math.inf
        self.turn_s = BULK_SHARE * slo_s / tiers

        full_s = work.batch_s(batch_size)
        idle_s = max(self.turn_s, full_s, min(MAX_BATCH_WORK * full_s, slo_s / 2))
        shared_s = max(self.turn_s, min(MIN_TURN_FACTOR * work.batch_s(1), full_s))
        self._idle_work = work.within(idle_s)
        self.shared_work = work.within(shared_s)

        self._proven_items = 0.0
        self._proven_work = 0.0

    def allows(self, items: int, work: float, now_s: float) -> bool:
        """Return whether a batch of this size fits into a turn."""
        is_idle = now_s > self.last_ordinary_s + self._idle_after_s
        max_work = self._idle_work if is_idle else self.shared_work
        return work <= max_work or (work <= self._proven_work and items <= min(max_work, self._proven_items))

    def on_batch_end(self, items: int, work: float, duration_s: float) -> None:
        """Learn from a batch how much of such work fits into a turn."""
        has_long_items = work > MAX_BATCH_WORK * items
        is_length_free = has_long_items and duration_s <= TIMING_TOLERANCE * self._work.batch_s(items)
        growth = 2.0 if is_length_free or duration_s <= self.turn_s / 2 else self.turn_s / duration_s

        self._proven_items = growth * items
        self._proven_work = growth * work
