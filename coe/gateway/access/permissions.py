"""Who may do what at the gateway: every route with the least that a client needs for it.

What is not in the table is forwarded to the expensive model's provider, and takes an operator: with the operator's key it may
read or delete what other teams have stored there, or make new keys. coe.yaml can open such endpoints to every token
(`service: {access: {endpoints: [files, batches]}}`). A client's own key opens all that it pays for at its own provider.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Collection, Mapping
from typing import Any, Literal

from coe.gateway.access.clients import Client, Refused
from coe.gateway.routes.money import team_of

Least = Literal["nothing", "key", "team", "operator"]
"""Nothing, a provider's key, any token, or the token of an operator."""

PAGES: dict[str, Least] = {
    "GET /": "nothing",
    "GET /healthz": "nothing",
    "GET /readyz": "nothing",
    "GET /health": "nothing",
    "GET /live.json": "team",
    "GET /metrics": "team",
    "POST /judgements": "team",
    "POST /outcomes": "team",
    "POST /saving": "operator",
}
"""The gateway's own routes. A team gets its own figures, and judges its own requests."""
MODELS: dict[str, Least] = {
    "GET /models": "key",
    "GET /models/{name}": "key",
    "POST /chat/completions": "key",
    "POST /completions": "team",
    "POST /responses": "team",
    "POST /responses/input_tokens": "team",
    "POST /responses/compact": "team",
    "POST /messages": "team",
    "POST /messages/count_tokens": "team",
    "POST /embeddings": "team",
    "POST /moderations": "team",
    "POST /audio/speech": "team",
    "POST /audio/transcriptions": "team",
    "POST /audio/translations": "team",
    "POST /images/generations": "team",
    "POST /images/edits": "team",
    "POST /images/variations": "team",
    "POST /rerank": "team",
    "POST /score": "team",
    "POST /classify": "team",
    "POST /pooling": "team",
    "POST /tokenize": "team",
    "POST /detokenize": "team",
}
"""Requests to models, below `/v1` or without it. They answer, and give nobody access to what is stored at the provider."""
REMEMBERED = 20_000
"""Stored replies whose teams are known."""
_ID = re.compile(rb'"id"\s*:\s*"(resp_[A-Za-z0-9_-]{1,200})"')
_STORED = re.compile(r"/responses/(resp_[A-Za-z0-9_-]+)(?:/cancel|/input_items)?")
_MODEL = re.compile(r"/models/[\w.:@+/-]+", re.ASCII)
"""The path of a model. A percent sign would be decoded once more by whoever is next, and could lead to other endpoints."""


def least(method: str, path: str) -> Least:
    """The least that a request needs. path: without `/v1`."""
    if method == "GET" and _MODEL.fullmatch(path):
        path = "/models/{name}"
    route = f"{method} {path}"
    return PAGES.get(route) or MODELS.get(route) or "operator"


def is_operator(client: Client, path: str, opened: Collection[str]) -> bool:
    """True where a client may use a path like an operator. opened: the paths that coe.yaml opens to every token."""
    return client.role == "operator" or any(path == each or path.startswith(f"{each}/") for each in opened)


def check(client: Client, method: str, path: str, opened: Collection[str]) -> None:
    """Raise `Refused` where a client may not use a route with the operator's keys."""
    if least(method, path) == "operator" and not is_operator(client, path, opened):
        what = path.strip("/").partition("/")[0]
        remedy = f"coe token new --role operator, or service: {{access: {{endpoints: [{what}]}}}}"
        raise Refused(f"{method} {path[:100]} requires operator permissions ({remedy}).", 403)


class StoredReplies:
    """The latest replies that the provider stores (`/responses`), by id, with their teams: only these may continue, read,
    cancel or delete them. Older ones may be continued by whoever has their ids, which cannot be guessed.
    """

    def __init__(self) -> None:
        self._replies: OrderedDict[str, tuple[str, str]] = OrderedDict()
        """Id -> the team, and the model that its request named."""

    def check(self, client: Client, request: Mapping[str, Any]) -> None:
        """Raise `Refused` for a request that continues another team's reply."""
        known = self._replies.get(str(request.get("previous_response_id")))
        if known is not None and known[0] != team_of(client.name):
            raise Refused("previous_response_id refers to a response that belongs to another team.", 403)

    def is_own(self, client: Client, path: str) -> bool:
        """True for the path of a reply to this client's team."""
        return self._at(path)[0] == team_of(client.name)

    def model_at(self, path: str) -> str | None:
        """The model whose provider has the reply at a path; None for any other path."""
        return self._at(path)[1]

    def add(self, client: Client, model: str, beginning: bytes) -> None:
        """Remember whose reply it is. beginning: of the provider's response, whole or a stream."""
        if (found := _ID.search(beginning)) is not None:
            self._replies[found[1].decode()] = team_of(client.name), model
            if len(self._replies) > REMEMBERED:
                self._replies.popitem(last=False)

    def _at(self, path: str) -> tuple[str | None, str | None]:
        found = _STORED.fullmatch(path)
        return self._replies.get(found[1] if found else "", (None, None))
