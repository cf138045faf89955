"""The HTTP proxy of a running Ray Serve. All applications share it, and its options are fixed when Ray Serve starts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ray.serve.config import gRPCOptions

from coe.errors import InvalidInput, Problem
from coe.serving.cluster import applications, service
from coe.serving.cluster.node_groups import ALL_ADDRESSES, LOOPBACK, LOOPBACKS
from coe.serving.http.v2.messages import SERVICER
from coe.types import Access
from coe.types.access import address

RESTART = "run `serve shutdown`, which stops every application, and then"


@dataclass(frozen=True)
class HttpProxy:
    """The options that Ray Serve was started with."""

    host: str
    port: int
    location: str = "HeadOnly"
    """`HeadOnly`, `EveryNode` or `Disabled`."""
    has_tls: bool = False
    grpc_port: int | None = None
    """The port of gRPC, if it serves the Open Inference Protocol."""
    request_timeout_s: float | None = None

    @property
    def is_enabled(self) -> bool:
        """Whether applications can be reached over HTTP."""
        return self.location != "Disabled"

    @property
    def is_exposed(self) -> bool:
        """Whether other machines can connect."""
        return self.is_enabled and self.host not in LOOPBACKS

    @property
    def address(self) -> str:
        """The host and port."""
        return address(self.host, self.port)

    def differences(self, wanted: HttpProxy) -> list[str]:
        """Return the wanted options that require a restart of Ray Serve, as phrases such as "has no HTTP proxy"."""
        if not self.is_enabled:
            return ["has no HTTP proxy"]

        phrases = []
        if self.address != wanted.address:
            phrases.append(f"listens on {self.address}, not on {wanted.address}")
        if wanted.grpc_port not in (None, self.grpc_port):
            phrases.append(f"has no gRPC on port {wanted.grpc_port}")
        if (self.location, wanted.location) == ("HeadOnly", "EveryNode"):
            phrases.append("listens only on the head node, so this service is unreachable if that node fails")
        return phrases

    def notes(self, wanted: HttpProxy) -> list[str]:
        """Return messages for a service that uses this proxy instead of the wanted one."""
        phrases = self.differences(wanted)
        if self.request_timeout_s and self.request_timeout_s < (wanted.request_timeout_s or 0):
            phrases.append(f"cancels requests after {self.request_timeout_s:g} s")
        return [f"Ray Serve is already running, and {phrase}" for phrase in phrases]

    def url(self, route_prefix: str | None) -> str:
        """Return an application's base URL on the connected cluster, or an empty string if it has none."""
        if not self.is_enabled or route_prefix is None:
            return ""

        host = self.host
        if host in (ALL_ADDRESSES, "::"):
            host = service.head() or (LOOPBACK if host == ALL_ADDRESSES else "::1")
        scheme = "https" if self.has_tls else "http"
        return f"{scheme}://{address(host, self.port)}{route_prefix.rstrip('/')}"

    def check_access(self, access: Access) -> None:
        """Raise `InvalidInput` if the proxy would expose a service that requires no token."""
        if not (self.is_exposed and access.is_local):
            return

        rule = f"Ray Serve listens on {self.host}, so anyone could send queries at your expense"
        remedy = (
            "set `service: {access: {tokens: FILE}}` in coe.yaml (`coe token new` creates one), or `anyone: true` for "
            f"open access. To accept local clients only, {RESTART} `serve start --http-host {LOOPBACK}`"
        )
        raise InvalidInput(Problem("http_options.host", rule, remedy=remedy))


def proxy_of(config: Mapping[str, Any]) -> HttpProxy:
    """Return the proxy that a Serve config, or Ray Serve's status, describes."""
    http = config["http_options"]
    grpc = config.get("grpc_options") or {}
    return HttpProxy(
        host=http["host"],
        port=http["port"],
        location=config.get("proxy_location") or "HeadOnly",
        has_tls=bool(http.get("ssl_certfile")),
        grpc_port=grpc.get("port", gRPCOptions().port) if SERVICER in grpc.get("grpc_servicer_functions", ()) else None,
        request_timeout_s=http.get("request_timeout_s"),
    )


def running_proxy() -> HttpProxy | None:
    """Return the proxy of the connected cluster, or None if Ray Serve is not running."""
    details = applications.serve_details()
    return proxy_of(details) if details else None
