"""The replicas of the servers that `coe` runs, as the gateway knows them, and the choice of one for a request."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from coe.cost.tokens import TokenUsage
from coe.gateway.routes.rent import RentShares
from coe.io.llm.base_url import OpenAIAddress
from coe.io.web.http_client import HttpConnectionPool
from coe.members.servers.status import Endpoint, ServerStatus
from coe.types.servers import ServerPlacement, ServerPlan

IDLE_S = 3.0
"""Seconds for which a connection is used again; vLLM and llama.cpp close theirs after five."""
BACKLOG = 2.0
"""A replica is passed over while it has this many times the requests of another, for its speed."""


@dataclass(eq=False)
class Replica:
    """One run of a server."""

    status: ServerStatus
    endpoint: Endpoint
    pool: HttpConnectionPool
    at: OpenAIAddress
    placement: ServerPlacement | None = None
    """None for one that the gateway's plan does not have yet."""
    in_flight: int = 0
    progress: int = 0
    """Replies, and pieces of streams, that came from it."""
    avoided_until_s: float = 0.0
    credit: float = 0.0
    """The requests that it is owed."""

    @property
    def tokens_per_s(self) -> float | None:
        """Its speed in the plan."""
        return None if self.placement is None else self.placement.tokens_per_s

    def usd(self, usage: TokenUsage | None, busy_s: float) -> float:
        """The rent for a call's tokens at full load, or for its time where tokens or speed are unknown.

        Routes decide by this price: idle time is paid whatever they decide, and is billed apart.
        """
        if usage is not None and self.tokens_per_s is not None:
            busy_s = (usage.prompt_tokens + usage.completion_tokens) / self.tokens_per_s
        return 0.0 if self.placement is None else self.placement.usd_per_hour * busy_s / 3600


class OwnServers:
    """The replicas of all models, and the use that is made of them."""

    def __init__(self) -> None:
        self.shares: defaultdict[str, RentShares] = defaultdict(RentShares)
        """Model -> the shares of its rent."""
        self._replicas: dict[Endpoint, Replica] = {}
        self._statuses: list[ServerStatus] = []
        self._placements: dict[tuple[str, str], ServerPlacement] = {}

    def update(self, statuses: Iterable[ServerStatus], plan: ServerPlan) -> None:
        """Take the latest heartbeats. Requests that wait for a server which is gone break off, and so go to another."""
        self._statuses, before, self._replicas = list(statuses), self._replicas, {}
        self._placements = {(each.model, each.node_type): each for each in plan.placements}
        for status in self._statuses:
            if (at := status.endpoint) is not None:
                known = before.pop(at, None)
                replica = known or Replica(status, at, HttpConnectionPool(at.url, IDLE_S), OpenAIAddress(at.url))
                replica.status = status
                replica.placement = self._placements.get((status.model, status.node_type), replica.placement)
                self._replicas[at] = replica
        for gone in before.values():
            gone.pool.close_soon()

    @property
    def in_use(self) -> dict[str, int]:
        """The address of each server that has or may get requests -> its progress."""
        replicas = self._replicas.values()
        return {r.endpoint.url: r.progress for r in replicas if r.in_flight or r.status.state != "draining"}

    def usable(self, model: str, version: str | None, at_s: float) -> list[Replica]:
        """The replicas that may be asked. version: None for any."""
        own = (r for r in self._replicas.values() if r.status.model == model and version in (None, r.status.version))
        found = [r for r in own if r.avoided_until_s <= at_s and r.status.state in ("ready", "silent")]
        return [r for r in found if r.status.state == "ready"] or found

    @property
    def problems(self) -> Iterator[str]:
        """A sentence for each placement that lacks replicas."""
        for key, placement in self._placements.items():
            own = [status for status in self._statuses if (status.model, status.node_type) == key]
            if (ready := sum(status.state == "ready" for status in own)) < placement.replicas:
                others = sorted({status.state for status in own} - {"ready"})
                why = ", ".join(others) or "no heartbeat from the others"
                yield f"{key[0]} has {ready} of {placement.replicas} servers on {key[1]} ({why}). Next: coe doctor"

    async def close(self) -> None:
        """Close all connections."""
        await asyncio.gather(*(replica.pool.close() for replica in self._replicas.values()))


def next_of(replicas: Collection[Replica]) -> Replica:
    """The replica whose turn it is. Turns are in proportion to tokens per second, and even where a speed is unknown."""
    is_known = all(r.tokens_per_s for r in replicas)
    speed = {r: (is_known and r.tokens_per_s) or 1.0 for r in replicas}
    shortest = min((r.in_flight + 1) / speed[r] for r in replicas)
    open_ones = [r for r in replicas if r.in_flight / speed[r] <= BACKLOG * shortest]
    total = sum(speed[r] for r in open_ones)
    for replica in open_ones:
        replica.credit += speed[replica] / total
    chosen = max(open_ones, key=lambda r: r.credit)
    chosen.credit -= 1
    return chosen
