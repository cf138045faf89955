"""The one model of how replicas, batch sizes, the target utilization and the routers constrain each other.

Fewer replicas need a larger batch size to stay within the target utilization, and a burst of queries then fills a
slower batch. More replicas allow a smaller one, which means more calls, and perhaps more routers. The fleet search
counts replicas, rates them and starts to tune them with this model, so it rates what it will simulate.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from functools import cached_property
from statistics import NormalDist
from typing import NamedTuple

import numpy as np

from coe.cost.capacity import RouterTime, routers_needed
from coe.placement.queueing import Deployments, Estimate, Pool, estimate_latency
from coe.placement.solver.candidates import Candidate
from coe.placement.solver.problem import PlacementProblem
from coe.types import SURVIVING_UTILISATION

_GROWTH = (1.0, 1.1, 1.25, 1.5, 2.0, 3.0)
"""The numbers of replicas to try, relative to the fewest that carry the load."""
_MAX_GROWTH = 4
_SPARE_REPLICAS = 3
"""A model gets at most `_MAX_GROWTH` times the replicas that it needs, plus this many. More would be idle processes."""
_ROUTER_QUEUE_SHARE = 0.1
"""The share of the SLO above which the wait for a busy router is worth further routers."""
_TAIL_TO_MEAN = math.log(100)
"""The 99th percentile of an exponential distribution, relative to its mean."""
_NEGLIGIBLE = 0.05
"""The part of the SLO that a tier spends on larger batches before it gets more routers."""
_ROUNDING = 1e-9


class Allotment(NamedTuple):
    """The replicas of one model.

    Attributes:
        deployments: Their types and numbers.
        min_batch_size: The smallest batch size that keeps them within the target utilization.
        estimate: Their latency, and the batch size for it, which is no smaller than that.
    """

    deployments: Deployments
    min_batch_size: int
    estimate: Estimate

    @property
    def pools(self) -> tuple[Pool, ...]:
        """The pools that the replicas run on."""
        return tuple(replica_type.pool for replica_type, _ in self.deployments)

    @property
    def devices(self) -> float:
        """The GPUs and vCPUs that the replicas take."""
        return sum(replica_type.share * count for replica_type, count in self.deployments)

    @property
    def performance(self) -> Hashable:
        """The numbers and speeds of the replicas. Allotments on other instance types may have the same."""
        return tuple((kind.largest.member, count, *kind.batch_s.values()) for kind, count in self.deployments)


Layout = Mapping[str, Allotment]
"""The replicas of each model."""


@dataclass(frozen=True)
class ModelSizing:
    """The load of one model, and the replicas that can carry it.

    Attributes:
        problem: The placement problem.
        member: The model's name.
        rate_per_s: The model's load.
        budget_s: The latency that the other tiers can leave it.
        late_share: The share of its queries that may be late.
    """

    problem: PlacementProblem
    member: str
    rate_per_s: float
    budget_s: float
    late_share: float

    def fewest_replicas(self, room: Deployments, max_batch_size: float = math.inf) -> int | None:
        """Return how many of a room's first replicas carry the load, or None if all of them do not."""
        missing_per_s = self._needed_per_s

        fewest = 0
        for replica_type, count in room:
            replica_per_s = replica_type.best_per_s(max_batch_size)
            if count * replica_per_s >= missing_per_s:
                return fewest + math.ceil(missing_per_s / replica_per_s)

            missing_per_s -= count * replica_per_s
            fewest += count
        return None

    def replica_counts(self, room: Deployments, fewest: int) -> list[int]:
        """Return the numbers of a room's first replicas that are worth rating, in increasing order."""
        available = sum(count for _, count in room)
        fewest = max(fewest, self.problem.min_replicas)

        # Latency falls in steps, at the counts that allow a smaller batch size.
        in_time = room[0][0].sizes_within(self.budget_s)
        steps = [max(fewest, self.fewest_replicas(room, size) or available) for size in in_time]

        most = min(available, _MAX_GROWTH * min(steps, default=fewest) + _SPARE_REPLICAS)
        counts = {fewest + 1, fewest + 2, most, *steps, *(math.ceil(growth * fewest) for growth in _GROWTH)}
        return sorted(count for count in counts if count <= most)

    def allotment(self, deployments: Deployments) -> Allotment:
        """Return replicas with the batch size that they will be given, and their latency with it."""
        min_size = self._min_batch_size(deployments)
        burst_size = min(min_size, self._burst_size)
        latency_s, size = estimate_latency(deployments, self.rate_per_s, self.late_share, burst_size)
        return Allotment(deployments, min_size, Estimate(latency_s, max(size, min_size)))

    @cached_property
    def _needed_per_s(self) -> float:
        return (1 - _ROUNDING) * self.rate_per_s / self.problem.target_of(self.member)

    @cached_property
    def _burst_size(self) -> int:
        """The batch that a router collects while it waits, at the quantile of the SLO. Arrivals are Poisson."""
        arrivals = self.rate_per_s * self.problem.batch_wait_s / self.problem.router_replicas
        return 1 + round(arrivals + NormalDist().inv_cdf(1 - self.late_share) * math.sqrt(arrivals))

    def _min_batch_size(self, deployments: Deployments) -> int:
        """Return the smallest batch size within the target utilization; failing that, the most efficient one."""
        end = 1 + min(kind.largest.batch_size for kind, _ in deployments)
        throughput_per_s = sum(count * kind.throughput_per_s[1:end] for kind, count in deployments)
        return 1 + int(np.minimum(throughput_per_s, self._needed_per_s).argmax())


def slowest_model(layout: Layout) -> str:
    """Return the model with the highest estimated latency."""
    return max(layout, key=lambda member: layout[member].estimate.latency_s)


def tier_batch_sizes(problem: PlacementProblem, layout: Layout) -> tuple[int, ...]:
    """Return the batch size at which each tier was rated. Its models share one."""
    tiers = map(problem.members_of, range(problem.tiers))
    return tuple(max(layout[member].estimate.batch_size for member in members) for members in tiers)


def routers_for(candidate: Candidate, layout: Layout) -> int:
    """Return the routers that a layout needs for the batch sizes at which it was rated, or for nearly as fast ones."""
    problem = candidate.problem

    loads = []
    for tier, rated_size in enumerate(tier_batch_sizes(problem, layout)):
        members = problem.members_of(tier)
        kinds = [kind for member in members for kind, _ in layout[member].deployments]
        slack_s = _NEGLIGIBLE * problem.latency_s if tier in problem.path else math.inf
        limit_s = slack_s + max(kind.seconds(rated_size) for kind in kinds)

        size = min(max(kind.sizes_within(limit_s), default=1) for kind in kinds)
        loads += [(problem.demand_per_s[member], max(size, rated_size)) for member in members]
    return max(problem.router_replicas, routers_needed(candidate.workload, loads))


def has_router_queues(candidate: Candidate, routers: int) -> bool:
    """Return whether waiting for these routers may take much of the SLO. Each is an M/M/1 queue without batches."""
    workload = candidate.workload
    calls_per_s = sum(candidate.problem.demand_per_s.values())
    cores = RouterTime.for_workload(workload, calls_per_s / workload.rate_per_s).busy(workload.rate_per_s, calls_per_s)

    utilization = min(SURVIVING_UTILISATION, workload.target_utilisation, cores / routers)
    mean_wait_s = cores / workload.rate_per_s * utilization / (1 - utilization)
    return _TAIL_TO_MEAN * mean_wait_s > _ROUTER_QUEUE_SHARE * candidate.problem.latency_s
