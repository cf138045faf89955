"""Measure the CPU time and latency of calling a replica, by transport.

    python -m benchmarks.calls [--calls 3000] [--json OUT]

Each call sends a batch of 64 items of 52 numbers and gets ten probabilities per item; nothing is computed. The
transports are Ray Serve's handle (throughput settings, arrays by value), gRPC (`grpc.aio`), HTTP (aiohttp to uvicorn),
and the direct connections of `coe`. Each is measured with one and with four concurrent calls.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from multiprocessing.connection import Connection
from typing import Any

import httpx
import numpy as np
from starlette.requests import Request

from benchmarks.figures import publish
from coe.cluster.labels import SERVE_ENV
from coe.router.queries import MemberReply
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import ReplicaConnection

BATCH = np.random.default_rng(0).random((64, 52), dtype=np.float32)
PROBS = np.full((64, 10), 0.1, dtype=np.float32)
WARM_UP = 200
HERE = "127.0.0.1"

Ask = Callable[[], Awaitable[object]]


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--calls", type=int, default=3000)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    os.environ.update(SERVE_ENV)  # before Serve is imported, which reads them then
    rows = [row for way in (by_serve, by_grpc, by_http, straight) for row in way(args.calls)]
    base = {row["at once"]: row for row in rows if row["way"] == "coe"}
    for row in rows:
        own = base[row["at once"]]
        row["CPU time / coe's"] = _both(row) / _both(own)
    publish("calls", rows, args.json)


def _both(row: dict[str, Any]) -> float:
    return float(row["CPU ms: caller"] + row["replica"])


# --- Timing ---


def cpu_s() -> float:
    """Processor seconds of this process so far."""
    times = os.times()
    return times.user + times.system


async def timed(ask: Ask, calls: int, at_once: int) -> tuple[float, float]:
    """Wall and processor seconds of so many calls."""

    async def one_after_the_other(count: int) -> None:
        for _ in range(count):
            await ask()

    await one_after_the_other(WARM_UP)
    wall_s, used_s = time.perf_counter(), cpu_s()
    await asyncio.gather(*(one_after_the_other(calls // at_once) for _ in range(at_once)))
    return time.perf_counter() - wall_s, cpu_s() - used_s


def _row(way: str, calls: int, at_once: int, caller: tuple[float, float], replica_s: float) -> dict[str, Any]:
    wall_s, used_s = caller
    return {
        "way": way,
        "at once": at_once,
        "ms per call": 1000 * wall_s / calls,
        "CPU ms: caller": 1000 * used_s / calls,
        "replica": 1000 * replica_s / calls,
    }


# --- Ray Serve ---


def by_serve(calls: int) -> list[dict[str, Any]]:
    """From one deployment to another."""
    from ray import serve

    from benchmarks.serving import PORT, running
    from coe.serving.router import by_value

    class Member:
        """A replica that computes nothing."""

        async def predict(self, batch: np.ndarray) -> MemberReply:
            return MemberReply(np.full((len(batch), 10), 0.1, dtype=np.float32), 0.0)

        async def used_s(self) -> float:
            return cpu_s()

    class Caller:
        """The calling side of a benchmark: it asks replicas as a router does."""

        def __init__(self, member: Any) -> None:
            self._member = by_value(member)

        async def __call__(self, request: Request) -> dict[str, float]:
            asked = request.query_params
            before = await self._member.used_s.remote()
            wall_s, used_s = await timed(
                lambda: self._member.predict.remote(BATCH), int(asked["calls"]), int(asked["at_once"])
            )
            after: float = await self._member.used_s.remote()
            return {"wall_s": wall_s, "used_s": used_s, "replica_s": after - before}

    def app() -> Any:
        member = serve.deployment(Member).options(max_ongoing_requests=100)
        return serve.deployment(Caller).bind(member.bind())

    rows = []
    with running(dict(SERVE_ENV)) as one, one(app):
        for at_once in (1, 4):
            asked = {"calls": calls, "at_once": at_once}
            told = httpx.get(f"http://{HERE}:{PORT}/", params=asked, timeout=600).raise_for_status().json()
            replica_s = told["replica_s"] * calls / (calls + WARM_UP)
            rows.append(_row("Ray Serve's handle", calls, at_once, (told["wall_s"], told["used_s"]), replica_s))
    return rows


# --- Between two processes ---


def _between(
    way: str, replica: Callable[[Connection], Any], connect: Callable[[Any], Awaitable[Ask]], calls: int
) -> Any:
    """Rows of a replica in a process of its own; it says how to reach it, and its processor seconds whenever it is asked."""
    ours, theirs = multiprocessing.get_context("spawn").Pipe()
    process = multiprocessing.get_context("spawn").Process(target=replica, args=(theirs,), daemon=True)
    process.start()
    where, rows = ours.recv(), []

    def used_s() -> float:
        ours.send("how much?")
        return float(ours.recv())

    async def measured(at_once: int) -> None:
        ask = await connect(where)
        before = await asyncio.to_thread(used_s)
        caller = await timed(ask, calls, at_once)
        used = await asyncio.to_thread(used_s) - before
        rows.append(_row(way, calls, at_once, caller, used * calls / (calls + WARM_UP)))

    for at_once in (1, 4):
        run(measured(at_once))
    process.terminate()
    process.join()
    return rows


def run(work: Any) -> None:
    """On the event loop that Ray's processes have."""
    import uvloop

    uvloop.run(work)


async def _tell(pipe: Connection) -> None:
    """Answer what has been used, until the process is ended."""
    while True:
        await asyncio.to_thread(pipe.recv)
        pipe.send(cpu_s())


def by_grpc(calls: int) -> list[dict[str, Any]]:
    """Bytes there and back."""

    async def connect(port: int) -> Ask:
        import grpc.aio

        method = grpc.aio.insecure_channel(f"{HERE}:{port}").unary_unary("/Member/Predict")

        async def ask() -> object:
            return np.frombuffer(await method(BATCH.tobytes()), np.float32)

        return ask

    rows: list[dict[str, Any]] = _between("gRPC", _grpc_replica, connect, calls)
    return rows


def _grpc_replica(pipe: Connection) -> None:
    import grpc.aio

    async def predict(request: bytes, _context: object) -> bytes:
        np.frombuffer(request, np.float32)
        return PROBS.tobytes()

    async def serving() -> None:
        server = grpc.aio.server()
        handler = grpc.unary_unary_rpc_method_handler(predict)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("Member", {"Predict": handler}),))
        pipe.send(server.add_insecure_port(f"{HERE}:0"))
        await server.start()
        await _tell(pipe)

    run(serving())


def by_http(calls: int) -> list[dict[str, Any]]:
    """A body there and back."""

    async def connect(port: int) -> Ask:
        import aiohttp

        session = aiohttp.ClientSession()

        async def ask() -> object:
            async with session.post(f"http://{HERE}:{port}/predict", data=BATCH.tobytes()) as response:
                return np.frombuffer(await response.read(), np.float32)

        return ask

    rows: list[dict[str, Any]] = _between("HTTP", _http_replica, connect, calls)
    return rows


def _http_replica(pipe: Connection) -> None:
    import uvicorn

    async def predict(_scope: Any, receive: Any, send: Any) -> None:
        body, more = b"", True
        while more:
            message = await receive()
            body, more = body + message["body"], message.get("more_body", False)
        np.frombuffer(body, np.float32)
        size = str(PROBS.nbytes).encode()
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", size)]})
        await send({"type": "http.response.body", "body": PROBS.tobytes()})

    async def serving() -> None:
        listener = socket.create_server((HERE, 0))
        pipe.send(listener.getsockname()[1])
        server = uvicorn.Server(uvicorn.Config(predict, log_level="error", access_log=False, lifespan="off"))
        await asyncio.gather(server.serve(sockets=[listener]), _tell(pipe))

    run(serving())


def straight(calls: int) -> list[dict[str, Any]]:
    """As the router asks."""

    async def connect(address: Any) -> Ask:
        line = ReplicaConnection(address)
        await line.open()
        return lambda: line.ask(BATCH)

    rows: list[dict[str, Any]] = _between("coe", _replica, connect, calls)
    return rows


def _replica(pipe: Connection) -> None:
    def predict(_batch: np.ndarray) -> MemberReply:
        return MemberReply(PROBS, 0.0)

    async def serving() -> None:
        pipe.send(await ReplicaServer("", HERE, lambda: predict).address(HERE))
        await _tell(pipe)

    run(serving())


if __name__ == "__main__":
    sys.exit(main())
