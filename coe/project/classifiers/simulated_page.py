"""The live page of a plan before it is deployed: `coe simulate --page`, without Ray, models or machines.

Queries of the last minutes are simulated at once, and then go on as time does, by the same records that a service writes.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import socket
from collections.abc import Callable, Iterator, Mapping

import numpy as np
import uvicorn

from coe.router.queries import Unanswered
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.serving.live_totals import LiveTotals
from coe.simulator.arrivals import poisson, stream
from coe.simulator.trial import Trial
from coe.types import Access
from coe.types.records import Answer, BatchRun, NodeSpan, Record
from coe.web.clock import now_s

PORT = 8000
SIMULATED = "simulated"
"""The router's name, which the page shows."""
PIECE_S = 10.0
"""Seconds that are simulated at a time."""
MIN_S = 0.05
"""The shortest wait between records."""
MAX_PIECES, MAX_QUERIES = 360, 60_000
"""The most pieces, and about the most queries, of the time before the page was opened."""


class SimulatedService:
    """The totals of a simulated service, which is a while old when it starts."""

    def __init__(self, trial: Trial, rate_per_s: float, progress: Callable[[int, int], None] | None = None) -> None:
        self._trial, self._rate_per_s = trial, rate_per_s
        pieces = max(1, min(MAX_PIECES, int(MAX_QUERIES / (rate_per_s * PIECE_S))))
        self._until_s = now_s()
        self._at_s: float | None = self._until_s - pieces * PIECE_S
        """The simulated present while that lies behind; None from then on."""
        self.totals = LiveTotals(trial.plan, self._clock, SIMULATED)
        for number in range(pieces):
            for at_s, record in self._piece(number, self._until_s - (pieces - number) * PIECE_S):
                self._at_s = min(at_s, self._until_s)
                self.totals.record(record)
            if progress is not None:
                progress(number + 1, pieces)
        self._at_s = None

    def _clock(self) -> float:
        return now_s() if self._at_s is None else self._at_s

    def _piece(self, number: int, start_s: float) -> Iterator[tuple[float, Record]]:
        """The records of the seconds from `start_s`, each with the time at which it is written."""
        arrival_s = poisson(stream(number, "arrivals"), self._rate_per_s, PIECE_S)
        found: list[tuple[float, Record]] = []
        for record in self._trial.run(arrival_s, seed=number, with_records=True).records if len(arrival_s) else ():
            if isinstance(record, NodeSpan):
                record = record._replace(start_s=start_s, end_s=start_s + PIECE_S)
                found.append((start_s + PIECE_S, record))
            elif isinstance(record, Answer):
                record = record._replace(arrival_s=start_s + record.arrival_s, done_s=start_s + record.done_s)
                found.append((record.done_s, record))
            elif isinstance(record, BatchRun):
                record = record._replace(start_s=start_s + record.start_s)
                found.append((record.start_s + record.busy_s, record))
        yield from sorted(found, key=lambda each: each[0])

    async def go_on(self) -> None:
        """Write the records of the present as time goes on, until it is cancelled."""

        def piece(number: int) -> asyncio.Future[list[tuple[float, Record]]]:
            start_s = self._until_s + number * PIECE_S
            return asyncio.ensure_future(asyncio.to_thread(lambda: list(self._piece(MAX_PIECES + number, start_s))))

        coming = piece(0)
        for number in itertools.count(1):
            present, coming = await coming, piece(number)
            for at_s, record in present:
                if (wait_s := at_s - now_s()) > 0:
                    await asyncio.sleep(max(MIN_S, wait_s))
                self.totals.record(record)


def serve_page(simulated: SimulatedService, opened: Callable[[str], None]) -> None:
    """Serve the page to this machine until Ctrl-C. opened: gets its address."""

    async def ask(items: Mapping[str, np.ndarray], _timeout_s: float) -> list[Answer | Unanswered]:
        return [Unanswered(item) for item in items]

    service = Service(
        simulated.totals.running.plan,
        Access(),
        ask,
        lambda: True,
        lambda: ["a simulated service does not answer queries"],
        simulated.totals,
    )
    config = uvicorn.Config(
        application(service, log=logging.getLogger("coe.router")), log_level="warning", access_log=False
    )

    async def run() -> None:
        listener = _listener()
        opened(f"http://127.0.0.1:{listener.getsockname()[1]}")
        going_on = asyncio.create_task(simulated.go_on())
        try:
            await uvicorn.Server(config).serve(sockets=[listener])
        finally:
            going_on.cancel()

    asyncio.run(run())


def _listener() -> socket.socket:
    """A socket at the usual port, or at a free one where that is taken."""
    try:
        return socket.create_server(("127.0.0.1", PORT))
    except OSError:
        return socket.create_server(("127.0.0.1", 0))
