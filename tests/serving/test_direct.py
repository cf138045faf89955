"""The direct way of queries gives what the web application gives, however the bytes arrive."""

from __future__ import annotations

import asyncio
import json
import random
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote

import pytest
import uvloop

from coe.io.storage import files
from coe.io.web.access import AccessPolicy
from coe.io.web.tokens import token_entry
from coe.ledger import LedgerReader
from coe.router.queries import Answers, Overloaded, QueryCost
from coe.serving.active_plan import ActivePlan
from coe.serving.http.protocol import answer_headers
from coe.serving.http.request_codecs import answer_lines
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types import Access, BearerTokens
from coe.types.records import Answer
from tests.serving.web_case import FakeRouter, Served, item, planned, served

NOT_PLAIN = "Content-Encoding: identity\r\n"
LONG_BYTES = 2**18
"""A body of this size arrives in several parts."""


def request_bytes(path, body, extra=""):
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n{extra}"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


def body(*rows: int) -> bytes:
    return json.dumps({"items": [{"id": f"row{row}", "input": item(row)} for row in rows]}).encode()


@contextmanager
def connected(service: Served) -> Iterator[tuple[socket.socket, BinaryIO]]:
    host, port = service.address.split(":")
    with socket.create_connection((host, int(port)), timeout=20) as client, client.makefile("rb") as back:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        yield client, back


def response(back: BinaryIO) -> tuple[int, dict[str, str], bytes]:
    status = int(back.readline().split()[1])
    headers = dict(line.decode().strip().split(": ", 1) for line in iter(back.readline, b"\r\n"))
    return status, headers | {"date": ""}, back.read(int(headers["content-length"]))


def test_direct_and_asgi_paths_give_the_same_response() -> None:
    tensor = {"id": "a", "inputs": [{"name": "input", "datatype": "FP32", "shape": [1, 2, 2], "data": [item(3)]}]}
    infer = f"/v2/models/{quote(planned().name)}/infer"
    asked = [
        ("/predict", body(1)),
        ("/predict?details=1&probabilities=true", body(2, 3, 4)),
        (infer, json.dumps(tensor).encode()),
        (infer, json.dumps(tensor | {"parameters": {"binary_data_output": True}}).encode()),
        ("/predict?details=maybe", body(1)),
        ("/predict", body(1, 1)),
        (infer, b"{"),
    ]
    with served() as service:
        for fault in (None, Overloaded(3.0), RuntimeError("ours")):
            service.router.fault = fault
            for path, content in asked:
                found = []
                for extra in ("", NOT_PLAIN):
                    with connected(service) as (client, back):
                        client.sendall(request_bytes(path, content, extra=f"X-Request-Id: one\r\n{extra}"))
                        found.append(response(back))
                assert found[0] == found[1]
        assert service.router.direct == 3 * 4


@pytest.mark.parametrize("run_loop", [asyncio.run, uvloop.run])
@pytest.mark.parametrize("most_spaces", [1, 400_000])
def test_fragmented_requests_on_both_paths_are_answered_in_order(run_loop: Any, most_spaces: int) -> None:
    rng = random.Random(0)

    def padded(content: bytes) -> bytes:
        return b" " * rng.choice([0, rng.randrange(most_spaces), rng.randrange(most_spaces)]) + content

    with served(run_loop=run_loop) as service, connected(service) as (client, back):
        for _ in range(60):
            rows = [rng.randrange(-3, 20) for _ in range(rng.randint(1, 3))]
            inner = request_bytes("/predict", body(0))  # a body that looks like a request stays a body
            data = b"".join(
                request_bytes(
                    "/predict", padded(body(row) if row >= 0 else inner), extra=rng.choice(["", "", NOT_PLAIN])
                )
                for row in rows
            )
            cuts = sorted({*rng.sample(range(len(data)), rng.randrange(3)), data.rindex(b"POST")})
            for start, end in zip([0, *cuts], [*cuts, None], strict=True):
                client.sendall(data[start:end])
                time.sleep(0.001)
            for row in rows:
                status, _, content = response(back)
                assert status == 422 if row < 0 else json.loads(content)["answers"][0]["id"] == f"row{row}"
        assert service.router.direct > 10


@pytest.mark.parametrize("extra", ["Content-Length: 3\r\n", "Transfer-Encoding: chunked\r\n", "A : b\r\n", "A: \0\r\n"])
def test_ambiguous_request_head_is_left_to_uvicorn(extra: str) -> None:
    with served() as service, connected(service) as (client, back):
        client.sendall(request_bytes("/predict", body(1), extra=extra))
        assert (response(back)[0], service.router.direct) == (400, 0)


@pytest.mark.parametrize("spaces", [0, LONG_BYTES])
def test_body_timeout_releases_the_clients_slot(spaces: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.serving.http.direct.BODY_S", 0.3)
    request = request_bytes("/predict", b" " * spaces + body(1))
    with served(Access(requests_at_once=1)) as service:
        for leaves in (False, True):
            with connected(service) as (client, back):
                client.sendall(request[:-5])
                if leaves:
                    client.shutdown(socket.SHUT_WR)
                else:
                    status, _, content = response(back)
                    assert (status, json.loads(content)["errors"][0]["found"]) == (
                        408,
                        f"{spaces + len(body(1)) - 5} bytes",
                    )
                back.read()
            with connected(service) as (client, back):
                client.sendall(request)
                assert response(back)[0] == 200


def test_long_bodies_that_arrive_at_once_are_all_read() -> None:
    rows = range(8)
    requests = [request_bytes("/predict", b" " * (LONG_BYTES + row) + body(row)) for row in rows]
    with served(run_loop=uvloop.run) as service, ExitStack() as stack:
        clients = [stack.enter_context(connected(service)) for _ in rows]
        for (client, _), request in zip(clients, requests, strict=True):
            client.sendall(request[:-20])
        for row, (client, back), request in zip(rows, clients, requests, strict=True):
            client.sendall(request[-20:])
            assert json.loads(response(back)[2])["answers"][0]["id"] == f"row{row}"


def test_queries_on_both_paths_are_counted_for_their_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("shop", "right"),)))
    active = ActivePlan(
        planned(), ModelAccess(FakeRouter(planned()).call), RouterSettings(ledger_dir=str(tmp_path / "ledger"))
    )
    monkeypatch.setattr("coe.serving.http.web.AccessPolicy", partial(AccessPolicy, count=active.count_queries))
    with served(Access(tokens=str(tmp_path / "tokens.yaml"))) as service, connected(service) as (client, back):
        for token, extra, status in (("wrong", "", 401), ("right", "", 200), ("right", NOT_PLAIN, 200)):
            client.sendall(request_bytes("/predict", body(1, 2), extra=f"Authorization: Bearer {token}\r\n{extra}"))
            assert response(back)[0] == status
    active._recorder.record(
        Answer("q", active.started_s, active.started_s, 0, 0, 1.0, False)
    )  # sums need an hour with records
    asyncio.run(active.close())
    assert [hour.teams for hour in LedgerReader(tmp_path / "ledger").sums().hours if hour.teams] == [{"shop": 4}]


def test_in_flight_query_finishes_on_server_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        with served() as service:
            call = service.router.call

            async def slow(*args: Any) -> Any:
                await asyncio.sleep(0.5)
                return await call(*args)

            monkeypatch.setattr(service.router, "call", slow)
            client, back = stack.enter_context(connected(service))
            client.sendall(request_bytes("/predict", body(1)))
            while not service.router.ids:
                time.sleep(0.005)
        assert (response(back)[0], back.read()) == (200, b"")


@pytest.mark.parametrize("spent", [QueryCost(1e-7), QueryCost(0.5, calls_in_flight=1), QueryCost(unpriced=2)])
@pytest.mark.parametrize("voted", [0, 3])
def test_the_lines_of_one_answer_are_its_headers(spent: QueryCost, voted: int) -> None:
    answers = Answers([Answer("q", 0.0, 1.0, 1, 2, 0.5, True, agreed=2, voted=voted)])
    answers.spent = (spent,)
    assert dict(line.split(": ") for line in answer_lines(answers).splitlines()) == answer_headers(answers)


@pytest.mark.parametrize(("value", "status", "marked"), [("1", 200, 2), ("False", 200, 0), ("maybe", 422, 0)])
def test_a_header_marks_test_traffic_on_both_paths(value: str, status: int, marked: int) -> None:
    with served() as service:
        for extra in ("", NOT_PLAIN):
            with connected(service) as (client, back):
                client.sendall(request_bytes("/predict", body(1), extra=f"X-Coe-Test: {value}\r\n{extra}"))
                assert response(back)[0] == status

        assert service.router.test_requests == marked


@pytest.mark.parametrize("headers", ["", NOT_PLAIN], ids=["direct", "asgi"])
def test_a_large_request_beyond_the_budget_gets_503_and_small_ones_go_on(headers, monkeypatch) -> None:
    monkeypatch.setattr("coe.serving.http.protocol.budget_bytes", lambda *_: 5 * LONG_BYTES // 2)

    def request(content):
        return (
            f"POST /predict HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {len(content)}\r\n\r\n".encode()
            + content
        )

    large = request(body(1).ljust(LONG_BYTES))
    with served() as service, connected(service) as (first, first_back), connected(service) as (second, back):
        first.sendall(large[:-10])
        time.sleep(0.1)

        second.sendall(large)
        status, replied, _ = response(back)
        assert (status, replied["x-coe-cause"], replied["retry-after"]) == (503, "router_full", "1")
        second.sendall(request(body(2)))
        assert response(back)[0] == 200

        first.sendall(large[-10:])
        assert response(first_back)[0] == 200
        second.sendall(large)
        assert response(back)[0] == 200
