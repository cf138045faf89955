"""Clients that send their own key for the provider. It pays for their requests there, and opens nothing else.

Such a request goes past the routes: no cheap model is asked, it is in no bill and no ledger, and its failures are not
reported. Two keys count like a token: the very one that coe.yaml names, and, with `own_keys: true`, one that the provider has
answered. That proves something only where the provider asks for keys: a server that has none set, such as one's own vLLM or
Ollama, accepts any word.
"""

from __future__ import annotations

import asyncio
import hmac
import time
from collections.abc import Callable

import orjson

from coe.gateway.access.clients import Client, Refused, is_secret
from coe.gateway.accounting.billing import Billing
from coe.gateway.calls import CHAT, JSON, ProviderRequest, Unreachable
from coe.gateway.config import GatewayConfig
from coe.gateway.exchange import Exchange
from coe.gateway.forwarding import billing_name, check_destination, forward, provider_request, read_body
from coe.gateway.providers import ConnectionPools, Provider
from coe.gateway.service import GatewayService
from coe.io.llm.base_url import OpenAIAddress
from coe.io.web.http_client import ConnectionLost
from coe.io.web.tokens import new_token

ASKED_EVERY_S = 3600.0
"""Seconds after which a provider is asked again whether it refuses an invented key."""
PATIENCE_S = 10.0
NO_KEYS = "This gateway does not accept provider API keys. Send a gateway token (create one with: coe token new)."
TIER = ((b"x-coe-tier", b"2"),)
"""No cheap model is asked."""
MAX_HELD_BYTES = 2**29
"""Bytes of the bodies that are held for such clients at once: anybody can send some."""


class OwnKeys:
    """The handler of requests that are paid with the client's own key."""

    def __init__(self, service: GatewayService, clock: Callable[[], float] = time.monotonic) -> None:
        self._service, self._clock = service, clock
        self._pools = ConnectionPools()
        self._config: GatewayConfig | None = None
        self._operators: tuple[bytes, ...] = ()
        """The keys that coe.yaml names."""
        self._providers: dict[str, Provider] = {}
        self._refuses: dict[str, tuple[asyncio.Task[bool], float]] = {}
        """Address -> whether its server refuses an invented key, and until when that is taken for granted."""
        self._held_bytes = 0
        """Bodies of requests that are under way."""

    def is_proved(self, client: Client) -> bool:
        """True for a client that the routes answer: it has a token, needs none, or a key that counts like one."""
        if client.key is None or client.needs_no_key:
            return True
        routes = self._service.routes.values()
        is_accepted = any(self._service.clients.is_accepted(client, route.expensive.origins) for route in routes)
        return is_accepted or self._is_operators(client.key)

    async def answer(self, exchange: Exchange, client: Client) -> None:
        """Send a request to the expensive model's provider, with the client's key. Raises `Refused` and `Unreachable`."""
        if self._service.config.access.own_keys is False:
            raise Refused(NO_KEYS)
        most_bytes = self._service.config.access.max_body_bytes
        length = exchange.headers.get("content-length", "")
        size = min(int(length), most_bytes) if length.isdecimal() else most_bytes if exchange.method == "POST" else 0
        if self._held_bytes + size > max(MAX_HELD_BYTES, most_bytes):
            raise Refused("too many large requests without a gateway token are in flight", 429, {"retry-after": "1"})
        self._held_bytes += size
        try:
            await self._answer(exchange, client, most_bytes)
        finally:
            self._held_bytes -= size

    async def _answer(self, exchange: Exchange, client: Client, most_bytes: int) -> None:
        assert client.key is not None
        body, request = await read_body(exchange, most_bytes)
        check_destination(request, self._service.config.models)
        model, is_named = self._model(str(request.get("model") or exchange.deployment))
        await self._check_key_counts(model)
        is_chat = exchange.method == "POST" and exchange.target.startswith(CHAT)
        if is_named and isinstance(body, bytes):
            body = model.request_body(body, request, is_chat=is_chat)
        price_of = None if is_named else billing_name(request, self._service.config.models)
        outgoing = provider_request(
            exchange, body, model=price_of, with_account=True, requested_model=request.get("model")
        )
        is_whole = is_chat and bool(request) and request.get("stream") is not True
        own = TIER if is_chat else ()
        reply = await forward(exchange, self._apart(model), outgoing, client.key, whole=is_whole, extra_headers=own)
        if reply.is_good and is_chat and self._service.config.access.own_keys:
            self._service.clients.accept(client, model.origins)

    async def close(self) -> None:
        """Close all connections."""
        await self._pools.close()

    async def check(self, client: Client) -> None:
        """Raise `Refused` for a key that the first route's provider refuses."""
        assert client.key is not None
        if self._service.config.access.own_keys is False:
            raise Refused(NO_KEYS)
        model = self._service.default.expensive
        await self._check_key_counts(model)
        request = ProviderRequest(b"", b"GET", b"/models", client.account)
        if (await self._apart(model).send(request, client.key)).status in (401, 403):
            raise Refused("The API key is neither a gateway token nor a key that the model's provider accepts.")

    def _model(self, name: str) -> tuple[Provider, bool]:
        """The model that answers, and whether the request names it. `Refused` for one that the client's key does not pay."""
        expensive = [route.expensive for route in self._service.routes.values()]
        if name in self._service.routes:
            return self._service.routes[name].expensive, True
        if (named := self._service.model(name)) is None:
            return self._service.default_for(name).expensive, False
        if any(named.origins <= model.origins for model in expensive):
            return named, True
        remedy = (
            f", or first send a request to {next(iter(self._service.routes))} with your key"
            if self._service.config.access.own_keys
            else ""
        )
        raise Refused(
            f"{named.name} is hosted by a different provider than your API key is for. Send a gateway token{remedy}."
        )

    def _apart(self, model: Provider) -> Provider:
        """The same model with connections, prices and failures of its own, and without the operator's key or a ledger."""
        self._follow_config()
        if model.name not in self._providers:
            entry = self._service.config.models[model.name]
            billing = Billing({model.name: entry}, "")
            self._providers[model.name] = Provider(model.name, entry, None, self._pools, billing)
        return self._providers[model.name]

    def _is_operators(self, key: str) -> bool:
        """True for the very key that coe.yaml names."""
        self._follow_config()
        sent = key.encode("utf-8", "surrogateescape")
        return any([hmac.compare_digest(each, sent) for each in self._operators])  # noqa: C419  # always all of them

    def _follow_config(self) -> None:
        """Forget what belongs to models that coe.yaml had before."""
        config = self._service.config
        if self._config is not config:
            known = [self._service.model(name) for name in config.models]
            keys = {model.key for model in known if model is not None and model.key is not None}
            self._config, self._providers = config, {}
            self._operators = tuple(key.encode() for key in keys if is_secret(key))

    async def _check_key_counts(self, model: Provider) -> None:
        """Raise `Refused` where the model would answer on the operator's own server, or to any invented key."""
        entry = self._service.config.models[model.name]
        is_rented = entry.usd_per_hour is not None
        if not is_rented and model.key is not None and is_secret(model.key):
            return
        is_closed = entry.server is not None or (is_rented and not self._service.config.access.own_keys)
        if is_closed or not await self._refuses_invented_keys(model, entry.at[0]):
            raise Refused(
                f"{model.name} runs at the operator's expense. Send a gateway token (create one with: coe token new)."
            )

    async def _refuses_invented_keys(self, model: Provider, address: str) -> bool:
        """True where the server at an address asks for keys. Raises `Unreachable`."""
        asking, until_s = self._refuses.get(address, (None, 0.0))
        if asking is None or until_s < self._clock():
            asking = asyncio.get_running_loop().create_task(self._ask_with_invented_key(model.served_as, address))
            self._refuses[address] = asking, self._clock() + ASKED_EVERY_S
        try:
            return await asyncio.shield(asking)  # others may wait for it, too
        except ConnectionLost as error:
            self._refuses.pop(address, None)
            raise Unreachable(model.name, str(error), timed_out=False) from None

    async def _ask_with_invented_key(self, served_as: str, address: str) -> bool:
        """True where the server refuses a request for nothing."""
        nothing = orjson.dumps({"model": served_as, "messages": [], "max_tokens": 1})
        at = OpenAIAddress(address)
        name, key = at.key_header(new_token())
        headers, target = [JSON, (name.encode(), key.encode())], at.target(CHAT.decode()).encode()
        response = await self._pools.pool_for(address).request(b"POST", target, headers, nothing, timeout_s=PATIENCE_S)
        response.close()
        return response.status in (401, 403)
