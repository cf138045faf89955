"""Two-tier cascades as input for the sweep: every first tier before every last tier.

A head's number is the index of its first tier. A tail's number is twice the index of its set of models, plus 1 if it
carries the first tier's votes.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import numpy as np

from coe.cascade.gates import with_bar
from coe.cascade.prepared import PreparedSample
from coe.cascade.sweep import Chunk, Configuration, Head, Pairing
from coe.types import FloatArray, IntArray, Tier

_MAX_TAIL_BYTES = 600_000_000
"""The memory limit for the correctness of tails. With carried votes, every first tier has different tails."""
_CHUNK_SIZE = 64
"""The number of first tiers in a chunk if the tails of all would exceed `_MAX_TAIL_BYTES`."""


class TwoTiers:
    """The two-tier cascades of a search space."""

    def __init__(self, prepared: PreparedSample, first_tiers: Sequence[Tier]) -> None:
        self._prepared = prepared
        self._first_tiers = first_tiers
        self._last_sets = prepared.space.last_sets(prepared.ranked, has_probs=prepared.sample.probs is not None)
        self._last_columns = [tuple(prepared.sample.columns(members)) for members in self._last_sets]
        self._head_cache: dict[int, Head] = {}

    @property
    def method(self) -> str:
        """A description of the search for `Front.method`."""
        space = self._prepared.space
        return (
            f"exhaustive: every first tier of up to {space.first_members} and last tier of up to "
            f"{space.last_members} members, every gate"
        )

    def chunks(self) -> Iterator[Chunk]:
        """Yield all first tiers with their tails, in chunks that fit in memory."""
        tail_cost = np.repeat(self._prepared.last_tier_costs(self._last_columns), 2, axis=0)
        numbers = range(len(self._first_tiers))
        size = self._chunk_size()
        for start in range(0, len(numbers), size):
            yield self._chunk(numbers[start : start + size], tail_cost)

    def tiers(self, configuration: Configuration) -> tuple[Tier, ...]:
        """Return the tiers of a configuration that the sweep recorded."""
        number, tail, gate = configuration
        first = self._first_tiers[number]
        if number not in self._head_cache:
            self._head_cache[number] = self._prepared.head(first)
        bar = float(self._head_cache[number].bars[gate])

        last_index, carry = divmod(tail, 2)
        return with_bar(first, bar), self._prepared.last_tier(self._last_sets[last_index], carry)

    def _chunk_size(self) -> int:
        space = self._prepared.space
        num_voter_sets = 0
        if True in space.carry:
            sizes = range(2, space.first_members + space.last_members + 1)
            num_voter_sets = sum(math.comb(len(self._prepared.ranked), size) for size in sizes)

        if num_voter_sets * len(self._prepared.sample) > _MAX_TAIL_BYTES:
            return _CHUNK_SIZE
        return max(len(self._first_tiers), 1)

    def _chunk(self, numbers: range, tail_cost: FloatArray) -> Chunk:
        row_of_voters: dict[tuple[int, ...], int] = {}
        tails_and_rows: dict[int, tuple[IntArray, IntArray]] = {}
        for number in numbers:
            tails = []
            rows = []
            for tail, voters in self._tails_after(self._first_tiers[number]):
                tails.append(tail)
                rows.append(row_of_voters.setdefault(voters, len(row_of_voters)))
            tails_and_rows[number] = np.array(tails, dtype=np.int64), np.array(rows, dtype=np.int64)

        def pairings(number: int) -> Iterator[Pairing]:
            head = self._prepared.head(self._first_tiers[number])
            yield Pairing(number, head, *tails_and_rows[number])

        return Chunk(numbers, pairings, self._prepared.last_tier_correct(list(row_of_voters)), tail_cost)

    def _tails_after(self, first: Tier) -> Iterator[tuple[int, tuple[int, ...]]]:
        """Yield the number and the voters of every tail that can follow a first tier."""
        first_columns = self._prepared.sample.columns(first.members)
        used = set(first_columns)
        for last_index, last_columns in enumerate(self._last_columns):
            if not used.isdisjoint(last_columns):
                continue

            for carry in self._prepared.space.carry:
                if carry and first.dispatch == "staged":
                    continue  # The models that a staged tier calls depend on its gate, so the voters would, too.
                voters = (*last_columns, *first_columns) if carry else last_columns
                yield 2 * last_index + carry, self._prepared.canonical_voters(voters)
