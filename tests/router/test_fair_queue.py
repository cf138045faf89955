"""Each tier is shared among requests by their work. The tests run two tiers on a virtual clock."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.audit_queue import is_audit_call
from coe.router.audits import AuditSampler
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.queries import MemberReply, Overloaded
from coe.router.work import SHORT_LENGTH
from coe.types import Audits, Cascade, Placement, Tier
from coe.types.records import Answer, Audit, BatchRun, Record
from coe.types.sizes import SizeCurve
from tests.support import report_case
from tests.support.core_case import placement, running

SLO_S = 1.0
BATCH_SIZE = 16
ITEM_S = {"small": 0.001, "large": 0.02}
CASCADE = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.9), Tier(members=("large",))))
CURVE = SizeCurve(sizes=(SHORT_LENGTH, 2 * SHORT_LENGTH), work=(1, 2))

# An item is whether it escalates, and its work.
EASY = (0, 1)
HARD = (1, 1)
EASY_DOCUMENT = (0, 20)
DOCUMENT = (1, 20)


def now_s() -> float:
    return asyncio.get_running_loop().time()


class TwoTiers:
    """A service whose replicas run one batch at a time. `work_of` gives a batch's real work from that of its items."""

    def __init__(
        self, replicas: int = 1, *, audited: float = 0.0, work_of: Callable[[Any], float] = sum, **planned: Any
    ) -> None:
        self.records: list[Record] = []
        self.audit_calls = 0
        self._work_of = work_of
        self._replicas = {member: asyncio.Semaphore(replicas) for member in ITEM_S}

        placements = [
            placement(member, BATCH_SIZE).model_copy(update={"expected_busy_s": item_s, "replicas": replicas} | planned)
            for member, item_s in ITEM_S.items()
        ]
        context = RouterContext(
            ("a", "b"),
            wait_s=0.002,
            latency_s=SLO_S,
            call=self._call,
            clock=now_s,
            record=self.records.append,
            reach=(1.0, 0.1),
            item_length=lambda item: int(SHORT_LENGTH * item[1]),
            mean_length=SHORT_LENGTH,
        )

        sampler = None
        if audited:
            audits = Audits(share=audited, usd_per_hour=1e6, alarm_above=0.05)
            plan = report_case.plan(certified=False)
            sampler = AuditSampler(audits, plan, np.random.default_rng(0), 0.0)
            placements = [p.model_copy(update={"node_type": plan.offers[0].node_type}) for p in placements]
        self.core = RouterCore(CASCADE, placements, context, sampler)

    async def _call(self, where: Placement, batch: np.ndarray) -> MemberReply:
        self.audit_calls += is_audit_call.get()
        busy_s = ITEM_S[where.member] * float(self._work_of(batch[:, 1]))
        async with self._replicas[where.member]:
            await asyncio.sleep(busy_s)
        return MemberReply(np.where(batch[:, :1], [0.6, 0.4], [1.0, 0.0]), busy_s)

    async def send(self, items: list[tuple[int, int]], after_s: float = 0.0) -> float:
        """Return a request's latency, or infinity unless all its items are answered as planned."""
        await asyncio.sleep(after_s)
        start_s = now_s()
        try:
            answers = await self.core.predict({str(number): np.array(item) for number, item in enumerate(items)})
        except Overloaded:
            return math.inf

        is_answered = all(isinstance(answer, Answer) and not answer.degraded for answer in answers)
        return now_s() - start_s if is_answered else math.inf

    def singles(self, rate_per_s: float, seconds: float) -> list[Any]:
        """Return Poisson arrivals of single items that escalate."""
        gaps_s = np.random.default_rng(0).exponential(1 / rate_per_s, int(rate_per_s * seconds))
        return [self.send([HARD], after_s) for after_s in np.cumsum(gaps_s).tolist()]

    def run(self, *requests: Any) -> list[Any]:
        async def serve() -> list[Any]:
            async with running(self.core):
                return await asyncio.gather(*requests)

        return run_virtually(asyncio.wait_for(serve(), 1000))

    def batches(self, member: str) -> list[BatchRun]:
        return [record for record in self.records if isinstance(record, BatchRun) and record.member == member]


BULK = {"texts": 1000 * [HARD], "documents": 30 * [DOCUMENT], "mixed": 8 * [*30 * [EASY, HARD], DOCUMENT]}


@pytest.mark.parametrize("kind", BULK)
@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("curve", [None, CURVE], ids=["no curve", "curve"])
def test_single_queries_meet_the_slo_beside_a_bulk_request(kind, replicas, curve):
    service = TwoTiers(replicas, work_by_length=curve)

    bulk_s, *singles_s = service.run(service.send(BULK[kind], 1.0), *service.singles(20 * replicas, 10 / replicas))

    assert SLO_S < bulk_s < math.inf
    assert max(singles_s) <= SLO_S


def test_a_request_of_many_calls_is_bulk_however_fast_they_are_planned_to_be():
    service = TwoTiers(batch_size=1, expected_busy_s=0.0001)

    bulk_s, *singles_s = service.run(service.send(500 * [HARD]), *service.singles(5, 10))

    assert bulk_s < math.inf
    assert max(singles_s) <= SLO_S


def test_documents_in_requests_of_their_own_delay_no_short_text():
    service = TwoTiers()

    latencies_s = service.run(*(service.send([DOCUMENT], 3.0) for _ in range(16)), *service.singles(20, 10))

    assert max(latencies_s[:16]) < math.inf
    assert max(latencies_s[16:]) <= SLO_S


@pytest.mark.parametrize("kind", BULK)
@pytest.mark.parametrize("replicas", [1, 3])
def test_a_bulk_request_keeps_an_idle_service_busy(kind, replicas):
    service = TwoTiers(replicas)
    work_s = ITEM_S["large"] * sum(work for escalates, work in BULK[kind] if escalates)

    assert service.run(service.send(BULK[kind]))[0] < work_s / replicas + SLO_S / 2


@pytest.mark.parametrize("item", [HARD, DOCUMENT], ids=["texts", "truncated documents"])
def test_a_bulk_request_gets_full_batches_on_an_idle_service(item):
    service = TwoTiers(work_of=len)

    service.run(service.send(400 * [item]))

    assert np.median([batch.items for batch in service.batches("large")]) == BATCH_SIZE


def test_bulk_requests_get_equal_work_and_not_equal_items():
    service = TwoTiers()

    _, texts_s = service.run(service.send(40 * [DOCUMENT]), service.send(200 * [HARD], 1.0))

    assert texts_s == pytest.approx(2 * 200 * ITEM_S["large"], rel=0.1)


@pytest.mark.slow
def test_a_bulk_request_gets_a_tenth_of_an_overloaded_tier():
    service = TwoTiers()

    bulk_s, *_ = service.run(service.send(150 * [HARD]), *service.singles(60, 40))

    assert bulk_s < 11 * 150 * ITEM_S["large"]


def test_a_backlog_rejects_only_the_bulk_requests_that_it_would_delay_beyond_the_slo():
    service = TwoTiers()

    latencies_s = service.run(service.send(1000 * [HARD]), service.send(1000 * [HARD], 2), service.send(30 * [HARD], 4))

    assert [math.isfinite(latency_s) for latency_s in latencies_s] == [True, False, True]


def test_a_bulk_request_ends_at_its_deadline_beside_another():
    service = TwoTiers()

    async def send_with_deadline():
        await service.core.predict({str(number): np.array(DOCUMENT) for number in range(30)}, timeout_s=3.0)
        return now_s()

    assert service.run(send_with_deadline(), service.send(30 * [DOCUMENT]))[0] < 3.0 + SLO_S


def test_the_rest_of_a_canceled_bulk_request_is_dropped():
    service = TwoTiers()

    async def cancel():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(service.send(1000 * [HARD]), 2.0)
        await asyncio.sleep(SLO_S)
        assert service.core.is_idle

    service.run(cancel())
    assert sum(isinstance(record, Answer) for record in service.records) == 1000


def test_audits_of_documents_take_turns_with_queries():
    service = TwoTiers(audited=1.0)

    _, *singles_s = service.run(service.send(12 * [EASY_DOCUMENT], 1.0), *service.singles(20, 15))

    assert max(singles_s) <= SLO_S
    assert [record.outcome for record in service.records if isinstance(record, Audit)] == 12 * ["same"]
    assert service.audit_calls == 12


def test_texts_of_the_usual_length_become_ordinary():
    service = TwoTiers(work_of=len)

    earlier = (service.send([DOCUMENT], number / 10) for number in range(50))
    service.run(*earlier, service.send(10 * [DOCUMENT], 6.0))

    assert service.batches("large")[-1].items == 10


def test_large_texts_do_not_hide_a_replica_that_hangs():
    service = TwoTiers(work_of=lambda _work: 1e7)

    async def send_documents():
        for number in range(6):
            await service.send([(1, 10_000 + number)] * 2)
        assert service.core.tiers[0].retry_in_s() is not None

    service.run(send_documents())
