"""The router forms batches, escalates like the offline evaluation, and records every call and answer."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.cost.capacity import at_work, in_flight
from coe.router.capacity import MIN_LONE_ARRIVALS, ArrivalGaps
from coe.router.queries import MemberReply
from coe.types import Cascade, Placement, Tier
from coe.types.records import Answer
from tests.support import factories
from tests.support.core_case import CASCADE, TABLE, Service, placement


@pytest.mark.parametrize(
    "cascade",
    [
        CASCADE,
        factories.cascade(threshold=0.8),
        Cascade(
            tiers=(
                Tier(members=("small", "other"), quorum=2),
                Tier(members=("middle",), rule="score", threshold=0.7),
                Tier(members=("large",)),
            )
        ),
        Cascade(
            tiers=(
                Tier(members=("small", "other"), rule="score", threshold=0.8),
                Tier(members=("middle",), rule="vote", quorum=3, carry=1),
                Tier(members=("large",), rule="score", carry=2),
            )
        ),
        Cascade(
            top_k=2,
            temperatures={"small": 1.5},
            tiers=(
                Tier(members=("small", "other"), rule="score", threshold=0.8, dispatch="staged"),
                Tier(members=("middle", "large"), rule="mean", carry=1, dispatch="staged"),
            ),
        ),
    ],
    ids=["vote", "score", "three tiers", "carried", "staged and carried"],
)
def test_router_matches_offline_evaluation(cascade: Cascade) -> None:
    service = Service(cascade)
    answers = service.ask_one_by_one()
    routing = route(cascade, TABLE)
    accounted = {m: sum(r.items for r in service.runs if r.member == m) for m in cascade.members}
    assert accounted == dict(zip(cascade.members, routing.asked.sum(axis=0).tolist(), strict=True))
    assert [(a.answer, a.tier) for a in answers if isinstance(a, Answer)] == list(
        zip(routing.answer.tolist(), routing.tier.tolist(), strict=True)
    )
    assert not any(a.degraded for a in answers if isinstance(a, Answer))


def test_requests_share_batches_with_one_call_per_member() -> None:
    service = Service(CASCADE)
    service.ask_one_by_one()
    for member in CASCADE.tiers[0].members:
        sizes = [n for m, n in service.batches if m == member]
        assert sum(sizes) <= len(TABLE)
        assert max(sizes) == 8
        assert len(sizes) <= len(TABLE) / 4
    escalated = [n for m, n in service.batches if m == "large"]
    assert max(escalated) > 1, "escalated queries of several batches form one"


def test_small_batch_grows_while_all_replicas_are_busy() -> None:
    service = Service(factories.cascade(first=("small",)), batch_size=16, latency_s=10.0)
    everyone_is_there = asyncio.Event()

    async def waits(where: Placement, batch: np.ndarray) -> MemberReply:
        await everyone_is_there.wait()
        return service.honest(where, batch)

    async def talk() -> None:
        asked = [asyncio.ensure_future(service.asked([0]))]
        while not service.batches:
            await asyncio.sleep(0.001)
        for row in range(1, 6):
            asked.append(asyncio.ensure_future(service.asked([row])))
            await asyncio.sleep(0.004)  # twice what a batch waits
        everyone_is_there.set()
        await asyncio.gather(*asked)

    service.faults["small"] = waits
    service.during(talk())
    assert [n for member, n in service.batches if member == "small"] == [1, 5]


def test_half_full_or_remote_batch_is_sent_to_a_busy_replica() -> None:
    assert [at_work(placement("small"), 2), in_flight(placement("small"), 2)] == [2, 4]
    assert at_work(placement("small"), 2, 0.0) == 4
    round_trip_s = 2.5 * placement("small").full_s
    assert [at_work(placement("small"), 2, round_trip_s), in_flight(placement("small"), 2, round_trip_s)] == [10, 10]
    service = Service(factories.cascade(first=("small",)), batch_size=4)
    service.faults["small"] = service.slow(0.05)
    service.ask(range(6))  # a full batch, and one that is half full
    first, second = (r.start_s for r in service.runs if r.member == "small")
    assert second - first < 0.04


def test_single_client_soon_skips_the_batch_wait() -> None:
    waited_s: list[float] = []
    cascade = factories.cascade(first=("small",))
    service = Service(cascade)
    service.core = service.core_of(
        cascade,
        [placement(m) for m in cascade.members],
        0.2,
        on_batch_start=lambda tier, waited: waited_s.extend(waited if tier == 0 else ()),
    )

    async def one_after_the_other() -> None:
        for row in range(2 * MIN_LONE_ARRIVALS):
            await asyncio.sleep(0.002)
            await service.asked([row])
        await asyncio.gather(*(asked_after(0.0001 * row, row) for row in range(3)))

    async def asked_after(delay_s: float, row: int) -> None:
        await asyncio.sleep(delay_s)
        await service.asked([row])

    service.during(one_after_the_other())
    alone, together = waited_s[:-2], waited_s[-2:]
    assert min(alone[: MIN_LONE_ARRIVALS // 2]) == pytest.approx(0.002, rel=0.01)
    assert np.median(alone[-MIN_LONE_ARRIVALS // 2 :]) < 0.001
    assert max(together) == pytest.approx(0.002, rel=0.01)


def test_client_faster_than_the_batch_wait_soon_skips_it() -> None:
    waited_s: list[float] = []
    cascade = factories.cascade(first=("small",))
    service = Service(cascade)
    service.core = service.core_of(
        cascade,
        [placement(m) for m in cascade.members],
        0.2,
        on_batch_start=lambda _tier, waited: waited_s.extend(waited),
    )

    async def one_after_the_other() -> None:
        for _ in range(3 * MIN_LONE_ARRIVALS):
            await service.asked([0])

    service.during(one_after_the_other())
    assert max(waited_s[2 * MIN_LONE_ARRIVALS :]) < 0.001


@pytest.mark.parametrize("expected", [0.003, 0.01, 0.02, 0.05, 0.2, 1.0])
def test_skipping_the_wait_shrinks_batches_by_under_one_percent(expected: float) -> None:
    """`expected` is the number of arrivals per wait, which is what a batch loses if it does not wait."""
    gaps, sent_at_once = ArrivalGaps(wait_s=1.0), 0
    times = np.cumsum(np.random.default_rng(0).exponential(1 / expected, 100_000))
    for at_s in times.tolist():
        gaps.record_arrival(at_s, is_first=False)
        sent_at_once += gaps.are_long
    assert expected * sent_at_once / len(times) < 0.01


def test_batches_are_split_by_bytes() -> None:
    service = Service(CASCADE)
    service.core = service.core_of(CASCADE, [placement(m) for m in CASCADE.members], 0.2, batch_bytes=3 * 4)
    service.ask(range(12))
    assert max(n for _, n in service.batches) == 3


def test_long_text_does_not_pad_a_whole_batch() -> None:
    """In an array, every text is padded to the longest."""
    sent: list[int] = []
    texts = {f"q{n}": np.array(["x" * 900_000 if n == 20 else f"text {n}"]) for n in range(64)}

    async def answer(_where: Placement, batch: np.ndarray) -> MemberReply:
        sent.append(batch.nbytes)
        return MemberReply(np.eye(1, len(TABLE.classes), dtype=np.float32).repeat(len(batch), axis=0), 0.001)

    service = Service(factories.cascade(first=("small",)), batch_size=64, latency_s=5.0)
    service.faults["small"] = service.faults["large"] = answer
    answers = service.during(service.core.predict(texts))
    assert not [a for a in answers if not isinstance(a, Answer)]
    assert sum(sent) < 4 * sum(text.nbytes for text in texts.values())


def test_every_call_and_every_answer_is_in_the_ledger() -> None:
    service = Service(CASCADE)
    service.ask_one_by_one()
    made = [r for r in service.runs if r.status not in ("cancelled", "skipped")]
    assert sorted((r.member, r.items) for r in made) == sorted(service.batches)
    answers = [r.query_id for r in service.records if isinstance(r, Answer)]
    assert sorted(answers) == sorted(f"q{row}" for row in range(len(TABLE)))


def test_answers_keep_the_order_of_the_request() -> None:
    rows = [*range(49, 24, -1), *range(25)]
    assert [a.query_id for a in Service(CASCADE).ask(rows) if isinstance(a, Answer)] == [f"q{row}" for row in rows]


def test_internal_error_reaches_the_client_instead_of_hanging(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr("coe.router.voting.decide", broken)
    with pytest.raises(ZeroDivisionError):
        Service(CASCADE).ask([0])


def test_shutdown_records_calls_in_flight_as_canceled() -> None:
    service = Service(CASCADE, latency_s=1.0)
    service.faults["other"] = service.slow(0.6)

    async def talk() -> None:
        question = asyncio.ensure_future(service.asked([0]))
        await asyncio.sleep(0.05)
        await service.core.close()
        await asyncio.sleep(0)
        question.cancel()

    service.during(talk())
    assert {r.member: r.status for r in service.runs} == {"middle": "ok", "small": "ok", "other": "cancelled"}
