"""Forwards a client's request to one model with as few changes as possible, and relays the reply as it arrives."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from coe.cost.hosted import is_listed
from coe.gateway.access.clients import Client, Refused
from coe.gateway.access.headers import forwarded_headers
from coe.gateway.calls import CHAT, OTHER, ProviderReply, ProviderRequest, Status
from coe.gateway.config import LanguageModel
from coe.gateway.exchange import Exchange
from coe.gateway.protocols.anthropic import MESSAGES, begins_message, is_foreign_error, may_begin_message
from coe.gateway.protocols.base import CHAT_COMPLETIONS, Protocol
from coe.gateway.protocols.replies import read_stream, read_whole
from coe.gateway.providers import Provider
from coe.gateway.routes.rent import Payer
from coe.io.llm.base_url import OpenAIAddress
from coe.io.llm.bodies import Unreadable, dumps, object_in
from coe.io.llm.rejections import REJECTION_STATUSES
from coe.io.llm.streams import ForwardedStream, is_object, messages_in
from coe.io.web.http_client import ConnectionLost, Header

Json = dict[str, Any]

MAX_MODEL_NAME_LENGTH = 100
DIALECT_SAMPLE_EVENTS = 10
"""The number of events at the start of a stream from which the model's dialect is learned."""
UNKNOWN_PATH_STATUSES = (404, 405)
_INCLUDE_USAGE = b'"stream_options":{"include_usage":true}'


@dataclass(frozen=True)
class Chat:
    """A client's request for a model's reply, in any of the supported protocols."""

    exchange: Exchange
    client: Client
    protocol: Protocol
    body: bytes
    original: Json
    """The parsed body."""
    request: Json
    """The request translated to a chat completion, or empty if that is impossible."""
    translation_error: Refused | None
    """Why the request cannot be translated. The client gets this error only if the model needs the translation."""
    arrival_s: float

    @classmethod
    def parse(
        cls, exchange: Exchange, client: Client, protocol: Protocol, body: bytes, original: Json, arrival_s: float
    ) -> Chat:
        """Translate a request to a chat completion, and keep the error if that fails."""
        try:
            if isinstance(original, Unreadable):
                raise Refused("the request body is not a valid JSON object", 400)
            return cls(exchange, client, protocol, body, original, protocol.as_chat(original), None, arrival_s)
        except Refused as error:
            return cls(exchange, client, protocol, body, original, {}, error, arrival_s)

    @property
    def is_stream(self) -> bool:
        """Whether the client requested a stream."""
        return self.original.get("stream") is True


# --- Requests to any endpoint ---


async def read_body(exchange: Exchange, max_bytes: int) -> tuple[bytes | AsyncIterator[bytes], Json]:
    """Return a request's body and its parsed form. JSON is read to find the model; other bodies are streamed."""
    is_json = exchange.headers.get("content-type", "").startswith("application/json")
    if not is_json and exchange.method not in ("GET", "DELETE", "HEAD"):
        return exchange.chunks(), {}

    body = await exchange.body(max_bytes)
    return body, object_in(body)


def check_destination(request: Json, models: Mapping[str, LanguageModel]) -> None:
    """Raise `Refused` if the request's model cannot be read and it could be meant for more than one provider."""
    if not isinstance(request, Unreadable) or request:
        return

    providers = {(OpenAIAddress(model.at[0]).origin, model.server) for model in models.values()}
    if len(providers) > 1:
        message = "the request body must be an uncompressed JSON object, so that the gateway can read its model field"
        raise Refused(message, 400)


def billing_name(request: Mapping[str, Any], models: Mapping[str, LanguageModel]) -> str:
    """Return the name of the requested model for the bill.

    A client can send any text as the model, so a name that is neither in coe.yaml (`models`) nor in the price list
    is billed as `OTHER`.
    """
    name = request.get("model")
    if not isinstance(name, str) or len(name) > MAX_MODEL_NAME_LENGTH:
        return OTHER

    is_configured = any(name == model.openai for model in models.values())
    return name if is_configured or is_listed(name) else OTHER


def provider_request(
    exchange: Exchange,
    body: bytes | AsyncIterator[bytes],
    *,
    model: str | None,
    with_account: bool,
    requested_model: object = None,
) -> ProviderRequest:
    """Build the request to a provider from a client's request.

    Args:
        exchange: The client's request.
        body: The body to send.
        model: The model whose price applies, or None for the provider's configured model.
        with_account: Whether to forward the headers that name the client's account.
        requested_model: The `model` field of the client's request.
    """
    deployment = None
    if model is not None:
        deployment = exchange.deployment or (requested_model if isinstance(requested_model, str) else None)
    if deployment in (".", ".."):  # Azure makes it part of the path
        raise Refused("model must be a model name", 400, param="model")

    return ProviderRequest(
        body,
        method=exchange.method.encode(),
        target=exchange.target,
        headers=exchange.headers_to_forward(with_account=with_account, keeps_length=not isinstance(body, bytes)),
        model=model,
        retries=exchange.retries,
        calls=exchange.calls,
        payer=Payer(exchange.route, exchange.client),
        deployment=deployment,
    )


async def forward(
    exchange: Exchange,
    provider: Provider,
    request: ProviderRequest,
    key: str | None,
    *,
    whole: bool = False,
    extra_headers: Sequence[Header] = (),
) -> ProviderReply:
    """Send a request to a provider and relay its reply to the client.

    Args:
        exchange: The client's connection.
        provider: The model to call.
        request: The request to send.
        key: The client's API key, or None to use the operator's.
        whole: Whether to wait for the complete reply and report its cost in a header.
        extra_headers: Headers to add to the response.

    Returns:
        The reply, or the beginning of a stream.

    Raises:
        Unreachable: If no endpoint of the model responds.
    """
    reply = await provider.send(request, key, whole=whole)

    if reply.rest is not None:
        headers = [*forwarded_headers(reply.headers, keeps_length=True), *extra_headers]
        await send_stream(exchange, provider, reply, headers)
        return reply

    headers = [*forwarded_headers(reply.headers), *extra_headers]
    if whole:
        headers += cost_header(reply.call.usd)
    await exchange.answer(reply.status, headers, reply.body)
    return reply


async def send_stream(
    exchange: Exchange, provider: Provider, reply: ProviderReply, headers: Sequence[Header]
) -> Json | None:
    """Relay a reply to the client as it arrives, and then bill its call.

    Returns:
        The reply as a chat completion, if it is a complete one.

    Raises:
        ConnectionLost: If the provider's connection breaks. The client's connection is then closed too.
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
        events = stream.events()
        parsed = read_whole(events[0]) if events and is_object(reply.body) else read_stream(events)

        # If the stream broke off, the model may have written more tokens than it has reported.
        is_usage_final = status == "ok" or parsed.completion is not None
        reply.call.read(parsed.billed if is_usage_final else ())
        provider.end_call(reply.call, status)

    first_choices = [choice for event in events[:DIALECT_SAMPLE_EVENTS] for choice in event.get("choices") or ()]
    for delta in messages_in({"choices": first_choices}, "delta"):
        provider.dialect.learn_from_reply(delta)
    return parsed.completion


def cost_header(usd: float | None) -> list[Header]:
    """Return the header with the cost of a reply, or no header if the cost is unknown."""
    return [] if usd is None else [(b"x-coe-cost-usd", b"%.9f" % usd)]


# --- Requests for a model's reply ---


async def forward_chat(chat: Chat, model: Provider, key: str | None, price_of: str | None = None) -> ProviderReply:
    """Send a request to a model: in the client's protocol if the server supports it, or else as a chat completion.

    Args:
        chat: The client's request.
        model: The model to call.
        key: The client's API key, or None to use the operator's.
        price_of: If the request is for another model at the same provider, the name under which that one is billed.

    Returns:
        The reply, or the beginning of a stream.
    """
    is_chat = chat.protocol is CHAT_COMPLETIONS
    body = chat.body if price_of is not None else model.request_body(chat.body, chat.original, is_chat=is_chat)
    whole = bool(chat.original) and not chat.is_stream and not isinstance(chat.original, Unreadable)
    request = provider_request(
        chat.exchange, body, model=price_of, with_account=key is not None, requested_model=chat.original.get("model")
    )

    if is_chat:
        return await _send_chat_completion(chat, model, request, key, whole=whole)

    first_reply = await call_in_client_protocol(chat, model, request, key, whole=whole)
    if first_reply is not None and first_reply.is_native:
        return first_reply

    # Any other error than "not found" may also be a passing fault of a server that has the protocol.
    is_doubtful = first_reply is not None and first_reply.status not in (200, *UNKNOWN_PATH_STATUSES)
    doubtful_error = first_reply if is_doubtful else None
    if chat.translation_error is not None:
        if doubtful_error is not None:
            return doubtful_error
        raise chat.translation_error

    # The gateway wrote this form of the request, so the model's dialect may rewrite it.
    translated = replace(request, target=CHAT, fields=chat.request)
    reply = await _send_chat_completion(chat, model, translated, key, whole=whole)

    if first_reply is not None and (reply.is_good or first_reply.status in UNKNOWN_PATH_STATUSES):
        model.messages_api.record(has_worked=False)
    if doubtful_error is not None and reply.status in UNKNOWN_PATH_STATUSES:
        return doubtful_error
    return reply


async def _send_chat_completion(
    chat: Chat, model: Provider, request: ProviderRequest, key: str | None, *, whole: bool
) -> ProviderReply:
    """Send a chat completion, and have a stream report its token counts."""
    options = chat.request.get("stream_options", {})
    lacks_usage = chat.is_stream and isinstance(options, dict) and options.get("include_usage") is not True
    if not lacks_usage or not model.stream_options:
        return await model.send(request, key, whole=whole)

    # Billing needs the stream's token counts, so request them and hide them from the client.
    assert isinstance(request.body, bytes)
    reply = await model.send(replace(request, body=_with_usage_option(request.body, options)), key, whole=False)
    reply.hides_usage = True
    if reply.status in REJECTION_STATUSES and b"stream_options" in reply.body:
        reply = await model.send(request, key, whole=False)
        # The option is to blame only if the original request succeeds.
        model.stream_options.record(has_worked=reply.status != 200)
    return reply


async def call_in_client_protocol(
    chat: Chat, model: Provider, request: ProviderRequest, key: str | None, *, whole: bool
) -> ProviderReply | None:
    """Send a request in the client's protocol.

    A server that has answered in Anthropic's protocol once always gets it, because a translation would lose the prompt
    cache and the model's thinking.

    Returns:
        The reply, with `is_native` unset if the server seems to lack Anthropic's protocol. None if it is known to.
    """
    messages_api = model.messages_api
    if chat.protocol is MESSAGES and not messages_api:
        return None

    reply = await model.send(request, key, whole=whole)

    if chat.protocol is MESSAGES and reply.status == 200 and begins_message(reply.body):
        messages_api.record(has_worked=True)
    reply.is_native = chat.protocol is not MESSAGES or messages_api.has_worked or not _lacks_messages_api(reply)
    if not reply.is_native:
        model.discard(reply)
        reply.rest = None
    return reply


def _lacks_messages_api(reply: ProviderReply) -> bool:
    """Return whether a reply that begins no message suggests that its server lacks Anthropic's protocol."""
    if reply.status != 200:
        return is_foreign_error(reply.status, reply.body)
    return reply.rest is None or not may_begin_message(reply.body)


def _with_usage_option(body: bytes, options: Json) -> bytes:
    """Return the body of a streaming request with `include_usage` added to its `stream_options`, `options`."""
    if options:
        return dumps({**object_in(body), "stream_options": {**options, "include_usage": True}})

    # Insert the field without parsing, so that all other bytes stay as the client sent them.
    start = body.index(b"{") + 1
    return b"%b%b,%b" % (body[:start], _INCLUDE_USAGE, body[start:])
