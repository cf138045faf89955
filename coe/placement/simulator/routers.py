"""Routers of a simulated service. Each runs the same core as the service's own routers, and may fail and restart."""

from __future__ import annotations

import asyncio
import math

import numpy as np

from coe.cost.capacity import RouterTime
from coe.placement.simulator.auditing import Account
from coe.placement.simulator.inputs import SimulationInputs
from coe.placement.simulator.journal import Journal
from coe.placement.simulator.members import Members
from coe.router.audits import AuditSampler
from coe.router.cold_start import ColdTiers
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.demand import DemandMeter
from coe.router.queries import MemberReply, Overloaded
from coe.router.scaling import deployed_placements
from coe.router.tightening import Debt
from coe.router.work import mean_length
from coe.types import Placement
from coe.types.records import Record


class SimulatedRouter:
    """One router: the service's own core, with a processor of its own."""

    def __init__(self, setting: SimulationInputs, members: Members, journal: Journal) -> None:
        self._setting, self._members, self._journal = setting, members, journal
        self.is_up = False
        self.open: dict[asyncio.Task[None], None] = {}
        """Queries without an answer."""
        measured_s = setting.scenario.router_s_per_query
        self.time = RouterTime.for_plan(setting.plan) if measured_s is None else RouterTime.of(measured_s)
        self._free_s = 0.0
        """The time at which its processor has finished its present work."""
        self.busy_s = 0.0
        """Processor seconds of all work that it was given."""
        self._failures = 0
        self.cold_starts: set[str] = set()
        """The deployments at zero that queries have needed since the last scaling decision."""

    def start(self, sampler: AuditSampler | None, debt: Debt) -> None:
        """Serve with empty queues, and with audits if there is a `sampler`. All routers share the `debt`."""
        plan, journal, clock = self._setting.plan, self._journal, asyncio.get_running_loop().time
        failures = self._failures

        def write(record: Record) -> None:
            if self._failures == failures:  # a router that has failed writes nothing more
                journal.write(record)

        scaling = self._setting.scenario.scaling
        self.demand = None if scaling is None else DemandMeter(plan, scaling)
        cold_tiers = None if scaling is None else ColdTiers(plan, scaling, self._has_replica, self.cold_starts.add)

        sizes = self._setting.table.sizes
        account = None if sampler is None else Account(sampler, plan, write, clock, journal.tell)
        context = RouterContext(
            self._setting.table.classes,
            wait_s=plan.workload.batch_wait_s,
            latency_s=plan.workload.latency_s,
            slow_tiers=plan.slow_tiers,
            backlog_s=plan.backlog_s,
            reach=plan.stats.reach,
            routers=plan.router.replicas,
            hedge_after=plan.workload.hedge_after,
            rejects_degraded=plan.workload.rejects_degraded,
            waits_for_slow_calls=plan.workload.waits_for_slow_calls,
            outages=plan.outages,
            round_trip_s=plan.round_trip_s,
            item_length=None if sizes is None else lambda item: int(sizes.lengths[item[0]]),
            mean_length=mean_length(plan),
            call=self._call,
            on_overdue=self._members.has_started,
            clock=clock,
            record=write if account is None else account.record,
            on_batch_start=journal.note_batch,
            demand=self.demand,
            cold_tiers=cold_tiers,
        )
        self.core = RouterCore(plan.cascade, deployed_placements(plan, scaling), context, sampler)
        if self.core.audits is not None and self.core.audits.controller is not None:
            self.core.audits.controller.debt = debt
        self._running = asyncio.ensure_future(self.core.run())
        self.is_up = True

    def _has_replica(self, deployment: str) -> bool:
        return self._members.running_replicas(deployment) > 0

    def take(self, number: int) -> None:
        """Accept the query of this number."""
        task = asyncio.ensure_future(self._answer(number))
        self.open[task] = None
        task.add_done_callback(lambda done: self.open.pop(done, None))

    async def _answer(self, number: int) -> None:
        await self._work(self.time.query_s)
        item = np.array([self._setting.item[number]])
        try:
            await self.core.predict({f"q{number}": item}, timeout_s=self._setting.scenario.deadline_s or math.inf)
            self._journal.taken += 1
        except Overloaded:
            self._journal.is_refused[number] = True

    async def _call(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        await self._work(self.time.call_s)
        return await self._members.call(placement, batch)

    async def _work(self, seconds: float) -> None:
        """Take the processor for so long, after all earlier work."""
        if seconds:
            self.busy_s += seconds
            now = asyncio.get_running_loop().time()
            self._free_s = max(now, self._free_s) + seconds
            await asyncio.sleep(self._free_s - now)

    async def fail(self) -> None:
        """Lose every query, and the whole state."""
        self.is_up = False
        self._failures += 1
        for task in [*self.open, self._running]:
            task.cancel()
        if self.core.audits is not None:
            self.core.audits.close()
        await self.core.abort()

    async def close(self) -> None:
        """Wait for the calls in flight."""
        self._running.cancel()
        await self.core.close()
