"""A gateway in processes of its own, without a cluster. SIGTERM ends it once the requests in progress are answered; SIGHUP has it
read its config again, and no request is lost."""

from __future__ import annotations

import logging
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NoReturn

import uvicorn

from coe.errors import InvalidInput, Problem, Unavailable
from coe.gateway.config import GatewayConfig
from coe.gateway.connections import server_config
from coe.gateway.gateway import Gateway
from coe.io.web.web_server import tune_process
from coe.types.access import address

log = logging.getLogger("coe.gateway")

BACKLOG = 2048
SHUTDOWN_S = 30
"""The longest time that requests in progress get when the gateway ends."""
BROKEN_S = 2.0
"""A process that ends within this time is not replaced."""
SPREADS_EVENLY = sys.platform == "linux"
FORWARDED = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def serve(
    read: Callable[[], GatewayConfig],
    host: str,
    port: int,
    ready: Callable[[], None] = lambda: None,
    processes: int = 1,
) -> None:
    """Serve a gateway until this process is stopped.

    read: returns its config, now and after each SIGHUP.   processes: with several, each answers a part of the requests, and
    another one begins where one was killed.

    Raises `InvalidInput` for a config that cannot be served, and for an address that cannot be had.
    """
    listener = listening(host, port)
    if processes == 1:
        _serve(read, listener, ready)
    else:
        listeners = _one_each(listener, processes)
        ready()
        _supervise([partial(_serve, read, own) for own in listeners])


def _one_each(listener: socket.socket, processes: int) -> list[socket.socket]:
    """A socket at this one's address for each process, among which Linux spreads connections evenly. From a common one a
    single process may take most, and be full while the others have room."""
    family, at = listener.family, listener.getsockname()
    if not SPREADS_EVENLY:
        return [listener] * processes
    listener.close()
    return [socket.create_server(at, family=family, backlog=BACKLOG, reuse_port=True) for _ in range(processes)]


def _serve(
    read: Callable[[], GatewayConfig], listener: socket.socket, ready: Callable[[], None] = lambda: None
) -> None:
    tune_process()
    gateway = Gateway(read())
    service = gateway.service
    signal.signal(signal.SIGHUP, lambda *_: service.loop.call_soon_threadsafe(service.reconfigure, read))
    settings = server_config(
        gateway, service.capacity.takes, log_level="warning", access_log=False, timeout_graceful_shutdown=SHUTDOWN_S
    )
    ready()
    uvicorn.Server(settings).run(sockets=[listener])


def _supervise(works: Sequence[Callable[[], None]]) -> None:
    """Have a process do each work, and replace one that is lost. Signals to this one go to all of them.

    Raises `Unavailable` where one ends at once.
    """
    running: dict[int, tuple[Callable[[], None], float]] = {}  # process -> its work and the time of its start
    is_ending = False

    def begin(work: Callable[[], None]) -> None:
        if (process := os.fork()) == 0:
            _in_child(work)
        running[process] = work, time.monotonic()

    def forward(number: int, _frame: object = None) -> None:
        nonlocal is_ending
        is_ending |= number != signal.SIGHUP
        for process in running:
            with suppress(ProcessLookupError):
                os.kill(process, number)

    for work in works:
        begin(work)
    for number in FORWARDED:
        signal.signal(number, forward)
    is_broken = False
    while running:
        process, status = os.wait()
        work, began_s = running.pop(process)
        if is_ending:
            continue
        log.error("a gateway process exited (%s)", os.waitstatus_to_exitcode(status))
        if time.monotonic() - began_s < BROKEN_S:
            is_broken = True
            forward(signal.SIGTERM)
        else:
            begin(work)
    if is_broken:
        raise Unavailable("the gateway exits immediately after starting; check its log")


def _in_child(work: Callable[[], None]) -> NoReturn:
    for number in FORWARDED:
        signal.signal(number, signal.SIG_DFL)
    code = 1
    try:
        work()
        code = 0
    except Exception:
        log.exception("the gateway failed")
    finally:
        os._exit(code)


def listening(host: str, port: int) -> socket.socket:
    """A socket at this address, which may also be an IPv6 one. Raises `InvalidInput` where it cannot be had."""
    try:
        return _opened(host, port)
    except OSError as error:
        why = error.strerror or str(error)
    remedy = f"use another port: `service: {{port: {_free_port(host, port)}}}`"
    raise InvalidInput(Problem("service", f"cannot listen on {address(host, port)}", why, remedy))


def _opened(host: str, port: int) -> socket.socket:
    family, _, _, _, found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    return socket.create_server(found[:2], family=family, backlog=BACKLOG)


def _free_port(host: str, port: int) -> int:
    """The next port that no other program has."""
    for other in range(port + 1, 65536):
        with suppress(OSError), _opened(host, other):
            return other
    return port
