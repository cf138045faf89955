"""A service is a cluster and an application name. These values ask for one, and describe the one that was found."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Literal

from coe.project.services import (
    Service,
)
from coe.serving.cluster.applications import Served
from coe.types import Pool


@dataclass(frozen=True)
class Intent:
    """A command's purpose and options, as far as they select its service. The defaults are those of a report.

    Attributes:
        action: Whether it only reads a service, changes a known one, or may also start a new one.
        command_for: Returns its command line for the application of a given name.
        address: The cluster's address as it was given.
        route_prefix: The prefix that a flag asks for.
        is_serve_run: Whether it takes a free name and route for a new application.
        is_builder: Whether it deploys through Ray Serve's own commands or API. A copy of a folder then runs beside the
            original, and a new name continues the project's only service if that has been stopped.
        is_temporary: Whether the cluster ends with this process.
        read_pool: See `Recognizer`.
    """

    action: Literal["read", "change", "deploy"] = "read"
    command_for: Callable[[str], object] = field(default=lambda name: f"--name {name}")
    address: str | None = None
    route_prefix: str | None = None
    is_serve_run: bool = False
    is_builder: bool = False
    is_temporary: bool = False
    read_pool: Callable[[], Pool] | None = None


@dataclass(frozen=True)
class Identity:
    """The service that a command means.

    Attributes:
        service: Its entry on the head node.
        served: Its application, if that is running.
        relatives: The other applications that serve this project, or may do so.
        others: The other applications that may have an entry in the project's indexes. This service replaces none.
        predecessor: The service on another cluster whose history it continues, in the command that finds this out.
    """

    service: Service
    served: Served | None = None
    relatives: Mapping[str, Served] = field(default_factory=dict)
    others: frozenset[str] = frozenset()
    predecessor: Service | None = None

    def keeps_route_from(self, stated: str | None) -> bool:
        """Return whether the route in `coe.yaml` belongs to another service of the project, so this one ignores it."""
        is_taken = stated is not None and any(app.route_prefix == stated for app in self.relatives.values())
        return self.served is not None and is_taken

    def describe(self, route_prefix: str | None) -> str:
        """Name the service, with its route and cluster."""
        route = "without a route" if route_prefix is None else f"at {route_prefix}"
        place = f"the cluster {self.service.cluster}" if self.service.cluster else "this machine"
        return f"application {self.service.application} {route} on {place}"
