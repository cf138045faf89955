"""The clients of the gateway, with one of its tokens, with their own key for the provider, or on this machine without either.

The gateway's tokens are never sent to anybody. A client's own key goes to the expensive model's provider alone, and pays for what
that provider answers (`own_keys`). It is not stored: where coe.yaml lets such keys open more, a salted hash of each key that the
provider has accepted is kept for an hour.
"""

from __future__ import annotations

import hashlib
import math
import secrets
import time
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Literal

from coe.io.web.cross_origin import is_from_browser, web_page_rejection
from coe.io.web.http_client import Header
from coe.io.web.rate_limiter import RateLimiter
from coe.io.web.tokens import TOKEN_PREFIX, TokenList
from coe.types import Access

Provider = frozenset[str]
"""The servers that a model's addresses are on."""
Role = Literal["key", "team", "operator"]
"""What a client has: a provider's key alone, a token, or the right to run the gateway."""

ACCOUNT = ("openai-organization", "openai-project")
"""Headers that name the account which the calls of a key are billed to, where it has several."""
NO_SECRETS = frozenset(
    (
        "-",
        "dummy",
        "empty",
        "fake",
        "lm-studio",
        "n/a",
        "no-key",
        "no-key-required",
        "none",
        "not-needed",
        "null",
        "ollama",
    )
) | {"placeholder", "sk-no-key-required", "token-abc123", "unused", "xxx"}
"""What people write where a client demands a key and the server does not; in lower case."""
ACCEPTED_S = 3600.0
MAX_ACCEPTED = 100_000

NO_TOKEN = (
    "You didn't provide an API key. Send a gateway token, or your API key for the model's provider, as "
    "Authorization: Bearer KEY."
)
WRONG_TOKEN = "The gateway token is invalid or has been revoked."


def is_secret(key: str) -> bool:
    """True for a key that only its owner can know."""
    return key.lower() not in NO_SECRETS


CODES = {401: "invalid_api_key", 429: "rate_limit_exceeded"}
"""HTTP status -> OpenAI's name of the error."""


class Refused(Exception):
    """A request is not answered; the text gives the reason."""

    def __init__(
        self,
        says: str,
        status: int = 401,
        headers: Mapping[str, str] | None = None,
        code: str | None = None,
        param: str | None = None,
    ) -> None:
        """code: OpenAI's name of the error.   param: the invalid field or header."""
        super().__init__(says)
        self.status = status
        self.code = code or CODES.get(status)
        self.param = param
        self.headers = headers or ({"www-authenticate": 'Bearer realm="coe"'} if status == 401 else {})


@dataclass(frozen=True)
class Client:
    """The sender of a request. key: its own for the provider; None where the operator's keys are used."""

    name: str
    key: str | None = None
    digest: bytes = b""
    """Hash of the key."""
    account: tuple[Header, ...] = ()
    """The headers of `ACCOUNT` that came with the key."""
    needs_no_key: bool = False
    """True where it would be answered without its key, too."""
    role: Role = "key"
    only_expensive: bool = False
    """True where neither cheap models nor judges may get its requests."""


class ClientList:
    """The clients, identified by their `Authorization` header, with their rate limits."""

    def __init__(
        self,
        access: Access,
        *,
        is_local: bool = False,
        salt: bytes | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """is_local: only this machine can reach the gateway. Its programs need no key unless there are tokens.
        salt: with the same salt a client's key gives the same name.

        Raises `InvalidInput` where the file of tokens cannot be read.
        """
        self._tokens = None if access.tokens is None else TokenList(access.tokens)
        self._anyone, self._is_local = access.anyone, is_local and access.tokens is None
        rate = access.requests_per_s
        self._limiter = None if rate is None else RateLimiter(rate, access.burst, clock)
        self._clock = clock
        self._salt = salt or secrets.token_bytes(16)
        self._accepted: OrderedDict[tuple[bytes, Provider], float] = OrderedDict()

    def client(self, method: str, headers: Mapping[str, str]) -> Client:
        """The client that sent a request. Raises `Refused`. headers: with lower-case names."""
        client = self._known(method, headers)
        wait_s = 0.0 if self._limiter is None else self._limiter.acquire(client.name)
        if wait_s > 0:
            message = f"rate limit exceeded for {client.name}; try again in {wait_s:.1f} s"
            raise Refused(message, 429, {"retry-after": str(math.ceil(wait_s))})
        return client

    def _known(self, method: str, headers: Mapping[str, str]) -> Client:
        authorization = headers.get("authorization")
        scheme, _, key = (authorization or "").partition(" ")
        key = key.strip() if scheme.lower() == "bearer" else ""
        if not key:
            if authorization or not (self._anyone or self._is_local):
                raise Refused(NO_TOKEN)
            if not self._anyone and (rejection := web_page_rejection(method, headers)) is not None:
                raise Refused(rejection.message, rejection.status)
            return Client("local", role="operator" if self._tokens is None else "team")
        if self._tokens is not None and (entry := self._tokens.entry(authorization)) is not None:
            return Client(entry.name, role=entry.role or "team", only_expensive=entry.only is not None)
        if key.startswith(TOKEN_PREFIX) or (self._tokens is not None and self._tokens.was_revoked(key)):
            raise Refused(WRONG_TOKEN)
        rejection = web_page_rejection(method, headers) if self._is_local and not self._anyone else None
        if rejection is not None and is_from_browser(headers):
            raise Refused(rejection.message, rejection.status)
        needs_none = self._anyone or (self._is_local and rejection is None)
        if needs_none and not is_secret(key):
            return Client("local", role="operator" if self._tokens is None else "team")
        digest = hashlib.blake2b(key.encode("utf-8", "surrogateescape"), key=self._salt, digest_size=16).digest()
        account = tuple((name.encode(), headers[name].encode("latin-1")) for name in ACCOUNT if name in headers)
        role: Role = "operator" if needs_none and self._tokens is None else "key"
        return Client(f"key-{digest.hex()[:8]}", key, digest, account, needs_none, role)

    def is_accepted(self, client: Client, provider: Provider) -> bool:
        """True where cheap answers may replace this provider's: the client has a token, or the provider has accepted its key."""
        return client.key is None or self._accepted.get((client.digest, provider), 0.0) > self._clock()

    def accept(self, client: Client, provider: Provider) -> None:
        """Record that the provider has answered a request with this client's key."""
        if not self.is_accepted(client, provider):
            self._accepted[client.digest, provider] = self._clock() + ACCEPTED_S
            if len(self._accepted) > MAX_ACCEPTED:
                self._accepted.popitem(last=False)
