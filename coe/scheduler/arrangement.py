"""The ways to arrange a cascade's replicas on a given fleet.

The solver uses no more of its nodes than the load needs. The rest is paid for, and can shorten the queues: as more
replicas, or as larger shares. All arrangements here meet every constraint except the latency SLO.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, replace

from coe.planner.batch_sizes import column_at, column_series
from coe.planner.candidates import PlacedCandidate, routers_needed_for
from coe.planner.check import check
from coe.planner.columns import Series
from coe.planner.problem import PlacementProblem

_MAX_GROWTH = 4
"""The factor by which one step may multiply a deployment's devices. More would be idle processes."""
_QUICK_BATCH = 0.05
"""A batch that takes less than this part of the SLO is not worth shrinking."""


@dataclass(frozen=True)
class Arrangement:
    """The series and replica count of each deployment, and the batch size of each tier."""

    deployments: tuple[tuple[Series, int], ...]
    batch_sizes: tuple[int, ...]

    def with_deployment(self, number: int, series: Series, replicas: int) -> Arrangement:
        """Return the arrangement with one deployment replaced."""
        deployments = list(self.deployments)
        deployments[number] = (series, replicas)
        return replace(self, deployments=tuple(deployments))

    def with_batch_size(self, tier: int, size: int) -> Arrangement:
        """Return the arrangement with another batch size in one tier."""
        sizes = list(self.batch_sizes)
        sizes[tier] = size
        return replace(self, batch_sizes=tuple(sizes))


class FixedFleet:
    """The nodes and routers of a solution, on which replicas can be rearranged.

    Args:
        proposal: A solution of a relaxation of `problem`.
        problem: The problem with the true columns.
    """

    def __init__(self, proposal: PlacedCandidate, problem: PlacementProblem) -> None:
        nodes = proposal.solution.nodes
        offers = tuple(offer for offer in problem.offers if offer.node_type in nodes)

        self._proposal = proposal
        self._problem = replace(proposal.problem, offers=offers)
        self._series = column_series(column for column in problem.columns if column.offer.node_type in nodes)

    def proposed(self) -> Arrangement:
        """Return the solver's own arrangement."""
        replicas = sorted(self._proposal.solution.replicas.items())
        columns = self._proposal.problem.columns

        sizes = {columns[c].tier: columns[c].batch_size for c, _ in replicas}
        deployments = tuple((columns[c].series, count) for c, count in replicas)
        return Arrangement(deployments, tuple(sizes[tier] for tier in range(self._problem.tiers)))

    def place(self, arrangement: Arrangement) -> PlacedCandidate | None:
        """Return an arrangement as a solution whose columns are its deployments, or None if it is invalid."""
        columns = []
        for key, _ in arrangement.deployments:
            series = self._series[key]
            size = arrangement.batch_sizes[series[0].tier]
            if not series[0].batch_size <= size <= series[-1].batch_size:
                return None
            columns.append(column_at(series, size))

        # A member's load is divided in proportion to throughput.
        replicas = {c: count for c, (_, count) in enumerate(arrangement.deployments)}
        throughput = [replicas[c] * column.full_per_s[0] for c, column in enumerate(columns)]
        flows_per_s = {}
        for c, column in enumerate(columns):
            total = sum(rate for rate, peer in zip(throughput, columns, strict=True) if peer.member == column.member)
            flows_per_s[c] = (self._problem.demand_per_s[column.member] * throughput[c] / total,)

        problem = replace(self._problem, columns=tuple(columns))
        solution = replace(self._proposal.solution, replicas=replicas, flows_per_s=flows_per_s)
        if check(replace(problem, latency_s=math.inf), solution):
            return None

        placed = replace(self._proposal, problem=problem, solution=solution)
        return placed if routers_needed_for(placed) <= problem.router_replicas else None

    def neighbors(self, arrangement: Arrangement, number: int) -> Iterator[Arrangement]:
        """Yield the arrangements that might make one deployment faster: another device or share, or more replicas."""
        current, replicas = arrangement.deployments[number]
        for series in self._series:
            if series.member != current.member:
                continue

            # First without taking room from the other deployments, and then with all that they can spare.
            most = math.ceil(_MAX_GROWTH * replicas * current.share / series.share)
            for others in dict.fromkeys([arrangement, self._shrunk(arrangement, number)]):
                if (filled := self._filled(others, number, series, most)) is not None:
                    yield filled

    def with_small_batches(self, arrangement: Arrangement) -> Arrangement:
        """Return a valid arrangement with the smallest batch sizes that carry the load, unless batches are quick."""
        for tier in range(self._problem.tiers):
            arrangement = self._with_small_batch(arrangement, tier)
        return arrangement

    def _with_small_batch(self, arrangement: Arrangement, tier: int) -> Arrangement:
        def is_large_enough(size: int) -> bool:
            placed = self.place(arrangement.with_batch_size(tier, size))
            if placed is None:
                return False
            batch_s = max(size / column.full_per_s[0] for column in placed.problem.columns if column.tier == tier)
            return batch_s >= _QUICK_BATCH * self._problem.latency_s

        size = bisect_left(range(arrangement.batch_sizes[tier]), True, lo=1, key=is_large_enough)
        return arrangement.with_batch_size(tier, size)

    def _filled(self, arrangement: Arrangement, number: int, series: Series, most: int) -> Arrangement | None:
        """Return the arrangement in which a deployment has as many replicas of a series as fit, up to `most`."""
        column = self._series[series][-1]
        devices = self._proposal.solution.nodes[series.node_type] * column.devices_per_node
        for other, (peer, count) in enumerate(arrangement.deployments):
            if other != number and (peer.node_type, peer.on_vcpus) == (series.node_type, series.on_vcpus):
                devices -= count * peer.share
        if column.uses_vcpus and series.node_type == self._proposal.solution.router:
            devices -= self._problem.router_replicas * self._problem.router_vcpus(column.offer)

        # Memory, decoding or the size of the nodes may allow fewer.
        count = min(most, int(devices / series.share))
        for replicas in dict.fromkeys([count, count - 1, count // 2]):
            filled = arrangement.with_deployment(number, series, replicas)
            if replicas > 0 and self.place(filled) is not None:
                return filled
        return None

    def _shrunk(self, arrangement: Arrangement, kept: int) -> Arrangement:
        """Return the arrangement in which the neighbors of a deployment have the smallest shares that are enough."""
        home, _ = arrangement.deployments[kept]
        for number, (series, replicas) in enumerate(arrangement.deployments):
            if number == kept or (series.node_type, series.on_vcpus) != (home.node_type, home.on_vcpus):
                continue

            for smaller in (series._replace(share=series.share / factor) for factor in (2, 4, 8)):
                shrunk = arrangement.with_deployment(number, smaller, replicas)
                if smaller in self._series and self.place(shrunk) is not None:
                    arrangement = shrunk
        return arrangement
