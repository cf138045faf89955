"""The access rules of a service: its clients, their limits, and its access log."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, model_validator

from coe.types.base import FrozenModel, Name, Positive, PositiveCount, refuse_repeats

Role = Literal["operator"]
"""What a token may do beyond asking: see the prompts and costs of all clients, judge, and use what is stored at the provider."""

Only = Literal["expensive"]
"""The models that may get a client's requests: with ``expensive`` never the cheap ones, nor a judge."""


def address(host: str, port: int) -> str:
    """Host and port as a URL has them: an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _endpoint(value: object) -> object:
    """The path below `/v1`: `files`, `/files/` and `/v1/files` are the same."""
    return "/" + value.strip("/").removeprefix("v1/") if isinstance(value, str) else value


Endpoint = Annotated[str, BeforeValidator(_endpoint), Field(pattern=r"^(/[A-Za-z0-9_.\-]+)+$")]

KEPT_HEADERS = frozenset(
    (
        "authorization",
        "connection",
        "content-length",
        "cookie",
        "host",
        "proxy-authorization",
        "te",
        "transfer-encoding",
        "upgrade",
    )
)
"""Headers that are never sent on: they have secrets of other services, or are about the connection."""


def _header(value: str) -> str:
    """The name in lower case."""
    if value.lower() in KEPT_HEADERS:
        raise ValueError("is never sent to a provider; name other headers")
    return value.lower()


HeaderName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_\-]+$"), AfterValidator(_header)]


class BearerToken(FrozenModel):
    """One bearer token, stored only as a hash, so that reading the file does not reveal it."""

    name: Name
    """The client's name, for the access log and the rate limit."""
    sha256: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    """The hash of the token's bytes, in lower-case hexadecimal."""
    role: Role | None = None
    """``operator`` for those who run a gateway; without it a token is a team's, and shows that team's own requests."""
    only: Only | None = None
    """``expensive`` for a client whose requests the gateway never sends to the cheap models, nor to a judge."""


class BearerTokens(FrozenModel):
    """The bearer tokens that a service accepts."""

    kind: Literal["tokens"] = "tokens"
    version: Literal[1] = 1
    tokens: tuple[BearerToken, ...]
    """Without any, the service refuses every request."""

    @model_validator(mode="after")
    def _hashes_are_unique(self) -> Self:
        refuse_repeats([t.sha256 for t in self.tokens], "tokens", "every token needs one owner")
        return self


class Access(FrozenModel):
    """Limits of a service and what it logs; the part `access` of the deployment's arguments. Strict: no guessed types."""

    model_config = ConfigDict(strict=True)

    kind: Literal["access"] = "access"
    version: Literal[1] = 1
    tokens: Annotated[str, Field(min_length=1)] | None = None
    """The file of accepted tokens, on the router's node; without one, only this machine may reach the service."""
    anyone: bool = False
    """True: even without tokens, other machines and web pages may reach the service, and all of them can spend money."""
    max_body_bytes: PositiveCount = 64 * 2**20
    """The largest body of a request."""
    max_items: PositiveCount = 1000
    """The most items in one request."""
    requests_per_s: Positive | None = None
    """The mean rate that one client may send to one router replica; None for no limit."""
    burst: PositiveCount = 20
    """Requests that a client may send at once after a pause."""
    requests_at_once: PositiveCount | None = None
    """The most requests of one client in flight at one router replica; None for no limit."""
    usd_per_day: Positive | None = None
    """The most dollars that one client's requests may cost in a day (UTC) at one router replica; None for no limit."""
    access_log: bool = False
    """One line of JSON per request, on the router's standard error."""
    own_keys: bool | None = None
    """At a gateway, clients that send a key of their own for the provider. By default that key pays for their own requests and
    opens nothing else. True: once the provider has accepted it, it is as good as a token. False: it is refused.
    The very key that coe.yaml names is as good as a token anyway."""
    endpoints: Annotated[tuple[Endpoint, ...], Field(strict=False)] = ()
    """At a gateway, what every token may use like an operator's, such as [files, batches], which lie at the provider and belong
    to all teams, or [live.json], the whole page."""
    headers: Annotated[tuple[HeaderName, ...], Field(strict=False)] = ()
    """At a gateway, headers of requests that providers get beside those that they need, such as [x-title]."""

    @property
    def is_local(self) -> bool:
        """True where only this machine may reach the service: it has no tokens, and `anyone` is not set."""
        return self.tokens is None and not self.anyone
