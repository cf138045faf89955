"""A request to a provider, the calls that are made for it, and the reply."""

from __future__ import annotations

import re
from collections.abc import AsyncIterable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from coe.cost.tokens import TokenUsage, has_list_price, service_tier
from coe.errors import CoeError
from coe.gateway.replicas import Replica
from coe.gateway.routes.rent import OPERATOR, Payer
from coe.io.llm.streams import billed_in
from coe.io.web.http_client import Header, Response

CHEAP, EXPENSIVE = 0, 1
"""Tiers of a route in its ledger."""
JSON: Header = (b"content-type", b"application/json")
CHAT = b"/chat/completions"
FREE_PATHS = re.compile(
    rb"/(?:messages/count_tokens|responses/input_tokens|responses/[\w-]+/cancel|moderations|(?:de)?tokenize|files|conversations)"
    rb"(?:\?.*)?"
)
"""Paths at which a POST request costs nothing."""
OTHER = "unknown"
"""The model's name in the ledger for a call that names none."""

Status = Literal["ok", "late", "failed", "cancelled"]


class Unreachable(CoeError):
    """No address of a model responded.

    timed_out: the last one was silent.
    is_final: the gateway has sent all requests that the client would still send.
    """

    def __init__(self, model: str, why: str, *, timed_out: bool, is_final: bool = False) -> None:
        super().__init__(f"{model} did not respond: {why}")
        self.why = why
        self.timed_out = timed_out
        self.is_final = is_final


@dataclass(frozen=True)
class ProviderRequest:
    """A request to a provider."""

    body: bytes | AsyncIterable[bytes] = b""
    method: bytes = b"POST"
    target: bytes = CHAT
    """Path below the provider's address, with the query."""
    headers: Sequence[Header] = (JSON,)
    """Without a key."""
    model: str | None = None
    """The model whose price applies; None for the provider's own."""
    tier: int = EXPENSIVE
    is_extra: bool = False
    """True where no client waits for it: it is made for a comparison."""
    fields: Mapping[str, Any] | None = None
    """A chat completion to be written as the model takes it, in place of a body."""
    retries: int = 0
    """How often the client has tried it before."""
    calls: list[Call] = field(default_factory=list, repr=False, compare=False)
    """Gets every call that is made for it."""
    payer: Payer = OPERATOR
    deployment: str | None = None
    """The name of the model that the client wants, where coe.yaml does not have it. At Azure it is part of the path."""
    on_chunk: Callable[[bytes], None] | None = None
    """Gets each part of a stream that is read as a whole reply."""


@dataclass
class Call:
    """One request to one address of a model, and its result."""

    model: str
    request: ProviderRequest
    start_s: float
    end_s: float = 0.0
    status: Status = "ok"
    usage: Mapping[str, Any] | None = None
    """The usage that the provider reported."""
    has_list_price: bool = True
    """False where the reply cost more or less than its tokens, see `coe.cost.tokens`."""
    service_tier: str | None = None
    """The tier that the reply names, such as ``flex``; None for the standard one."""
    may_be_billed: bool = True
    """False where the provider refused, or never got the request."""
    usd: float | None = None
    """The cost; None where it is unknown, also while the call is in flight. `Biller` sets this and the next two fields."""
    tokens: TokenUsage | None = None
    busy_before_s: float = 0.0
    """The server's shared seconds (`Billing`) at the start of the call."""
    provider: str = ""
    """The model of the config at whose address it was made."""
    replica: Replica | None = None
    """Its server, where `coe` runs that."""

    def read(self, objects: Sequence[Mapping[str, Any]]) -> None:
        """Find what the reply costs in its JSON objects."""
        billed = billed_in(objects)
        self.usage, self.has_list_price = billed.get("usage"), has_list_price(billed)
        self.service_tier = service_tier(billed)


@dataclass
class ProviderReply:
    """A provider's response: a whole body, or its beginning and the rest to come."""

    status: int
    headers: list[Header]
    body: bytes
    call: Call
    data: dict[str, Any] | None = None
    """The chat completion in a whole body; that of a stream once it has been sent to the client."""
    response: Mapping[str, Any] | None = None
    """The same as an object of the Responses API, where it came as one."""
    is_native: bool = False
    """True where it is in the client's protocol, and needs no translation."""
    rest: Response | None = None
    hides_usage: bool = False
    """True where the client did not ask for the usage at the end of the stream."""

    @property
    def is_good(self) -> bool:
        """True for an answer, or the beginning of one. Some providers send errors with status 200."""
        return self.status == 200 and self.call.status == "ok"


def total_usd(calls: Sequence[Call]) -> float | None:
    """The cost of calls; None while one is in flight, and where one has an unknown price."""
    charged = [call.usd for call in calls]
    return None if None in charged else sum(usd or 0.0 for usd in charged)
