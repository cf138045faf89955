"""A server that is kept alive: a run that ends, freezes or stalls is killed with all its processes, and replaced.

with Supervisor(spec, folder) as supervisor:
    endpoint = supervisor.wait_until_ready(print)
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Self

from coe.errors import Unavailable
from coe.members.servers.gpus import free_share, given_cards, turn_on
from coe.members.servers.server import LOOPBACK, Server, ServerFailed, ServerSpec
from coe.members.servers.status import Endpoint, ServerStatus
from coe.utils.backoff import Backoff

EVERY_S = 0.25
TELL_S = 5.0
GRACE_S = 10.0
"""Seconds between SIGTERM and SIGKILL for a server that has no requests left."""
MEMORY_S = 30.0
"""Seconds that a card has to free the memory of a server that is gone."""
MEMORY_SLACK = 0.02
STEADY_S = 60.0
"""A server that fails sooner after its start is replaced after a growing wait."""
PORT_TRIES = 3


class _Stopped(Exception):
    """The supervisor was told to stop."""


class Supervisor:
    """The thread that runs one replica's server. It gives up, in the state `failed`, where a start does not succeed."""

    def __init__(
        self, spec: ServerSpec, folder: Path, host: str = LOOPBACK, log: Callable[[str], None] = lambda _: None
    ) -> None:
        """Begin to start the server. folder: its working directory.   log: gets its lines, and ours about it."""
        self._spec, self._folder, self._host, self._log = spec, folder, host, log
        self.status = ServerStatus(
            model=spec.placement.model, node_type=spec.placement.node_type, version=spec.version, since_s=time.time()
        )
        self._cards = given_cards(spec.placement.gpus)
        self._free_at_first: float | None = None
        self._server: Server | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def wait_until_ready(self, tell: Callable[[str], None] = lambda _: None) -> Endpoint:
        """The server, once it has generated a token. tell: gets its progress. Raises `Unavailable` with its last lines."""
        return wait_until_ready(lambda: self.status, tell)

    def record_token(self) -> None:
        """Record that a client has got a token, so that the server need not be asked for one."""
        if self._server is not None:
            self._server.record_token()

    def memory_gib(self) -> float:
        """The resident memory of the server's processes."""
        return 0.0 if self._server is None else self._server.memory_gib()

    def stop(self) -> None:
        """End the server, and return when all its processes are gone."""
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        backoff = Backoff()
        try:
            while True:
                server, began_s = self._started(), time.monotonic()
                self._watch(server)
                if time.monotonic() - began_s > STEADY_S:
                    backoff.succeeded()
                self._wait(backoff.wait_s)
                backoff.failed()
        except _Stopped:
            self._set(state="draining", endpoint=None)
        except Exception as error:  # also a fault of ours: nobody must wait for a thread that has ended
            self._set(state="failed", detail=str(error), endpoint=None)
            self._log(f"coe: {error}")
        finally:
            if self._server is not None:
                with suppress(Unavailable):
                    self._server.end(GRACE_S)

    def _started(self) -> Server:
        """A new run that has generated a token. Raises `Unavailable`."""

        def wait() -> None:
            self._set(detail="another server is starting on its GPU")
            self._wait()

        with turn_on(self._cards, wait) if 0 < self._spec.placement.gpus < 1 else nullcontext():
            self._wait_for_memory()
            return self._start(PORT_TRIES)

    def _start(self, tries: int) -> Server:
        self._server = server = Server(self._spec, self._folder, self._host, self._log)
        try:
            for line in server.starting():
                self._set(detail=line, pid=server.pid)
                self._wait()
        except ServerFailed as failure:
            server.end(0.0)
            if tries > 1 and server.has_lost_port:
                return self._start(tries - 1)
            name = f"{self.status.model} on {self.status.node_type}"
            raise Unavailable(server.output.explained(f"{name} failed to start: it {failure}")) from None
        return server

    def _wait_for_memory(self) -> None:
        """Wait until its share of the cards is free, or as much as its first run had. That one is tried with what there is."""
        needed = min(self._spec.placement.memory_share, self._free_at_first or 1.0) - MEMORY_SLACK
        due_s = time.monotonic() + MEMORY_S
        while (free := free_share(self._cards)) is not None and free < needed:
            lack = f"only {free:.0%} of the memory of GPU {self._cards} is free"
            if time.monotonic() > due_s:
                if self._free_at_first is None:
                    break
                raise Unavailable(
                    f"{self.status.model} cannot restart: {lack}; nvidia-smi shows which processes use the rest"
                )
            self._set(detail=lack)
            self._wait()
        self._free_at_first = self._free_at_first or free

    def _watch(self, server: Server) -> None:
        """Return when the server has failed, and is gone."""
        try:
            for state in server.running():
                self._set(state=state, detail="", endpoint=server.endpoint)
                self._wait()
        except ServerFailed as failure:
            self._set(state="starting", endpoint=None, restarts=self.status.restarts + 1, last_failure=str(failure))
            self._log(f"coe: {self.status.model} {failure}; restarting it")
            server.end(0.0)

    def _set(self, **changes: Any) -> None:
        self.status = self.status.model_copy(update=changes)

    def _wait(self, longer_s: float = 0.0) -> None:
        if self._stopping.wait(EVERY_S + longer_s):
            raise _Stopped


def wait_until_ready(read: Callable[[], ServerStatus], tell: Callable[[str], None]) -> Endpoint:
    """The endpoint of the server whose status `read` returns, once it has one. Raises `Unavailable` where it has failed."""
    told, told_s = "", time.monotonic()
    while (status := read()).endpoint is None:
        if status.state == "failed":
            raise Unavailable(status.detail)
        if str(status) != told and time.monotonic() - told_s > TELL_S:
            told, told_s = str(status), time.monotonic()
            tell(told)
        time.sleep(EVERY_S / 5)
    return status.endpoint
