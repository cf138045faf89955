"""The real routers of a history, and their calls to each other."""

import asyncio
import random
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np

from coe.router.audits import AuditSampler
from coe.router.balancing import ROUTER
from coe.router.queries import LoadTestItems, Overloaded
from coe.serving.active_plan import ActivePlan
from coe.serving.background_jobs import BackgroundJob
from coe.serving.http.byte_budget import BUDGET_BYTES, ByteBudget, Claim
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ClusterView
from coe.types import Plan
from coe.types.records import Answer, Record
from coe.types.sums import HOUR_S
from tests.faults.histories.draws import Setting
from tests.faults.histories.inputs import MemoryMeter, Row, parse
from tests.faults.histories.replicas import Connections, Fleet

START_S = (time.time() // HOUR_S - 1) * HOUR_S
"""The time at which every history starts. It is recent, since old lines of a ledger expire."""
PARSED_GROWTH = 4
"""How many times larger than their body the items of a request are, as texts are."""
TIGHTEN_JOBS = ("shared totals", "drift state")
"""These jobs take most of an idle router's time, and affect its answers only with `tighten`."""


class Process:
    """A router's replica, which outlasts its plans.

    Attributes:
        router: The plan in service.
    """

    router: Router

    def __init__(self, name: str, connections: Connections) -> None:
        self.name = name
        self.connections = connections
        self.meter = MemoryMeter()
        self._budget = ByteBudget(lambda: BUDGET_BYTES, lambda _: None)

    async def ask(self, rows: Mapping[str, Row], *, is_test: bool) -> list[Answer | None] | None:
        """Handle a request as each protocol does. Return an answer or None per row, or None if it does not fit."""
        claim = Claim(self._budget)
        try:
            claim.reserve(sum(row.size_bytes for row in rows.values()) // PARSED_GROWTH)
            items = {name: parse(row, self.meter) for name, row in rows.items()}
            claim.hold_items(items.values())
        except Overloaded:
            return None

        self.meter.note_peak()
        try:
            results = await self.router.predict(LoadTestItems(items) if is_test else items, np.inf)
        except Overloaded:
            return [None] * len(items)
        finally:
            claim.release()
        return [result if isinstance(result, Answer) else None for result in results]


class Router(ActivePlan):
    """A router under one plan, which keeps a copy of its ledger in memory."""

    def __init__(self, routers: Routers, process: Process, plan: Plan) -> None:
        self._setting = setting = routers.setting
        self.number = len(routers.started)
        loop = asyncio.get_running_loop()

        def clock() -> float:
            return START_S + loop.time()

        sampler = AuditSampler(setting.audits, plan, np.random.default_rng([setting.seed, self.number]), clock())
        self.records: list[Record] = [sampler.settings_record(clock())]

        ledger_dir = routers.ledger_dir and str(routers.ledger_dir)
        settings = RouterSettings(has_peers=setting.routers > 1, ledger_dir=ledger_dir)
        super().__init__(plan, process.connections, settings, Peers(routers, process), sampler=sampler, clock=clock)

    def _record(self, record: Record) -> None:
        self.records.append(record)
        super()._record(record)

    def _background_jobs(self) -> Iterator[BackgroundJob]:
        return (job for job in super()._background_jobs() if self._setting.tighten or job.name not in TIGHTEN_JOBS)


class Peers(ClusterView):
    """The other routers, whose calls take some time."""

    def __init__(self, routers: Routers, process: Process) -> None:
        super().__init__(process.name, process.name)
        self._routers = routers

    def running(self):
        """Return the routers."""
        return self._routers.listing

    async def fetch_totals(self, router_id, request, /):
        """Return another router's totals."""
        peer = await self._reach(router_id)
        return peer and peer.router.totals.tell(request)

    async def send_suspects(self, router_id, news, /):
        """Pass suspects to another router."""
        if peer := await self._reach(router_id):
            peer.router.suspects.take(news)
        return peer is not None

    async def _reach(self, router_id: str) -> Process | None:
        await asyncio.sleep(self._routers.setting.hop_s)
        return self._routers.running.get(router_id)


class Routers:
    """Starts, updates and stops the routers.

    Args:
        setting: The history's setting.
        fleet: The replicas of the models.
        rng: Breaks the ties between replicas.
        ledger_dir: The folder for the ledgers' files, or None to write none.

    Attributes:
        running: The processes that Serve lists, by name.
        listing: That list. It is a new object only after a change, which spares the routers work.
        started: The routers so far. A process gets a new one with each plan.
        meters: Those of all processes so far.
    """

    def __init__(self, setting: Setting, fleet: Fleet, rng: random.Random, ledger_dir: Path | None) -> None:
        self.setting = setting
        self.ledger_dir = ledger_dir
        self.running: dict[str, Process] = {}
        self.listing: dict[str, dict[str, str]] = {}
        self.started: list[Router] = []
        self.meters: list[MemoryMeter] = []
        self._fleet = fleet
        self._rng = rng

    def start(self) -> Process:
        """Start a process with the first plan."""
        process = Process(f"router-{len(self.meters)}", Connections(self._fleet, self._rng))
        self.meters.append(process.meter)
        self._activate(process, self.setting.plan())

        self.running[process.name] = process
        self._list()
        return process

    async def update(self, process: Process) -> None:
        """Give a process the next plan, and wait until the previous one has finished its queries."""
        previous = process.router
        self._activate(process, self.setting.plan(is_updated=True))
        await _retire(previous, process.router)

    async def stop(self, process: Process) -> None:
        """Let a process finish its queries, and end it."""
        del self.running[process.name]
        self._list()
        await _retire(process.router, None)

    def _activate(self, process: Process, plan: Plan) -> None:
        process.router = Router(self, process, plan)
        process.router.start()
        self.started.append(process.router)

    def _list(self) -> None:
        self.listing = {ROUTER: dict.fromkeys(self.running, "")}


async def _retire(router: Router, successor: Router | None) -> None:
    router.hand_over(START_S + asyncio.get_running_loop().time(), successor)
    await router.retire()
