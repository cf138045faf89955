"""One history: the routers, their clients, and the events of a setting."""

import asyncio
import gc
import random
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

from coe.placement.simulator.virtual_clock import VirtualLoop
from coe.project.store_entries import LEDGER
from coe.types import Plan
from coe.types.records import Record
from tests.faults.histories.clients import FAULT_S, Clients, Reply
from tests.faults.histories.draws import Setting
from tests.faults.histories.labels import Judgment, judge
from tests.faults.histories.replicas import Fleet, Loss
from tests.faults.histories.routers import Routers

JOIN_S = 2.5
"""The time from a router's start until it gets queries."""
MAX_WAIT_S = 600.0


@dataclass(frozen=True)
class History:
    """All that has happened.

    Attributes:
        plans: The plan of each router, in the order of their start. A new plan counts as a new router.
        ledgers: The records of each.
        peak_bytes: The most bytes of items that one process has held.
        labels: The true class of some queries, by ID.
        judgment: The result of passing them to the report.
    """

    setting: Setting
    plans: list[Plan]
    ledgers: list[list[Record]]
    replies: list[Reply]
    losses: list[Loss]
    peak_bytes: int
    labels: dict[str, int]
    judgment: Judgment | None = None


class World:
    """A service and its clients."""

    def __init__(self, setting: Setting, ledger_dir: Path | None = None) -> None:
        rng = random.Random(setting.seed)
        self._setting = setting
        self._tasks = asyncio.TaskGroup()
        self._fleet = Fleet(setting.plan(), setting)
        self._routers = Routers(setting, self._fleet, rng, ledger_dir)
        self._clients = Clients(setting, rng, self._tasks)

    async def run(self) -> History:
        """Run the clients and the events, until every request has its reply and every router is idle."""
        routers = self._routers
        self._clients.balanced = [routers.start() for _ in range(self._setting.routers)]
        await asyncio.sleep(JOIN_S)

        async with asyncio.timeout(MAX_WAIT_S):
            async with self._tasks:
                self._clients.start()
                self._tasks.create_task(self._strike())
                self._tasks.create_task(self._change())
            await asyncio.gather(*map(routers.stop, self._clients.balanced))

        return History(
            self._setting,
            plans=[router.plan for router in routers.started],
            ledgers=[router.records for router in routers.started],
            replies=self._clients.replies,
            losses=self._fleet.losses,
            peak_bytes=max(meter.peak_bytes for meter in routers.meters),
            labels=self._clients.labels,
        )

    async def _strike(self) -> None:
        await asyncio.sleep(FAULT_S)
        self._fleet.strikes_next_call = self._setting.fault in ("kill", "pause", "node")

    async def _change(self) -> None:
        balanced = self._clients.balanced
        await asyncio.sleep(self._setting.change_s)

        if self._setting.change == "update":
            await asyncio.gather(*map(self._routers.update, balanced))
        elif self._setting.change == "restart":
            new = self._routers.start()
            await asyncio.sleep(JOIN_S)

            old, balanced[0] = balanced[0], new
            await self._routers.stop(old)


class SingleThreadLoop(VirtualLoop):
    """A loop that runs the work of threads at once, because virtual time would race ahead of them."""

    def run_in_executor(self, _executor, function, *args):
        """Return a future with the function's result."""
        result = self.create_future()
        result.set_result(function(*args))
        return result


def run_history(setting: Setting) -> History:
    """Return the history of a setting. A request without a reply, or a router that hangs, raises `TimeoutError`."""
    if not setting.labels:
        return _run(World(setting))

    with tempfile.TemporaryDirectory(prefix="coe-history-") as name:
        folder = Path(name)
        history = _run(World(setting, folder / ".coe" / LEDGER))
        return replace(history, judgment=judge(folder, history.plans, history.labels))


def _run(world: World) -> History:
    """Run without the garbage collector. A router's runs so rarely that items in a reference cycle count as held."""
    gc.disable()
    try:
        return asyncio.run(world.run(), loop_factory=SingleThreadLoop)
    finally:
        gc.enable()
