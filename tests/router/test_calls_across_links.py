"""Calls with a long network delay, on a virtual clock: planned links and unplanned slowdowns."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.queries import MemberReply, Overloaded
from coe.types import Cascade, Placement, Tier
from coe.types.records import Answer, Record

BUSY_S = 0.01
NEAR, STANDBY = "t4-node", "a100-node"


def placement(node_type: str, traffic: float, **changes: object) -> Placement:
    """One query at a time, a hundred per second."""
    fields: dict[str, object] = {
        "member": "small", "node_type": node_type, "replicas": 1, "share": 0.5, "batch_size": 1, "traffic": traffic,
        "expected_batch": 1.0, "expected_busy_s": BUSY_S, "full_batch_s": BUSY_S, "utilisation": 0.1,
    }  # fmt: skip
    return Placement.model_validate(fields | changes)


class Way:
    """A router with a network delay for each node type. A replica runs one batch at a time."""

    def __init__(self, placements: list[Placement], way_s: dict[str, float], *, is_planned: bool) -> None:
        self.way_s = way_s
        self.asked: list[str] = []
        self.records: list[Record] = []
        context = RouterContext(
            ("no", "yes"),
            wait_s=0.002,
            latency_s=0.5,
            round_trip_s={p.deployment: way_s[p.node_type] for p in placements} if is_planned else {},
            call=self.call,
            clock=lambda: asyncio.get_running_loop().time(),
            record=self.records.append,
        )
        self.core = RouterCore(Cascade(tiers=(Tier(members=("small",)),)), placements, context)
        self._free_s: dict[str, float] = {}

    async def call(self, where: Placement, batch: np.ndarray) -> MemberReply:
        self.asked.append(where.node_type)
        await asyncio.sleep(self.way_s[where.node_type] / 2)
        now = asyncio.get_running_loop().time()
        self._free_s[where.node_type] = free_s = max(now, self._free_s.get(where.node_type, 0.0)) + BUSY_S
        await asyncio.sleep(free_s - now + self.way_s[where.node_type] / 2)
        return MemberReply(np.tile(np.array([0.1, 0.9], dtype=np.float32), (len(batch), 1)), BUSY_S)

    def refused(self, per_s: float, count: int) -> int:
        """Send `count` evenly spaced queries and return how many were rejected."""

        async def one(number: int) -> bool:
            await asyncio.sleep(number / per_s)
            try:
                await self.core.predict({f"q{number}": np.array([0.0])})
            except Overloaded:
                return True
            return False

        async def run() -> int:
            queues = asyncio.ensure_future(self.core.run())
            refused = await asyncio.gather(*(one(number) for number in range(count)))
            queues.cancel()
            await self.core.close()
            return sum(refused)

        return run_virtually(run())

    @property
    def slowest_s(self) -> float:
        return max(r.done_s - r.arrival_s for r in self.records if isinstance(r, Answer))

    @property
    def slots_taken(self) -> int:
        return sum(slots.taken for tier in self.core.tiers for slots in tier._capacity.calls.values())


def test_remote_replica_reaches_its_planned_throughput() -> None:
    """With a delay of 0.2 s, two calls in flight would serve only 10 of 80 queries/s. A link allows more."""
    far = Way([placement(NEAR, 1.0)], {NEAR: 0.2}, is_planned=True)
    assert far.refused(80.0, 400) == 0
    assert far.slowest_s < 0.3


@pytest.mark.parametrize("api", [None, "hosted"])
def test_slow_placement_spills_over_to_a_self_hosted_standby(api: str | None) -> None:
    """No call is late, but two in flight serve only 10 of 60 queries/s. A hosted standby would add unplanned fees."""
    placements = [placement(NEAR, 1.0), placement(STANDBY, 0.0, api=api)]
    slow = Way(placements, {NEAR: 0.2, STANDBY: 0.0}, is_planned=False)
    refused = slow.refused(60.0, 300)
    assert slow.slots_taken == 0
    if api is None:
        assert refused == 0
        assert slow.slowest_s < 0.5
        assert {NEAR, STANDBY} == set(slow.asked)
    else:
        assert refused > 0
        assert set(slow.asked) == {NEAR}


def test_standby_is_unused_while_the_network_is_as_planned() -> None:
    placements = [placement(NEAR, 1.0), placement(STANDBY, 0.0)]
    calm = Way(placements, {NEAR: 0.005, STANDBY: 0.0}, is_planned=False)
    assert calm.refused(90.0, 400) == 0
    assert set(calm.asked) == {NEAR}


def test_disconnecting_clients_leak_no_slots() -> None:
    way = Way(
        [placement(NEAR, 1.0), placement(STANDBY, 0.0, api="hosted")], {NEAR: 0.3, STANDBY: 0.0}, is_planned=False
    )

    async def run() -> None:
        queues = asyncio.ensure_future(way.core.run())
        asking = [asyncio.ensure_future(way.core.predict({f"q{n}": np.array([0.0])})) for n in range(4)]
        await asyncio.sleep(0.1)
        await way.core.abort()
        queues.cancel()
        for one in asking:
            one.cancel()

    run_virtually(run())
    assert way.slots_taken == 0
