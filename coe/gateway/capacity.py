"""The most requests and connections of one gateway process. Clients beyond them get a 503 at once.

Without such limits the process would run out of open files: clients would hear nothing, and the ledger could not be written.
"""

from __future__ import annotations

import logging
import math

from coe.gateway.access.clients import Refused
from coe.gateway.config import GatewayConfig
from coe.io.web.clock import now_s
from coe.io.web.open_files import PROXY_ENV, allow_open_files

log = logging.getLogger("coe.gateway")

MAX_REQUESTS = 20_000
"""The most requests in flight in a process, however many files it may open: half a GiB, and their texts."""
SPARE, MIN_SPARE = 0.05, 100
"""The share of open files, and their least number, that requests leave to the ledger, to health checks and to refusals."""
RECENT_S = 600.0
"""Seconds for which the operator is told of a refusal."""
FULL, CODE = "the gateway is overloaded; try again", "overloaded"


def most_requests(config: GatewayConfig, open_files: int) -> int:
    """The requests in flight for which so many files are enough: each has its client, and may ask all models of its route."""
    models = 1 + max(len(route.members) for route in config.read_routes().values()) if config.routes else 1
    return max(1, min(MAX_REQUESTS, (open_files - _spare(open_files)) // (1 + models)))


def _spare(open_files: int) -> int:
    return max(MIN_SPARE, int(SPARE * open_files))


class Capacity:
    """The places for requests in one process. ``with capacity:`` takes one, or raises `Refused`."""

    def __init__(self, config: GatewayConfig, proxy_connections: int | None = None) -> None:
        """proxy_connections: the limit of a proxy in front. Refusals need some of these, too."""
        self.in_flight = self.refused = 0
        self._open_files, self._proxy_connections = allow_open_files(), proxy_connections
        self._refused_s = -math.inf
        self.configure(config)

    def configure(self, config: GatewayConfig) -> None:
        """Follow other routes."""
        self.most = most_requests(config, self._open_files)
        self._remedy = "Run more processes: coe gateway --processes N."
        if self.most < MAX_REQUESTS:
            self._remedy += f" Or raise the limit of {self._open_files:,} open files per process: ulimit -n."
        if self._proxy_connections is not None and (passed := int((1 - SPARE) * self._proxy_connections)) < self.most:
            self.most, self._remedy = passed, f"Start Ray with a larger {PROXY_ENV}, or run coe gateway --processes N."

    def __enter__(self) -> None:
        if self.in_flight >= self.most:
            self.record_refusal()
            raise Refused(FULL, 503, {"retry-after": "1", "connection": "close"}, code=CODE)
        self.in_flight += 1

    def __exit__(self, *_: object) -> None:
        self.in_flight -= 1

    def takes(self, connections: int) -> bool:
        """True where there are files for so many connections of clients; otherwise one counts as refused."""
        if connections <= self.most + _spare(self._open_files) // 2:
            return True
        self.record_refusal()
        return False

    def record_refusal(self) -> None:
        """Count a client for which there was no room."""
        is_news = not self.problem
        self.refused, self._refused_s = self.refused + 1, now_s()
        if is_news:
            log.error("%s", self.problem)

    @property
    def problem(self) -> str:
        """A sentence for the operator where clients have lately been refused; else empty."""
        if now_s() - self._refused_s > RECENT_S:
            return ""
        return f"Requests were rejected with 503: each process handles at most {self.most:,} concurrent requests. {self._remedy}"
