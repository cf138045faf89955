"""A slow call is duplicated on an idle replica. The first reply wins, and both calls are billed."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.router.core import RouterCore
from coe.router.queries import MemberReply, Unanswered
from coe.types import Placement
from coe.types.records import Answer
from tests.support.core_case import CASCADE, TABLE, Service, placement, until_idle

ROWS = range(8)
SLOW_S = 0.3
"""The duration of the one slow call. The SLO is 1 s, and the batch of eight is planned to take 8 ms."""


class Hedging(Service):
    """A service with two replicas per member, in which the first call to `other` is slow."""

    def __init__(
        self, hedge_after: float | None, *, replicas: int = 2, standby: bool = False, hangs: bool = False
    ) -> None:
        self._how = hedge_after, replicas, standby
        super().__init__(CASCADE, latency_s=1.0)
        self.faults["other"] = self._slow_at_first
        self._slow_s = 10.0 if hangs else SLOW_S
        self._calls = 0

    def core_of(self, cascade, placements: list[Placement], latency_s: float) -> RouterCore:  # type: ignore[no-untyped-def]
        hedge_after, replicas, standby = self._how
        placements = [p.model_copy(update={"replicas": replicas}) for p in placements]
        if standby:
            placements.append(placement("other", 8, "l4-node", traffic=0.0))
        return super().core_of(cascade, placements, latency_s, hedge_after=hedge_after)

    async def _slow_at_first(self, where: Placement, batch: np.ndarray) -> MemberReply:
        self._calls += 1
        busy_s = self._slow_s if self._calls == 1 else 0.001
        await asyncio.sleep(busy_s)
        return MemberReply(self.honest(where, batch).probs, busy_s, where.node_type)

    def talk(self) -> tuple[Sequence[Answer | Unanswered], float]:
        """Send some rows and wait for all calls to end. Return the answers and their latency."""

        async def talk() -> tuple[Sequence[Answer | Unanswered], float]:
            start = asyncio.get_running_loop().time()
            answers = await self.asked(ROWS)
            took_s = asyncio.get_running_loop().time() - start
            await until_idle(self.core)
            return answers, took_s

        return self.during(talk())

    @property
    def ends(self) -> list[tuple[str, str, float]]:
        """The node type, status and busy time of each call to `other`, in the order in which they ended."""
        return [(r.node_type, r.status, r.busy_s) for r in self.runs if r.member == "other"]


def test_slow_call_is_hedged_and_both_calls_are_billed() -> None:
    service = Hedging(5.0)
    answers, took_s = service.talk()
    assert [a.answer for a in answers if isinstance(a, Answer)] == route(CASCADE, TABLE).answer[: len(ROWS)].tolist()
    assert not any(a.degraded for a in answers if isinstance(a, Answer))
    assert took_s < SLOW_S
    assert service.ends == [("t4-node", "ok", 0.001), ("t4-node", "cancelled", SLOW_S)]


def test_hedge_goes_to_the_standby_if_the_placement_is_busy() -> None:
    service = Hedging(5.0, replicas=1, standby=True)
    assert service.talk()[1] < SLOW_S
    assert service.ends == [("l4-node", "ok", 0.001), ("t4-node", "cancelled", SLOW_S)]


@pytest.mark.parametrize(
    "service",
    [Hedging(None), Hedging(5.0, replicas=1), Hedging(200.0)],
    ids=["not asked for", "nobody is idle", "not slow enough"],
)
def test_no_hedge_if_disabled_or_busy_or_fast_enough(service: Hedging) -> None:
    answers, took_s = service.talk()
    assert len(answers) == len(ROWS)
    assert took_s >= SLOW_S
    assert service.ends == [("t4-node", "ok", SLOW_S)]


def test_failed_call_waits_for_its_hedge() -> None:
    service = Hedging(5.0)

    async def fails_late(where: Placement, batch: np.ndarray) -> MemberReply:
        service._calls += 1
        if service._calls == 1:
            await asyncio.sleep(0.06)
            raise RuntimeError("the replica died")
        await asyncio.sleep(0.12)
        return service.honest(where, batch)

    service.faults["other"] = fails_late
    answers, took_s = service.talk()
    assert not any(isinstance(a, Unanswered) or a.degraded for a in answers)
    assert 0.12 < took_s < SLOW_S
    assert [status for _, status, _ in service.ends] == ["failed", "ok"]


def test_hanging_replica_is_reported_even_if_its_hedge_answers() -> None:
    service = Hedging(5.0, hangs=True)

    async def talk() -> None:
        await service.asked(ROWS)
        assert not service.failures
        await asyncio.sleep(1.1)

    service.during(talk())
    assert service.failures == ["other@t4-node"]
