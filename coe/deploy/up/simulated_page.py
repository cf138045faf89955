"""`coe simulate --page`: the dashboard of a plan that has not been deployed, without Ray, models or nodes.

Recent traffic is simulated up front, and new traffic is then replayed in real time. The dashboard is fed the same
records that a real service writes.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import socket
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace

import numpy as np
import uvicorn

from coe.io.web.clock import now_s
from coe.ledger.report.pricing.timeline import is_autoscaled
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.month import replay_load, resize, running_replicas
from coe.placement.simulator.simulation import Simulator
from coe.router.queries import Unanswered
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.serving.live_totals import LiveTotals
from coe.types import Access, Plan
from coe.types.loads import LoadCurve
from coe.types.records import Answer, BatchRun, NodeSpan, Record

PORT = 8000
CHUNK_S = 10.0
"""The length of traffic that is simulated at a time."""
SPAN_S = 1.0
"""The length of a record of node time."""
MIN_SLEEP_S = 0.05
"""The shortest sleep between records."""
MAX_HISTORY_CHUNKS = 360
"""The maximum number of chunks from before the dashboard was opened."""
MAX_HISTORY_QUERIES = 60_000
"""The approximate maximum number of queries in those chunks."""

TimedRecord = tuple[float, Record]
"""A record, preceded by the time at which a service would write it."""


class SimulatedTraffic:
    """Feeds simulated traffic at a steady load into the dashboard's totals, starting with some history.

    The totals' clock is the time of the latest record. So a simulation that falls behind causes no burst.
    """

    def __init__(
        self, simulator: Simulator, rate_per_s: float, progress: Callable[[int, int], None] | None = None
    ) -> None:
        plan = simulator.plan
        settled, self._node_counts = _settled_fleet(plan, rate_per_s)
        self._simulator = replace(simulator, plan=settled)
        self._rate_per_s = rate_per_s

        self._history = max(1, min(MAX_HISTORY_CHUNKS, int(MAX_HISTORY_QUERIES / (rate_per_s * CHUNK_S))))
        self._start_s = self._clock_s = now_s() - self._history * CHUNK_S
        self._later: list[TimedRecord] = []
        """The records of earlier chunks that are written during a later one."""
        self.totals = LiveTotals(plan, lambda: self._clock_s, "simulated", is_simulated=True)

        for index in range(self._history):
            for timed in self._simulate_chunk(index):
                self._record(*timed)
            if progress is not None:
                progress(index + 1, self._history)

    async def run(self) -> None:
        """Record new traffic in real time until canceled."""
        next_chunk = self._start_chunk(self._history)
        for index in itertools.count(self._history + 1):
            chunk = await next_chunk
            next_chunk = self._start_chunk(index)

            for written_s, record in chunk:
                if (wait_s := written_s - now_s()) > 0:
                    await asyncio.sleep(max(MIN_SLEEP_S, wait_s))
                self._record(written_s, record)

    def _record(self, written_s: float, record: Record) -> None:
        self._clock_s = written_s
        self.totals.record(record)

    def _start_chunk(self, index: int) -> asyncio.Future[list[TimedRecord]]:
        """Start simulating a chunk of new traffic in a thread."""
        return asyncio.ensure_future(asyncio.to_thread(self._simulate_chunk, index))

    def _simulate_chunk(self, index: int) -> list[TimedRecord]:
        """Return the records that are written during the next chunk, in order."""
        start_s = self._start_s + index * CHUNK_S
        timed = [*self._later, *self._query_records(index, start_s), *self._node_records(start_s)]
        timed.sort(key=lambda entry: entry[0])

        due = bisect_right(timed, start_s + CHUNK_S, key=lambda entry: entry[0])
        self._later = timed[due:]
        return timed[:due]

    def _query_records(self, seed: int, start_s: float) -> Iterator[TimedRecord]:
        arrival_s = poisson(stream(seed, "arrivals"), self._rate_per_s, CHUNK_S)
        if not len(arrival_s):
            return

        # The simulation starts at time 0, so shift its records to `start_s`.
        for record in self._simulator.run(arrival_s, seed=seed, with_records=True).records:
            if isinstance(record, Answer):
                done_s = start_s + record.done_s
                yield done_s, record._replace(arrival_s=start_s + record.arrival_s, done_s=done_s)
            elif isinstance(record, BatchRun):
                yield start_s + record.start_s + record.busy_s, record._replace(start_s=start_s + record.start_s)

    def _node_records(self, start_s: float) -> Iterator[TimedRecord]:
        for offset_s in np.arange(0, CHUNK_S, SPAN_S).tolist():
            span_s = (start_s + offset_s, start_s + (offset_s + SPAN_S))
            for node in self._simulator.plan.nodes:
                yield span_s[1], NodeSpan(node.node_type, self._node_counts[node.node_type], node.usd_per_hour, *span_s)


def _settled_fleet(plan: Plan, rate_per_s: float) -> tuple[Plan, dict[str, int]]:
    """Return a plan with the replicas that it keeps at a steady load, and their nodes by instance type."""
    if plan.month is None or not is_autoscaled(plan):
        return plan, plan.node_counts

    scaling = plan.month.scaling
    billed = replay_load(plan, LoadCurve.constant(rate_per_s), scaling).billed
    node_counts = {node_type: int(counts[-1]) for node_type, counts in billed.items()}
    return resize(plan, running_replicas(plan, rate_per_s, scaling)), node_counts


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
