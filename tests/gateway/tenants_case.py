"""A gateway for several teams: hosted models that ask for a key, an own server that asks for none, and tokens."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.io.storage import files
from coe.io.web.tokens import new_token, token_entry
from coe.types import BearerToken, BearerTokens
from tests.gateway.gateway_case import ANSWERS, CHEAP, DEAR, SUM, wait_until
from tests.gateway.provider_case import Provider, Received, running

OPERATORS = "sk-of-the-operator"
STRANGERS = "sk-of-a-stranger"
"""A key that the hosted provider accepts, but not one of the operator's."""


class Tenants:
    """The running gateway, its providers, and a token for each team."""

    def __init__(self, url: str, gateway: Gateway, hosted: Provider, own: Provider, tokens: dict[str, str]) -> None:
        self.url, self.gateway, self.hosted, self.own, self.tokens = url, gateway, hosted, own, tokens

    def ask(
        self, key: str | None, method: str = "POST", path: str = "/v1/chat/completions", **more: Any
    ) -> httpx.Response:
        """The gateway's answer to a request with a key or a token; by default the sum's."""
        headers = {**({} if key is None else {"authorization": f"Bearer {key}"}), **more.pop("headers", {})}
        if method == "POST" and not {"json", "content", "files"} & set(more):
            more["json"] = SUM
        return httpx.request(method, self.url + path, headers=headers, **more)

    def settle(self) -> None:
        """Wait for what goes on behind the replies."""
        wait_until(lambda: not any(route.is_busy for route in self.gateway.service.routes.values()))

    @property
    def paid(self) -> list[Received]:
        """What the operator has paid for: requests with its key, and those on its own server."""
        with_its_key = [seen for seen in self.hosted.seen if seen.headers.get("authorization") == f"Bearer {OPERATORS}"]
        return with_its_key + self.own.seen


@contextmanager
def tenants(folder: Path, *, is_local: bool = False, dear: str = "hosted", **access: Any) -> Iterator[Tenants]:
    """A gateway with the route gpt-4o: `a`, hosted, and `b`, on the operator's own server, before `dear`.

    dear: who serves the expensive model: "hosted", or "own" for a server without keys.   access: also `tokens=None` for none.
    """
    hosted, own = Provider(answers=dict(ANSWERS), keys={OPERATORS, STRANGERS}), Provider(answers=dict(ANSWERS))
    path, tokens = folder / "tokens.yaml", {name: new_token() for name in ("anna", "ben", "olga", "revoked")}
    entries = [token_entry(name, token, "operator" if name == "olga" else None) for name, token in tokens.items()]
    write(path, *entries[:-1])
    with pytest.MonkeyPatch.context() as patch, running(hosted) as there, running(own) as here:
        patch.setenv("HOSTED_KEY", OPERATORS)
        at_hosted = {"at": f"{there}/v1", "key": "HOSTED_KEY", "timeout_s": 2.0}
        at_own = {"at": f"{here}/v1", "timeout_s": 2.0}
        models = {
            "a": {"openai": "a", "price": CHEAP, **at_hosted},
            "b": {"openai": "b", "usd_per_hour": 1.0, **at_own},
            "dear": {"openai": "gpt-4o", "price": DEAR, **(at_hosted if dear == "hosted" else at_own)},
        }
        told = {
            "models": models,
            "routes": {"gpt-4o": {"ask": ["a", "b"], "else": "dear", "judge": access.pop("judge", None)}},
            "folder": str(folder / "state"),
            "access": {"tokens": str(path), **access},
            "is_local": is_local,
        }
        gateway = Gateway(read_config(told))
        for route in gateway.service.routes.values():
            route.chance = lambda: 0.5  # no request is checked, or asked twice
        with running(gateway) as url:
            yield Tenants(url, gateway, hosted, own, tokens)


def write(path: Path, *entries: BearerToken) -> None:
    """Write a file of tokens."""
    files.write(path, BearerTokens(tokens=entries))
