"""Deadlines, load shedding, and the throughput estimate that bounds a tier's queue."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import numpy as np
import pytest

from coe.router import admission
from coe.router.admission import Admission, observe_throughput, throughput_per_s
from coe.router.queries import Overloaded, Unanswered
from coe.types import Cascade, Tier
from coe.types.records import Answer
from tests.support.core_case import CASCADE, TABLE, Service, fails, hangs, items, placement


def test_deadline_is_split_among_the_tiers_and_met() -> None:
    service = Service(CASCADE, latency_s=10.0)
    service.faults = dict.fromkeys(CASCADE.members, hangs)

    async def talk() -> tuple[list[Answer | Unanswered], float]:
        began_s = asyncio.get_running_loop().time()
        answers = await service.asked(range(4), timeout_s=0.2)
        return answers, asyncio.get_running_loop().time() - began_s

    answers, took_s = service.during(talk())
    assert all(isinstance(a, Unanswered) for a in answers)
    assert 0.15 < took_s < 0.5
    assert {m for m, _ in service.batches} == set(CASCADE.members), "the last tier had its part of the time"


def test_throughput_is_estimated_only_while_saturated() -> None:
    state = Admission(batch_size=4, replicas=1, planned_per_s=100.0, slo_s=1.0)
    assert throughput_per_s(state) == 100.0
    for end in range(1, 60):  # four items every tenth of a second
        observe_throughput(state, end / 10, 4, is_saturated=True)
    assert throughput_per_s(state) == pytest.approx(40.0, rel=0.05)
    assert throughput_per_s(replace(state, planned_per_s=45.0)) == 45.0, "a little less than planned may be chance"
    for _ in range(12):  # it is not full any more: it may be as fast as planned again
        observe_throughput(state, 100.0, 1, is_saturated=False)
    assert throughput_per_s(state) == 100.0


@pytest.mark.parametrize("is_down", [False, True])
def test_throughput_estimate_ignores_batches_with_missing_votes(is_down: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the router would reject queries for a while after a member hung."""
    service = Service(CASCADE, batch_size=2)
    told: list[bool] = []

    def ended(state: Admission, _now_s: float, _items: int, is_saturated: bool) -> None:
        if state is service.core.tiers[0].admission:
            told.append(is_saturated)

    monkeypatch.setattr(admission, "observe_throughput", ended)
    if is_down:
        service.faults["small"] = fails
    answers = TABLE.outputs(("middle", "other")).answers
    open_without = np.flatnonzero(answers[:, 0] == answers[:, 1])[:20]  # others leave before the vote is missing
    service.ask(open_without.tolist())
    assert len(told) == 10
    assert any(told) != is_down


def test_replicas_that_finish_together_do_not_inflate_the_throughput() -> None:
    state = Admission(batch_size=1, replicas=2, planned_per_s=4.0, slo_s=1.0)
    for second in range(60):
        for offset_s in (0.0, 0.001):
            observe_throughput(state, second + offset_s, 1, is_saturated=True)
    assert throughput_per_s(state) == pytest.approx(2.0, rel=0.1)


def test_a_full_last_tier_rejects_only_the_hard_items_of_later_requests() -> None:
    votes = TABLE.outputs(CASCADE.tiers[0].members).answers
    is_easy = (votes == votes[:, :1]).all(axis=1)
    easy = np.flatnonzero(is_easy).tolist()
    hard = np.flatnonzero(~is_easy).tolist()

    service = Service(CASCADE, batch_size=2)
    service.faults["large"] = service.slow(0.15)

    async def talk() -> None:
        many = {f"q{number}": np.array(hard[:1], dtype=np.float32) for number in range(20)}
        earlier = []
        for _ in range(60):
            earlier.append(asyncio.ensure_future(service.core.predict(many)))
            await asyncio.sleep(0.1)

        with pytest.raises(Overloaded):
            await service.core.predict(items(hard[:2]))
        mixed = await service.core.predict(items([easy[0], hard[0]]))
        assert [type(answer) for answer in mixed] == [Answer, Unanswered]
        assert mixed.retry_after_s

        admitted = [a for a in await asyncio.gather(*earlier, return_exceptions=True) if not isinstance(a, Overloaded)]
        assert 1 < len(admitted) < len(earlier)
        assert all(isinstance(a, Answer) for answers in admitted for a in answers), "a request is never cut short"

    service.during(talk())


@pytest.mark.parametrize("cascade", [CASCADE, Cascade(tiers=(Tier(members=("small", "middle", "large")),))])
def test_rejecting_degraded_answers_leaves_only_those_of_a_healthy_service(cascade: Cascade) -> None:
    service = Service(cascade)
    service.core = service.core_of(cascade, [placement(m) for m in cascade.members], 0.2, rejects_degraded=True)
    service.faults["large"] = fails
    answers = service.during(service.core.predict(items(range(len(TABLE)))))

    given = {(a.query_id, a.answer) for a in answers if isinstance(a, Answer)}
    assert given
    assert given < {(a.query_id, a.answer) for a in Service(cascade).ask() if isinstance(a, Answer)}
    assert answers.retry_after_s
