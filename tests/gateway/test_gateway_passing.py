"""Requests without a route are passed on unchanged to the expensive model's provider, and so are its errors."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import openai
import pytest
from openai import AsyncOpenAI
from ray.serve._private.http_util import RequestIdMiddleware

from coe.gateway.access.clients import ClientList
from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.serving.http.serve_bypass import ServeBypass
from coe.types import Access
from coe.types.records import BatchRun
from tests.gateway.gateway_case import Case, abandon_request, config, ledger, served, wait_until
from tests.gateway.provider_case import Provider
from tests.gateway.provider_case import running as running_app

ASK: dict[str, Any] = {"model": "gpt-4o", "messages": [{"role": "user", "content": "Hello"}]}


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Case, Path]]:
    folder = tmp_path_factory.mktemp("gateway")
    with served(folder) as case:
        yield case, folder


@pytest.fixture
def case(running: tuple[Case, Path]) -> Case:
    """The gateway, whose provider is as new."""
    found, folder = running
    found.settle()
    found.provider.__init__()  # type: ignore[misc]
    found.calls = Calls(found, folder)
    return found


class Calls:
    """The ledger's records of calls since this test began."""

    def __init__(self, case: Case, folder: Path) -> None:
        self._service, self._folder, self._before = case.gateway.service, folder, 0
        self._before = len(self())

    def __call__(self) -> list[dict[str, Any]]:
        """In the order of their ends."""
        if not hasattr(self._service, "loop"):  # it starts with the first request
            return []
        bills = self._service._bills.values()

        async def write() -> None:
            for bill in bills:
                bill._ledger.flush()

        wait_until(lambda: not any(bill.is_busy for bill in bills))
        asyncio.run_coroutine_threadsafe(write(), self._service.loop).result(10)
        found = [BatchRun(*line[1:])._asdict() for line in ledger(self._folder) if line[0] == "B"]
        return found[self._before :]


def test_reply_and_headers_are_relayed_unchanged(case: Case) -> None:
    raw = case.client.chat.completions.with_raw_response.create(**ASK, temperature=0.3, extra_body={"unknown": [1]})
    assert raw.parse().choices[0].message.content == "I am gpt-4o."
    assert raw.headers["x-provider-request-id"] == "req-1"
    (seen,) = case.provider.seen
    assert seen.json == {**ASK, "temperature": 0.3, "unknown": [1]}
    assert seen.headers["authorization"] == "Bearer sk-client"


@pytest.mark.parametrize("is_behind_serve", [True, False])
def test_reply_has_one_request_id_besides_the_providers(is_behind_serve: bool) -> None:
    """Ray Serve adds its own to every response."""
    provider = Provider()
    with running_app(provider) as address:
        gateway = Gateway(read_config(config(address)))
        with running_app(RequestIdMiddleware(ServeBypass(gateway)) if is_behind_serve else gateway) as url:
            response = httpx.post(f"{url}/v1/chat/completions", json=ASK, headers={"x-request-id": "mine"})
            other = httpx.get(url)
    assert response.headers.get_list("x-request-id") == ["mine"]
    assert response.headers["x-provider-request-id"] == "req-1"
    assert len(other.headers.get_list("x-request-id")) == 1


def test_stream_is_relayed_and_its_usage_is_recorded(case: Case) -> None:
    chunks = list(case.client.chat.completions.create(**ASK, stream=True))
    assert "".join(c.choices[0].delta.content or "" for c in chunks) == "I am gpt-4o."
    assert all(chunk.usage is None for chunk in chunks)
    (call,) = case.calls()
    assert (call["prompt_tokens"], call["completion_tokens"], call["unpriced"]) == (10, 5, 0)


def test_client_that_requests_stream_usage_gets_it(case: Case) -> None:
    *_, last = case.client.chat.completions.create(**ASK, stream=True, stream_options={"include_usage": True})
    assert last.usage is not None
    assert last.usage.total_tokens == 15


def test_stream_with_other_options_is_priced_and_hides_unrequested_usage(case: Case) -> None:
    chunks = list(
        case.client.chat.completions.create(**ASK, stream=True, stream_options={"include_obfuscation": False})
    )
    assert all(chunk.usage is None and chunk.choices for chunk in chunks)
    assert case.provider.seen[-1].json["stream_options"] == {"include_obfuscation": False, "include_usage": True}
    wait_until(lambda: case.route.state.bill.months)
    (month,) = case.route.state.bill.months.values()
    assert (month.unknown_calls, month.usd > 0) == (0, True)


def test_stream_options_are_omitted_for_a_provider_that_rejects_them(case: Case) -> None:
    case.provider.refuses = {"stream_options"}
    for _ in range(2):
        assert list(case.client.chat.completions.create(**ASK, stream=True))
    assert ["stream_options" in seen.json for seen in case.provider.seen] == [True, False, False]


def test_invalid_stream_request_is_rejected_once(case: Case) -> None:
    with pytest.raises(openai.BadRequestError, match="Missing required parameter: 'messages'"):
        case.client.post("/chat/completions", cast_to=object, body={"model": "gpt-4o", "stream": True})
    assert len(case.provider.seen) == 1


def test_provider_errors_are_relayed_unchanged(case: Case) -> None:
    with pytest.raises(openai.BadRequestError, match="Missing required parameter: 'messages'"):
        case.client.post("/chat/completions", cast_to=object, body={"model": "gpt-4o"})
    case.provider.faults = [429]
    with pytest.raises(openai.RateLimitError, match="not in the mood") as refusal:
        case.client.chat.completions.create(**ASK)
    assert refusal.value.response.headers["x-from"] == "provider"
    case.provider.keys = {"sk-other"}
    with pytest.raises(openai.AuthenticationError, match="Incorrect API key"):
        case.client.chat.completions.create(**ASK)


def test_error_with_status_200_is_relayed_without_a_retry(case: Case) -> None:
    case.provider.faults = ["error"]
    response = httpx.post(f"{case.url}/v1/chat/completions", json=ASK, headers={"authorization": "Bearer sk-client"})
    assert (response.status_code, response.json()["error"]["message"]) == (200, "Provider returned error")
    assert [(call["status"], call["unpriced"]) for call in case.calls()] == [("failed", 1)]


@pytest.mark.parametrize(("fault", "asks"), [("stream", "?"), ("ok", r"a cut emoji: \ud83d")])
def test_unexpected_stream_is_relayed(case: Case, fault: str, asks: str) -> None:
    """The provider sends one unasked, or the request is in a JSON that we cannot read."""
    case.provider.faults = [fault]
    wants = b"true" if fault == "ok" else b"false"
    body = b'{"model":"gpt-4o","stream":%b,"messages":[{"role":"user","content":"%b"}]}' % (wants, asks.encode())
    response = httpx.post(
        f"{case.url}/v1/chat/completions", content=body, headers={"authorization": "Bearer sk-client"}
    )
    assert response.headers["content-type"] == "text/event-stream"
    assert "I am gpt-4o." in response.text
    assert len(case.provider.seen) == 1


@pytest.mark.parametrize("body", [b"{not json", b"[1, 2]", b"", '{"model": "\ud800"}'.encode("utf-8", "surrogatepass")])
def test_unreadable_request_is_left_to_the_provider(case: Case, body: bytes) -> None:
    httpx.post(f"{case.url}/v1/chat/completions", content=body, headers={"authorization": "Bearer sk-client"})
    assert case.provider.seen[0].body == body


def test_other_endpoints_and_uploads_are_forwarded(case: Case) -> None:
    found = case.client.post("/embeddings", cast_to=httpx.Response, body={"model": "e", "input": "x"}).json()
    assert found["path"] == "/v1/embeddings"
    audio = b"\x00\xff" * 300_000
    found = httpx.post(
        f"{case.url}/v1/audio/transcriptions?x=1", files={"file": audio}, headers={"authorization": "Bearer sk-client"}
    ).json()
    assert found["bytes"] > len(audio)
    assert audio in case.provider.seen[1].body


def test_paths_are_forwarded_verbatim(case: Case) -> None:
    """Decoded, they could end the request's first line and add headers, or lead elsewhere with the operator's key."""
    headers = {"authorization": "Bearer sk-client"}
    for path in ("/v1/files/a%20b%0D%0Ax-admin:%20yes?after=%2F", "/files/a%2Fb"):
        assert httpx.get(case.url + path, headers=headers).status_code == 200
    assert [seen.path for seen in case.provider.seen] == ["/v1/files/a b\r\nx-admin: yes", "/v1/files/a/b"]
    assert not any("x-admin" in seen.headers for seen in case.provider.seen)
    response = httpx.get(f"{case.url}/v1/%2e%2e/admin", headers=headers)
    assert response.status_code == 400
    assert len(case.provider.seen) == 2


def test_request_without_a_key_is_rejected(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(case.gateway.service, "clients", ClientList(Access()))
    response = httpx.post(f"{case.url}/v1/chat/completions", json=ASK)
    assert response.status_code == 401
    assert "didn't provide an API key" in response.json()["error"]["message"]
    assert case.provider.seen == []


@pytest.mark.parametrize("fault", ["cut", "page"])
def test_truncated_reply_is_retried_once(case: Case, fault: str) -> None:
    case.provider.faults = [fault]
    assert case.client.chat.completions.create(**ASK).choices[0].message.content == "I am gpt-4o."
    assert [(call["status"], call["unpriced"]) for call in case.calls()] == [("failed", 1), ("ok", 0)]


@pytest.mark.slow
def test_silent_provider_times_out_and_may_have_billed(case: Case) -> None:
    case.provider.faults = ["hang"]
    with pytest.raises(openai.InternalServerError, match="dear did not respond: no data received for 2 s"):
        case.client.chat.completions.create(**ASK)
    (call,) = case.calls()
    assert (call["status"], call["unpriced"]) == ("late", 1)


@pytest.mark.parametrize(("status", "unpriced"), [(408, 1), (504, 1), (524, 1), (500, 0)])
def test_only_timeout_errors_may_have_been_billed(case: Case, status: int, unpriced: int) -> None:
    case.provider.faults = [status]
    with pytest.raises(openai.APIStatusError, match="not in the mood"):
        case.client.chat.completions.create(**ASK)
    assert [(call["status"], call["unpriced"]) for call in case.calls()] == [("failed", unpriced)]


def test_broken_stream_breaks_for_the_client(case: Case) -> None:
    case.provider.faults = ["cut stream"]
    with pytest.raises(openai.APIConnectionError):
        list(case.client.chat.completions.create(**ASK, stream=True))
    assert [call["status"] for call in case.calls()] == ["failed"]


def test_client_disconnect_cancels_the_provider_call(case: Case) -> None:
    case.provider.pauses_s = {"gpt-4o": 10.0}
    abandon_request(case.url, ASK, once=case.provider.models)
    wait_until(case.calls)
    assert [call["status"] for call in case.calls()] == ["cancelled"]


def test_concurrent_requests_get_their_own_replies(case: Case) -> None:
    async def ask_all() -> list[str | None]:
        async with AsyncOpenAI(base_url=f"{case.url}/v1", api_key="sk-client", max_retries=0) as client:
            asked = [
                client.chat.completions.create(model=f"model-{n}", messages=[{"role": "user", "content": "?"}])
                for n in range(40)
            ]
            return [reply.choices[0].message.content for reply in await asyncio.gather(*asked)]

    assert asyncio.run(ask_all()) == [f"I am model-{n}." for n in range(40)]
    assert json.loads(httpx.get(f"{case.url}/v1/models", headers={"authorization": "Bearer x"}).text)["data"][0]["id"]
