"""An ASGI application behind uvicorn, in a thread of the test."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import uvicorn

GRACE_S = 1.0
"""How long requests may go on after the server was told to stop."""


class _Server(uvicorn.Server):
    """A server that stops at once. uvicorn's own sleeps meanwhile, which costs each of hundreds of tests 0.2 s."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.settled = threading.Event()
        """Set once it listens, or has failed to."""
        self.stop: Callable[[], object] = lambda: None

    async def main_loop(self) -> None:
        await self.on_tick(0)  # sets the default headers
        loop, stopped = asyncio.get_running_loop(), asyncio.Event()
        self.stop = lambda: loop.call_soon_threadsafe(stopped.set)
        self.settled.set()
        await stopped.wait()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:  # noqa: ARG002
        for server in self.servers:
            server.close()
        for connection in list(self.server_state.connections):
            connection.shutdown()
        await asyncio.sleep(0)  # idle connections close
        with suppress(TimeoutError):
            async with asyncio.timeout(GRACE_S):
                while self.server_state.connections or self.server_state.tasks:  # direct requests have no task
                    await asyncio.sleep(0.005)
        for task in self.server_state.tasks:
            task.cancel()
        await self.lifespan.shutdown()


@contextmanager
def listening(app: Any, port: int = 0, run: Callable[[Any], object] = asyncio.run, **options: Any) -> Iterator[str]:
    """Serve an application, and give its ``host:port``.

    port: 0 for a free one.
    run: runs the server's coroutine in its thread.
    options: of `uvicorn.Config`.
    """
    server = _Server(uvicorn.Config(app, log_level="critical", access_log=False, **options))
    with socket.create_server(("127.0.0.1", port)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"

        def serve() -> None:
            try:
                run(server.serve(sockets=[listener]))
            finally:
                server.settled.set()

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        server.settled.wait(60)
        assert server.started, "the server did not start"
        try:
            yield address
        finally:
            server.stop()
            thread.join(10)
