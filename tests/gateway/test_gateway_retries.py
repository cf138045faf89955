"""Outages of a provider, for OpenAI's own client with its usual retries: alone, and with a gateway in between."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import openai
import pytest
from openai import OpenAI

from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.gateway.providers import Provider as ProviderClient
from coe.gateway.retries import RetryBudget
from tests.gateway.gateway_case import config, served, wait_until
from tests.gateway.provider_case import Provider, running

ASK: dict[str, Any] = {"model": "gpt-4o", "messages": [{"role": "user", "content": "Hello"}]}

ERRORS = ("lost", "status")


@pytest.fixture
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the gateway and the client retry almost at once."""
    monkeypatch.setattr("coe.gateway.retries.FIRST_WAIT_S", 0.001)
    monkeypatch.setattr("openai._base_client.INITIAL_RETRY_DELAY", 0.001, raising=False)


def outcome(url: str) -> str:
    """The reply that the client gets, or its error."""
    try:
        return str(
            OpenAI(base_url=f"{url}/v1", api_key="sk-client").chat.completions.create(**ASK).choices[0].message.content
        )
    except openai.APIError as error:
        return ERRORS[isinstance(error, openai.APIStatusError)]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def test_gateway_waits_as_long_as_a_client_would() -> None:
    budget = RetryBudget(n_endpoints=1, client_retries=0, client_waits=True)
    waits_s = []
    while budget.n_attempts < budget.max_attempts:
        waits_s.append(budget.next_wait_s(0.0))
        budget.n_attempts += 1

    assert waits_s == [0.0, 0.5, 1.0]


@pytest.mark.usefixtures("short_waits")
def test_brief_provider_outage_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    """For a client that tries again itself, and for one that does not. The outage lasts for two attempts of each."""
    attempts: Counter[int] = Counter()
    is_back = threading.Event()
    call_endpoint = ProviderClient._call_endpoint

    async def hold_third_attempt(provider, endpoint, request, *args, **kwargs):
        attempts[id(request)] += 1
        if attempts[id(request)] == 3:
            await asyncio.to_thread(is_back.wait, 60)
        return await call_endpoint(provider, endpoint, request, *args, **kwargs)

    monkeypatch.setattr(ProviderClient, "_call_endpoint", hold_third_attempt)
    port = free_port()
    with running(Gateway(read_config(config(f"http://127.0.0.1:{port}")))) as url, ThreadPoolExecutor(2) as threads:
        headers = {"authorization": "Bearer sk-client"}
        asked = threads.submit(outcome, url)
        plain = threads.submit(httpx.post, f"{url}/v1/chat/completions", json=ASK, headers=headers, timeout=60)
        wait_until(lambda: list(attempts.values()) == [3, 3])

        with running(Provider(), port):
            is_back.set()
            assert asked.result() == "I am gpt-4o."
            assert plain.result().status_code == 200


@pytest.mark.usefixtures("short_waits")
@pytest.mark.parametrize(
    "faults",
    [
        pytest.param(["cut"] * 9, id="always cut"),
        pytest.param(["cut", 503, "cut"] * 3, id="cut, loading, cut"),
        pytest.param(["cut", 503], id="back at last"),
        pytest.param([500, "cut"], id="an error, then cut"),
        pytest.param([429] * 9, id="always refused"),
    ],
)
def test_gateway_is_as_reliable_as_the_client_alone_without_more_requests(faults: list[int | str]) -> None:
    alone = Provider(faults=list(faults))
    with running(alone) as url:
        expected = outcome(url)
    with served() as case:
        case.provider.faults = list(faults)
        found = outcome(case.url)
        assert len(case.provider.seen) <= len(alone.seen) <= 3
        assert (found in ERRORS) == (expected in ERRORS)


@pytest.mark.usefixtures("short_waits")
@pytest.mark.parametrize("fault", [503, "cut"])
def test_several_endpoints_do_not_multiply_the_attempts(fault: int | str) -> None:
    providers = [Provider(faults=[fault] * 9) for _ in range(2)]
    with running(providers[0]) as one, running(providers[1]) as other:
        told = config(one)
        told["models"]["dear"]["at"] = [f"{one}/v1", f"{other}/v1"]
        with running(Gateway(read_config(told))) as url:
            assert outcome(url) == "status"
    assert sum(len(provider.seen) for provider in providers) == 3


@pytest.mark.usefixtures("short_waits")
@pytest.mark.parametrize(("retries", "requests", "stops"), [("0", 3, "false"), ("1", 2, "false"), ("2", 1, None)])
def test_client_is_told_to_stop_once_its_retries_are_used(retries: str, requests: int, stops: str | None) -> None:
    """One that has tried again itself has fewer left; after its last one it is told nothing, since it may have more."""
    with served() as case:
        case.provider.faults = ["cut"] * 9
        headers = {"authorization": "Bearer sk-client", "x-stainless-retry-count": retries}
        response = httpx.post(f"{case.url}/v1/chat/completions", json=ASK, headers=headers, timeout=60)
        assert (response.status_code, response.headers.get("x-should-retry")) == (502, stops)
        assert len(case.provider.seen) == requests
