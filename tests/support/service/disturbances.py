"""One disturbance of a served plan, on the real router in virtual time."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass

import numpy as np

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import MemberReply, Overloaded, Unanswered, Withdrawn
from coe.serving.active_plan import ActivePlan
from coe.serving.surroundings import ModelAccess
from coe.types import Placement, Plan
from coe.types.records import Answer, Record
from tests.support import factories

TABLE = factories.table(n=400)
JITTER = 0.05


@dataclass(frozen=True)
class Disturbance:
    """An event from `start_s` to `end_s`. A burst or an overload is part of the arrivals instead.

    Attributes:
        kind: "router pause", "model pause", "slow model", or "cold start", in which the model has no replica.
        factor: The slowdown of a slow model.
    """

    kind: str = ""
    member: str = ""
    start_s: float = 0.0
    end_s: float = 0.0
    factor: float = 1.0

    def affects(self, kind: str, placement: Placement) -> bool:
        """Return whether a placement has this kind of disturbance now."""
        is_now = self.start_s <= asyncio.get_running_loop().time() < self.end_s
        return is_now and kind == self.kind and placement.member == self.member


class Replicas(ModelAccess):
    """Models that take their planned time, one batch per replica."""

    def __init__(self, plan: Plan, disturbance: Disturbance, *, queues_everything: bool) -> None:
        super().__init__(self._predict)
        self._disturbance = disturbance
        self._queues_everything = queues_everything
        self._replicas = {p.deployment: asyncio.Semaphore(p.replicas) for p in plan.placements}
        self._withdrawn: set[object] = set()
        self._rng = np.random.default_rng(0)

    def withdraw(self, reply: asyncio.Future[MemberReply]) -> None:
        """Drop a call unless it has started."""
        self._withdrawn.add(reply)

    async def _predict(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        event = self._disturbance
        clock = asyncio.get_running_loop().time
        if event.affects("cold start", placement) and not self._queues_everything:
            raise ConnectionRefusedError

        async with self._replicas[placement.deployment]:
            if asyncio.current_task() in self._withdrawn:
                raise Withdrawn

            busy_s = placement.batch_s(len(batch)) * self._rng.lognormal(0, JITTER)
            if event.affects("slow model", placement):
                busy_s *= event.factor
            if event.affects("model pause", placement) or event.affects("cold start", placement):
                busy_s += event.end_s - clock()
            await asyncio.sleep(busy_s)

        assert TABLE.probs is not None
        return MemberReply(TABLE.probs[batch[:, 0], TABLE.members.index(placement.member)], busy_s)


class RecordedPlan(ActivePlan):
    """A router that keeps its ledger in memory."""

    def __init__(self, plan: Plan, models: ModelAccess) -> None:
        self.records: list[Record] = []
        super().__init__(plan, models, clock=asyncio.get_running_loop().time)

    def _record(self, record: Record) -> None:
        self.records.append(record)
        super()._record(record)


@dataclass(frozen=True)
class Run:
    """The result and the waiting time of each query."""

    results: list[Answer | Unanswered | Overloaded]
    outcomes: list[str]
    """For each query: "in time", "late", or "lost" if it was rejected, failed or degraded."""
    latency_s: list[float]
    router: RecordedPlan


def with_workload(plan: Plan, **changes: object) -> Plan:
    """Return a plan with other settings for its router."""
    return plan.model_copy(update={"workload": plan.workload.model_copy(update=changes)})


def serve(
    plan: Plan,
    arrival_s: np.ndarray,
    disturbance: Disturbance,
    *,
    queues_everything: bool = False,
    timeout_s: float = math.inf,
    until_late: bool = False,
) -> Run:
    """Send a query at each arrival. A router that queues everything is one whose SLO no wait can reach.

    With `until_late`, no further query is sent after the first late answer.
    """
    served = with_workload(plan, latency_s=1e6) if queues_everything else plan
    rows = np.random.default_rng(0).integers(len(TABLE), size=(len(arrival_s), 1))
    was_late = asyncio.Event()

    async def ask(router: ActivePlan, number: int) -> tuple[Answer | Unanswered | Overloaded, str, float]:
        result: Answer | Unanswered | Overloaded
        try:
            (result,) = await router.predict({f"q{number}": rows[number]}, timeout_s)
        except Overloaded as error:
            result = error

        latency_s = asyncio.get_running_loop().time() - arrival_s[number]
        if not isinstance(result, Answer) or result.degraded:
            return result, "lost", latency_s
        if latency_s <= plan.workload.latency_s:
            return result, "in time", latency_s

        was_late.set()
        return result, "late", latency_s

    async def send_all() -> Run:
        loop = asyncio.get_running_loop()
        router = RecordedPlan(served, Replicas(plan, disturbance, queues_everything=queues_everything))
        if disturbance.kind == "router pause":
            pause_s = disturbance.end_s - disturbance.start_s
            loop.call_at(disturbance.start_s, loop._advance, pause_s)  # type: ignore[attr-defined]

        requests = []
        for number, at_s in enumerate(arrival_s.tolist()):
            await asyncio.sleep(at_s - loop.time())
            requests.append(asyncio.ensure_future(ask(router, number)))
            if until_late and was_late.is_set():
                break

        results, outcomes, latency_s = zip(*await asyncio.gather(*requests), strict=True)
        await router.close()
        return Run(list(results), list(outcomes), list(latency_s), router)

    return run_virtually(send_all())
