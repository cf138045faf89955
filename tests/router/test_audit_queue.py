"""Audits in the router, on a virtual clock: their calls, their effect on clients, their cost and their records."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Sequence

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.ledger.report.sums.audits import AuditSums
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.audit_queue import AuditQueue
from coe.router.audits import AuditSampler
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.queries import MemberReply, Query
from coe.types import Audits, Cascade, Placement, Plan, Tier
from coe.types.records import Answer, Audit, BatchRun, Record
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support import report_case as case

TABLE = factories.table(300, members=("small", "other", "large"), classes=3)
SERVICE_S = {"small": 0.01, "other": 0.012, "large": 0.05}
ALL = Audits(share=1.0, usd_per_hour=1000.0, alarm_above=0.05)
Member = Callable[[Placement, np.ndarray], Awaitable[MemberReply]]


def plan(replicas: int = 2, cascade: Cascade | None = None) -> Plan:
    """Return `case.plan` with the given number of replicas in the last tier."""
    base = case.plan(certified=False)
    placements = tuple(
        p.model_copy(
            update={"replicas": replicas if p.member == "large" else 4, "expected_busy_s": SERVICE_S[p.member]}
        )
        for p in base.placements
    )
    return base.model_copy(update={"placements": placements, "cascade": cascade or base.cascade})


class Router:
    """A router on a virtual clock. Items are row numbers of a table, and a replica runs one batch at a time."""

    def __init__(self, served: Plan, audits: Audits | None, table: PredictionTable = TABLE, seed: int = 0) -> None:
        self.plan, self._audits, self._table, self._seed = served, audits, table, seed
        self.records: list[Record] = []
        self.asked: list[tuple[str, int]] = []
        self.faults: dict[str, Member] = {}

    def serve(self, arrivals_s: Sequence[float], *, linger_s: float = 5.0, is_idle: bool = True) -> dict[str, Answer]:
        """Send one row at each arrival time, wait for `linger_s`, and close.

        Args:
            arrivals_s: The arrival time of each row.
            linger_s: How long to keep running after the last answer.
            is_idle: Whether all calls are expected to have ended by then.
        """

        async def run() -> dict[str, Answer]:
            loop = asyncio.get_running_loop()
            self._free = {p.deployment: asyncio.Semaphore(p.replicas) for p in self.plan.placements}
            rng = np.random.default_rng(self._seed)
            sampler = None if self._audits is None else AuditSampler(self._audits, self.plan, rng, 0.0)
            context = RouterContext(
                self._table.classes,
                wait_s=0.002,
                latency_s=5.0,
                call=self._call,
                clock=loop.time,
                record=self.records.append,
            )
            self.core = RouterCore(self.plan.cascade, self.plan.placements, context, sampler)
            queues = asyncio.ensure_future(self.core.run())
            answers = await asyncio.gather(*(self._one(row, at) for row, at in enumerate(arrivals_s)))
            await asyncio.sleep(linger_s)
            assert self.core.is_idle is is_idle
            await self.core.close()
            queues.cancel()
            return {a.query_id: a for a in answers}

        return run_virtually(run())

    async def _one(self, row: int, at_s: float) -> Answer:
        await asyncio.sleep(at_s)
        (answer,) = await self.core.predict({f"q{row}": np.array([row])})
        assert isinstance(answer, Answer)
        return answer

    async def _call(self, where: Placement, batch: np.ndarray) -> MemberReply:
        self.asked.append((where.member, len(batch)))
        if where.member in self.faults:
            return await self.faults[where.member](where, batch)
        async with self._free[where.deployment]:
            await asyncio.sleep(SERVICE_S[where.member])
        assert self._table.probs is not None
        probs = self._table.probs[batch[:, 0], self._table.members.index(where.member)]
        return MemberReply(probs, SERVICE_S[where.member])

    @property
    def audits(self) -> list[Audit]:
        return [r for r in self.records if isinstance(r, Audit)]

    def outcomes(self) -> dict[str, int]:
        outcomes = [a.outcome for a in self.audits]
        return {outcome: outcomes.count(outcome) for outcome in sorted(set(outcomes))}

    @property
    def runs(self) -> list[BatchRun]:
        return [r for r in self.records if isinstance(r, BatchRun)]


SPARSE = [0.3 * n for n in range(len(TABLE))]


def test_audit_compares_each_early_answer_with_the_last_tier() -> None:
    router = Router(plan(), ALL)
    router.serve(SPARSE)
    routing = route(router.plan.cascade, TABLE)
    large = TABLE.answers[:, TABLE.members.index("large")]
    early = np.flatnonzero(routing.tier == 0)
    wanted = {
        f"q{row}": (
            int(routing.answer[row]),
            int(large[row]),
            "same" if routing.answer[row] == large[row] else "differs",
        )
        for row in early
    }
    assert {a.query_id: (a.answer, a.last, a.outcome) for a in router.audits} == wanted
    assert router.outcomes()["differs"] > 3
    assert all(a.done_s > a.asked_s for a in router.audits)


def test_audits_change_no_answer_or_latency_with_spare_replicas() -> None:
    rng = np.random.default_rng(1)
    arrivals = np.cumsum(rng.exponential(0.05, len(TABLE))).tolist()
    with_audits, without = Router(plan(replicas=8), ALL), Router(plan(replicas=8), None)
    assert with_audits.serve(arrivals) == without.serve(arrivals)
    assert with_audits.outcomes()["same"] > 100


@pytest.mark.slow
@pytest.mark.parametrize("gap_s", [0.3, 0.03, 0.01], ids=["idle", "half busy", "overfull"])
def test_audits_delay_only_escalated_queries_by_at_most_one_batch(gap_s: float) -> None:
    """One replica in the last tier: the worst case, where an audit may have just begun."""
    rng = np.random.default_rng(2)
    arrivals = np.cumsum(rng.exponential(gap_s, len(TABLE))).tolist()
    with_audits, without = Router(plan(replicas=1), ALL), Router(plan(replicas=1), None)
    mine, theirs = with_audits.serve(arrivals), without.serve(arrivals)
    for query, answer in mine.items():
        if answer.tier == 0:
            assert answer == theirs[query]
    later = [mine[q].done_s - theirs[q].done_s for q in mine if mine[q].tier == 1]
    assert np.mean(later) <= SERVICE_S["large"]
    if gap_s == 0.01:
        assert with_audits.outcomes()["busy"] > 50, "they give way"


def test_audits_wait_while_the_last_tier_is_busy() -> None:
    """In a burst, one audit batch precedes the first escalation, and the next waits until all are answered."""
    router = Router(plan(replicas=1), ALL)
    router.serve([0.001 * n for n in range(100)], linger_s=10.0)
    first, *began = sorted({r.start_s for r in router.runs if r.audit})
    escalated = [r for r in router.runs if r.member == "large" and not r.audit]
    assert first < min(r.start_s for r in escalated)
    assert began
    assert min(began) >= max(r.start_s + r.busy_s for r in escalated) - 1e-9


def test_audit_calls_are_billed_and_marked() -> None:
    router = Router(plan(), ALL)
    router.serve(SPARSE)
    marked = [r for r in router.runs if r.audit]
    assert {r.member for r in marked} == {"large"}
    assert all(r.busy_s == SERVICE_S["large"] and r.status == "ok" for r in marked)
    assert sum(r.items for r in marked) == len(router.audits)
    assert sum(r.items for r in router.runs if r.member == "large") == len(TABLE), "each item once, early or late"
    assert sorted((r.member, r.items) for r in router.runs if r.status == "ok") == sorted(router.asked)
    assert max(r.items for r in marked) == 4, "they fill batches"
    queries = [r.query_id for r in router.records if isinstance(r, Answer)]
    assert len(queries) == len(set(queries)) == len(TABLE)


def test_real_audit_cost_stays_within_the_budget() -> None:
    """An audit costs 0.05 s x $3.60/h = $0.00005. The budget pays for one per 10 s and saves up for a minute."""
    budget = ALL.model_copy(update={"usd_per_hour": 0.018})
    router = Router(plan(), budget)
    router.serve(SPARSE)
    spent = sum(r.busy_s * 3.6 / 3600 for r in router.runs if r.audit)
    seconds = SPARSE[-1] + 5
    assert spent <= 0.018 * seconds / 3600
    assert spent >= 0.5 * 0.018 * seconds / 3600
    outcomes = router.outcomes()
    assert outcomes["unpaid"] > 100
    assert outcomes["unpaid"] + outcomes["same"] + outcomes.get("differs", 0) == len(router.audits)


def test_only_the_configured_share_is_audited() -> None:
    router = Router(plan(), ALL.model_copy(update={"share": 0.2}))
    answers = router.serve(SPARSE)
    early = sum(a.tier == 0 for a in answers.values())
    assert 0.1 * early < len(router.audits) < 0.3 * early


def test_audit_batch_takes_at_most_half_the_slo() -> None:
    """The SLO is 5 s. A batch of 2 takes 1.2 s and each further item 0.8 s, so 3 items fit into 2.5 s."""
    served = plan()
    slow = {"batch_size": 8, "expected_batch": 2.0, "expected_busy_s": 0.6, "full_batch_s": 6.0}
    placements = tuple(p.model_copy(update=slow) if p.member == "large" else p for p in served.placements)
    router = Router(served.model_copy(update={"placements": placements}), ALL)
    router.serve(SPARSE)
    assert max(r.items for r in router.runs if r.audit) == 3
    assert router.outcomes().keys() == {"same", "differs"}


async def _fails(_where: Placement, _batch: np.ndarray) -> MemberReply:
    raise RuntimeError("the replica died")


def test_failing_last_tier_fails_audits_but_not_early_answers() -> None:
    router = Router(plan(), ALL)
    router.faults["large"] = _fails
    answers = router.serve(SPARSE[:40])
    early = [a for a in answers.values() if a.status == "ok"]
    assert early
    assert router.outcomes() == {"failed": len(early)}
    assert all(a.last == -1 for a in router.audits)


def test_closing_records_unfinished_audits_as_dropped() -> None:
    async def hangs(_where: Placement, batch: np.ndarray) -> MemberReply:
        await asyncio.sleep(3600)
        return MemberReply(np.full((len(batch), 3), 1 / 3), 1.0)

    agreed = TABLE.rows(route(plan().cascade, TABLE).tier == 0)
    router = Router(plan(), ALL, agreed)
    router.faults["large"] = hangs
    answers = router.serve([0.0] * 11, linger_s=0.5, is_idle=False)
    assert {a.tier for a in answers.values()} == {0}
    assert router.outcomes() == {"dropped": 11}
    (call,) = [r for r in router.runs if r.audit]
    assert (call.items, call.status) == (4, "cancelled")
    assert call.busy_s > 0, "billed for as long as it was in flight"


def test_auditing_resumes_after_a_call_hangs() -> None:
    """A hanging call fails after twice the SLO. The other audits go to the second replica."""
    hung: list[float] = []

    async def hangs_once(_where: Placement, batch: np.ndarray) -> MemberReply:
        if not hung:
            hung.append(asyncio.get_running_loop().time())
            await asyncio.sleep(3600)
        return MemberReply(np.full((len(batch), 3), 1 / 3, dtype=np.float32), 0.05)

    agreed = TABLE.rows(route(plan().cascade, TABLE).tier == 0)
    router = Router(plan(), ALL, agreed)
    router.faults["large"] = hangs_once
    router.serve([0.0] * 11 + [30.0] * 5, linger_s=60.0, is_idle=False)
    assert [a.outcome == "failed" for a in router.audits] == [True] * 4 + [False] * 12
    assert "dropped" not in router.outcomes()


def test_no_audit_is_dropped_if_a_replica_becomes_idle_right_after_a_result(monkeypatch: pytest.MonkeyPatch) -> None:
    on_result = AuditQueue.on_result

    def on_result_and_idle_replica(queue: AuditQueue, audit: Query, answer: Answer | None) -> None:
        on_result(queue, audit, answer)
        queue.send_if_due()

    monkeypatch.setattr(AuditQueue, "on_result", on_result_and_idle_replica)
    router = Router(plan(replicas=4), ALL, TABLE.rows(route(plan().cascade, TABLE).tier == 0))
    router.serve([0.0] * 60)

    assert "same" in router.outcomes()
    assert "dropped" not in router.outcomes()


def test_audit_ignores_carried_votes() -> None:
    cascade = Cascade(
        tiers=(Tier(members=("small", "other"), quorum=2), Tier(members=("large",), rule="mean", carry=1))
    )
    router = Router(plan(cascade=cascade), ALL)
    router.serve(SPARSE)
    large = TABLE.answers[:, TABLE.members.index("large")]
    assert len(router.audits) > 50
    assert all(a.last == large[int(a.query_id[1:])] for a in router.audits)


def test_audited_rate_matches_the_prediction_table() -> None:
    """With every early answer audited, the rate is the share of all items that the last tier answers differently."""
    router = Router(plan(), ALL)
    router.serve(SPARSE)
    sums = AuditSums(router.plan.cascade)
    sums.add(AuditSampler(ALL, router.plan, np.random.default_rng(0), 0.0).settings_record(0.0))
    for record in router.records:
        sums.add(record)
    found = sums.figures(0.0)
    routing = route(router.plan.cascade, TABLE)
    assert found is not None
    assert found.early == (routing.tier == 0).mean()
    large = TABLE.answers[:, TABLE.members.index("large")]
    assert found.rate == pytest.approx((routing.answer != large).mean())
    assert found.low <= found.rate <= found.high


def test_a_waiting_audit_does_not_keep_its_whole_request_in_memory() -> None:
    early_row = int(np.flatnonzero(route(plan().cascade, TABLE).tier == 0)[0])

    class RouterWithViews(Router):
        async def _one(self, _row: int, _at_s: float) -> Answer:
            tensor = np.full((1000, 1), early_row)
            reference = weakref.ref(tensor)
            (answer,) = await self.core.predict({"q": tensor[0]})
            del tensor

            await asyncio.sleep(0.001)
            assert not self.audits
            assert reference() is None
            return answer

    router = RouterWithViews(plan(), ALL)
    router.serve([0.0])
    assert len(router.audits) == 1
