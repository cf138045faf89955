"""The choice of a placement: planned traffic, backoff after errors and timeouts, and failover to standbys."""

from __future__ import annotations

import asyncio

import numpy as np

from coe.router.circuit_breaker import PlacementPicker
from coe.router.queries import MemberReply, Unanswered
from coe.types import Placement
from coe.types.records import Answer
from tests.support import factories
from tests.support.core_case import CASCADE, Service, hangs, placement


def test_traffic_is_divided_as_planned() -> None:
    picker = PlacementPicker([0.7, 0.3])
    order = [picker.pick() for _ in range(100)]
    assert order.count(0) == 70
    assert order[:10].count(1) == 3


def test_standby_replaces_a_failed_placement_during_backoff() -> None:
    picker = PlacementPicker([1.0, 0.0])
    assert [picker.pick(0.0) for _ in range(3)] == [0, 0, 0]
    picker.breakers[0].on_failure(0.0)
    picker.breakers[0].on_failure(0.01)  # the other calls of the same outage do not extend the backoff
    assert [picker.pick(0.5) for _ in range(3)] == [1, 1, 1]
    assert [picker.pick(1.1) for _ in range(3)] == [0, 1, 1]  # one trial call
    picker.breakers[0].on_failure(1.2)
    assert picker.pick(2.5) == 1  # the trial failed: the backoff doubles
    assert picker.pick(3.3) == 0
    picker.breakers[0].on_reply(3.4)
    assert [picker.pick(3.4) for _ in range(3)] == [0, 0, 0]


def test_round_robin_continues_if_all_placements_have_failed() -> None:
    picker = PlacementPicker([0.5, 0.5])
    picker.breakers[0].on_failure(0.0)
    picker.breakers[1].on_failure(0.0)
    assert sorted(picker.pick(0.1) for _ in range(4)) == [0, 0, 1, 1]


def test_unresponsive_placement_gets_no_call_during_backoff() -> None:
    picker = PlacementPicker([1.0])
    picker.breakers[0].on_timeout(now_s=1.0, sent_s=0.5)
    assert picker.pick(1.5) is None
    assert [picker.pick(2.1) for _ in range(2)] == [0, None]  # one trial call
    picker.breakers[0].on_reply(3.5, is_late=True)
    assert picker.pick(2.3) == 0


def test_prompt_error_clears_the_unresponsive_state() -> None:
    picker = PlacementPicker([1.0])
    picker.breakers[0].on_timeout(now_s=1.0, sent_s=0.5)
    picker.breakers[0].on_failure(1.1, is_late=True)  # a call that had timed out before
    assert picker.pick(1.5) is None
    assert picker.pick(2.1) == 0
    picker.breakers[0].on_failure(2.2)
    assert [picker.pick(2.3) for _ in range(2)] == [0, 0]


def test_placement_stays_in_use_if_only_one_replica_hangs() -> None:
    picker = PlacementPicker([1.0])
    picker.breakers[0].on_reply(0.7)
    picker.breakers[0].on_timeout(now_s=1.0, sent_s=0.5)
    assert picker.pick(1.5) == 0


def test_unresponsive_member_is_an_immediate_missing_vote() -> None:
    service = Service(CASCADE, latency_s=0.05)
    service.faults["small"] = hangs

    async def two_rounds() -> list[float]:
        seconds = []
        for _ in range(2):
            began_s = asyncio.get_running_loop().time()
            await service.asked([0])
            seconds.append(asyncio.get_running_loop().time() - began_s)
        return seconds

    late, at_once = service.during(two_rounds())
    assert late > 0.045  # the SLO
    assert at_once < 0.05
    assert sum(name == "small" for name, _ in service.batches) == 1


def test_short_client_deadline_does_not_trip_the_breaker() -> None:
    """The reply missed the client's deadline but met the SLO."""
    service = Service(CASCADE, latency_s=1.0)
    standby = placement("small", node_type="a100-node", traffic=0.0)
    service.core = service.core_of(CASCADE, [*map(placement, CASCADE.members), standby], latency_s=1.0)
    asked: list[str] = []

    async def by_place(where: Placement, batch: np.ndarray) -> MemberReply:
        asked.append(where.node_type)
        return await service.slow(0.05)(where, batch)

    service.faults["small"] = by_place

    async def hurried_then_patient() -> Answer | Unanswered:
        await service.asked([0], timeout_s=0.01)
        await asyncio.sleep(0.1)
        (answer,) = await service.asked([0])
        return answer

    patient = service.during(hurried_then_patient())
    assert asked == ["t4-node", "t4-node"]
    assert service.failures == []
    assert isinstance(patient, Answer)
    assert not patient.degraded


def test_calls_go_to_the_standby_while_a_placement_hangs() -> None:
    """The first queries wait for the timeout. The standby then answers them and all later ones."""
    cascade = factories.cascade(first=("small",))
    service = Service(cascade, latency_s=0.2)
    standby = placement("large", node_type="a100-node", traffic=0.0)
    placements = [placement("small"), placement("large"), standby]
    service.core = service.core_of(cascade, placements, latency_s=0.4, on_overdue=lambda _: False)  # it is paused
    hang = service.slow(60.0)

    async def by_place(where: Placement, batch: np.ndarray) -> MemberReply:
        return await hang(where, batch) if where.node_type == "t4-node" else service.honest(where, batch)

    service.faults["large"] = by_place

    async def twenty_at_a_time() -> list[Answer | Unanswered]:
        found = []
        for start in range(0, len(service.table), 20):
            found += await service.asked(range(start, start + 20))
        await service.core.abort()
        return found

    answers = service.during(twenty_at_a_time())
    assert all(isinstance(a, Answer) for a in answers)
    late = [isinstance(a, Answer) and a.status == "fallback" for a in answers]
    assert not any(late)
    seconds = [a.done_s - a.arrival_s for a in answers if isinstance(a, Answer)]
    assert max(seconds[:20]) > 0.2
    assert max(seconds[20:]) < 0.2
