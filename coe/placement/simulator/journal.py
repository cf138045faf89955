"""The results of a simulated service: its ledger, its events, and the outcome of every query."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence

import numpy as np

from coe.types import MISSING_VOTE
from coe.types.records import Answer, BatchRun, Record


class Journal:
    """The common record of all routers.

    For every query, all (queries,): done_s, NaN without an answer; answer, a class index; is_refused; is_degraded.
    """

    def __init__(self, queries: int, warm_up_s: float) -> None:
        self.done_s, self.answer = np.full(queries, np.nan), np.full(queries, MISSING_VOTE)
        self.is_refused, self.is_degraded = (np.zeros(queries, dtype=np.bool_) for _ in range(2))
        self.records: list[Record] = []
        self.events: list[tuple[float, str]] = []
        """Events in words, with their second."""
        self.taken = 0
        """Queries that were not refused."""
        self.entered: Counter[int] = Counter()
        """Tier -> queries that left its queue since the warm-up."""
        self.waited_s: dict[int, float] = {}
        """Tier -> seconds that these queries had waited there."""
        self.saved_items = 0
        """Items of calls that early decisions made unnecessary, since the warm-up."""
        self._warm_up_s = warm_up_s

    def tell(self, what: str) -> None:
        """Record an event."""
        self.events.append((asyncio.get_running_loop().time(), what))

    def write(self, record: Record) -> None:
        """Keep a record. Queries are called q0, q1, ... in the order in which they arrive."""
        self.records.append(record)
        if isinstance(record, Answer) and record.answer != MISSING_VOTE:
            number = int(record.query_id[1:])
            self.done_s[number], self.answer[number] = record.done_s, record.answer
            self.is_degraded[number] = record.degraded
        elif isinstance(record, BatchRun) and record.status == "skipped":
            self.saved_items += record.items if record.start_s >= self._warm_up_s else 0

    def note_batch(self, tier: int, waited_s: Sequence[float]) -> None:
        """Record a batch, with the time that each of its queries waited in the tier's queue."""
        if asyncio.get_running_loop().time() >= self._warm_up_s:
            self.entered[tier] += len(waited_s)
            self.waited_s[tier] = self.waited_s.get(tier, 0.0) + sum(waited_s)
