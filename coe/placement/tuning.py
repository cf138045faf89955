"""Chooses the batch sizes of a layout by simulation."""

from __future__ import annotations

import math
from bisect import bisect_left
from dataclasses import replace
from functools import cache

from coe.placement.acceptance import Judge
from coe.placement.layouts import Nodes, balanced_solution
from coe.placement.sizing import Layout, tier_batch_sizes
from coe.placement.solver.batch_sizes import column_at
from coe.placement.solver.candidates import Candidate, PlacedCandidate, is_valid_without_slo
from coe.placement.solver.packing import on_cheapest_nodes

_MAX_MISS = 1.4
"""Other batch sizes are tried only if the first ones miss the SLO by less than this factor."""

_BatchSizes = tuple[int, ...]
"""The batch size of each tier."""


class Tuner:
    """One layout on one fleet.

    Args:
        candidate: The cascade, with the problem that the layout belongs to.
        layout: The replicas of each model.
        nodes: The fleet. A placement may leave some of its nodes out.

    Attributes:
        lowest_s: The lowest latency that has been simulated.
    """

    def __init__(self, candidate: Candidate, layout: Layout, nodes: Nodes) -> None:
        problem = candidate.problem
        self.lowest_s = math.inf
        self._candidate = candidate
        self._layout = layout
        self._place = cache(self._placement)
        self._deployments = [deployment for member in problem.tier_of for deployment in layout[member].deployments]

        # As the quota, the fleet limits the placement.
        self._problem = replace(
            problem,
            offers=tuple(offer for offer in problem.offers if offer.node_type in nodes),
            routers=tuple(offer for offer in problem.routers if offer.node_type in nodes),
            quota=nodes,
            short_of_memory=frozenset(nodes),
        )

    def accepted(self, judge: Judge) -> PlacedCandidate | None:
        """Return the first placement that meets the SLO, in a coordinate descent over the tiers' batch sizes."""
        largest = tuple(map(self._max_size, range(self._problem.tiers)))
        smallest = self._smallest_sizes(largest)
        if smallest is None:
            return None

        estimated = tier_batch_sizes(self._problem, self._layout)
        best = tuple(min(high, max(low, size)) for low, size, high in zip(smallest, estimated, largest, strict=True))

        # The last tier usually takes longest. The first trial is the starting point itself.
        for tier in reversed(range(self._problem.tiers)):
            start = best[tier]
            for size in dict.fromkeys([start, smallest[tier], math.ceil(1.5 * start), 3 * start, largest[tier]]):
                sizes = _with_size(best, tier, size)
                placed = self._place(sizes)
                if placed is None:
                    continue

                latency_s = judge.screen(placed)
                if latency_s <= self._problem.latency_s and (accepted := judge.accept(placed)):
                    return accepted

                if latency_s < self.lowest_s:
                    best = sizes
                    self.lowest_s = latency_s
                if self.lowest_s > _MAX_MISS * self._problem.latency_s:
                    return None
        return None

    def _max_size(self, tier: int) -> int:
        return min(kind.largest.batch_size for kind, _ in self._deployments if kind.largest.tier == tier)

    def _min_size(self, tier: int) -> int:
        return max(self._layout[member].min_batch_size for member in self._problem.members_of(tier))

    def _smallest_sizes(self, largest: _BatchSizes) -> _BatchSizes | None:
        """Return the smallest valid batch sizes, or None if there are none."""
        for_load = tuple(map(self._min_size, range(self._problem.tiers)))
        if self._place(for_load) is not None:
            return for_load

        # Routers, decoding or spare capacity need larger batches than the replicas do.
        sizes = self._most_efficient_sizes(largest)
        if self._place(sizes) is None:
            return None

        for tier in reversed(range(self._problem.tiers)):
            smaller = range(min(for_load[tier], sizes[tier]), sizes[tier])
            trials = [_with_size(sizes, tier, size) for size in smaller]
            is_smallest_valid = not trials or self._place(trials[0]) is not None
            position = 0 if is_smallest_valid else bisect_left(trials, True, key=lambda trial: bool(self._place(trial)))
            sizes = _with_size(sizes, tier, smaller.start + position)
        return sizes

    def _most_efficient_sizes(self, largest: _BatchSizes) -> _BatchSizes:
        """Return the largest batch sizes, or smaller ones in the tiers whose throughput falls toward those."""
        sizes = list(largest)
        for kind, _ in self._deployments:
            fastest = max(reversed(kind.columns), key=lambda column: round(column.full_per_s[0], 6))
            sizes[fastest.tier] = min(sizes[fastest.tier], fastest.batch_size)
        return largest if self._place(largest) else tuple(sizes)

    def _placement(self, sizes: _BatchSizes) -> PlacedCandidate | None:
        """Return the layout as a solution whose columns are its deployments, or None if it violates a constraint."""
        columns = []
        for kind, _ in self._deployments:
            size = sizes[kind.largest.tier]
            if not kind.columns[0].batch_size <= size <= kind.largest.batch_size:
                return None
            columns.append(column_at(kind.columns, size))

        problem = replace(self._problem, columns=tuple(columns))
        balanced = balanced_solution(problem, [count for _, count in self._deployments])
        solution = on_cheapest_nodes(problem, balanced.replicas, balanced.flows_per_s)
        placed = replace(self._candidate, problem=problem).with_solution(solution)
        return placed if is_valid_without_slo(placed) else None


def _with_size(sizes: _BatchSizes, tier: int, size: int) -> _BatchSizes:
    return (*sizes[:tier], size, *sizes[tier + 1 :])
