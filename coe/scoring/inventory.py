"""The requests that a table needs from a hosted model: the cached rows, the duplicates, and the price of each row."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from coe.scoring.answer_cache import CachedAnswer
from coe.scoring.hosted import HostedModel
from coe.scoring.items import Items
from coe.scoring.passes import PassRunner
from coe.scoring.store import OutputStore
from coe.types import MISSING_VOTE, BoolArray, FloatArray, IntArray

CHUNK_ROWS = 1024


@dataclass(frozen=True)
class Inventory:
    """One entry for each row of the table."""

    keys: NDArray[np.uint64]
    """A hash of the row's item; 0 for a row that cannot be converted."""
    request_bytes: NDArray[np.uint32]
    usd: NDArray[np.float32]
    """The list price of the row's request: by its own tokens if it is answered, and otherwise predicted."""
    is_answered: BoolArray
    is_reused: BoolArray
    """Whether an earlier job has paid for the answer."""
    is_batched: BoolArray
    """Whether the row is in a batch at the provider."""
    is_pending: BoolArray
    """Whether the row still needs a request. Rows that have failed do not, nor do duplicates of batched rows."""

    @classmethod
    def take(cls, runner: PassRunner, model: HostedModel, job_started_s: float) -> Inventory:
        """Read the table, and copy the answers that the cache has for it into the model's store."""
        n_rows = runner.source.rows
        flags = np.zeros((4, n_rows), dtype=np.bool_)
        inventory = cls(np.zeros(n_rows, np.uint64), np.zeros(n_rows, np.uint32), np.zeros(n_rows, np.float32), *flags)

        model.update_pricer()
        for items in _chunks(runner):
            inventory._add(items, model, runner.stores[model.name], job_started_s)

        if inventory.is_batched.any():
            inventory.is_pending[np.isin(inventory.keys, inventory.keys[inventory.is_batched])] = False
        return inventory

    def distinct(self, is_selected: BoolArray) -> IntArray:
        """Return the ascending positions of the first selected row of each item."""
        rows = np.flatnonzero(is_selected & (self.keys != 0))
        _, first = np.unique(self.keys[rows], return_index=True)
        return rows[np.sort(first)]

    def requests(self, is_selected: BoolArray) -> IntArray:
        """Return the rows that must be sent to answer all selected rows."""
        return self.distinct(is_selected & self.is_pending)

    def total_usd(self, rows: IntArray) -> float:
        """Return the list price of requests for these rows."""
        return float(self.usd[rows].sum(dtype=np.float64))

    def cost_weights(self, rows: IntArray) -> FloatArray:
        """Return what each of these rows adds to the price of the table. Duplicates share the price of one request."""
        keys = self.keys[rows]
        copies = np.sort(self.keys[np.isin(self.keys, keys)])
        n_copies = np.searchsorted(copies, keys, side="right") - np.searchsorted(copies, keys)
        return np.asarray(self.usd[rows] / n_copies, dtype=np.float64)

    def _add(self, items: Items, model: HostedModel, store: OutputStore, job_started_s: float) -> None:
        rows = items.rows
        keys, sizes = model.identify(items.x)
        stored = store.read(rows)
        cached = model.cache.get(keys)

        # Paid answers that only the job's store has are added to the cache.
        uncached = [index for index in np.flatnonzero(stored.answers != MISSING_VOTE) if keys[index] not in cached]
        if uncached:
            prompt_tokens, completion_tokens = map(round, store.mean_tokens())
            measurements = (prompt_tokens, completion_tokens, 0, store.mean_row_s(), time.time())
            imported = {
                keys[i]: CachedAnswer(int(stored.answers[i]), "", int(sizes[i]), *measurements) for i in uncached
            }
            model.cache.put(imported)
            model.update_pricer()
            cached |= imported

        is_cached = np.array([key in cached for key in keys])
        answers = [cached[key] for key in keys if key in cached]
        is_new = is_cached & ~stored.is_stored & model.shares_answers
        if is_new.any():
            store.add(model.cached_scores(rows[is_new], [cached[keys[index]] for index in np.flatnonzero(is_new)]))
        if answers and model.probe is None:
            model.probe = items.x[is_cached][:1]

        hashes = np.frombuffer(b"".join(key[:8] for key in keys), np.uint64)
        self.keys[rows] = hashes if model.shares_answers else rows + 1
        self.request_bytes[rows] = sizes
        self.usd[rows] = model.pricer.expected_usd(sizes)
        self.usd[rows[is_cached]] = model.pricer.paid_usd(answers)

        self.is_answered[rows] = is_new | (stored.answers != MISSING_VOTE)
        self.is_reused[rows[is_cached]] = [answer.paid_s < job_started_s for answer in answers]
        self.is_batched[rows] = stored.is_batched
        self.is_pending[rows] = ~is_new & ~stored.is_stored


def _chunks(runner: PassRunner) -> Iterator[Items]:
    """Yield all rows that can be converted. Chunks are small, since an array of texts is as wide as the longest."""
    for block, _ in runner.blocks(runner.schema.features):
        for start in range(0, len(block.rows), CHUNK_ROWS):
            indices = np.arange(start, min(len(block.rows), start + CHUNK_ROWS))
            items = runner.schema.to_items(block.rows[indices], block.take(indices))
            if len(items.rows):
                yield items
