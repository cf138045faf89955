"""A tier's limits on the work in flight, and the figures behind its batching and load shedding."""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence

from coe.cost.capacity import at_work, batches_in_flight, in_flight, part_of
from coe.types import Placement

MIN_LONE_ARRIVALS = 50
"""A batch stops waiting for more queries after this many consecutive arrivals that had no batch to join."""


class TierCapacity:
    """The limits on a tier's calls and batches in flight, derived from the number of its members' replicas.

    Args:
        placements: The placements of each member.
        round_trip_s: The round-trip time to each deployment at another site.
        staged: Whether the tier calls its members one after another.
        routers: The number of routers. Each gets an equal share of the limits.
    """

    def __init__(
        self,
        placements: Mapping[str, Sequence[Placement]],
        round_trip_s: Mapping[str, float],
        *,
        staged: bool = False,
        routers: int = 1,
    ) -> None:
        self._round_trip_s = round_trip_s
        self._is_staged = staged
        self._routers = routers

        self._placements: dict[str, Placement] = {}
        self._deployments_by_member: list[list[str]] = []
        for member_placements in placements.values():
            self._placements.update({placement.deployment: placement for placement in member_placements})
            self._deployments_by_member.append([placement.deployment for placement in member_placements])
        self._replicas = {name: 0 if p.is_standby else p.replicas for name, p in self._placements.items()}
        self._stuck_calls: Counter[str] = Counter()  # by deployment

        self.batch_size = min(placement.batch_size for placement in self._placements.values())
        self.full_batch_s = self._slowest_batch_s()
        """The planned time of a full batch on the slowest replica."""
        self.planned_per_s = self._planned_throughput_per_s()
        """The queries per second that this router's share of the bottleneck member can process in full batches."""

        self.calls = {deployment: ResizableSemaphore(self._call_limit(deployment)) for deployment in self._placements}
        """The slots for calls in flight, by deployment."""
        self.batches = ResizableSemaphore(self._batch_limit())
        """The slots for batches in flight."""
        self.saturating_batches = self._batches_to_saturate()
        """The batches in flight that keep all replicas of the member with the fewest busy."""
        self.parallel_batches = self._batches_in_parallel()
        """The batches in flight that keep all replicas of every member busy."""

    @property
    def has_idle_replica(self) -> bool:
        """Whether the member with the fewest replicas has an idle one."""
        return self.batches.taken < self.saturating_batches

    @property
    def has_spare_replica(self) -> bool:
        """Whether no batch is in flight, or a replica would stay idle even with one more batch."""
        return self.batches.taken == 0 or self.batches.taken + 1 < self.saturating_batches

    def replicas_of(self, placements: Sequence[Placement]) -> int:
        """Return the current number of replicas of some placements."""
        return sum(self._replicas[placement.deployment] for placement in placements)

    def has_idle_replica_in(self, deployment: str) -> bool:
        """Return whether this router's share of a deployment has an idle replica."""
        return self.calls[deployment].taken < part_of(self._calls_to_saturate(deployment), self._routers)

    def resize(self, deployment: str, replicas: int) -> None:
        """Adjust the limits to a deployment's current number of replicas. Deployments of other tiers are ignored."""
        if deployment not in self._placements:
            return

        self._replicas[deployment] = replicas
        self.full_batch_s = self._slowest_batch_s()
        self.calls[deployment].resize(self._call_limit(deployment))
        self.batches.resize(self._batch_limit())
        self.saturating_batches = self._batches_to_saturate()
        self.parallel_batches = self._batches_in_parallel()
        self.planned_per_s = self._planned_throughput_per_s()

    def count_stuck_calls(self, deployment: str, change: int) -> None:
        """Count calls that hang on one replica. The limits rise by their slots, so that the others still get work."""
        self._stuck_calls[deployment] += change
        self.calls[deployment].resize(self._call_limit(deployment))
        self.batches.resize(self._batch_limit())

    def set_router_count(self, routers: int) -> None:
        """Adjust the limits to the current number of routers."""
        self._routers = routers
        for deployment, replicas in self._replicas.items():
            self.resize(deployment, replicas)

    def traffic(self, placements: Sequence[Placement]) -> list[float | None]:
        """Return the weight of each of a member's placements, or None for one that must get no calls.

        The weights follow the ready replicas. With hosted or remote placements, which charge fees, the plan decides.
        """
        serving = self._serving([placement.deployment for placement in placements])
        follows_plan = any(p.api is not None or p.deployment in self._round_trip_s or p.full_s <= 0 for p in placements)

        weights = {
            p.deployment: p.traffic if follows_plan else self._throughput_per_s(p.deployment) for p in placements
        }
        return [weight if deployment in serving else None for deployment, weight in weights.items()]

    def _serving(self, deployments: Sequence[str]) -> list[str]:
        """Return a member's deployments with ready replicas. If there are none, calls wait for the planned ones."""
        ready = [deployment for deployment in deployments if self._replicas[deployment]]
        return ready or [deployment for deployment in deployments if not self._placements[deployment].is_standby]

    def _slowest_batch_s(self) -> float:
        serving = (name for deployments in self._deployments_by_member for name in self._serving(deployments))
        return max(self._placements[name].full_s for name in serving)

    # --- This router's share ------------------------------------------------------------------------------------------

    def _call_limit(self, deployment: str) -> int:
        return part_of(self._max_calls(deployment), self._routers) + self._stuck_calls[deployment]

    def _batch_limit(self) -> int:
        max_calls = self._sum_by_member(self._max_calls)
        return part_of(batches_in_flight(max_calls, staged=self._is_staged), self._routers) + self._stuck_calls.total()

    def _batches_to_saturate(self) -> int:
        """Return the number of batches in flight that leaves the member with the fewest replicas no idle one."""
        return part_of(min(self._sum_by_member(self._calls_to_saturate)), self._routers)

    def _batches_in_parallel(self) -> int:
        calls = self._sum_by_member(self._calls_to_saturate)
        return part_of(batches_in_flight(calls, staged=self._is_staged), self._routers)

    def _planned_throughput_per_s(self) -> float:
        return min(self._sum_by_member(self._throughput_per_s)) / self._routers

    # --- Totals of all routers ----------------------------------------------------------------------------------------

    def _sum_by_member[Number: (int, float)](self, figure: Callable[[str], Number]) -> list[Number]:
        """Return, for each member, the sum of a figure over its deployments."""
        return [sum(map(figure, self._serving(deployments))) for deployments in self._deployments_by_member]

    def _max_calls(self, deployment: str) -> int:
        """Return the most calls that may be in flight to a deployment."""
        round_trip_s = self._round_trip_s.get(deployment, 0.0)
        return in_flight(self._placements[deployment], self._replicas[deployment], round_trip_s)

    def _calls_to_saturate(self, deployment: str) -> int:
        """Return the number of calls in flight that keeps all replicas of a deployment busy."""
        return at_work(self._placements[deployment], self._replicas[deployment], self._round_trip_s.get(deployment))

    def _throughput_per_s(self, deployment: str) -> float:
        """Return the queries per second that a deployment is planned to process in full batches."""
        placement = self._placements[deployment]
        if placement.full_s <= 0:
            return math.inf
        return max(1, self._replicas[deployment]) * placement.batch_size / placement.full_s


class ArrivalGaps:
    """Tracks whether queries arrive close enough together for a batch to gain by waiting.

    A client that sends its next query only after an answer gains nothing from the wait. Under load, waiting pays and
    stays on, because queries find others in flight. If x arrivals are expected per wait, 50 consecutive gaps all exceed
    the wait with probability exp(-50 x), which makes batches at most 0.8% smaller. The planner ignores this effect.

    Args:
        wait_s: How long a batch waits for more queries.
    """

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._last_arrival_s = -math.inf
        self._lone_arrivals = 0

    def record_arrival(self, at_s: float, *, is_first: bool) -> None:
        """Record an arrival. Simultaneous arrivals count as one.

        Args:
            at_s: The time of the arrival.
            is_first: Whether the tier has no other query, queued or in flight.
        """
        if at_s == self._last_arrival_s:
            return

        if is_first or at_s - self._last_arrival_s > self._wait_s:
            self._lone_arrivals += 1
        else:
            self._lone_arrivals = 0
        self._last_arrival_s = at_s

    @property
    def are_long(self) -> bool:
        """Whether the next query is unlikely to arrive in time to join the current batch."""
        return self._lone_arrivals >= MIN_LONE_ARRIVALS


class ResizableSemaphore:
    """A first-in, first-out semaphore whose number of slots can change while some are taken."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._taken = 0
        self._waiters: deque[asyncio.Future[None]] = deque()

    @property
    def taken(self) -> int:
        """The number of slots in use."""
        return self._taken

    @property
    def is_full(self) -> bool:
        """Whether no slot is free."""
        return self._taken >= self._limit

    @property
    def has_room(self) -> bool:
        """Whether a slot is free and nobody is waiting for it."""
        return self._taken < self._limit and not self._waiters

    def resize(self, limit: int) -> None:
        """Change the number of slots. Slots that are in use beyond the new limit are not revoked."""
        self._limit = limit
        self._wake_waiters()

    def take_now(self) -> None:
        """Take a slot that the caller knows to be free."""
        assert not self.is_full
        self._taken += 1

    def take_beyond_limit(self) -> None:
        """Take a slot even if none is free. Waiters get theirs once the number in use is below the limit again."""
        self._taken += 1

    async def take(self) -> None:
        """Wait for a slot and take it."""
        if self.has_room:
            self._taken += 1
            return

        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled():  # The slot was granted just before the cancellation.
                self.release()
            raise

    def release(self) -> None:
        """Free a slot for the next waiter."""
        self._taken -= 1
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        while self._waiters and self._taken < self._limit:
            waiter = self._waiters.popleft()
            if not waiter.done():
                self._taken += 1
                waiter.set_result(None)
