"""The service that `up` started, as it is remembered in the project's folder."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal
from urllib.parse import urlsplit

from pydantic import Field

from coe.errors import Command, InvalidInput
from coe.io.storage import files
from coe.io.storage.migrations.services import FORMER_APPLICATION_NAME
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.store_entries import STATE
from coe.serving.cluster import local_cluster
from coe.types import FrozenModel

Where = Literal["cluster", "local", "simulated", "gateway"]


class RunningService(FrozenModel):
    """A service that `up` started."""

    kind: Literal["service"] = "service"
    version: Literal[1] = 1
    url: str
    """Empty if Ray Serve runs without an HTTP proxy."""
    address: str
    """The address of the Ray cluster."""
    where: Where
    """`local`: every model on this machine. `simulated`: on the plan's machines, which this one simulates."""
    owns_cluster: bool
    """True where `down` stops the cluster, too."""
    application: str = FORMER_APPLICATION_NAME
    """Its name in Ray Serve."""
    loading_s: dict[str, float] = Field(default_factory=dict)
    """Model -> seconds that it took to start the last time."""
    head: str = ""
    """The machine to which the service is open, where that is another one; only it can reach the service."""

    def __str__(self) -> str:
        if not self.url:
            lines = [without_http(self.application)]
            then = f"Costs: {Command('report')}      Stop: {Command('down')}"
        elif self.where == "gateway":
            lines = [f"{self.url}/v1 is ready: use it as the base_url of your applications.", f"Dashboard: {self.url}/"]
            then = f"Costs: {Command('report')}      Stop: {Command('down')}"
        else:
            lines = [f"{self.url} is ready. Dashboard: {self.url}/"]
            # One machine seldom has the capacity for the planned load.
            bench = Command("bench", "--load", "5/s", "--seconds", "20") if self.where == "local" else Command("bench")
            then = f"Try: {bench} && {Command('report', '--bench')}      Stop: {Command('down')}"
        if self.where == "local":
            lines.append("All models run on this machine; costs are estimates for the planned instance types.")
        if self.where == "simulated":
            lines.append("The nodes are simulated, so the costs are only illustrative.")
        return "\n".join([*lines, *self._way_in(), then])

    def _way_in(self) -> Iterator[str]:
        """Commands to reach a service that only listens locally on another machine."""
        if self.head and self.url:
            port = urlsplit(self.url).port
            yield (
                f"The service listens only on localhost of {self.head}. To reach it from here: ssh -N -L "
                f"{port}:127.0.0.1:{port} {self.head}"
            )
            yield f"To accept remote clients, write in {FILE}: `service: {{host: 0.0.0.0, access: {{tokens: FILE}}}}`"


def without_http(application: str) -> str:
    """Return the message for an application that is ready, but has no URL."""
    return (
        f'{application} is ready. Ray Serve has no HTTP proxy, so call it by `serve.get_app_handle("{application}")`.'
    )


def running(project: ProjectFolder) -> RunningService | None:
    """The service that `up` started and `down` has not stopped; None where its record cannot be read, or its cluster is gone."""
    path = project.cache.path(STATE)
    try:
        state = files.read(path, RunningService) if path.exists() else None
    except InvalidInput:
        return None
    is_gone = state is not None and state.owns_cluster and local_cluster.current(project.cache.folder) is None
    return None if is_gone else state
