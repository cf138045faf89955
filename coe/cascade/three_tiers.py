"""Three-tier cascades as input for the sweep.

Trying every pair of gates would take too long, so the first tier is fixed at each point of a grid of its gates. The
middle tier, on the items that the first one escalates, is then an ordinary head. The last tier is a single model.

A head's number encodes the first tier, its grid point and the middle tier. A tail's number is twice the index of its
model, plus 1 if it carries the middle tier's votes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from coe.cascade.gates import with_bar
from coe.cascade.prepared import PreparedSample
from coe.cascade.space import last_tier_rule
from coe.cascade.sweep import Chunk, Configuration, Head, Pairing
from coe.types import IntArray, Tier

_GRID_SIZE = 20
"""The number of gates that are tried for the first tier."""
_MAX_FIRST_MEMBERS = 2


class ThreeTiers:
    """The three-tier cascades of a search space. All their tiers use the rule of the last one."""

    def __init__(self, prepared: PreparedSample, first_tiers: Sequence[Tier]) -> None:
        self._prepared = prepared
        self._rule = last_tier_rule(prepared.sample)
        sample = prepared.sample
        space = prepared.space

        max_first = min(space.first_members, _MAX_FIRST_MEMBERS)
        self._first_tiers = [tier for tier in first_tiers if tier.rule == self._rule and len(tier.members) <= max_first]

        # A single vote cannot act as a gate, so a middle tier that only votes needs several models.
        max_middle = space.middle_members or (3 if self._rule == "vote" else 1)
        middle_space = replace(space, first_members=max_middle, dispatch=("parallel",))
        middle_tiers = middle_space.first_tiers(prepared.ranked, sample)
        self._middle_tiers = [tier for tier in middle_tiers if tier.rule == self._rule]
        self._middle_heads = [prepared.head(tier) for tier in self._middle_tiers]
        self._middle_costs = [
            prepared.cost[:, sample.columns(tier.members)].sum(axis=1) - prepared.costs.saved_in(tier)
            for tier in self._middle_tiers
        ]

        self._last_columns = sample.columns(prepared.ranked)

    @property
    def method(self) -> str:
        """A description of the search for `Front.method`."""
        max_first = max((len(tier.members) for tier in self._first_tiers), default=0)
        max_middle = max((len(tier.members) for tier in self._middle_tiers), default=0)
        return (
            f"first tiers of up to {max_first} by {self._rule} at {_GRID_SIZE} gates each, middle tiers of up to "
            f"{max_middle} at every gate, one last member, alone or with the middle tier's votes"
        )

    def chunks(self) -> Iterator[Chunk]:
        """Yield one chunk with all first tiers, or none if the models are too few for three tiers."""
        if not self._first_tiers or not self._middle_tiers:
            return

        row_of_voters: dict[tuple[int, ...], int] = {}
        row_of_tail: list[dict[int, int]] = []
        for middle in self._middle_tiers:
            rows = {}
            for tail, voters in self._tails_after(middle):
                rows[tail] = row_of_voters.setdefault(voters, len(row_of_voters))
            row_of_tail.append(rows)

        last_costs = self._prepared.last_tier_costs([(column,) for column in self._last_columns])
        yield Chunk(
            first_tiers=range(len(self._first_tiers)),
            pairings=lambda first_index: self._pairings(first_index, row_of_tail),
            tail_correct=self._prepared.last_tier_correct(list(row_of_voters)),
            tail_cost=np.repeat(last_costs, 2, axis=0),
        )

    def tiers(self, configuration: Configuration) -> tuple[Tier, ...]:
        """Return the tiers of a configuration that the sweep recorded."""
        number, tail, middle_gate = configuration
        first_and_grid_point, middle_index = divmod(number, len(self._middle_tiers))
        first_index, grid_point = divmod(first_and_grid_point, _GRID_SIZE)
        last_index, carry = divmod(tail, 2)

        first = self._first_tiers[first_index]
        first_head = self._prepared.head(first)
        first_gate = _gate_grid(first_head)[grid_point]
        middle_head = self._middle_head(first_head, first_gate, middle_index)
        return (
            with_bar(first, float(first_head.bars[first_gate])),
            with_bar(self._middle_tiers[middle_index], float(middle_head.bars[middle_gate])),
            self._prepared.last_tier((self._prepared.ranked[last_index],), carry),
        )

    def _tails_after(self, middle: Tier) -> Iterator[tuple[int, tuple[int, ...]]]:
        """Yield the number and the voters of every tail that can follow a middle tier."""
        middle_columns = self._prepared.sample.columns(middle.members)
        for last_index, last_column in enumerate(self._last_columns):
            if last_column in middle_columns:
                continue

            for carry in self._prepared.space.carry:
                voters = (last_column, *middle_columns) if carry else (last_column,)
                yield 2 * last_index + carry, self._prepared.canonical_voters(voters)

    def _pairings(self, first_index: int, row_of_tail: Sequence[dict[int, int]]) -> Iterator[Pairing]:
        """Yield every middle tier after every grid point of one first tier.

        Args:
            first_index: The index of the first tier.
            row_of_tail: For each middle tier, a mapping from the numbers of its tails to their rows in the chunk.
        """
        first = self._first_tiers[first_index]
        used = set(first.members)

        # No model may appear in two tiers.
        tails_and_rows: dict[int, tuple[IntArray, IntArray]] = {}
        for middle_index, middle in enumerate(self._middle_tiers):
            if used.isdisjoint(middle.members):
                tails = [tail for tail in row_of_tail[middle_index] if self._prepared.ranked[tail // 2] not in used]
                rows = [row_of_tail[middle_index][tail] for tail in tails]
                tails_and_rows[middle_index] = np.array(tails, dtype=np.int64), np.array(rows, dtype=np.int64)

        first_head = self._prepared.head(first)
        for grid_point, first_gate in enumerate(_gate_grid(first_head)):
            for middle_index in tails_and_rows:
                number = (first_index * _GRID_SIZE + grid_point) * len(self._middle_tiers) + middle_index
                head = self._middle_head(first_head, first_gate, middle_index)
                yield Pairing(number, head, *tails_and_rows[middle_index])

    def _middle_head(self, first_head: Head, first_gate: int, middle_index: int) -> Head:
        return first_head.followed_by(
            first_gate,
            self._middle_heads[middle_index],
            self._middle_costs[middle_index],
            self._prepared.reference_correct,
            is_vote=self._rule == "vote",
        )


def _gate_grid(head: Head) -> list[int]:
    """Return the indices of up to `_GRID_SIZE` gates, evenly spaced in the number of items that they accept."""
    if not len(head.gates):
        return []

    num_accepted = np.linspace(head.gates[0], head.gates[-1], _GRID_SIZE)
    return [int(gate) for gate in np.unique(np.searchsorted(head.gates, num_accepted))]
