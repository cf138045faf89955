"""A gateway in front of a provider that does what a test wants, both behind real HTTP servers."""

from __future__ import annotations

import asyncio
import json
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from openai import OpenAI

from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.gateway.route_handler import RouteHandler
from tests.gateway.provider_case import Provider, running

CHEAP = {"usd_per_million_prompt_tokens": 1.0, "usd_per_million_completion_tokens": 2.0}
DEAR = {"usd_per_million_prompt_tokens": 10.0, "usd_per_million_completion_tokens": 20.0}
CACHING = DEAR | {"usd_per_million_cached_tokens": 1.0}
CHEAP_USD, DEAR_USD = 20e-6, 200e-6
"""Of one call, which takes 10 prompt and 5 completion tokens."""
ANSWERS = {"a": "The answer is 42.", "b": "answer is 42", "gpt-4o": "The answer is 42."}
SUM: dict[str, Any] = {"model": "gpt-4o", "messages": [{"role": "user", "content": "17+25? The answer is a number."}]}
"""A request whose replies can be compared."""


class Case:
    """A running gateway with one route, gpt-4o: two cheap models, a and b, before dear."""

    def __init__(self, url: str, gateway: Gateway, provider: Provider) -> None:
        self.url, self.gateway, self.provider = url, gateway, provider
        self.calls: Callable[[], Any] = list
        self.status: Any = "watching"
        self.client = OpenAI(base_url=f"{url}/v1", api_key="sk-client", max_retries=0)

    @property
    def route(self) -> RouteHandler:
        """The route."""
        return self.gateway.service.routes["gpt-4o"]

    def ask(self, **changes: Any) -> Any:
        """The sum's answer."""
        return self.client.chat.completions.create(**{**SUM, **changes})

    def save(self) -> None:
        """Make the route save, as if it had been proved; the client's key is known to be good."""
        self.ask()
        self.settle()
        for proof in self.route.state.proofs.values():
            proof.status = "saving"

    def reconfigure(self, told: Mapping[str, Any]) -> None:
        """Change the gateway's config, in its own thread as Ray Serve does."""

        async def change() -> None:
            self.gateway.service.configure(read_config(told))

        asyncio.run_coroutine_threadsafe(change(), self.gateway.service.loop).result(10)

    def settle(self) -> None:
        """Wait for what goes on behind the replies."""
        wait_until(lambda: not self.route.is_busy)


def wait_until(is_true: Callable[[], object], within_s: float = 60.0) -> None:
    """Wait for a condition. The limit only ends a test that hangs."""
    deadline_s = time.monotonic() + within_s
    while not is_true():
        assert time.monotonic() < deadline_s, "it did not happen"
        time.sleep(0.005)


def abandon_request(url: str, body: Mapping[str, Any], once: Callable[[], object], key: str = "sk-client") -> None:
    """Send a chat request, and disconnect without reading the reply as soon as `once` returns true."""
    content = json.dumps(body).encode()
    head = (
        f"POST /v1/chat/completions HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {key}\r\n"
        f"content-type: application/json\r\ncontent-length: {len(content)}\r\n\r\n"
    )
    with socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2]))) as connection:
        connection.sendall(head.encode() + content)
        wait_until(once)


def config(address: str, folder: Path | None = None, **route: Any) -> dict[str, Any]:
    """The gateway's config for a provider at an address."""
    at, names = f"{address}/v1", {"a": CHEAP, "b": CHEAP, "dear": CACHING, "judge": DEAR}
    models = {name: {"openai": name, "at": at, "price": price, "timeout_s": 2.0} for name, price in names.items()}
    models["dear"]["openai"] = "gpt-4o"
    return {
        "models": models,
        "routes": {"gpt-4o": {"ask": ["a", "b"], "else": "dear", **route}},
        "folder": None if folder is None else str(folder),
        "is_local": True,
    }


@contextmanager
def served(folder: Path | None = None, **route: Any) -> Iterator[Case]:
    """A gateway and its provider."""
    provider = Provider(answers=dict(ANSWERS))
    with running(provider) as address, behind(address, provider, folder, **route) as case:
        yield case


@contextmanager
def behind(address: str, provider: Provider, folder: Path | None, **route: Any) -> Iterator[Case]:
    """A gateway before a provider that runs already."""
    gateway = Gateway(read_config(config(address, folder, **route)))
    for served_route in gateway.service.routes.values():
        served_route.chance = lambda: 0.5  # no request is checked, or asked twice
    with running(gateway) as url:
        yield Case(url, gateway, provider)


def ledger(folder: Path) -> list[list[Any]]:
    """The lines of all ledgers in a folder, without headers."""
    lines = [json.loads(line) for path in sorted(folder.rglob("*.jsonl")) for line in path.read_text().splitlines()]
    return [line for line in lines if isinstance(line, list)]
