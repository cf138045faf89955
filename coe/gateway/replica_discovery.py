"""A gateway on Ray follows its own servers: where they are, and which machines it pays for."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress

from coe.gateway.accounting.billing import RENT_SPAN_S
from coe.gateway.accounting.rent_meter import RentMeter
from coe.gateway.config import Rental
from coe.gateway.service import GatewayService
from coe.io.web.clock import now_s
from coe.members.servers.status import ServerStatus
from coe.serving.llm_servers.heartbeats import EVERY_S, Heartbeats, node_types

log = logging.getLogger("coe.gateway")


class Following:
    """The task that exchanges heartbeats with the servers, and reads the meter."""

    def __init__(self, service: GatewayService, application: str, rental: Rental) -> None:
        self._service, self._rental = service, rental
        self._own, self._servers = Heartbeats(application, "gateways"), Heartbeats(application, "servers")
        self._meter, self._machines = RentMeter(service, rental.plan, now_s()), node_types()
        self._task = asyncio.get_running_loop().create_task(self._follow())
        service.before_close.append(self.close)
        service.start()  # rent is due before the first request

    def change_to(self, rental: Rental | None) -> None:
        """Bill another plan from now on; None for none. Servers that drain are followed all the same."""
        self._meter.read(now_s(), self._machines)
        self._rental = rental or Rental()
        self._meter.plan = self._rental.plan

    async def _follow(self) -> None:
        while True:
            try:
                await self._look()
            except Exception as error:  # the known servers go on answering
                log.warning("cannot refresh the list of self-hosted servers: %r", error)
            await asyncio.sleep(EVERY_S)

    async def _look(self) -> None:
        servers = self._service.pools.servers
        if now_s() - self._meter.until_s >= RENT_SPAN_S:
            self._meter.read(now_s(), self._machines)
        statuses, machines = await asyncio.to_thread(self._exchange, servers.in_use)
        servers.update([*statuses, *self._rental.fixed], self._rental.plan)
        self._meter.catch_up(min((status.since_s for status in statuses), default=now_s()), machines)
        if machines != self._machines:
            self._meter.read(now_s(), self._machines)
            self._machines = machines

    def _exchange(self, in_use: Mapping[str, int]) -> tuple[list[ServerStatus], Counter[str]]:
        self._own.send(in_use)
        return [ServerStatus.model_validate(each) for each in self._servers.read()], node_types()

    def close(self) -> None:
        """Bill the last seconds, and let the servers go."""
        self._task.cancel()
        self._meter.read(now_s(), self._machines)
        self._meter.close()
        with suppress(Exception):  # without Ray's head, the heartbeat is missed instead
            self._own.leave()
