"""The gateway as a Ray Serve application.

import_path: coe.gateway.app:build

`coe.gateway.config.serve_entry` writes its part of a `serve.yaml`. Where only models and routes change, Ray Serve passes
them to the running gateway, and no request is lost.
"""

# No `from __future__ import annotations` here: Ray Serve looks at the type of the builder's argument, not at its name.

import logging
from typing import Any

from ray import serve
from ray.serve import Application

from coe.errors import InvalidInput, Problem
from coe.gateway.capacity import MAX_REQUESTS
from coe.gateway.config import LIVE, GatewayConfig, read_config
from coe.gateway.gateway import Gateway
from coe.gateway.replica_discovery import Following
from coe.io.web.open_files import proxy_connections
from coe.serving.cluster.serve_options import ingress
from coe.serving.cluster.versions import versioned
from coe.serving.http.protocol_probe import tune_web_server
from coe.serving.http.serve_bypass import ServeBypass, ServeProtocol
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
