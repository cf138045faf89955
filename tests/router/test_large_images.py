"""Images that take long to decode delay no other client, and overdue calls are withdrawn."""

from __future__ import annotations

import asyncio
from typing import Any

import numpy as np
import pytest

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import MemberReply, Overloaded, TooMuchWork, Unanswered, Withdrawn
from coe.types import Cascade, Placement, Tier
from coe.types.records import Answer
from tests.support.core_case import Service, placement, running

SLO_S = 1.0
CASCADE = Cascade(tiers=(Tier(members=("large",)),))
SMALL_S = 0.0001
REPLICA = placement("large", batch_size=16).model_copy(update={"full_batch_s": 0.032})


class OneReplica(Service):
    """A service whose items hold their estimated decoding time. Its replica runs one batch at a time."""

    def __init__(self, slowdown: float = 1.0, **options: Any) -> None:
        super().__init__(CASCADE)
        self.worked_s = 0.0
        self._slowdown = slowdown
        self._replica = asyncio.Lock()
        self._withdrawn: set[object] = set()

        options = {"decoding_s": lambda item: float(item[1]), "withdraw": self._withdrawn.add} | options
        self.core = self.core_of(CASCADE, [REPLICA], SLO_S, **options)

    async def call(self, where: Placement, batch: np.ndarray) -> MemberReply:
        async with self._replica:
            if asyncio.current_task() in self._withdrawn:
                raise Withdrawn
            busy_s = self._slowdown * batch[:, 1].sum()
            self.worked_s += busy_s
            await asyncio.sleep(busy_s)
        return self.honest(where, batch)

    async def send(self, *decoding_s: float, timeout_s: float = np.inf) -> tuple[list[type], float]:
        """Return the types of a request's answers, and its latency."""
        items = {str(number): np.array([0, time_s]) for number, time_s in enumerate(decoding_s)}
        start_s = asyncio.get_running_loop().time()
        answers = await self.core.predict(items, timeout_s=timeout_s)
        return [type(answer) for answer in answers], asyncio.get_running_loop().time() - start_s

    async def start(self, *decoding_s: float, timeout_s: float = np.inf) -> asyncio.Task[tuple[list[type], float]]:
        request = asyncio.ensure_future(self.send(*decoding_s, timeout_s=timeout_s))
        await asyncio.sleep(0.01)
        return request


@pytest.mark.parametrize(
    ("decoding_s", "message"), [([SMALL_S, 1.2], "image 2 of the request"), (1000 * [0.014], "within 10 s")]
)
def test_work_that_cannot_finish_is_rejected_before_it_starts(decoding_s, message):
    service = OneReplica()

    with pytest.raises(TooMuchWork, match=message):
        service.during(service.send(*decoding_s))
    assert service.worked_s == 0


@pytest.mark.parametrize("request_s", [4 * [0.9], 40 * [0.2], 600 * [0.014]], ids=["huge", "large", "many"])
@pytest.mark.parametrize("other_s", [SMALL_S, 0.05], ids=["small", "photo"])
def test_a_heavy_request_is_answered_without_starving_another_client(request_s, other_s):
    service = OneReplica()

    async def talk():
        heavy = await service.start(*request_s)
        while not heavy.done():
            answers, latency_s = await service.send(other_s)
            assert answers == [Answer]
            assert latency_s <= SLO_S
            await asyncio.sleep(0.1)
        return heavy.result()[0]

    assert set(service.during(talk())) == {Answer}


def test_a_bulk_request_of_ordinary_images_delays_only_other_bulk_requests():
    service = OneReplica()
    item_s = REPLICA.full_s / 16
    count = round(3 * SLO_S / item_s)

    async def talk():
        bulk = await service.start(*count * [item_s])
        answers, latency_s = await service.send(item_s)
        assert answers == [Answer]
        assert latency_s < 0.1 * SLO_S

        with pytest.raises(Overloaded):
            await service.send(*count * [item_s])
        return (await bulk)[0]

    assert service.during(talk()) == count * [Answer]


def test_a_query_behind_an_overrunning_image_is_retried_and_answered():
    service = OneReplica(slowdown=2)

    async def talk():
        await service.start(0.8)
        return await service.send(SMALL_S)

    assert service.during(talk())[0] == [Answer]
    assert not service.failures


def test_large_images_get_their_turn_under_a_steady_load():
    service = OneReplica()

    async def talk():
        heavy = await service.start(0.5, 0.5, 0.5)

        async def keep_busy():
            while not heavy.done():
                await service.send(*16 * [SMALL_S])

        await asyncio.gather(keep_busy(), keep_busy())
        return heavy.result()[0]

    assert service.during(talk()) == 3 * [Answer]


def test_admission_counts_work_and_not_queries():
    service = OneReplica()

    async def talk():
        admitted = [await service.start(0.6) for _ in range(3)]
        with pytest.raises(Overloaded):
            await service.send(0.6)
        assert (await service.send(*8 * [SMALL_S]))[0] == 8 * [Answer]
        await asyncio.gather(*admitted)

    service.during(talk())


def test_images_of_the_planned_size_are_batched_as_usual():
    service = OneReplica(slowdown=0, decoding_threads={REPLICA.deployment: 64})

    service.during(service.send(*16 * [0.05]))

    assert [run.items for run in service.runs] == [16]


def test_images_are_dropped_once_they_cannot_meet_their_deadline():
    service = OneReplica()

    answers, _ = service.during(service.send(*10 * [0.4], timeout_s=1.0))

    assert answers == 2 * [Answer] + 8 * [Unanswered]
    assert service.worked_s == pytest.approx(0.8)


def test_a_timeout_ends_only_its_own_request_and_does_not_count_against_the_replica():
    service = OneReplica(slowdown=2)

    async def talk():
        async with running(service.core):
            assert (await service.send(0.8, 0.8))[0] == [Unanswered, Unanswered]
            assert (await service.send(SMALL_S))[0] == [Answer]
            assert service.worked_s == pytest.approx(1.6, abs=0.01), "no retry, and no second image"

            assert (await service.send(0.45))[0] == [Answer]

    run_virtually(talk())
    assert not service.failures


@pytest.mark.parametrize("timeout_s", [0.2, np.inf], ids=["deadline", "slo"])
def test_a_call_that_waits_at_a_replica_beyond_its_time_is_withdrawn_and_not_billed(timeout_s):
    service = OneReplica(decoding_s=None)

    async def talk():
        await service.start(5.0)
        answers, _ = await service.send(*16 * [0.01], timeout_s=timeout_s)
        await asyncio.sleep(10)
        return answers

    assert set(service.during(talk())) == {Unanswered}
    assert {(run.status, run.busy_s) for run in service.runs if run.items == 16} == {("skipped", 0.0)}
