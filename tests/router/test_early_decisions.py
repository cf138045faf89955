"""A query leaves a tier once outstanding votes cannot change it. Its other calls are skipped or billed."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coe.cascade.evaluate import route
from coe.router.queries import Unanswered
from coe.types import Cascade, Tier
from coe.types.records import Answer
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support.core_case import TABLE, Service


def agreed(rows: int) -> PredictionTable:
    """Rows on which the members middle and small agree."""
    answers = TABLE.outputs(("middle", "small")).answers
    return TABLE.rows((answers[:, 0] == answers[:, 1]) & (np.arange(len(TABLE)) < rows))


def test_query_leaves_once_outstanding_votes_cannot_change_it() -> None:
    service = Service(factories.cascade(rule="vote", quorum=2), agreed(20), latency_s=2.0)
    service.faults["other"] = service.slow(0.5)

    async def talk() -> tuple[list[Answer | Unanswered], float]:
        began_s = asyncio.get_running_loop().time()
        answers = await service.asked(range(4))
        took_s = asyncio.get_running_loop().time() - began_s
        await asyncio.sleep(0.6)
        return answers, took_s

    answers, took_s = service.during(talk())
    assert took_s < 0.4
    assert all(isinstance(a, Answer) and a.tier == 0 and not a.degraded for a in answers)
    assert {r.member: r.status for r in service.runs} == {"middle": "ok", "small": "ok", "other": "ok"}


def test_call_that_is_no_longer_needed_is_recorded_as_skipped() -> None:
    """The slow member has two calls in flight. The other batches are decided before either call ends."""
    table = agreed(120)
    service = Service(factories.cascade(rule="vote", quorum=2), table, batch_size=4, latency_s=2.0)
    service.faults["other"] = service.slow(0.2)

    async def talk() -> None:
        await service.asked(range(len(table)))
        await asyncio.sleep(0.5)

    service.during(talk())
    of_other = [r for r in service.runs if r.member == "other"]
    saved = sum(r.items for r in of_other if r.status == "skipped")
    made = sum(n for m, n in service.batches if m == "other")
    assert saved > 0
    assert saved + made == len(table)
    assert all(r.busy_s == 0 for r in of_other if r.status == "skipped")


@settings(max_examples=15)
@given(
    quorum=st.integers(2, 3),
    batch_size=st.integers(1, 9),
    delays_ms=st.tuples(*[st.integers(0, 6)] * 4),
    dispatch=st.sampled_from(["parallel", "staged"]),
)
def test_member_speeds_affect_neither_answers_nor_accounting(
    quorum: int, batch_size: int, delays_ms: tuple[int, ...], dispatch: str
) -> None:
    table = TABLE.rows(np.arange(len(TABLE)) < 30)
    base = factories.cascade(rule="vote", quorum=quorum)
    first = base.tiers[0].model_copy(update={"dispatch": dispatch})
    cascade = base.model_copy(update={"tiers": (first, *base.tiers[1:])})
    service = Service(cascade, table, batch_size=batch_size, latency_s=5.0)
    service.faults = {m: service.slow(d / 1e3) for m, d in zip(cascade.members, delays_ms, strict=True)}
    answers = service.ask()
    routing = route(cascade, table)
    assert [(a.answer, a.tier, a.degraded) for a in answers if isinstance(a, Answer)] == [
        (a, t, False) for a, t in zip(routing.answer.tolist(), routing.tier.tolist(), strict=True)
    ]
    accounted = [sum(r.items for r in service.runs if r.member == m) for m in cascade.members]
    assert accounted == routing.asked.sum(axis=0).tolist()
    assert len([r for r in service.records if isinstance(r, Answer)]) == len(table)


@pytest.mark.parametrize("quorum", [2, 3])
@pytest.mark.parametrize("carries", [False, True])
def test_a_query_waits_for_a_slow_vote_only_if_its_outcome_or_the_next_tier_needs_it(quorum, carries):
    first = Tier(members=("middle", "other", "small"), rule="vote", quorum=quorum)
    last = Tier(members=("large",), rule="pool:1,0.3,0.3,0.3", carry=1) if carries else Tier(members=("large",))
    cascade = Cascade(tiers=(first, last))
    service = Service(cascade, batch_size=len(TABLE), latency_s=2.0)
    service.faults["other"] = service.slow(0.5)

    answers = service.ask()

    assert [answer.answer for answer in answers] == route(cascade, TABLE).answer.tolist()
    middle, small = TABLE.outputs(("middle", "small")).answers.T
    leaves_early = middle == small if quorum == 2 else (middle != small) & (not carries)
    assert [answer.done_s - answer.arrival_s < 0.5 for answer in answers] == leaves_early.tolist()
