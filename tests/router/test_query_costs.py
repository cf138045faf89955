"""The cost of each query: shares that add up to the ledger, with unknown costs left unknown."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import numpy as np
import pytest

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.queries import Answers, CostTracker, MemberReply, Query
from coe.types import Placement
from coe.types.records import Answer, BatchRun, Record
from tests.support import factories
from tests.support.core_case import items, placement, recorded, running, until_idle

PRICE = {"small": 1.0, "middle": 2.0, "other": 3.0, "large": 5.0}
TABLE = factories.table(n=60)


class World:
    """A router whose members report a fee and tokens for each item. It keeps its records and queries."""

    def __init__(self, slow: str = "", failing: str = "", hosted: Sequence[str] = (), *, prices: bool = True) -> None:
        cascade = factories.cascade(rule="vote", quorum=3)
        self.records: list[Record] = []
        self.queries: list[Query] = []
        self._slow, self._failing = slow, failing
        placements = [placement(m).model_copy(update={"api": "big-1"} if m in hosted else {}) for m in cascade.members]
        context = RouterContext(
            TABLE.classes,
            wait_s=0.002,
            latency_s=0.5,
            call=self._call,
            clock=lambda: asyncio.get_running_loop().time(),
            record=self.records.append,
            listener=self,
            costs=CostTracker({p.deployment: PRICE[p.member] for p in placements}) if prices else None,
        )
        self.core = RouterCore(cascade, placements, context)

    async def _call(self, where: Placement, batch: np.ndarray) -> MemberReply:
        await asyncio.sleep(0.2 if where.member == self._slow else 0.001)
        if where.member == self._failing:
            raise RuntimeError("down")
        rows = batch[:, 0].astype(int)
        probs = recorded(TABLE, where.member, rows)
        if where.api is None:
            return MemberReply(probs, 0.01 * len(rows), "node-1")
        fees, counts = 0.5 * rows, np.stack([rows, rows % 7], axis=1)
        return MemberReply(probs, 0.0, fee_usd=float(fees.sum()), item_fees_usd=fees, tokens=counts)

    def ask(self, rows: Sequence[int], at_once: int = 60) -> list[Answers]:
        async def all_of_it() -> list[Answers]:
            groups = [rows[i : i + at_once] for i in range(0, len(rows), at_once)]
            async with running(self.core):
                got = await asyncio.gather(*(self.core.predict(items(group)) for group in groups))
                await until_idle(self.core)
            return [answers for answers in got if isinstance(answers, Answers)]

        return run_virtually(all_of_it())

    def on_arrival(self, queries: Sequence[Query]) -> None:
        self.queries += queries

    def on_batch(self, tier: int, batch: Sequence[Query]) -> None: ...

    def on_escalation(self, tier: int, queries: Sequence[Query]) -> None: ...

    def on_finish(self, query: Query, answer: Answer) -> None: ...


@pytest.mark.parametrize(
    "world",
    [
        pytest.param(World(), id="all local"),
        pytest.param(World(hosted=["large"]), id="one hosted"),
        pytest.param(World(failing="other"), id="one fails"),
        pytest.param(World(slow="other"), id="one slow"),
    ],
)
def test_query_costs_add_up_to_the_ledger(world: World) -> None:
    world.ask(range(20), at_once=7)
    runs = [r for r in world.records if isinstance(r, BatchRun)]
    billed = sum(run.busy_s * PRICE[run.member] + run.fee_usd for run in runs)
    assert sum(q.spent.usd for q in world.queries) == pytest.approx(billed)
    assert billed > 0
    assert all(q.spent.calls_in_flight == 0 for q in world.queries)


def test_tokens_are_attributed_per_item() -> None:
    world = World(hosted=["large"])
    (answers,) = world.ask(range(60))
    told = dict(zip([q.query_id for q in world.queries], answers.spent, strict=True))
    asked_large = {q.query_id for q in world.queries if q.spent.calls_with_tokens}
    escalated = {a.query_id for a in answers if isinstance(a, Answer) and a.tier == 1}
    assert asked_large == escalated
    assert 0 < len(escalated) < 60
    for query_id, spent in told.items():
        row = int(query_id.removeprefix("q"))
        expected = (row, row % 7, 1, 0) if query_id in escalated else (0, 0, 0, 0)
        assert (
            spent.prompt_tokens,
            spent.completion_tokens,
            spent.calls_with_tokens,
            spent.calls_without_tokens,
        ) == expected


def test_reported_cost_excludes_calls_in_flight() -> None:
    """All three must agree, so if the first two disagree, the query escalates before the third has replied."""
    world = World(slow="other", hosted=["other"])
    answers = world.ask(range(60), at_once=1)
    early = [
        (a, s)
        for told in answers
        for a, s in zip(told, told.spent, strict=True)
        if isinstance(a, Answer) and a.tier == 1
    ]
    left_behind = [s for _, s in early if s.calls_in_flight]
    assert left_behind
    assert all(s.calls_in_flight == 1 and s.calls_without_tokens == 1 for s in left_behind), (
        "its tokens are not known, and not guessed"
    )
    assert all(q.spent.calls_in_flight == 0 and q.spent.calls_without_tokens == 0 for q in world.queries), (
        "in the end they are"
    )


def test_failed_hosted_call_leaves_its_tokens_unknown() -> None:
    world = World(failing="large", hosted=["large"])
    (answers,) = world.ask(range(60))
    asked = [s for s in answers.spent if s.calls_without_tokens]
    assert asked
    assert all(s.calls_with_tokens == 0 and s.calls_in_flight == 0 for s in asked)


def test_no_costs_are_reported_without_a_tracker() -> None:
    world = World(prices=False)
    (answers,) = world.ask(range(5))
    assert answers.spent == ()
