"""The gRPC API on a local server, without Ray."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import grpc

from coe.io.web.access import AccessPolicy
from coe.serving.http.protocol import Service
from coe.serving.http.v2.messages import add_servicer
from coe.serving.http.v2.rpc import V2Methods, V2Rpc
from coe.types import Access
from tests.serving.web_case import FakeRouter, planned


class Servicer(V2Methods):
    """A stand-in for Serve's replica with the gRPC methods."""

    def __init__(self, rpc: V2Rpc) -> None:
        self._rpc = rpc


class Served:
    """A running server: its address, and the router behind it."""

    def __init__(self, address: str, router: FakeRouter) -> None:
        self.address = address
        self.router = router


@contextmanager
def served(
    access: Access | None = None, log: logging.Logger | None = None, *, is_text: bool = False
) -> Iterator[Served]:
    """The methods behind a gRPC server, in a thread, on a free port."""
    found, access = planned(is_text=is_text), access or Access()
    router = FakeRouter(found)
    service = Service(found, access, router.ask, router.is_alive, lambda: router.lacking)
    rpc = V2Rpc(service, AccessPolicy(access, time.monotonic), log, time.monotonic)
    loop, ready, ports = asyncio.new_event_loop(), threading.Event(), list[int]()

    async def run() -> None:
        server = grpc.aio.server()
        add_servicer(Servicer(rpc), server)
        ports.append(server.add_insecure_port("127.0.0.1:0"))
        await server.start()
        ready.set()
        await ended.wait()
        await router.stop()
        await server.stop(None)

    ended = asyncio.Event()
    thread = threading.Thread(target=lambda: loop.run_until_complete(run()), daemon=True)
    thread.start()
    assert ready.wait(10)
    try:
        yield Served(f"127.0.0.1:{ports[0]}", router)
    finally:
        loop.call_soon_threadsafe(ended.set)
        thread.join(10)
        loop.close()
