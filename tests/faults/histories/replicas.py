"""Replicas that hang, crash and are replaced, and a router's access to them, as in `coe.serving.transport`."""

import asyncio
import random
from dataclasses import dataclass, field

import numpy as np

from coe.router.queries import MemberReply, NodeLost, NoReplica, ReplicaLost, Withdrawn
from coe.serving.surroundings import ModelAccess
from coe.serving.transport import OVERDUE_BATCHES
from coe.types import Placement, Plan
from tests.faults.histories.draws import LAST, Setting
from tests.faults.histories.inputs import BAD_SERIAL, rows_of

STOPS_AFTER_S = {"hang": 8.0, "node": 8.0, "crash": 0.001, "kill": 0.001}
"""The time until a replica's calls fail. A hang takes longer in reality, but this outlasts every query too."""
PAUSE_S = 2.5
"""It exceeds the SLO, but not the time for which a query waits for the last tier."""
ROOMY_SPEEDUP = 10
"""How many times faster than planned the models are in a history without a peak."""


@dataclass(eq=False)
class Replica:
    """A process that runs one batch at a time."""

    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    has_stopped: bool = False
    is_hung: bool = False


@dataclass(frozen=True)
class Loss:
    """A call that has cost its replica, and the working replicas of that model that were left."""

    at_s: float
    serials: tuple[int, ...]
    survivors: int


class Fleet:
    """The replicas of all models.

    Attributes:
        listed: The replicas of each model that Serve lists as running.
        losses: The calls that have cost a replica.
        strikes_next_call: Whether the fault strikes the victim's next call, whatever its items are.
    """

    def __init__(self, plan: Plan, setting: Setting) -> None:
        self.listed = {p.member: [Replica() for _ in range(p.replicas)] for p in plan.placements}
        self.members = {p.deployment: p.member for p in plan.placements}
        self.losses: list[Loss] = []
        self.strikes_next_call = False
        self._setting = setting
        self._classes = len(plan.pool.classes)

    async def run(self, replica: Replica, placement: Placement, batch: np.ndarray) -> MemberReply:
        """Run a batch whose turn has come."""
        member = placement.member
        rows = rows_of(batch)
        serials = tuple(row.serial for row in rows)
        if member == self._setting.victim and (self.strikes_next_call or BAD_SERIAL in serials):
            self.strikes_next_call = False
            await (asyncio.sleep(PAUSE_S) if self._setting.fault == "pause" else self._lose(replica, member, serials))

        busy_s = placement.batch_s(len(batch)) / (1 if self._setting.has_peak else ROOMY_SPEEDUP)
        await asyncio.sleep(busy_s)

        probs = np.zeros((len(batch), self._classes), dtype=np.float32)
        for index, row in enumerate(rows):
            answer, confidence = (row.truth, 1.0) if member == LAST else (row.vote, row.confidence)
            probs[index, answer] = confidence
            probs[index, 1 - answer] = 1 - confidence
        return MemberReply(probs, busy_s, "node")

    async def _lose(self, replica: Replica, member: str, serials: tuple[int, ...]) -> None:
        loop = asyncio.get_running_loop()
        listed = self.listed[member]

        replica.is_hung = True
        survivors = sum(not other.is_hung for other in listed)
        self.losses.append(Loss(loop.time(), serials, survivors))

        hang_s = STOPS_AFTER_S[self._setting.fault]
        unlisted_s = hang_s + self._setting.notice_s
        loop.call_later(hang_s, setattr, replica, "has_stopped", True)
        loop.call_later(unlisted_s, listed.remove, replica)
        loop.call_later(unlisted_s + self._setting.replacement_s, listed.append, Replica())

        await asyncio.sleep(hang_s + 1e-6)
        raise NodeLost if self._setting.fault == "node" else ReplicaLost


@dataclass
class _OpenCall:
    replica: Replica
    weight: int = 1
    has_started: bool = False
    is_withdrawn: bool = False


class Connections(ModelAccess):
    """One router's calls. Each goes to the replica with the fewest of them, and overdue ones count for many."""

    def __init__(self, fleet: Fleet, rng: random.Random) -> None:
        super().__init__(self._call)
        self._fleet = fleet
        self._rng = rng
        self._calls: dict[object, _OpenCall] = {}

    def withdraw(self, reply: asyncio.Future[MemberReply]) -> None:
        """Drop a call unless it has started."""
        if call := self._calls.get(reply):
            call.is_withdrawn = True

    def on_overdue(self, reply: asyncio.Future[MemberReply], /) -> bool:
        """Avoid a call's replica, and return whether it has started the call."""
        if (call := self._calls.get(reply)) is None:
            return True

        call.weight += OVERDUE_BATCHES
        return call.has_started

    def running_replicas(self, deployment: str, /) -> int:
        """Return the number of listed replicas."""
        return len(self._fleet.listed[self._fleet.members[deployment]])

    async def _call(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        connected = [replica for replica in self._fleet.listed[placement.member] if not replica.has_stopped]
        if not connected:
            raise NoReplica

        task = asyncio.current_task()
        call = self._calls[task] = _OpenCall(min(connected, key=self._load))
        try:
            async with call.replica.turn:
                if call.replica.is_hung:
                    raise ConnectionResetError
                if call.is_withdrawn:
                    raise Withdrawn

                call.has_started = True
                return await self._fleet.run(call.replica, placement, batch)
        finally:
            del self._calls[task]

    def _load(self, replica: Replica) -> tuple[int, float]:
        return sum(call.weight for call in self._calls.values() if call.replica is replica), self._rng.random()
