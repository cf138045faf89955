"""A language-model server as a replica of Ray Serve.

Serve places it, gives it its cards, and replaces it with its machine. No request passes through the replica: its heartbeats tell
the gateway the server's own address.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import Any

import ray
from ray import serve
from ray.serve import Application

from coe.errors import Unavailable
from coe.io.storage.permissions import private_folder
from coe.members.servers.server import LOOPBACK, ServerSpec
from coe.members.servers.supervisor import GRACE_S, Supervisor
from coe.serving.cluster.keeper import keeper_of
from coe.serving.cluster.labels import NODE_TYPE_LABEL, label_value
from coe.serving.cluster.versions import versioned
from coe.serving.llm_servers.heartbeats import EVERY_S, Heartbeats
from coe.types import FrozenModel
from coe.types.servers import ServerPlacement

DRAIN_S = 600.0
"""The longest time that requests in progress get when their server is to end; clients wait as long by default."""
NOTICED_S = 3 * EVERY_S
"""Seconds after which the gateway has answered a heartbeat."""
LOGS = ".coe/logs"
LOG_BYTES = 20 * 2**20

log = logging.getLogger("ray.serve")


class ServerDeployment(FrozenModel):
    """The servers of one model on one type of machine, as `serve.yaml` has them."""

    spec: ServerSpec
    folder: str | None = None
    """The project's folder. On machines that have it, the log lies there, too; and without `code` it is the working directory."""
    code: str | None = None
    """The URI of a package with the files that the command names."""
    shares_cpus: bool = False
    """True where all servers take turns on one machine's processor, and so claim no vCPUs."""


def server_options(placement: ServerPlacement) -> dict[str, Any]:
    """Ray's options for an actor that has the cards, or else the vCPUs, of one replica."""
    return {
        "num_cpus": 0 if placement.gpus else placement.cpus,
        "num_gpus": placement.gpus,
        "label_selector": {NODE_TYPE_LABEL: label_value(placement.node_type)},
    }


def bound(servers: ServerDeployment) -> Application:
    """The deployment. Another price, speed or number of replicas restarts none of them."""
    spec, code = servers.spec, {"runtime_env": {"working_dir": servers.code}} if servers.code else {}
    deployment = serve.deployment(ServerReplica).options(
        name=spec.placement.deployment.replace("/", "~"),
        num_replicas=spec.placement.replicas,
        max_constructor_retry_count=1,
        health_check_period_s=2.0,
        graceful_shutdown_wait_loop_s=0.1,
        graceful_shutdown_timeout_s=DRAIN_S + 2 * GRACE_S,
        ray_actor_options=server_options(spec.placement) | code | ({"num_cpus": 0} if servers.shares_cpus else {}),
    )
    return versioned(
        deployment, spec.version, spec.served_as, spec.model.stall_s, spec.placement.cpus, servers.folder
    ).bind(servers)


def keeper(servers: Iterable[ServerDeployment]) -> list[Application]:
    """The deployment that keeps their packages in Ray, if any is there."""
    return list(keeper_of(each.code for each in servers if each.code).values())


def host_for(client: str) -> str:
    """The address at which a server on this node must listen for a client on the node with that address."""
    own: str = ray.util.get_node_ip_address()
    return LOOPBACK if own == client else own


class ServerReplica:
    """The supervisor of one server, with its heartbeats."""

    async def __init__(self, servers: ServerDeployment) -> None:  # type: ignore[misc]  # Serve awaits it
        """Return when the server has generated a token. Raises `Unavailable` with its last lines."""
        context = serve.get_replica_context()
        self._own, self._gateways = Heartbeats(context.app_name, "servers"), Heartbeats(context.app_name, "gateways")
        self._is_draining = self._is_used = False
        self._ended = threading.Event()
        project = Path(servers.folder) if servers.folder and Path(servers.folder).is_dir() else None
        head = next(n for n in ray.nodes() if n["Alive"] and "node:__internal_head__" in n["Resources"])
        self._supervisor = Supervisor(
            servers.spec,
            Path.cwd() if servers.code or project is None else project,
            host_for(head["NodeManagerAddress"]),
            _logger(project, context.deployment, context.replica_id.unique_id),
        )
        self._beating = threading.Thread(target=self._beat, daemon=True)
        self._beating.start()
        try:
            await asyncio.to_thread(self._supervisor.wait_until_ready)
        finally:
            await asyncio.sleep(NOTICED_S)  # before Serve ends the replica that this one replaces

    def _beat(self) -> None:
        before: list[int] = []
        while not self._ended.wait(EVERY_S):
            status = self._supervisor.status
            try:
                self._own.send(status.model_dump() | ({"state": "draining"} if self._is_draining else {}))
                url = status.endpoint and status.endpoint.url
                replies = [used[url] for used in self._gateways.read() if url in used]
            except Exception as error:  # the server goes on while Ray's head is away
                log.warning("cannot send a heartbeat: %s", error)
                continue
            if sum(replies) > sum(before):
                self._supervisor.record_token()
            before, self._is_used = replies, bool(replies)
        self._own.leave()

    async def check_health(self) -> None:
        """Have Serve replace this replica where its server does not start again."""
        if self._supervisor.status.state == "failed":
            raise Unavailable(self._supervisor.status.detail)

    async def __del__(self) -> None:
        """End the server once the gateway has no request in progress there. Serve awaits it."""
        self._is_draining, due_s = True, time.monotonic() + DRAIN_S
        await asyncio.sleep(NOTICED_S)
        while self._is_used and time.monotonic() < due_s:
            await asyncio.sleep(EVERY_S)
        await asyncio.to_thread(self._supervisor.stop)
        self._ended.set()
        await asyncio.to_thread(self._beating.join)


def _logger(project: Path | None, deployment: str, replica: str) -> Callable[[str], None]:
    """A function that writes a line into the replica's log, which Ray's dashboard shows, and into the project's folder."""
    lines = log.getChild("server")
    if project is not None:
        with suppress(OSError):
            path = private_folder(project / LOGS) / f"{deployment}.log"
            file = RotatingFileHandler(path, maxBytes=LOG_BYTES, backupCount=1, encoding="utf-8")
            file.setFormatter(logging.Formatter(f"%(asctime)s {replica} %(message)s"))
            lines.addHandler(file)
    return lambda line: lines.info("%s", line)
