"""The gateway as a Ray Serve application.

import_path: coe.gateway.app:build

`coe.gateway.config.serve_entry` writes its part of a `serve.yaml`. Where only models and routes change, Ray Serve passes
them to the running gateway, and no request is lost.
"""

# No `from __future__ import annotations` here: Ray Serve looks at the type of the builder's argument, not at its name.

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ray import serve
from ray.serve import Application

from coe.errors import InvalidInput, Problem
from coe.gateway.accounting.billing import RENT_SPAN_S
from coe.gateway.accounting.rent_meter import RentMeter
from coe.gateway.capacity import MAX_REQUESTS
from coe.gateway.config import LIVE, GatewayConfig, Rental, read_config
from coe.gateway.gateway import Gateway
from coe.gateway.service import GatewayService
from coe.io.web.clock import now_s
from coe.io.web.open_files import proxy_connections
from coe.members.servers.status import ServerStatus
from coe.serving.cluster.serve_options import ingress
from coe.serving.cluster.versions import versioned
from coe.serving.http.protocol_probe import tune_web_server
from coe.serving.http.serve_bypass import ServeBypass, ServeProtocol
from coe.serving.llm_servers.heartbeats import EVERY_S, Heartbeats, node_types
from coe.serving.llm_servers.replica import ServerDeployment, bound, keeper

log = logging.getLogger("coe.gateway")

SHUTDOWN_S = 30.0
"""Seconds that a stopping gateway has to finish its requests."""


class WithServers(GatewayConfig):
    """The arguments of a gateway whose servers `coe` runs."""

    servers: tuple[ServerDeployment, ...]


def build(args: GatewayConfig) -> Application:
    """The application of a gateway. There is one replica: it holds the state of the routes.

    args: models and routes may be missing where `user_config` of the deployment has them.
    """
    return _application(args.model_dump(mode="json"))


def build_with_servers(args: WithServers) -> Application:
    """The same with a deployment for each model and type of machine."""
    config = args.model_dump(mode="json", exclude={"servers"})
    return _application(config, *map(bound, args.servers), *keeper(args.servers))


def _application(config: dict[str, Any], *servers: Application) -> Application:
    deployment = serve.deployment(GatewayReplica).options(
        name="gateway",
        num_replicas=1,
        max_ongoing_requests=MAX_REQUESTS,
        graceful_shutdown_wait_loop_s=0.2,
        graceful_shutdown_timeout_s=SHUTDOWN_S,
        user_config={key: config[key] for key in LIVE if key in config},
    )
    fixed = {key: value for key, value in config.items() if key not in LIVE}
    return versioned(deployment, fixed).bind(fixed, *servers)


def refuse_several(replicas: int) -> None:
    """Raise `InvalidInput` for more than one replica: Ray may put them on machines without the gateway's folder."""
    if replicas != 1:
        remedy = "set it to 1; for more throughput, run several instances of `coe gateway`, which share their state"
        raise InvalidInput(Problem("gateway: num_replicas", "must be 1 on Ray", str(replicas), remedy))


@ingress
class GatewayReplica:
    """The gateway as a Serve ingress."""

    def __init__(self, fixed: dict[str, Any], *_servers: object) -> None:
        """fixed: the config without the part that `reconfigure` gets. Raises `InvalidInput` beside another replica."""
        refuse_several(serve.get_replica_context().world_size)
        tune_web_server(ServeProtocol)
        self._fixed = fixed
        self._gateway = Gateway(read_config(fixed), proxy_connections())
        self._following: Following | None = None

    def __serve_build_asgi_app__(self) -> ServeBypass:  # Ray Serve calls it by this name
        """The web application of this replica."""
        ServeProtocol.bypass = ServeBypass(self._gateway)
        return ServeProtocol.bypass

    async def reconfigure(self, live: dict[str, Any]) -> None:
        """Change to other models and routes. Ray Serve stops a replica whose `reconfigure` fails, so only the first one may."""
        service = self._gateway.service
        service.reconfigure(lambda: read_config({**self._fixed, **live}))
        if self._following is not None:
            self._following.change_to(service.config.rental)
        elif service.config.rental is not None:
            self._following = Following(service, serve.get_replica_context().app_name, service.config.rental)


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
