"""A quick estimate of a model's tail latency on given replicas. It ranks layouts, and never accepts one.

The replicas are treated as an M/D/c queue at the batch size that is fastest for the load. A query waits with
Sakasegawa's (1977) approximate probability, and its wait then has an exponential tail.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from typing import NamedTuple

import numpy as np

from coe.cost.capacity import service_s
from coe.placement.solver.columns import Column
from coe.types import FloatArray


class Pool(NamedTuple):
    """The GPUs, or the vCPUs, of all nodes of one type."""

    node_type: str
    is_vcpus: bool


@dataclass(frozen=True, eq=False)
class ReplicaType:
    """A way to run one replica of a model, with a column for each timed batch size in increasing order."""

    columns: tuple[Column, ...]

    @cached_property
    def largest(self) -> Column:
        """The column with the largest batch size."""
        return self.columns[-1]

    @cached_property
    def pool(self) -> Pool:
        """The devices that the replica runs on."""
        return Pool(self.largest.offer.node_type, self.largest.uses_vcpus)

    @cached_property
    def share(self) -> float:
        """The devices that the replica takes."""
        return self.largest.share

    @cached_property
    def batch_s(self) -> dict[int, float]:
        """The time of a batch, for the sizes 1, 2, 3, 4, 6, 8, 12 and so on, and for the largest size."""
        largest = self.largest.batch_size
        sizes = {base * 2**power for base in (1, 3) for power in range(largest.bit_length())} | {largest}
        return {size: self.seconds(size) for size in sorted(sizes) if size <= largest}

    @cached_property
    def full_per_s(self) -> float:
        """The highest throughput of one replica."""
        return max(column.full_per_s[0] for column in self.columns)

    @cached_property
    def throughput_per_s(self) -> FloatArray:
        """The throughput of one replica, indexed by batch size. It is 0 below the smallest column's size."""
        timed_sizes = [column.batch_size for column in self.columns]
        timed_s = [column.batch_size / column.full_per_s[0] for column in self.columns]

        sizes = np.arange(self.largest.batch_size + 1, dtype=np.float64)
        return np.asarray(sizes / np.interp(sizes, timed_sizes, timed_s, left=math.inf))

    @cached_property
    def _best_per_s(self) -> list[float]:
        return list(accumulate(self.throughput_per_s.tolist(), max))

    def best_per_s(self, max_batch_size: float) -> float:
        """Return the highest throughput of one replica with any batch size up to a limit."""
        return self._best_per_s[int(min(max_batch_size, self.largest.batch_size))]

    def seconds(self, batch_size: int) -> float:
        """Return the time of a batch, or that of the largest if it exceeds that."""
        return service_s(self.largest.profile, min(batch_size, self.largest.batch_size)) / (self.share or 1.0)

    def sizes_within(self, limit_s: float) -> list[int]:
        """Return the sizes in `batch_s` that take no longer than a limit."""
        return [size for size, seconds in self.batch_s.items() if seconds <= limit_s]


Deployments = tuple[tuple[ReplicaType, int], ...]
"""Replica types with their numbers of replicas."""


class Estimate(NamedTuple):
    """A model's estimated tail latency, and the batch size at which it is reached."""

    latency_s: float
    batch_size: int


def estimate_latency(deployments: Deployments, rate_per_s: float, late_share: float, burst_size: int = 1) -> Estimate:
    """Estimate the time in a model's queue and replicas that only a share of its queries exceeds.

    Args:
        deployments: The model's replicas.
        rate_per_s: Its load.
        late_share: The share of its queries that may be late.
        burst_size: The size that a burst's batch reaches, even if smaller batches would be faster.
    """
    types = [replica_type for replica_type, _ in deployments]
    column = types[0].largest
    if column.calls_deployment:
        deployments = ((types[0], column.servers or 1),)
    elif column.api:  # it has no queue, and its largest batch size allows the most calls in flight
        return Estimate(column.min_latency_s, column.batch_size)

    error_factor = max(replica_type.largest.profile.latency_margin for replica_type in types)
    replicas = sum(count for _, count in deployments)
    burst_s = max(replica_type.seconds(burst_size) for replica_type in types) if burst_size > 1 else 0.0

    best = Estimate(math.inf, 1)
    for size in _common_sizes(types):
        batch_s = max(replica_type.batch_s[size] for replica_type in types)
        if error_factor * batch_s > best.latency_s:
            break

        capacity_per_s = sum(count * size / replica_type.batch_s[size] for replica_type, count in deployments)
        if capacity_per_s <= rate_per_s:
            continue

        filling_s = min((size - 1) / rate_per_s, batch_s / replicas)
        slowest_s = max(batch_s, burst_s)
        planned_s = slowest_s + filling_s + _wait_s(rate_per_s, capacity_per_s, replicas, late_share)

        # Estimated timings need a margin: in the simulation, or else in the analytic bound of two batches.
        latency_s = min(error_factor * planned_s, max(planned_s, 2 * error_factor * slowest_s))
        best = min(best, Estimate(latency_s, size))
    return best


def _common_sizes(types: Sequence[ReplicaType]) -> list[int]:
    first, *others = types
    return [size for size in first.batch_s if all(size in other.batch_s for other in others)]


def _wait_s(rate_per_s: float, capacity_per_s: float, replicas: int, late_share: float) -> float:
    utilization = rate_per_s / capacity_per_s
    waiting_share = math.pow(utilization, math.sqrt(2 * (replicas + 1)) - 1)
    if waiting_share <= late_share:
        return 0.0

    # The numerator is the decay rate in heavy traffic. The divisor fits it to the exact M/D/1 rate at lower loads.
    decay_per_s = 2 * (capacity_per_s - rate_per_s) / math.cbrt(utilization)
    return math.log(waiting_share / late_share) / decay_per_s
