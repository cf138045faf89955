"""The web application over a router core whose members replay a table, behind a real HTTP server in a thread. No Ray."""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from typing import Any

import numpy as np

from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.queries import AnswersCallback, CostTracker, LoadTestItems, MemberReply, Unanswered, holds_files
from coe.serving.http.direct import DirectProtocol
from coe.serving.http.protocol import Service
from coe.serving.http.text_counts import TRUNCATED_TEXTS
from coe.serving.http.web import application
from coe.types import Access, Placement, Plan
from coe.types.clients import ClientSettings
from coe.types.pool import Column
from coe.types.records import Answer, Record
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support.core_case import recorded
from tests.support.plan_case import place
from tests.support.threaded_server import listening

NAME = "vision/cascade"
"""With a slash, as names may have one."""
SHAPE = (2, 2)
TABLE: PredictionTable = factories.table(n=120)


@cache
def planned(*, is_text: bool = False, columns: tuple[Column, ...] = (), is_picture: bool = False) -> Plan:
    """A plan of two tiers for items of shape (2, 2), for texts, for images, or for rows of a table."""
    cascade = factories.cascade(rule="vote", quorum=3)
    inputs: dict[str, Any] = {"input_dtype": "text"} if is_text else {"input_shape": SHAPE}
    if columns:
        inputs = {"input_dtype": "record", "columns": columns}
    if is_picture:
        inputs = {"input_dtype": "picture"}
    plan = place(
        factories.pool(**inputs),
        [cascade],
        TABLE,
        factories.profiles(),
        factories.prices(),
        factories.workload(latency_s=2.0),
        inputs={},
        uncertified=True,
        reasons=False,
    )
    return plan.model_copy(update={"name": NAME})


class FakeRouter:
    """A stand-in for the router. An item's first number, even in a text, is its row in the table."""

    def __init__(self, found: Plan) -> None:
        self.plan = found
        self.records: list[Record] = []
        """The ledger."""
        self.asked = 0
        """Items that reached a member."""
        self.down: set[str] = set()
        """Members whose calls fail."""
        self.abstaining: set[str] = set()
        """Members whose replies hold no answer."""
        self.clients = ClientSettings()
        self.lacking: list[str] = []
        self.fault: Exception | None = None
        """Raised in place of an answer, such as `Overloaded`."""
        self.waited_s: list[float] = []
        self.ids: list[str] = []
        self.counting: set[str] = set()
        """Members that count 10 prompt tokens and 1 completion token per item."""
        self.test_requests = 0
        self.direct = 0
        """Requests that came the direct way."""
        self._core: RouterCore | None = None
        self._queues: asyncio.Task[None] | None = None

    async def call(self, where: Placement, batch: np.ndarray) -> MemberReply:
        """A member."""
        self.asked += len(batch)
        if where.member in self.down:
            raise RuntimeError("down")
        rows = row_numbers(batch) % len(TABLE)
        probs = recorded(TABLE, where.member, rows)
        tokens = np.full((len(rows), 2), [10, 1]) if where.member in self.counting else None
        return MemberReply(
            np.zeros_like(probs) if where.member in self.abstaining else probs, 0.001, "node-1", tokens=tokens
        )

    async def ask(self, items: Mapping[str, np.ndarray], timeout_s: float) -> list[Answer | Unanswered]:
        """As the router asks its core."""
        return await self._core_for(items, timeout_s).predict(items, timeout_s=timeout_s)

    def _core_for(self, items: Mapping[str, np.ndarray], timeout_s: float) -> RouterCore:
        self.test_requests += isinstance(items, LoadTestItems)
        self.waited_s.append(timeout_s)
        self.ids += items
        if self.fault is not None:
            raise self.fault
        if self._core is None:
            found = self.plan
            context = RouterContext(
                found.pool.classes,
                wait_s=0.001,
                latency_s=2.0,
                scales=found.scales,
                call=self.call,
                clock=time.monotonic,
                record=self.records.append,
                costs=CostTracker({p.deployment: 3.6 for p in found.placements}, TRUNCATED_TEXTS),
            )
            self._core = RouterCore(found.cascade, found.placements, context)
            self._queues = asyncio.ensure_future(self._core.run())
        return self._core

    def submit(self, items: Mapping[str, np.ndarray], timeout_s: float, then: AnswersCallback) -> None:
        """The same by a callback."""
        self.direct += 1
        self._core_for(items, timeout_s).submit(items, timeout_s, then)

    def is_alive(self) -> bool:
        """True while the queues are running."""
        return self._queues is None or not self._queues.done()

    async def stop(self) -> None:
        """End the queues."""
        if self._core is not None and self._queues is not None:
            await self._core.close()
            self._queues.cancel()


class Served:
    """A running service: its address, and the router behind it."""

    def __init__(self, address: str, router: FakeRouter) -> None:
        self.address = address
        self.url = f"http://{address}"
        self.router = router


def served(
    access: Access | None = None,
    log: logging.Logger | None = None,
    *,
    is_text: bool = False,
    columns: tuple[Column, ...] = (),
    is_picture: bool = False,
    run_loop: Callable[..., Any] = asyncio.run,
    router: FakeRouter | None = None,
) -> AbstractContextManager[Served]:
    """The application behind uvicorn, in a thread, on a free port. A `router` brings its own plan."""
    return _served(
        router or FakeRouter(planned(is_text=is_text, columns=columns, is_picture=is_picture)), access, log, run_loop
    )


@contextmanager
def _served(
    router: FakeRouter, access: Access | None, log: logging.Logger | None, run_loop: Callable[..., Any]
) -> Iterator[Served]:
    found = router.plan
    service = Service(
        found, access or Access(), router.ask, router.is_alive, lambda: router.lacking, clients=router.clients
    )
    api = application(service, log=log, submit=router.submit)

    class Protocol(DirectProtocol):
        routes = api.direct_routes

    async def run(serving: Awaitable[None]) -> None:
        assert api.direct_routes is not None
        api.direct_routes.loop = asyncio.get_running_loop()
        await serving
        await router.stop()

    with listening(api, run=lambda serving: run_loop(run(serving)), http=Protocol, lifespan="off") as address:
        yield Served(address, router)


def row_numbers(batch: np.ndarray) -> np.ndarray:
    """(items,) the first number of each item; 0 for a text without one, and its length for a file."""
    if holds_files(batch):
        return np.array([len(file) for file in batch[:, 0]], dtype=np.float64)
    batch = np.char.decode(batch) if batch.dtype.kind == "S" else batch
    if batch.dtype.kind != "U":
        return np.abs(batch[:, 0, 0].astype(np.float64))
    assert batch.shape[1:] == (1,), "an item of text is one text"
    found = [re.search(r"[0-9]{1,9}", text) for text in batch[:, 0].tolist()]
    return np.array([0 if number is None else int(number[0]) for number in found], dtype=np.float64)


def item(row: int) -> list[list[float]]:
    """The input whose answer is that of a row of the table."""
    return [[float(row), 0.0], [0.5, -1.0]]


def items(rows: int) -> np.ndarray:
    """(rows, 2, 2) float32: the first rows of the table."""
    return np.array([item(row) for row in range(rows)], dtype=np.float32)
