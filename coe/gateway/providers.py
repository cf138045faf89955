"""Calls the models behind the gateway, fails over between their endpoints, and bills every call.

A request goes to each endpoint once, with recently failed ones last, and is repeated only if none has responded
(`retries`). The provider's own errors are returned unchanged. The gateway raises its own error, `Unreachable`, only
if no endpoint gave any response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from coe.cost.tokens import TIME_OUTS
from coe.gateway.access.headers import STOP, without_key
from coe.gateway.calls import (
    CHAT,
    CHEAP,
    EXPENSIVE,
    FREE_PATHS,
    Call,
    ProviderReply,
    ProviderRequest,
    Status,
    Unreachable,
)
from coe.gateway.config import LanguageModel
from coe.gateway.protocols.replies import read_stream, read_whole
from coe.gateway.replicas import OwnServers, Replica, next_of
from coe.gateway.retries import CLIENT_ATTEMPTS, RetryBudget
from coe.gateway.routes.outages import Failure
from coe.io.llm.base_url import OpenAIAddress
from coe.io.llm.bodies import Unreadable, for_model
from coe.io.llm.dialect import Dialect
from coe.io.llm.rejections import REJECTION_STATUSES, rejected_essential_field
from coe.io.llm.retry_after import retry_after_s
from coe.io.llm.streams import is_object, messages_in, objects_in
from coe.io.web.clock import now_s
from coe.io.web.http_client import ConnectionLost, Header, HttpConnectionPool, Response, TimedOut
from coe.utils.backoff import Backoff

MAX_CONSECUTIVE_LATE = 3
"""The number of consecutive late replies after which a cheap model is not called for a while."""
MAX_RETRY_AFTER_S = 120.0
"""The longest wait that the gateway accepts from a provider."""
PROBE_INTERVAL_S = 300.0
"""The time after which a feature that a server lacked is tried again."""
MAX_PATH_MISSES = 3
"""The number of consecutive failed requests after which a server is assumed to lack a path."""
NOT_A_COMPLETION = "its reply is not a chat completion"

# Replicas of self-hosted models.
REPLICA_POLL_INTERVAL_S = 0.1
"""The interval at which a waiting request checks for a ready replica."""
AVOID_AFTER_DISCONNECT_S = 1.0
AVOID_AFTER_CRASH_S = 15.0
ENGINE_CRASH_MESSAGE = b"EngineCore encountered an issue"
"""vLLM's error between the crash of its engine and its own exit."""


class Biller(Protocol):
    """The part of the gateway's billing that a provider uses."""

    def begin_call(self, call: Call) -> None:
        """Record that a call has begun."""

    def end_call(self, call: Call) -> None:
        """Record that a call has ended, and set its cost in `Call.usd`."""


@dataclass
class ConnectionPools:
    """The connections to all servers. Models with the same origin share one pool."""

    _by_origin: dict[str, HttpConnectionPool] = field(default_factory=dict)
    servers: OwnServers = field(default_factory=OwnServers)

    def pool_for(self, base_url: str) -> HttpConnectionPool:
        """Return the pool for the origin of a base URL."""
        origin = OpenAIAddress(base_url).origin
        if origin not in self._by_origin:
            self._by_origin[origin] = HttpConnectionPool(origin)
        return self._by_origin[origin]

    async def close(self) -> None:
        """Close all connections."""
        await asyncio.gather(*(pool.close() for pool in self._by_origin.values()), self.servers.close())


class Capability:
    """A feature that a server may lack. It is truthy while the feature is worth trying.

    After `max_misses` consecutive requests have failed for lack of the feature, it is falsy for `PROBE_INTERVAL_S`.
    """

    def __init__(self, clock: Callable[[], float], max_misses: int = 1) -> None:
        self.has_worked = False
        self._clock = clock
        self._max_misses = max_misses
        self._n_misses = 0
        self._disabled_until_s = 0.0

    def __bool__(self) -> bool:
        return self._clock() >= self._disabled_until_s

    def record(self, *, has_worked: bool) -> None:
        """Record the result of a request that needs the feature."""
        self.has_worked |= has_worked
        self._n_misses = 0 if has_worked else self._n_misses + 1
        self._disabled_until_s = self._clock() + PROBE_INTERVAL_S if self._n_misses >= self._max_misses else 0.0


@dataclass(kw_only=True)
class _Cooldown:
    """The time until which a model or an endpoint is avoided. It grows with each consecutive failure."""

    until_s: float = 0.0
    backoff: Backoff = field(default_factory=Backoff)

    def record_failure(self, at_s: float, retry_after_s: float = 0.0) -> None:
        wait_s = max(retry_after_s, self.backoff.failed())
        self.until_s = at_s + min(self.backoff.longest_s, wait_s)

    def record_success(self) -> None:
        self.until_s = 0.0
        self.backoff.succeeded()


@dataclass
class _Endpoint(_Cooldown):
    """One base URL of a model, or one replica of a self-hosted model."""

    pool: HttpConnectionPool
    base_url: OpenAIAddress
    replica: Replica | None = None

    def target(self, request: ProviderRequest) -> bytes:
        """Return the path and query of a request at this endpoint."""
        return self.base_url.target(request.target.decode("latin-1"), request.deployment).encode("latin-1")

    def key_header(self, key: str, target: bytes) -> Header:
        """Return the header in which this endpoint expects an API key."""
        name, value = self.base_url.key_header(key, target.decode("latin-1"))
        return name.encode(), value.encode("latin-1")


class Provider:
    """One model of coe.yaml. A request is answered by the first of its endpoints that responds.

    Args:
        name: The model's name in coe.yaml.
        model: The model's entry in coe.yaml.
        key: The operator's API key, or None if the provider needs none.
        pools: The gateway's connections.
        billing: Receives the beginning and the end of every call.
        on_result: Called after a request with the model's name and None for a success, or the failure if the client
            did not cause it.
        clock: Returns the current time in seconds.

    Attributes:
        served_as: The model's name at its provider.
        dialect: Adapts requests that were written for another model.
        stream_options: Whether the server accepts the `stream_options` field.
        messages_api: Whether the server implements `/messages`, Anthropic's protocol.
        account: A value that is equal for models whose stored responses are in the same place.
        origins: The origins of the model's endpoints.
    """

    def __init__(
        self,
        name: str,
        model: LanguageModel,
        key: str | None,
        pools: ConnectionPools,
        billing: Biller,
        on_result: Callable[[str, Failure | None], None] = lambda _name, _failure: None,
        clock: Callable[[], float] = now_s,
    ) -> None:
        self.name = name
        self.served_as = model.openai
        self.key = key
        self.dialect = Dialect(name, drop=model.drop, set_to=model.set, served_as=model.openai)
        self.stream_options = Capability(clock)
        self.messages_api = Capability(clock, MAX_PATH_MISSES)
        self.account = (frozenset(OpenAIAddress(url).base for url in model.at), key, model.server)
        self.origins = frozenset(OpenAIAddress(url).origin for url in model.at)

        self._model = model
        self._location = model.at[0] if model.server is None else f"models.{name}.serve"
        self._endpoints = [_Endpoint(pools.pool_for(url), OpenAIAddress(url)) for url in model.at]
        self._servers = pools.servers
        self._billing = billing
        self._on_result = on_result
        self._clock = clock
        self._n_consecutive_late = 0
        self._late_cooldown = _Cooldown()

    # --- Requests ---

    def request_body(self, body: bytes, request: Mapping[str, Any], *, is_chat: bool = True) -> bytes:
        """Return a client's body with this model's name and, for a chat completion, its overrides in coe.yaml.

        `request` is the parsed `body`. If nothing has to change, the bytes stay as the client sent them.
        """
        is_unreadable = isinstance(request, Unreadable)
        if is_unreadable and not request:
            return body
        if is_chat and request and not is_unreadable and self.dialect.has_overrides:
            return for_model(self.dialect.apply_overrides(request), self.served_as)

        name = self.served_as if is_chat else (self._endpoints[0].base_url.deployment or self.served_as)
        return body if request.get("model") == name else for_model(request, name)

    async def send(self, request: ProviderRequest, key: str | None = None, *, whole: bool = True) -> ProviderReply:
        """Send a request, and return the first good response or the provider's last error.

        Args:
            request: The request to send.
            key: The client's API key, or None to use the operator's.
            whole: Whether to wait for the complete body. Otherwise the caller gets its beginning, and must finish the
                call with `end_call` or `discard`.

        Raises:
            Unreachable: If no endpoint responds.
        """
        try:
            reply = await self._send_in_dialect(request, key, whole=whole)
        except Unreachable as error:
            is_already_reported = error.timed_out and self._n_consecutive_late  # by `record_late`
            if not is_already_reported:
                self._on_result(self.name, self._no_response_failure(error.why))
            raise

        if reply.call.status == "ok":
            self._on_result(self.name, None)
        else:
            is_gateway_request = request.is_extra or request.tier == CHEAP
            failure = self._diagnose(reply, is_gateway_request=is_gateway_request, uses_operator_key=key is None)
            if failure is not None:
                self._on_result(self.name, failure)

        # An error message may quote the operator's key.
        if key is None and self.key is not None and reply.status >= 400:
            reply.body = without_key(reply.status, reply.body, self.key, self.name)
        return reply

    def discard(self, reply: ProviderReply) -> None:
        """Close a streamed reply that no client will receive, and bill its call."""
        if reply.rest is not None:
            reply.rest.close()
            self.end_call(reply.call, "cancelled")

    def end_call(self, call: Call, status: Status) -> None:
        """Bill a call that has ended."""
        call.end_s = self._clock()
        call.status = status
        self._billing.end_call(call)

        if call.replica is not None:
            n_tokens = 0 if call.tokens is None else call.tokens.prompt_tokens + call.tokens.completion_tokens
            call.replica.in_flight -= 1
            call.replica.progress += bool(n_tokens)
            self._servers.shares[self.name].add_call(call.request.payer, n_tokens, call.usd or 0.0)

    async def _send_in_dialect(self, request: ProviderRequest, key: str | None, *, whole: bool) -> ProviderReply:
        """Send a request. If it has `fields`, adapt and resend them for as long as the model's errors suggest a fix."""
        if request.fields is None:
            return await self._send_with_failover(request, key, whole=whole)

        fields = self.dialect.adapt(request.fields)
        while True:
            adapted = replace(request, body=for_model(fields, self.served_as))
            reply = await self._send_with_failover(adapted, key, whole=whole)

            retry_fields = self.dialect.learn_from_rejection(request.fields, fields, reply.status, reply.body)
            if retry_fields is None:
                return reply
            fields = retry_fields

    async def _send_with_failover(self, request: ProviderRequest, key: str | None, *, whole: bool) -> ProviderReply:
        """Try the endpoints in turn until one gives a response that another attempt would not improve."""
        if self._model.server is not None:
            return await self._send_to_replicas(request, whole=whole)

        start_s = self._clock()
        endpoints = sorted(self._endpoints, key=lambda endpoint: max(endpoint.until_s, start_s))
        budget = RetryBudget(len(endpoints), request.retries, client_waits=_has_no_fallback(request))
        can_resend = isinstance(request.body, bytes)
        error_reply: ProviderReply | None = None
        connection_error: ConnectionLost | None = None

        while budget.n_attempts < budget.max_attempts:
            wait_s = budget.next_wait_s(0.0 if error_reply is None else _retry_after_s(error_reply))
            if wait_s > MAX_RETRY_AFTER_S or (budget.n_attempts == len(endpoints) and error_reply is not None):
                break  # the client gets the provider's own error, and may retry by itself
            await asyncio.sleep(wait_s)

            endpoint = endpoints[budget.n_attempts % len(endpoints)]
            budget.n_attempts += 1
            try:
                reply = await self._call_endpoint(endpoint, request, key or self.key, whole=whole)
            except ConnectionLost as error:
                endpoint.record_failure(self._clock())
                connection_error = error
                if not can_resend or (budget.has_tried_all_endpoints and isinstance(error, TimedOut)):
                    break
                continue

            if reply.is_good or not _is_retryable(reply.status):
                endpoint.record_success()
                return reply
            endpoint.record_failure(self._clock(), _retry_after_s(reply))
            error_reply = reply
            if not can_resend:
                break

        if error_reply is None:
            timed_out = isinstance(connection_error, TimedOut)
            is_final = budget.has_used_client_retries
            raise Unreachable(self.name, str(connection_error), timed_out=timed_out, is_final=is_final)
        if budget.has_used_client_retries:
            error_reply.headers = [*(header for header in error_reply.headers if header[0] != STOP[0]), STOP]
        return error_reply

    async def _send_to_replicas(self, request: ProviderRequest, *, whole: bool) -> ProviderReply:
        """Try the replicas of a self-hosted model. A request that no other model can answer waits for a ready one.

        A request reaches at most `CLIENT_ATTEMPTS` replicas, because it may be what crashes them.
        """
        may_wait = _has_no_fallback(request)
        version = None if may_wait else self._model.server  # a cheap model answers only in the version that was proved
        deadline_s = self._clock() + self._model.timeout_s
        attempts_left = CLIENT_ATTEMPTS if isinstance(request.body, bytes) else 1
        failed_replicas = set[Replica]()
        error_reply = None
        why = "none of its servers is ready"

        while attempts_left:
            ready = self._servers.usable(self.name, version, self._clock())
            candidates = [replica for replica in ready if replica not in failed_replicas]
            if not candidates:
                if error_reply is not None or not may_wait or self._clock() > deadline_s:
                    break
                await asyncio.sleep(REPLICA_POLL_INTERVAL_S)
                continue

            replica = next_of(candidates)
            try:
                reply = await self._call_replica(replica, request, whole=whole)
            except ConnectionLost as error:
                why = str(error)
                if self._clock() > deadline_s:
                    raise Unreachable(self.name, why, timed_out=isinstance(error, TimedOut)) from None
                replica.avoided_until_s = max(replica.avoided_until_s, self._clock() + AVOID_AFTER_DISCONNECT_S)
                if error.may_have_arrived:
                    attempts_left -= 1
                continue

            if reply.status < 500 and reply.status != 429:
                return reply
            error_reply = reply
            failed_replicas.add(replica)
            attempts_left -= 1

        if error_reply is None:
            raise Unreachable(self.name, why, timed_out=False, is_final=not attempts_left)
        return error_reply

    async def _call_replica(self, replica: Replica, request: ProviderRequest, *, whole: bool) -> ProviderReply:
        """Call one replica, with that server's own key and its own name for the model."""
        name = replica.endpoint.served_as
        body = request.body
        needs_renaming = name != self.served_as and request.model is None
        if needs_renaming and isinstance(body, bytes) and is_object(body) and (objects := objects_in(body)):
            request = replace(request, body=for_model(objects[0], name))

        endpoint = _Endpoint(replica.pool, replica.at, replica)
        reply = await self._call_endpoint(endpoint, request, replica.endpoint.key, whole=whole)

        if reply.status >= 500 and ENGINE_CRASH_MESSAGE in reply.body:
            replica.avoided_until_s = self._clock() + AVOID_AFTER_CRASH_S
            raise ConnectionLost("its inference engine crashed")
        return reply

    async def _call_endpoint(
        self, endpoint: _Endpoint, request: ProviderRequest, key: str | None, *, whole: bool
    ) -> ProviderReply:
        """Make and bill one call. If the reply is still streaming, the caller bills it later with `end_call`."""
        is_chat = request.target.startswith(CHAT)
        call = self._begin_call(endpoint, request)
        headers = request.headers if key is None else [*request.headers, endpoint.key_header(key, request.target)]
        target = endpoint.target(request)

        response = None
        is_streaming = False
        try:
            response = await endpoint.pool.request(
                request.method, target, headers, request.body, timeout_s=self._model.timeout_s
            )
            if response.status == 200 and not whole:
                first_chunk = await response.next_chunk()
                is_streaming = True
                return ProviderReply(200, response.headers, first_chunk, call, rest=response)

            reply = ProviderReply(response.status, response.headers, await _read_body(response, request), call)
            if response.status >= 300:
                call.may_be_billed &= response.status in TIME_OUTS
            else:
                _parse_body(reply, is_chat=is_chat)
                if reply.data is not None:
                    for message in messages_in(reply.data):
                        self.dialect.learn_from_reply(message)
        except asyncio.CancelledError:
            self.end_call(call, "cancelled")
            raise
        except ConnectionLost as error:
            call.may_be_billed &= error.may_have_arrived
            self.end_call(call, "late" if isinstance(error, TimedOut) else "failed")
            raise
        except Exception:  # a bug in the gateway, but the call was made and must be billed
            self.end_call(call, "failed")
            raise
        finally:
            if response is not None and not is_streaming:
                response.close()

        is_ok = reply.status < 400 and (reply.data or not is_chat)
        self.end_call(call, "ok" if is_ok else "failed")
        return reply

    def _begin_call(self, endpoint: _Endpoint, request: ProviderRequest) -> Call:
        may_be_billed = request.method == b"POST" and not FREE_PATHS.fullmatch(request.target)
        call = Call(request.model or self.name, request, self._clock(), may_be_billed=may_be_billed, provider=self.name)
        if endpoint.replica is not None:
            call.replica = endpoint.replica
            call.replica.in_flight += 1

        request.calls.append(call)
        self._billing.begin_call(call)
        return call

    # --- Health ---

    @property
    def is_unavailable(self) -> bool:
        """Whether the model has no ready replica, all its endpoints failed recently, or it was repeatedly late."""
        at_s = self._clock()
        if self._model.server is not None and not self._servers.usable(self.name, self._model.server, at_s):
            return True
        return self._late_cooldown.until_s > at_s or all(endpoint.until_s > at_s for endpoint in self._endpoints)

    def record_late(self) -> None:
        """Record that a request stopped waiting for this model's reply."""
        if self.is_unavailable:  # concurrent requests must not extend the cooldown
            return

        self._n_consecutive_late += 1
        self._on_result(self.name, self._no_response_failure("timed out"))
        if self._n_consecutive_late >= MAX_CONSECUTIVE_LATE:
            self._late_cooldown.record_failure(self._clock())

    def record_in_time(self) -> None:
        """Record a reply that arrived in time."""
        self._n_consecutive_late = 0
        self._late_cooldown.record_success()

    def _no_response_failure(self, why: str) -> Failure:
        remedy = f"Check that the server at {self._location} is running and healthy."
        return Failure(f"has not responded ({why})", remedy)

    def _diagnose(self, reply: ProviderReply, *, is_gateway_request: bool, uses_operator_key: bool) -> Failure | None:
        """Explain an error response to the operator, or return None if the client's key or request caused it.

        Args:
            reply: The error response.
            is_gateway_request: Whether the gateway derived the request from one that was meant for another model.
            uses_operator_key: Whether the request was sent without a client's key.
        """
        entry = f"models.{self.name}"
        status = reply.status

        if status == 200:
            return self._no_response_failure(NOT_A_COMPLETION)
        if status == 408 or 500 <= status < 600:
            return Failure(f"has failed (HTTP {status})", f"Check the server at {self._location}.")
        if status == 429 and (uses_operator_key or is_gateway_request):
            return Failure("has been rate limited (HTTP 429)", "Check your rate limits and credit at the provider.")
        if status in (401, 403) and self.key is not None:
            remedy = f"Put a valid key in {self._model.key} ({entry}.key), then run `coe down` and `coe up`."
            return Failure("has rejected its API key", remedy) if uses_operator_key else None

        if not is_gateway_request:
            return None

        if status in (401, 403):
            return Failure("has rejected requests without an API key", f"Set {entry}.key.")
        if status in REJECTION_STATUSES and (rejected := rejected_essential_field(reply.body)) is not None:
            remedy = f"If its replies are correct without that field, set {entry}.drop: [{rejected}]."
            return Failure(f"has rejected requests with {rejected}", remedy)
        if b"--tool-call-parser" in reply.body:
            remedy = f"Start the server at {self._location} with --enable-auto-tool-choice and --tool-call-parser."
            return Failure("has rejected requests with tools", remedy)
        remedy = f"Check the base URL and model name of {entry}: {self._location}, {self.served_as}."
        return Failure(f"has rejected requests (HTTP {status})", remedy)


def _has_no_fallback(request: ProviderRequest) -> bool:
    """Return whether a client is waiting for the request and no other model can answer it."""
    return request.tier == EXPENSIVE and not request.is_extra


def _is_retryable(status: int) -> bool:
    """Return whether a failed call may succeed if it is repeated. Some providers send errors with status 200."""
    return status in (200, 408, 429) or status >= 500


def _retry_after_s(reply: ProviderReply) -> float:
    """Return the wait that a reply's headers request, or 0 if they request none."""
    return retry_after_s({name.decode("latin-1"): value.decode("latin-1") for name, value in reply.headers})


async def _read_body(response: Response, request: ProviderRequest) -> bytes:
    """Read a complete body, and pass each chunk to the request's `on_chunk`, if it has one."""
    if request.on_chunk is None:
        return await response.read()

    chunks = []
    async for chunk in response:
        chunks.append(chunk)
        request.on_chunk(chunk)
    return b"".join(chunks)


def _parse_body(reply: ProviderReply, *, is_chat: bool) -> None:
    """Set a reply's chat completion and its call's usage from the complete body.

    Raises:
        ConnectionLost: If the response to a chat completion is not JSON at all, such as a proxy's error page.
    """
    objects = objects_in(reply.body)
    is_single_object = is_object(reply.body)

    if is_chat and not objects and not is_single_object:
        encoding = next((value.decode("latin-1") for name, value in reply.headers if name == b"content-encoding"), "")
        raise ConnectionLost(f"its reply is unexpectedly compressed ({encoding})" if encoding else NOT_A_COMPLETION)

    parsed = read_whole(objects[0]) if is_single_object and objects else read_stream(objects)
    reply.call.read(parsed.billed)
    if is_single_object or reply.call.request.on_chunk is not None:
        reply.data = parsed.completion
        reply.response = parsed.response
