"""Requests that are forwarded to one model as they came, and its replies as they come."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import orjson

from coe.cost.hosted import is_listed
from coe.gateway.access.headers import forwarded_headers
from coe.gateway.anthropic import as_chat_events
from coe.gateway.calls import CHAT, OTHER, ProviderReply, ProviderRequest, Status
from coe.gateway.config import LanguageModel
from coe.gateway.exchange import Exchange
from coe.gateway.providers import Provider
from coe.gateway.routes.rent import Payer
from coe.llm.streams import ForwardedStream, messages_in
from coe.web.http_client import ConnectionLost, Header

Json = dict[str, Any]
LONGEST_NAME = 100
NOTICED = 10
"""Chunks of a stream that show how its model writes."""
_INCLUDE_USAGE = b'"stream_options":{"include_usage":true}'


async def content_of(exchange: Exchange, most_bytes: int) -> tuple[bytes | AsyncIterator[bytes], Json]:
    """A request's body, and the object in it. JSON is read for its model's name; other bodies are streamed."""
    is_json = exchange.headers.get("content-type", "").startswith("application/json")
    if not is_json and exchange.method not in ("GET", "DELETE", "HEAD"):
        return exchange.chunks(), {}
    body = await exchange.body(most_bytes)
    return body, object_in(body)


def object_in(body: bytes) -> Json:
    """A body's JSON object; empty for anything else, for which the provider has its own error message."""
    try:
        found = orjson.loads(body) if body else None
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def billed_as(request: Mapping[str, Any], models: Mapping[str, LanguageModel]) -> str:
    """The model's name for the bill. Without a known price it is `OTHER`, since a client may write any text there.

    models: those of coe.yaml.
    """
    name = request.get("model")
    if not isinstance(name, str) or len(name) > LONGEST_NAME:
        return OTHER
    return name if any(name == model.openai for model in models.values()) or is_listed(name) else OTHER


def provider_request(
    exchange: Exchange, body: bytes | AsyncIterator[bytes], *, model: str | None, with_account: bool
) -> ProviderRequest:
    """A client's request for a provider. model, with_account: see `ProviderRequest` and `Exchange.headers_to_forward`."""
    return ProviderRequest(
        body,
        method=exchange.method.encode(),
        target=exchange.target,
        headers=exchange.headers_to_forward(with_account=with_account, keeps_length=not isinstance(body, bytes)),
        model=model,
        retries=exchange.retries,
        calls=exchange.calls,
        payer=Payer(exchange.route, exchange.client),
    )


async def forward(
    exchange: Exchange,
    provider: Provider,
    request: ProviderRequest,
    key: str | None,
    *,
    whole: bool = False,
    own: Sequence[Header] = (),
) -> ProviderReply:
    """Send a request to a provider, and its reply to the client. Returns that reply, or the beginning of a stream.

    key: the client's, instead of the operator's.
    whole: wait for the whole reply, and say what it cost.
    own: headers of ours for the client.

    Raises `Unreachable`.
    """
    reply = await provider.ask(request, key, whole=whole)
    if reply.rest is not None:
        headers = [*forwarded_headers(reply.headers, keeps_length=True), *own]
        await send_stream(exchange, provider, reply, headers)
        return reply
    cost = cost_header(reply.call.usd) if whole else []
    await exchange.answer(reply.status, [*forwarded_headers(reply.headers), *own, *cost], reply.body)
    return reply


async def send_stream(
    exchange: Exchange, provider: Provider, reply: ProviderReply, headers: Sequence[Header]
) -> list[Json]:
    """Send the beginning of a reply to the client, then the rest as it arrives; at last bill its call. Returns its JSON objects.

    Raises `ConnectionLost` where the provider's connection breaks: then the client's is closed, too.
    """
    assert reply.rest is not None
    stream = ForwardedStream(hides_usage=reply.hides_usage)
    status: Status = "cancelled"
    try:
        await exchange.begin(reply.status, headers)
        await exchange.add(stream.feed(reply.body))
        while chunk := await reply.rest.next_chunk():
            if reply.call.replica is not None:
                reply.call.replica.progress += 1
            await exchange.add(stream.feed(chunk))
        await exchange.end(stream.end())
        status = "ok"
    except ConnectionLost:
        status = "failed"
        raise
    finally:
        reply.rest.close()
        events = as_chat_events(stream.events())
        reply.call.read(events)
        provider.end_call(reply.call, status)
    for delta in messages_in({"choices": [c for e in events[:NOTICED] for c in e.get("choices") or ()]}, "delta"):
        provider.dialect.notice(delta)
    return events


def cost_header(usd: float | None) -> list[Header]:
    """The header with the cost of a reply; none where that is unknown."""
    return [] if usd is None else [(b"x-coe-cost-usd", b"%.9f" % usd)]


# --- Chat completions ---------------------------------------------------------------------------------------------------


async def forward_chat(
    exchange: Exchange, model: Provider, body: bytes, request: Json, key: str | None, price_of: str | None = None
) -> ProviderReply:
    """A model's reply to a chat completion, or the beginning of its stream. The request is sent as `Provider.written` says.

    price_of: the name of another model at the same provider, which is asked instead.
    """
    if price_of is None:
        body = model.written(body, request)
    is_stream = request.get("stream") is True
    options = request.get("stream_options", {})
    has_usage = not isinstance(options, dict) or options.get("include_usage") is True
    hides_usage = is_stream and not has_usage and model.takes_stream_options
    is_whole = bool(request) and not is_stream  # a request that cannot be read may ask for a stream
    outgoing = provider_request(exchange, body, model=price_of, with_account=key is not None)
    if exchange.translation is not None:
        if (reply := await _in_own_protocol(exchange, model, key, whole=is_whole)) is not None:
            return reply
        outgoing = replace(outgoing, target=CHAT, fields=request)  # nobody but us has written it so
    if not hides_usage:
        return await model.ask(outgoing, key, whole=is_whole)
    reply = await model.ask(replace(outgoing, body=_with_usage(body, options)), key, whole=False)
    reply.hides_usage = True
    if reply.status in (400, 422) and b"stream_options" in reply.body:  # our field: send the original
        reply = await model.ask(outgoing, key, whole=False)
        model.takes_stream_options = reply.status != 200
    return reply


async def _in_own_protocol(
    exchange: Exchange, model: Provider, key: str | None, *, whole: bool
) -> ProviderReply | None:
    """The reply of a server that speaks Anthropic's protocol itself; None for others. It gets the client's request as it came, so
    with its marks for the prompt cache."""
    if not model.speaks_messages:
        return None
    body = await exchange.body(0)  # it has been read
    own = model.written(body, object_in(body), is_chat=False)
    reply = await model.ask(provider_request(exchange, own, model=None, with_account=key is not None), key, whole=whole)
    model.speaks_messages = reply.status not in (404, 405)
    return reply if model.speaks_messages else None


def _with_usage(body: bytes, options: Json) -> bytes:
    """A streaming request that also asks for the usage; otherwise unchanged. options: its own `stream_options`."""
    if options:
        return orjson.dumps({**object_in(body), "stream_options": {**options, "include_usage": True}})
    start = body.index(b"{") + 1
    return b"%b%b,%b" % (body[:start], _INCLUDE_USAGE, body[start:])
