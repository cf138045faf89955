"""Clients that send or read slowly do not hold the gateway, nor its connections to providers."""

from __future__ import annotations

import json
import select
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import openai
import pytest

from tests.gateway.gateway_case import SUM, Case, served, wait_until


@pytest.fixture(scope="module")
def case() -> Iterator[Case]:
    with served() as case:
        yield case


def connected(case: Case, head: str, body: bytes = b"") -> socket.socket:
    """A connection on which a request has begun. head: its first line and own headers."""
    link = socket.create_connection(("127.0.0.1", int(case.url.rpartition(":")[2])), timeout=20)
    link.sendall(f"POST {head}\r\nhost: localhost\r\nauthorization: Bearer sk-client\r\n\r\n".encode() + body)
    return link


@pytest.mark.parametrize("kind", ["application/json", "multipart/form-data; boundary=x"])
def test_a_body_that_comes_byte_by_byte_is_refused(case: Case, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.gateway.exchange.BODY_S", 0.5)
    with connected(case, f"/v1/files HTTP/1.1\r\ncontent-type: {kind}\r\ncontent-length: 1000000") as link:
        while not select.select([link], [], [], 0.05)[0]:
            with suppress(ConnectionError):  # The gateway may have closed the connection just now.
                link.sendall(b" ")
        told = b""
        while b"}" not in told:
            told += link.recv(10_000)
    assert told.startswith(b"HTTP/1.1 408")
    assert b"the request body must arrive within 0.5 s" in told


def test_a_large_body_has_more_time(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.gateway.exchange.BODY_S", 0.2)
    monkeypatch.setattr("coe.gateway.exchange.SLOWEST_BYTES_PER_S", 50)
    body = json.dumps({**SUM, "user": "x" * 9_000}).encode()
    head = f"/v1/chat/completions HTTP/1.1\r\nconnection: close\r\ncontent-length: {len(body)}"
    with connected(case, head, body[:5_000]) as link:
        time.sleep(0.6)
        link.sendall(body[5_000:])
        assert link.makefile("rb").read().startswith(b"HTTP/1.1 200")


@pytest.mark.slow
@pytest.mark.parametrize("stream", [False, True])
def test_a_client_that_reads_nothing_is_given_up(case: Case, stream: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.gateway.exchange.READER_S", 0.3)
    case.provider.answers["gpt-4o"] = "x" * 30_000_000
    body = json.dumps({**SUM, "stream": stream}).encode()
    with connected(case, f"/v1/chat/completions HTTP/1.1\r\ncontent-length: {len(body)}", body):
        wait_until(lambda: case.route.is_busy)
        wait_until(lambda: not case.route.is_busy, within_s=300)


def test_a_request_that_is_nested_deeply_is_answered_or_refused(case: Case) -> None:
    deep: dict[str, Any] = {}
    for _ in range(300):
        deep = {"a": deep}
    case.provider.answers["gpt-4o"] = "The answer is 42."
    case.save()
    case.provider.seen.clear()
    assert case.ask(metadata=deep).choices[0].message.content == "The answer is 42."
    case.settle()
    assert case.provider.models() == ["gpt-4o"]  # as it came; no other could be written
    with pytest.raises(openai.BadRequestError, match="nested too deeply"):
        case.ask(model="dear", metadata=deep)
