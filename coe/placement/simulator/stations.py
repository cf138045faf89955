"""Stations: the replicas of one deployment on the virtual clock. Calls wait for a free one, first come first served.

Every call takes a share of a replica for some time. A batch takes all of it for the batch's time; a request to a language model
takes a part for the request's latency, as with continuous batching; a request to an API takes none, unless its client has
a limit.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np

from coe.cost.capacity import service_s
from coe.placement.simulator.network import (
    HOP_PART,
    jitter_sigma,
    replica_model,
    servers_of,
    service_times,
    time_slice_of,
)
from coe.placement.simulator.shared_gpus import SharedGpu, TimeSlice, finish
from coe.placement.solver.columns import covering_rate
from coe.router.queries import NoReplica
from coe.types import IntArray, Placement, Plan, Profiles
from coe.types.tables import PredictionTable

_ROUNDING = 1e-9


@dataclass(frozen=True)
class ReplicaWork:
    """One piece of work: the share of a replica that it takes, and its duration."""

    room: float
    seconds: float


Work = Callable[[IntArray], Sequence[ReplicaWork]]
"""A function from items (rows of the sample) to the parts of a call about them."""


class ReplicaLost(NoReplica):
    """The replica was lost during a call."""


@dataclass(eq=False)
class SimulatedReplica:
    """One process. `room` is its free share; calls in progress end with it."""

    station: Station
    device: int
    room: float = 1.0
    is_up: bool = False
    is_leaving: bool = False
    up_since_s: float = 0.0
    working: dict[asyncio.Future[None], None] = field(default_factory=dict)
    gpu: SharedGpu = field(default_factory=SharedGpu)
    idle_since_s: float = 0.0

    def start(self) -> None:
        """Accept calls from now on."""
        self.is_up, self.room = True, 1.0
        self.up_since_s = asyncio.get_running_loop().time()
        self.station.hand_on()

    def stop_taking(self) -> None:
        """Start no more calls; those in progress are finished."""
        self.is_leaving = True

    def die(self) -> None:
        """End now; calls in progress are lost."""
        if self.is_up:
            self.station.ended.append((self.up_since_s, asyncio.get_running_loop().time()))
        self.is_up = False
        for call in tuple(self.working):
            if not call.done():
                call.set_exception(ReplicaLost(f"a replica of {self.station.placement.deployment} was lost"))


class Station:
    """The replicas of one deployment, and the calls that wait for them."""

    def __init__(
        self, placement: Placement, work: Work, hop_s: float, load_s: float, time_slice: TimeSlice | None = None
    ) -> None:
        self.placement, self.hop_s, self.load_s = placement, hop_s, load_s
        self.replicas: list[SimulatedReplica] = []
        self.ended: list[tuple[float, float]] = []
        """Start and end of former replicas."""
        self.under_way = 0
        self.slowdown = 1.0
        """A factor on the duration of all work."""
        self.unstarted: set[object] = set()
        """The tasks of the calls that no replica has taken yet."""
        self._work = work
        self._time_slice = time_slice
        self._waiting: deque[tuple[float, asyncio.Future[SimulatedReplica]]] = deque()

    def replica_s(self, since_s: float, until_s: float) -> float:
        """Seconds that replicas existed between two times."""
        spans = [*self.ended, *((r.up_since_s, until_s) for r in self.replicas if r.is_up)]
        return sum(max(0.0, end - max(start, since_s)) for start, end in spans)

    async def call(self, rows: IntArray) -> tuple[float, float, float]:
        """Compute a call about `rows`. Returns mean seconds of waiting and of computation over its parts, and the replica seconds
        used. Raises `ReplicaLost` where a replica dies during the call."""
        task = asyncio.current_task()
        self.unstarted.add(task)
        self.under_way += 1
        try:
            done = await asyncio.gather(*(self._part(p, task) for p in self._work(rows)), return_exceptions=True)
        finally:
            self.unstarted.discard(task)
            self.under_way -= 1
        for part in done:
            if isinstance(part, BaseException):
                raise part
        parts = [p for p in done if not isinstance(p, BaseException)]
        waited, computed, busy = (sum(column) for column in zip(*parts, strict=True))
        return waited / len(parts), computed / len(parts), busy

    async def _part(self, part: ReplicaWork, task: object) -> tuple[float, float, float]:
        loop = asyncio.get_running_loop()
        asked_s = loop.time()
        replica = await self._taken(part.room)
        self.unstarted.discard(task)
        start_s = loop.time()
        seconds = self.slowdown * part.seconds
        if self._time_slice is None:
            done: asyncio.Future[None] = loop.create_future()
            timer = loop.call_later(seconds, finish, done)
            done.add_done_callback(lambda _: timer.cancel())
        else:
            done = replica.gpu.start(seconds, self._time_slice)

        replica.working[done] = None
        try:
            await done
        finally:
            replica.idle_since_s = loop.time()
            replica.working.pop(done, None)
            replica.room += part.room
            self.hand_on()
        return start_s - asked_s, loop.time() - start_s, part.room * seconds

    async def _taken(self, room: float) -> SimulatedReplica:
        """A replica with enough room, which is reserved."""
        if not self._waiting and (replica := self._with_room(room)) is not None:
            replica.room -= room
            return replica
        turn: asyncio.Future[SimulatedReplica] = asyncio.get_running_loop().create_future()
        self._waiting.append((room, turn))
        return await turn

    def _with_room(self, room: float) -> SimulatedReplica | None:
        there = [r for r in self.replicas if r.is_up and not r.is_leaving and r.room >= room - _ROUNDING]
        if self._time_slice is not None:  # like the routers, which thereby spread the calls over the GPUs
            return min(there, key=lambda r: r.idle_since_s, default=None)
        return max(there, key=lambda r: r.room, default=None)

    def hand_on(self) -> None:
        """Start waiting calls while there is room."""
        while self._waiting:
            room, turn = self._waiting[0]
            if turn.done():  # the caller has given up
                self._waiting.popleft()
                continue
            replica = self._with_room(room)
            if replica is None:
                return
            self._waiting.popleft()
            replica.room -= room
            turn.set_result(replica)


def station_of(
    plan: Plan,
    placement: Placement,
    profiles: Profiles,
    rng: np.random.Generator,
    table: PredictionTable | None = None,
) -> Station:
    """The station of a placement, without replicas. The lengths of requests to a language model are drawn from the workload's
    classes by their shares. Raises `InvalidInput` where profiles lack data that the plan needs."""
    profile, item_work = replica_model(plan, placement, profiles, table)
    sigma = jitter_sigma(profile, placement)
    hop_s = HOP_PART * profile.hop_p99_s

    def factor() -> float:
        return math.exp(sigma * rng.normal()) if sigma else 1.0

    if placement.calls_api:
        known = profile.timings[-1].batch_size
        most_at_once = servers_of(plan, placement) or math.inf

        def hosted(rows: IntArray) -> list[ReplicaWork]:
            return [ReplicaWork(1 / most_at_once, service_s(profile, min(len(rows), known)) * factor())] * len(rows)

        return Station(placement, hosted, hop_s, 0.0)
    if profile.token_rates:
        lengths = plan.workload.tokens
        rates = [covering_rate(profile, part) for part in lengths]
        parts = [
            ReplicaWork(
                min(1.0, 1 / (r.requests_per_s * r.latency_p99_s)),
                max(r.latency_p99_s, 1 / r.requests_per_s) / placement.share,
            )
            for r in rates
        ]
        shares = np.array([part.share for part in lengths])

        def by_tokens(rows: IntArray) -> list[ReplicaWork]:
            drawn = rng.choice(len(parts), len(rows), p=shares / shares.sum())
            return [parts[i] for i in drawn]

        return Station(placement, by_tokens, hop_s, profile.load_s)
    times = service_times(placement, profile, placement.batch_size, np.arange(placement.batch_size + 1)).tolist()

    def by_batch(rows: IntArray) -> list[ReplicaWork]:
        if item_work is None:
            return [ReplicaWork(1.0, times[len(rows)] * factor())]

        seconds = float(service_times(placement, profile, placement.batch_size, item_work[rows].sum()))
        return [ReplicaWork(1.0, seconds * factor())]

    return Station(placement, by_batch, hop_s, profile.load_s, time_slice_of(plan, placement, profiles))
