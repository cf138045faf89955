"""The processor time of one HTTP request, for its client: `coe.web.http_client` beside aiohttp and httpx.

    python -m benchmarks.http_client [--seconds 2] [--json OUT]

A server in a process of its own answers at once, with 27 bytes. The clients take turns, three each.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import time
from collections.abc import Awaitable, Callable
from statistics import median
from typing import Any

import aiohttp
import httpx

from benchmarks.figures import publish
from coe.deploy.local_cluster import free_port
from coe.web.http_client import HttpConnectionPool

BODY = b'{"items": [1, 2, 3]}'
REPLY = b'HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 27\r\n\r\n{"answer": "yes", "tier":1}'
JSON = {"content-type": "application/json"}
TURNS = 3

Ask = Callable[[], Awaitable[object]]


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    port = free_port()
    server = multiprocessing.Process(target=lambda: asyncio.run(serve(port)), daemon=True)
    server.start()
    time.sleep(0.5)
    ways = {"coe.web.http_client": by_us, "aiohttp": by_aiohttp, "httpx": by_httpx}
    rows = []
    for at_once in (1, 32):
        taken: dict[str, list[float]] = {name: [] for name in ways}
        for _ in range(TURNS):
            for name, way in ways.items():
                taken[name].append(asyncio.run(way(f"http://127.0.0.1:{port}", at_once, args.seconds)))
        own = median(taken["coe.web.http_client"])
        rows += [
            {"client": name, "at once": at_once, "CPU us": median(each), "over coe's": median(each) / own}
            for name, each in taken.items()
        ]
    server.terminate()
    publish("http_client", rows, args.json)


async def serve(port: int) -> None:
    """Answer every piece of data, which is one request here."""

    class Echo(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport

        def data_received(self, data: bytes) -> None:  # noqa: ARG002
            self.transport.write(REPLY)

    server = await asyncio.get_running_loop().create_server(Echo, "127.0.0.1", port)
    await server.serve_forever()


async def by_us(url: str, at_once: int, seconds: float) -> float:
    pool = HttpConnectionPool(url)
    headers = [(b"content-type", b"application/json")]

    async def ask() -> None:
        response = await pool.request(b"POST", b"/predict", headers, BODY, timeout_s=10)
        await response.read()

    found = await timed(ask, at_once, seconds)
    pool.close()
    return found


async def by_aiohttp(url: str, at_once: int, seconds: float) -> float:
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:

        async def ask() -> None:
            async with session.post(f"{url}/predict", data=BODY, headers=JSON) as response:
                await response.read()

        return await timed(ask, at_once, seconds)


async def by_httpx(url: str, at_once: int, seconds: float) -> float:
    async with httpx.AsyncClient() as client:

        async def ask() -> None:
            await client.post(f"{url}/predict", content=BODY, headers=JSON)

        return await timed(ask, at_once, seconds)


async def timed(ask: Ask, at_once: int, seconds: float) -> float:
    """Microseconds of this process for a request."""
    await asyncio.gather(*(ask() for _ in range(at_once)))  # opens the connections
    count, began_s, ends_s = 0, time.process_time(), time.monotonic() + seconds

    async def client() -> None:
        nonlocal count
        while time.monotonic() < ends_s:
            await ask()
            count += 1

    await asyncio.gather(*(client() for _ in range(at_once)))
    return 1e6 * (time.process_time() - began_s) / count


if __name__ == "__main__":
    main()
