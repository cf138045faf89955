"""One history: the routers, their clients, and the events of a setting."""

import asyncio
import itertools
import math
import random
from dataclasses import dataclass, field

import numpy as np

from coe.placement.simulator.virtual_clock import VirtualLoop
from coe.router.audits import AuditSampler
from coe.router.balancing import ROUTER
from coe.router.queries import LoadTestItems, Overloaded
from coe.serving.active_plan import ActivePlan
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ClusterView
from coe.types import Plan
from coe.types.records import Answer, Record
from tests.faults.histories.draws import LOOSE, STRICT, Setting
from tests.faults.histories.replicas import BAD_SERIAL, CONFIDENCE, SERIAL, Connections, Fleet, Loss

FAULT_S = 5.0
PEAK_S = (30.0, 35.0)
END_S = 60.0
STEADY_PER_S = 2.0
PEAK_PER_REPLICA_S = 120.0
"""Twice the load that the last tier can take with the strict threshold."""
PEAK_REQUEST_ITEMS = 20
JOIN_S = 2.5
"""The time from a router's start until it gets queries."""
MAX_WAIT_S = 600.0


@dataclass(frozen=True)
class Reply:
    """A router's reply to a client for one item. `answer` is None if it got none."""

    query_id: str
    item: np.ndarray
    answer: Answer | None
    router: int
    sent_s: float
    is_test: bool

    @property
    def serial(self) -> int:
        """The item's own number."""
        return int(self.item[SERIAL])


@dataclass
class History:
    """All that has happened. Routers are numbered in the order of their start, and so are their new plans."""

    setting: Setting
    plan: Plan
    replies: list[Reply] = field(default_factory=list)
    ledgers: list[list[Record]] = field(default_factory=list)
    losses: list[Loss] = field(default_factory=list)


class Router(ActivePlan):
    """A router that keeps its ledger in memory."""

    def __init__(self, world: World, name: str, connections: Connections) -> None:
        setting = world.history.setting
        plan = world.history.plan
        clock = asyncio.get_running_loop().time

        self.name = name
        self.connections = connections
        self.number = len(world.history.ledgers)
        sampler = AuditSampler(setting.audits, plan, np.random.default_rng([setting.seed, self.number]), clock())
        self._ledger: list[Record] = [sampler.settings_record(clock())]
        world.history.ledgers.append(self._ledger)

        settings = RouterSettings(has_peers=setting.routers > 1)
        super().__init__(plan, connections, settings, Peers(world, name), sampler=sampler, clock=clock)
        self.start()

    def _record(self, record: Record) -> None:
        self._ledger.append(record)
        super()._record(record)


class Peers(ClusterView):
    """The other routers, whose calls take some time."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(name, name)
        self._world = world

    def running(self):
        """Return the routers."""
        return {ROUTER: dict.fromkeys(self._world.running, "")}

    async def fetch_totals(self, router_id, request, /):
        """Return another router's totals."""
        peer = await self._reach(router_id)
        return peer and peer.totals.tell(request)

    async def send_suspects(self, router_id, news, /):
        """Pass suspects to another router."""
        if peer := await self._reach(router_id):
            peer.suspects.take(news)
        return peer is not None

    async def _reach(self, router_id: str) -> Router | None:
        await asyncio.sleep(self._world.history.setting.hop_s)
        return self._world.running.get(router_id)


class World:
    """A service and its clients.

    Attributes:
        running: The routers that Serve lists, by name.
    """

    def __init__(self, setting: Setting) -> None:
        self.history = History(setting, setting.plan())
        self.running: dict[str, Router] = {}
        self._setting = setting
        self._rng = random.Random(setting.seed)
        self._fleet = Fleet(self.history.plan, setting)
        self._serials = itertools.count()
        self._turns = itertools.count()
        self._balanced: list[str] = []
        self._tasks = asyncio.TaskGroup()

    async def run(self) -> History:
        """Run the clients and the events, until every request has its reply and every router is idle."""
        self._balanced = [self._start_router() for _ in range(self._setting.routers)]
        await asyncio.sleep(JOIN_S)

        async with asyncio.timeout(MAX_WAIT_S):
            async with self._tasks:
                for story in (self._send_steadily, self._send_peak, self._test_load, self._do_harm, self._change):
                    self._tasks.create_task(story())
            await asyncio.gather(*(self._retire(router) for router in self.running.values()))

        self.history.losses = self._fleet.losses
        return self.history

    # --- Routers ---

    def _start_router(self) -> str:
        name = f"router-{len(self.history.ledgers)}"
        self.running[name] = Router(self, name, Connections(self._fleet, self._rng))
        return name

    async def _retire(self, router: Router, successor: Router | None = None) -> None:
        router.hand_over(asyncio.get_running_loop().time(), successor)
        await router.retire()

    async def _change(self) -> None:
        await asyncio.sleep(self._setting.change_s)

        if self._setting.change == "update":
            for name, old in self.running.items():
                self.running[name] = Router(self, name, old.connections)
                self._tasks.create_task(self._retire(old, self.running[name]))
        elif self._setting.change == "restart":
            new_name = self._start_router()
            await asyncio.sleep(JOIN_S)

            old_name, self._balanced[0] = self._balanced[0], new_name
            await self._retire(self.running.pop(old_name))

    # --- Clients ---

    async def _send_steadily(self) -> None:
        for _ in range(round(END_S * STEADY_PER_S)):
            await asyncio.sleep(self._rng.expovariate(STEADY_PER_S))
            item = self._new_item(errs=not self._setting.errs_at_peak)
            query_id = "same" if self._setting.repeats_ids else _own_id(item)
            self._tasks.create_task(self._ask({query_id: item}, self._setting.tries))

    async def _send_peak(self) -> None:
        if not self._setting.has_peak:
            return

        start_s, end_s = PEAK_S
        gap_s = PEAK_REQUEST_ITEMS / (PEAK_PER_REPLICA_S * self._setting.replicas)
        await asyncio.sleep(start_s)

        for _ in range(round((end_s - start_s) / gap_s)):
            items = self._new_items(PEAK_REQUEST_ITEMS, errs=self._setting.errs_at_peak)
            self._tasks.create_task(self._ask(items, min(3, self._setting.tries)))
            await asyncio.sleep(gap_s)

    async def _test_load(self) -> None:
        for _ in range(20 * self._setting.has_load_test):
            await self._ask(self._new_items(5, errs=False), tries=1, is_test=True)

    async def _do_harm(self) -> None:
        await asyncio.sleep(FAULT_S)

        if self._setting.fault == "kill":
            self._fleet.kills_next_call = True
        elif self._setting.fault:
            bad = self._new_item(errs=False)
            bad[[CONFIDENCE, SERIAL]] = 0.55, BAD_SERIAL
            items = {_own_id(bad): bad, **self._new_items(self._setting.companions, errs=False)}

            for _ in range(self._setting.tries):
                await self._ask(items, tries=1)
                await asyncio.sleep(self._setting.retry_after_s)

    async def _ask(self, items: dict[str, np.ndarray], tries: int, *, is_test: bool = False) -> None:
        """Send a request to the next router, and then again with the items that got no answer."""
        for _ in range(tries):
            router = self.running[self._balanced[next(self._turns) % len(self._balanced)]]
            sent_s = asyncio.get_running_loop().time()
            try:
                results = await router.predict(LoadTestItems(items) if is_test else items, math.inf)
            except Overloaded as rejection:
                results = [rejection] * len(items)

            replies = [
                Reply(name, item, result if isinstance(result, Answer) else None, router.number, sent_s, is_test)
                for (name, item), result in zip(items.items(), results, strict=True)
            ]
            self.history.replies += replies

            items = {reply.query_id: reply.item for reply in replies if reply.answer is None}
            if not items:
                return
            await asyncio.sleep(self._setting.retry_after_s)

    def _new_items(self, count: int, *, errs: bool) -> dict[str, np.ndarray]:
        return {_own_id(item): item for item in (self._new_item(errs=errs) for _ in range(count))}

    def _new_item(self, *, errs: bool) -> np.ndarray:
        """Return an item whose voters are right, unless it is borderline and they `err`."""
        confidence = self._rng.choice([0.55, 0.7, 0.7, 0.85, 0.97])
        vote = self._rng.randrange(2)
        is_wrong = errs and LOOSE <= confidence < STRICT
        return np.array([confidence, vote, vote ^ is_wrong, next(self._serials)], dtype=np.float32)


def _own_id(item: np.ndarray) -> str:
    return f"q{item[SERIAL]:.0f}"


class SingleThreadLoop(VirtualLoop):
    """A loop that runs the work of threads at once, because virtual time would race ahead of them."""

    def run_in_executor(self, _executor, function, *args):
        """Return a future with the function's result."""
        result = self.create_future()
        result.set_result(function(*args))
        return result


def run_history(setting: Setting) -> History:
    """Return the history of a setting. A request without a reply, or a router that hangs, raises `TimeoutError`."""

    async def run() -> History:
        return await World(setting).run()

    return asyncio.run(run(), loop_factory=SingleThreadLoop)
