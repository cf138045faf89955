"""The limits of the gateway's clients: each request takes its place, and pays at its end for what its calls have cost.

A client's dollars of the day count at all gateways that share their states.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from coe.cost.tokens import TokenUsage, call_usd
from coe.gateway.access.clients import Client, Refused
from coe.gateway.calls import Call
from coe.gateway.config import LanguageModel
from coe.gateway.exchange import Exchange
from coe.gateway.replication.spending import SPENT, SharedSpending
from coe.gateway.service import GatewayService
from coe.io.web.limits import ClientLimits, OverLimit
from coe.types.sums import HOUR_S

CHARACTERS_PER_TOKEN = 4
USUAL_TOKENS = 4_000
"""Tokens of an upload, or of a reply whose length the request does not limit."""
_MAX_TOKENS = re.compile(rb'"max_(?:completion_|output_)?tokens"\s*:\s*(\d{1,7})')


class Budget:
    """The limits in `service.access`, for the requests of one gateway."""

    def __init__(self, service: GatewayService) -> None:
        self._service = service
        access, spending = service.config.access, SharedSpending()
        if access.usd_per_day is not None:
            spending = service.shared(SPENT, SharedSpending.read, spending)
        self._limits = ClientLimits(access, spending)

    @contextmanager
    def place(self, client: Client, exchange: Exchange) -> Iterator[None]:
        """A place for one request. Raises `Refused` where the client has none left."""
        try:
            self._limits.enter(client.name)
        except OverLimit as limit:
            headers = {"retry-after": str(limit.retry_after_s)}
            if limit.code == "insufficient_quota":  # OpenAI's client would ask twice more within seconds
                headers["x-should-retry"] = "false"
            raise Refused(str(limit), 429, headers, code=limit.code) from None
        try:
            yield
        finally:
            self._limits.leave(client.name, self._usd(client, exchange))

    @property
    def is_set(self) -> bool:
        """True where coe.yaml names a limit."""
        return self._limits.are_set

    @property
    def spent_today(self) -> dict[str, float]:
        """Client -> its dollars of this day, where these are limited."""
        return self._limits.spent_today

    def _usd(self, client: Client, exchange: Exchange) -> float:
        """The operator's dollars for a request: the expensive models take a client's own key."""
        models = self._service.config.models
        expensive = (
            {route.expensive.name for route in self._service.routes.values()} if client.key is not None else set()
        )
        calls = [call for call in exchange.calls if call.provider not in expensive]
        return sum(estimated_usd(call, models[call.provider]) if call.usd is None else call.usd for call in calls)


def estimated_usd(call: Call, model: LanguageModel) -> float:
    """The probable cost of a call whose cost is unknown, such as a stream that the client left before its end.

    It is for limits alone, and in no bill.
    """
    if model.price is None:
        seconds = max(1.0, call.end_s - call.start_s)
        return (model.usd_per_hour or 0.0) * seconds / HOUR_S
    if call.tokens is not None:
        return call_usd(model.price, call.tokens)
    body = call.request.body
    most = _MAX_TOKENS.search(body) if isinstance(body, bytes) else None
    prompt = len(body) // CHARACTERS_PER_TOKEN if isinstance(body, bytes) else USUAL_TOKENS
    return call_usd(model.price, TokenUsage(prompt, int(most[1]) if most else USUAL_TOKENS))
