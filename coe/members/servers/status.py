"""The status of a server, as its supervisor tells it to the gateway and to `coe up`."""

from __future__ import annotations

from typing import Literal

from pydantic import ConfigDict, Field

from coe.types import FrozenModel

State = Literal["starting", "ready", "silent", "frozen", "draining", "failed"]
"""silent: no token for a while, so it is asked only where no other is ready. draining: it finishes its requests, then ends."""


class Endpoint(FrozenModel):
    """The way to ask one run of a server."""

    url: str
    """It ends in /v1."""
    served_as: str
    key: str = Field(repr=False)


class ServerStatus(FrozenModel):
    """One replica of a model at one moment."""

    model_config = ConfigDict(extra="ignore")  # during an upgrade, a later release writes it

    model: str
    node_type: str
    version: str = ""
    """The fingerprint of its command and files."""
    since_s: float = 0.0
    """The moment at which the replica began; restarts of its server do not change it."""
    state: State = "starting"
    detail: str = ""
    """The progress of its start, or the reason of its failure."""
    endpoint: Endpoint | None = None
    pid: int | None = None
    restarts: int = 0
    last_failure: str = ""

    def __str__(self) -> str:
        return f"{self.model} on {self.node_type}: {self.state}{f', {self.detail}' if self.detail else ''}"
