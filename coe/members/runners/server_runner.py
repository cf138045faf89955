"""A language model whose server starts and ends with the runner, such as vLLM on a replica's GPUs.

The items of a batch are sent at once, so that the server batches them too. `coe.members.server_entry` has the options.
"""

from __future__ import annotations

import logging
import socket
from pathlib import Path

import numpy as np

from coe.errors import Unavailable
from coe.io.llm.base_url import OpenAIAddress
from coe.members.base import Batch, BatchReply
from coe.members.devices import local_hardware
from coe.members.devices.assignment import placed
from coe.members.interface import ServerLost
from coe.members.runners.openai_runner import OpenAIRunner
from coe.members.server_entry import server_of
from coe.members.servers.command import Command
from coe.members.servers.server import ServerSpec
from coe.members.servers.status import Endpoint
from coe.members.servers.supervisor import Supervisor
from coe.types import Member, Pool
from coe.types.servers import MAX_SERVER_BATCH, ServerPlacement

log = logging.getLogger("coe.member.server")


class ServerRunner(OpenAIRunner):
    """A client of the server that it supervises."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._name = member.name
        self._entry = server_of(member)
        self._supervisor: Supervisor | None = None
        self._endpoint: Endpoint | None = None

        options = {key: value for key, value in member.options.items() if key not in ("server", "files")}
        defaults = {"base_url": "http://127.0.0.1/v1", "max_concurrency": MAX_SERVER_BATCH}
        super().__init__(member.model_copy(update={"options": defaults | options}), pool, base_dir)

    def load(self) -> None:
        """Start the server, and return once it has generated a token. Raises `Unavailable` with its last lines."""
        super().load()

        placement = ServerPlacement(
            model=self._name,
            node_type=socket.gethostname() or "here",
            replicas=1,
            gpus=self._gpus(),
            cpus=self._entry.cpus,
            usd_per_hour=0,
        )
        spec = ServerSpec(model=self._entry, placement=placement, served_as=self._options.model)
        self._supervisor = Supervisor(spec, self._base_dir, log=lambda line: log.info("%s", line))
        try:
            self._supervisor.wait_until_ready()
        except BaseException:
            self.close()
            raise

    def classify(self, batch: Batch) -> BatchReply:
        """Ask the server about each item. Raises `ServerLost` if it is down."""
        assert self._supervisor is not None, "load() comes first"
        self._connect()
        try:
            reply = super().classify(batch)
        except Unavailable:
            self._connect()
            raise

        if np.isnan(reply.probs).any():
            self._connect()
        else:
            self._supervisor.record_token()
        return reply

    def memory_gib(self) -> float:
        """Return the main memory of the server's processes."""
        return 0.0 if self._supervisor is None else self._supervisor.memory_gib()

    def close(self) -> None:
        """Close the connections, and return once all the server's processes are gone."""
        if self._supervisor is not None:
            self._supervisor.stop()
        super().close()
        self._supervisor = None
        self._endpoint = None

    def _connect(self) -> None:
        """Address the current server, which has a new port and key after each start. Raise `ServerLost` without one."""
        assert self._supervisor is not None
        status = self._supervisor.status
        if status.endpoint is None:
            raise ServerLost(f"the server of {self._name} {status.last_failure or status.detail}")

        if status.endpoint != self._endpoint:
            self._endpoint = status.endpoint
            self.address = OpenAIAddress(status.endpoint.url)
            self._options = self._options.model_copy(
                update={"base_url": status.endpoint.url, "model": status.endpoint.served_as}
            )
            self.client.headers["authorization"] = f"Bearer {status.endpoint.key}"

    def _gpus(self) -> float:
        """Return the GPUs that the plan gives the server, or without a plan those of this machine that it can use."""
        device = placed()
        if device is not None:
            return device.share if device.gpu else 0

        visible = len(local_hardware.visible_gpus())
        if self._entry.gpus is not None:
            return min(self._entry.gpus, visible)

        # A command may fix its own tensor parallelism.
        is_told = "gpus" in Command.read(self._entry.serve or "", self._entry.env).placeholders
        return min(1, visible) if is_told else visible
