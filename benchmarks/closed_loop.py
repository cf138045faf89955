"""A closed-loop load generator, which measures the highest throughput of a service.

Each client sends its next request when the last one is answered. For latency at a given rate, use
`coe.io.web.load.open_loop`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from time import perf_counter

import numpy as np

from coe.io.web.http_client import HttpConnectionPool
from coe.io.web.load import IDLE_S, Load, Post, Tally, run_load, send_request


def closed_loop(url: str, requests: Iterable[Post], clients: int, seconds: float) -> Load:
    """Let `clients` clients send requests for `seconds`."""
    return run_load(lambda: _run_clients(HttpConnectionPool(url, IDLE_S), iter(requests), clients, seconds))


async def _run_clients(pool: HttpConnectionPool, requests: Iterator[Post], clients: int, seconds: float) -> Load:
    tally = Tally()
    start_s = perf_counter()

    async def run_client() -> None:
        while (sent_s := perf_counter()) < start_s + seconds:
            status, _ = await send_request(pool, next(requests))
            tally.add(status, perf_counter() - sent_s)

    await asyncio.gather(*(run_client() for _ in range(clients)))
    await pool.close()

    return tally.load(perf_counter() - start_s, np.empty(0))
