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
        raise ValueError("is never forwarded to a provider; remove it")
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
        refuse_repeats([t.sha256 for t in self.tokens], "tokens", "each token must belong to one client")
        return self


class Access(FrozenModel):
    """Authentication, rate limits and logging."""

    model_config = ConfigDict(strict=True)

    kind: Literal["access"] = "access"
    version: Literal[1] = 1
    tokens: Annotated[str, Field(min_length=1)] | None = None
    """Token file on the router's node. Without one, only local clients are accepted."""
    anyone: bool = False
    """Accept remote clients and browsers without authentication. Anyone can then incur costs."""
    max_body_bytes: PositiveCount = 64 * 2**20
    """Maximum request body size."""
    max_items: PositiveCount = 1000
    """Maximum items per request."""
    requests_per_s: Positive | None = None
    """Rate limit per client and router replica."""
    burst: PositiveCount = 20
    """Burst size of the rate limit."""
    requests_at_once: PositiveCount | None = None
    """Maximum concurrent requests per client and router replica."""
    usd_per_day: Positive | None = None
    """Daily (UTC) spending limit per client and router replica. Gateway processes share it."""
    access_log: bool = False
    """Log one JSON line per request to the router's stderr."""
    own_keys: bool | None = None
    """Gateway only: clients' own provider API keys. By default, such a key pays for its requests and grants nothing
    else. `true` treats it as a token once the provider accepts it; `false` rejects it. The key that coe.yaml names
    always works as a token.
    """
    endpoints: Annotated[tuple[Endpoint, ...], Field(strict=False)] = ()
    """Gateway only: operator endpoints to open to every token, such as `[files, batches]` (provider storage shared by
    all teams) or `[live.json]` (the full dashboard).
    """
    headers: Annotated[tuple[HeaderName, ...], Field(strict=False)] = ()
    """Gateway only: additional request headers to forward to providers, such as `[x-title]`."""

    @property
    def is_local(self) -> bool:
        """True where only this machine may reach the service: it has no tokens, and `anyone` is not set."""
        return self.tokens is None and not self.anyone
