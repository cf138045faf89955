"""`coe simulate --page`: the dashboard of a plan that has not been deployed, without Ray, models or nodes.

Recent traffic is simulated up front, and new traffic is then replayed in real time. The dashboard is fed the same
records that a real service writes.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import socket
from collections.abc import Callable, Mapping

import numpy as np
import uvicorn

from coe.io.web.clock import now_s
from coe.ledger.report.live.view import SIMULATED_ROUTER
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.simulation import Simulator
from coe.router.queries import Unanswered
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.serving.live_totals import LiveTotals
from coe.types import Access
from coe.types.records import Answer, BatchRun, NodeSpan, Record

PORT = 8000
CHUNK_S = 10.0
"""The length of traffic that is simulated at a time."""
MIN_SLEEP_S = 0.05
"""The shortest sleep between records."""
MAX_HISTORY_CHUNKS = 360
"""The maximum number of chunks from before the dashboard was opened."""
MAX_HISTORY_QUERIES = 60_000
"""The approximate maximum number of queries in those chunks."""

TimedRecord = tuple[float, Record]
"""A record, preceded by the time at which a service would write it."""


class SimulatedTraffic:
    """Feeds simulated traffic into the dashboard's totals, starting with some history."""

    def __init__(
        self, simulator: Simulator, rate_per_s: float, progress: Callable[[int, int], None] | None = None
    ) -> None:
        self._simulator = simulator
        self._rate_per_s = rate_per_s
        self._opened_s = now_s()
        chunks = max(1, min(MAX_HISTORY_CHUNKS, int(MAX_HISTORY_QUERIES / (rate_per_s * CHUNK_S))))

        # The totals follow this clock while the history is recorded, and the real clock once it is None.
        self._history_clock_s: float | None = self._opened_s - chunks * CHUNK_S
        self.totals = LiveTotals(simulator.plan, self._now_s, SIMULATED_ROUTER)

        for index in range(chunks):
            start_s = self._opened_s - (chunks - index) * CHUNK_S
            for written_s, record in self._simulate_chunk(index, start_s):
                self._history_clock_s = min(written_s, self._opened_s)
                self.totals.record(record)
            if progress is not None:
                progress(index + 1, chunks)
        self._history_clock_s = None

    async def run(self) -> None:
        """Record new traffic in real time until canceled."""
        next_chunk = self._start_chunk(0)
        for index in itertools.count(1):
            chunk = await next_chunk
            next_chunk = self._start_chunk(index)

            for written_s, record in chunk:
                if (wait_s := written_s - now_s()) > 0:
                    await asyncio.sleep(max(MIN_SLEEP_S, wait_s))
                self.totals.record(record)

    def _now_s(self) -> float:
        return now_s() if self._history_clock_s is None else self._history_clock_s

    def _start_chunk(self, index: int) -> asyncio.Future[list[TimedRecord]]:
        """Start simulating a chunk of new traffic in a thread."""
        seed = MAX_HISTORY_CHUNKS + index  # the history uses the lower seeds
        start_s = self._opened_s + index * CHUNK_S
        return asyncio.ensure_future(asyncio.to_thread(self._simulate_chunk, seed, start_s))

    def _simulate_chunk(self, seed: int, start_s: float) -> list[TimedRecord]:
        """Return the records of the chunk that begins at `start_s`, in the order in which they are written."""
        arrival_s = poisson(stream(seed, "arrivals"), self._rate_per_s, CHUNK_S)
        if not len(arrival_s):
            return []

        # The simulation starts at time 0, so shift its records to `start_s`.
        timed: list[TimedRecord] = []
        for record in self._simulator.run(arrival_s, seed=seed, with_records=True).records:
            if isinstance(record, NodeSpan):
                record = record._replace(start_s=start_s, end_s=start_s + CHUNK_S)
                timed.append((start_s + CHUNK_S, record))
            elif isinstance(record, Answer):
                record = record._replace(arrival_s=start_s + record.arrival_s, done_s=start_s + record.done_s)
                timed.append((record.done_s, record))
            elif isinstance(record, BatchRun):
                record = record._replace(start_s=start_s + record.start_s)
                timed.append((record.start_s + record.busy_s, record))
        return sorted(timed, key=lambda entry: entry[0])


def serve_dashboard(traffic: SimulatedTraffic, on_listening: Callable[[str], None]) -> None:
    """Serve the dashboard on localhost until Ctrl-C. `on_listening` is called with its URL."""

    async def leave_unanswered(items: Mapping[str, np.ndarray], _timeout_s: float) -> list[Answer | Unanswered]:
        return [Unanswered(item) for item in items]

    service = Service(
        traffic.totals.running.plan,
        Access(),
        leave_unanswered,
        lambda: True,
        lambda: ["a simulated service does not answer queries"],
        traffic.totals,
    )
    app = application(service, log=logging.getLogger("coe.router"))
    config = uvicorn.Config(app, log_level="warning", access_log=False)

    async def serve() -> None:
        listener = _listen()
        on_listening(f"http://127.0.0.1:{listener.getsockname()[1]}")

        traffic_task = asyncio.create_task(traffic.run())
        try:
            await uvicorn.Server(config).serve(sockets=[listener])
        finally:
            traffic_task.cancel()

    asyncio.run(serve())


def _listen() -> socket.socket:
    """Listen on the default port, or on a free port if that one is in use."""
    try:
        return socket.create_server(("127.0.0.1", PORT))
    except OSError:
        return socket.create_server(("127.0.0.1", 0))
