"""Time slicing: the busy processes on a GPU get equal parts of it, whatever their shares.

A batch's *work* is its duration at the replica's planned share, which is also the time that it is billed for. With k
busy processes, the batch runs at `min(max_part, 1 / k) / share` times that speed. `max_part` is 1 unless the replica
spends time on a vCPU, which idle neighbors do not shorten.

The solver needs no model of crowding, because a plan whose small replicas starve a large one fails this simulation.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import NamedTuple

import numpy as np

from coe.types import IntArray, Placement

NO_GPU = -1
_ROUNDING = 1e-9


class TimeSlice(NamedTuple):
    """A replica's planned share of a GPU, and the largest part that it can use."""

    share: float
    max_part: float

    def speed(self, busy_processes: int) -> float:
        """Return the seconds of work that the replica does per second."""
        return min(self.max_part, 1 / busy_processes) / self.share


def assign_gpus(placements: Sequence[Placement], replicas: Sequence[int], is_sliced: Sequence[bool]) -> IntArray:
    """Return the number of each replica's shared GPU, or `NO_GPU`, by first fit in decreasing order of reservation."""
    owners = [number for number, count in enumerate(replicas) for _ in range(count)]
    sliced = [replica for replica, owner in enumerate(owners) if is_sliced[owner]]

    gpus = np.full(len(owners), NO_GPU, dtype=np.int64)
    rooms_by_type: dict[str, dict[int, float]] = defaultdict(dict)
    by_size = sorted(sliced, key=lambda replica: -placements[owners[replica]].reserved_share)

    for owner, own_replicas in groupby(by_size, key=owners.__getitem__):
        share = placements[owner].reserved_share
        rooms = rooms_by_type[placements[owner].node_type]

        # A GPU that has no room for one of a placement's replicas has none for the next.
        candidates = deque(rooms)
        for replica in own_replicas:
            while candidates and rooms[candidates[0]] < share - _ROUNDING:
                candidates.popleft()
            if not candidates:  # a new GPU gets the number of its first replica
                candidates.append(replica)
                rooms[replica] = 1.0

            gpus[replica] = candidates[0]
            rooms[candidates[0]] -= share
    return gpus


@dataclass
class _Batch:
    time_slice: TimeSlice
    work_s: float


class SharedGpu:
    """The batches in progress on one GPU, on the event loop's clock."""

    def __init__(self) -> None:
        self._batches: dict[asyncio.Future[None], _Batch] = {}
        self._updated_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def start(self, work_s: float, time_slice: TimeSlice) -> asyncio.Future[None]:
        """Start a batch, and return a future for its end. A future that is canceled or fails frees the GPU, too."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        done.add_done_callback(self._remove)

        self._advance()
        self._batches[done] = _Batch(time_slice, work_s)
        self._schedule_next_end()
        return done

    def _remove(self, done: asyncio.Future[None]) -> None:
        self._advance()
        del self._batches[done]
        self._schedule_next_end()

    def _advance(self) -> None:
        now_s = asyncio.get_running_loop().time()
        for batch in self._batches.values():
            batch.work_s -= (now_s - self._updated_s) * batch.time_slice.speed(len(self._batches))
        self._updated_s = now_s

    def _schedule_next_end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

        busy = len(self._batches)
        left_s = {done: batch.work_s / batch.time_slice.speed(busy) for done, batch in self._batches.items()}
        if left_s:
            first = min(left_s, key=left_s.__getitem__)
            self._timer = asyncio.get_running_loop().call_later(max(0.0, left_s[first]), finish, first)


def finish(done: asyncio.Future[None]) -> None:
    """End a batch, unless it has been canceled or has failed."""
    if not done.done():
        done.set_result(None)
