"""One language-model server for the time of a block, as for a measurement: on this machine, or on one of a cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import ray

from coe.errors import Command, Unavailable
from coe.members.servers.server import ServerSpec
from coe.members.servers.status import Endpoint, ServerStatus
from coe.members.servers.supervisor import Supervisor, wait_until_ready
from coe.serving.cluster.connection import connected
from coe.serving.llm_servers.replica import host_for, server_options
from coe.types.servers import ServedModel, ServerPlacement

ROOM_S = 120.0
"""Seconds that a cluster has to find room for it."""


@contextmanager
def one_server(
    model: ServedModel,
    placement: ServerPlacement,
    folder: Path,
    *,
    address: str | None = None,
    notify: Callable[[str], None] = lambda _: None,
) -> Iterator[Endpoint]:
    """A server that has generated a token. Raises `Unavailable` with its last lines.

    folder: its working directory, where its machine has it.   address: of a Ray cluster; None for this machine.
    """
    spec = ServerSpec(model=model, placement=placement)
    if address is None:
        with Supervisor(spec, folder) as supervisor:
            yield supervisor.wait_until_ready(notify)
        return
    with connected(address):
        there = ray.remote(_OnNode).options(**server_options(placement))
        actor = there.remote(spec, folder.resolve(), ray.util.get_node_ip_address())
        try:
            yield wait_until_ready(lambda: ray.get(actor.read.remote(), timeout=ROOM_S), notify)
            with suppress(ray.exceptions.RayError):
                ray.get(actor.stop.remote())
        except ray.exceptions.GetTimeoutError:
            remedy = f"add a node of that type, or stop what is running on it: {Command('down')}"
            raise Unavailable(f"no {placement.node_type} node has capacity for {placement.model}; {remedy}") from None
        finally:
            ray.kill(actor)


class _OnNode(Supervisor):
    """A supervisor as an actor."""

    def __init__(self, spec: ServerSpec, folder: Path, client: str) -> None:
        super().__init__(spec, folder if folder.is_dir() else Path.cwd(), host_for(client), print)

    def read(self) -> ServerStatus:
        return self.status
