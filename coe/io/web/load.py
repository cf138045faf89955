"""A light HTTP load generator on one core, which does not slow down the measured service.

`open_loop` sends requests at given moments, even if the service falls behind. Latency counts from the moment a request was due,
so a slow service cannot hide its delays by holding up the client (no coordinated omission). The generator's own delay is
measured, too: `Load.late_p99_s`.
"""

from __future__ import annotations

import asyncio
import gc
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from time import perf_counter
from typing import Any

import numpy as np

from coe.io.web.http_client import ConnectionLost, HttpConnectionPool
from coe.types import FloatArray
from coe.utils.event_loop import outside_event_loop

CONNECTIONS = 4096
TIMEOUT_S = 30.0
IDLE_S = 3.0
"""Seconds after which an idle connection is not used again: servers close them, some after five seconds."""

Take = Callable[[int, int, bytes, float], None]
"""A function that gets the number, status, body and latency in seconds of each response; status 0 where none came."""


@dataclass(frozen=True)
class Load:
    """The result of a load run, as its client saw it."""

    per_s: float
    """Responses with status 200 per second."""
    latency_s: FloatArray
    """Latencies of the responses with status 200."""
    statuses: dict[int, int]
    """Status -> responses; 0 for requests without one."""
    late_s: FloatArray
    """The delay with which each request left; empty for a closed loop."""

    def quantile(self, q: float) -> float:
        """A quantile of the latencies."""
        return float(np.quantile(self.latency_s, q)) if len(self.latency_s) else float("nan")

    @property
    def late_p99_s(self) -> float:
        """99th percentile of the delay with which requests left."""
        return float(np.quantile(self.late_s, 0.99)) if len(self.late_s) else 0.0


@dataclass(frozen=True)
class Post:
    """A POST request."""

    path: str
    body: bytes
    content_type: str = "application/json"
    headers: Mapping[str, str] = field(default_factory=dict)


def open_loop(
    url: str,
    requests: Iterable[Post],
    due_s: FloatArray,
    *,
    connections: int = CONNECTIONS,
    take: Take | None = None,
    timeout_s: float | None = None,
) -> Load:
    """Send a request at each of the moments `due_s` (rising seconds from 0), and wait for all responses.

    requests: at least as many; each is taken from the iterator while there is time before it is due.   connections: the most
    requests in flight at once; others leave late.   timeout_s: of each request; by default `TIMEOUT_S`.
    """
    return run_load(
        lambda: _open_loop(HttpConnectionPool(url, IDLE_S), iter(requests), due_s, connections, take, timeout_s)
    )


async def _open_loop(
    pool: HttpConnectionPool,
    requests: Iterator[Post],
    due_s: FloatArray,
    connections: int,
    take: Take | None,
    timeout_s: float | None,
) -> Load:
    loop, tally, slots = asyncio.get_running_loop(), Tally(), asyncio.Semaphore(connections)
    late_s = np.zeros(len(due_s))
    under_way: set[asyncio.Task[None]] = set()
    begun_s = perf_counter()

    async def one(number: int, request: Post) -> None:
        async with slots:
            late_s[number] = perf_counter() - begun_s - due_s[number]
            status, body = await send_request(pool, request, timeout_s)
        latency_s = perf_counter() - begun_s - float(due_s[number])
        tally.add(status, latency_s)
        if take is not None:
            take(number, status, body, latency_s)

    for number, due in enumerate(due_s.tolist()):
        request = next(requests)
        if (wait_s := begun_s + due - perf_counter()) > 0:
            await asyncio.sleep(wait_s)
        task = loop.create_task(one(number, request))
        under_way.add(task)
        task.add_done_callback(under_way.discard)
    await asyncio.gather(*under_way)
    await pool.close()
    return tally.load(perf_counter() - begun_s, late_s)


class Tally:
    """Counts of the responses so far."""

    def __init__(self) -> None:
        self._statuses: Counter[int] = Counter()
        self._latency_s: list[float] = []

    def add(self, status: int, latency_s: float) -> None:
        """Count one response."""
        self._statuses[status] += 1
        if status == 200:
            self._latency_s.append(latency_s)

    def load(self, seconds: float, late_s: FloatArray) -> Load:
        """Return the result of a run that took `seconds`."""
        return Load(self._statuses[200] / seconds, np.array(self._latency_s), dict(self._statuses), late_s)


async def send_request(pool: HttpConnectionPool, request: Post, timeout_s: float | None = None) -> tuple[int, bytes]:
    """Status and body of the response; status 0 where none comes."""
    named = {"content-type": request.content_type, **request.headers}
    headers = [(name.encode(), value.encode()) for name, value in named.items()]
    try:
        response = await pool.request(
            b"POST", request.path.encode(), headers, request.body, timeout_s=timeout_s or TIMEOUT_S
        )
        return response.status, await response.read()
    except ConnectionLost:
        return 0, b""


def run_load(work: Callable[[], Coroutine[Any, Any, Load]]) -> Load:
    """Run on a new event loop; in a thread where this one has a loop already, as in notebooks."""
    with _no_garbage_collection():
        return _on_a_loop(work)


@outside_event_loop
def _on_a_loop(work: Callable[[], Coroutine[Any, Any, Load]]) -> Load:
    """On uvloop, which comes with Ray Serve and takes 40% less time for a request; else on Python's own loop."""
    factory: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop
    with suppress(ImportError):  # there is none for Windows
        from uvloop import new_event_loop as factory
    with asyncio.Runner(loop_factory=factory) as runner:
        return runner.run(work())


@contextmanager
def _no_garbage_collection() -> Iterator[None]:
    """A context without garbage collection, which takes milliseconds in which no request could leave."""
    was_on = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_on:
            gc.enable()
