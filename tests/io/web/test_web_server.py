"""Responses that leave in one piece: head and body together, streams as they come, nothing lost."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import httpx
import pytest
import uvicorn
import uvloop
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from coe.io.web.request_context import SERVE_SENDS_ID
from coe.io.web.web_server import BufferedTransport
from coe.serving.http.protocol_probe import tune_web_server
from coe.serving.http.serve_bypass import BufferedProtocol, ServeBypass, ServeProtocol

LONG = "x" * 3_000_000


@asynccontextmanager
async def served(app: ASGIApp, protocol: type[BufferedProtocol]) -> AsyncIterator[tuple[uvicorn.Server, int]]:
    """A server for an application, and its port."""
    config = uvicorn.Config(app, port=0, http=protocol, log_level="critical", lifespan="off", ws="none")
    server = uvicorn.Server(config)
    serving = asyncio.ensure_future(server.serve())
    while not server.started:
        await asyncio.sleep(0.01)
    yield server, server.servers[0].sockets[0].getsockname()[1]
    server.should_exit = True
    await serving


class Wire:
    """A transport that notes what is done to it."""

    def __init__(self) -> None:
        self.done: list[object] = []
        self.is_closed = False

    def writelines(self, pieces: list[bytes]) -> None:
        self.done.append(b"".join(pieces))

    def close(self) -> None:
        self.done.append("closed")
        self.is_closed = True

    def is_closing(self) -> bool:
        return self.is_closed

    def get_extra_info(self, name: str) -> str:
        return f"the wire's {name}"


def test_writes_in_one_loop_iteration_are_sent_together() -> None:
    async def run() -> list[object]:
        wire = Wire()
        whole = BufferedTransport(wire, asyncio.get_running_loop())  # type: ignore[arg-type]
        whole.write(b"head")
        whole.write(b"body")
        assert wire.done == []
        await asyncio.sleep(0)
        whole.write(b"next")
        await asyncio.sleep(0)
        return wire.done

    assert asyncio.run(run()) == [b"headbody", b"next"]


def test_close_flushes_the_buffer_and_drops_later_writes() -> None:
    async def run() -> list[object]:
        wire = Wire()
        whole = BufferedTransport(wire, asyncio.get_running_loop())  # type: ignore[arg-type]
        whole.write(b"last words")
        whole.close()
        whole.write(b"too late")
        await asyncio.sleep(0)
        assert whole.get_extra_info("peername") == "the wire's peername"
        return wire.done

    assert asyncio.run(run()) == [b"last words", "closed"]


def test_tuned_protocol_is_the_default_for_new_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    """As Ray Serve's do, which it starts with the defaults."""
    monkeypatch.setattr(uvicorn.config, "HTTP_PROTOCOLS", dict(uvicorn.config.HTTP_PROTOCOLS))
    monkeypatch.setenv("FORWARDED_ALLOW_IPS", "")  # so that it is what it was before, afterwards
    tune_web_server(ServeProtocol)
    config = uvicorn.Config(Starlette())
    config.load()
    assert config.http_protocol_class is ServeProtocol


def test_client_cannot_spoof_its_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """Behind Ray Serve's proxy every request comes from a trusted address, with the headers of its client."""
    monkeypatch.setattr(uvicorn.config, "HTTP_PROTOCOLS", dict(uvicorn.config.HTTP_PROTOCOLS))
    monkeypatch.setenv("FORWARDED_ALLOW_IPS", "to be removed")
    monkeypatch.delenv("FORWARDED_ALLOW_IPS")

    async def whence(request: Request) -> Response:
        assert request.client is not None
        return PlainTextResponse(request.client.host)

    tune_web_server(ServeProtocol)
    config = uvicorn.Config(Starlette(routes=[Route("/", whence)]))
    config.load()

    async def asked() -> str:
        transport = httpx.ASGITransport(config.loaded_app, client=("127.0.0.1", 1))
        async with httpx.AsyncClient(transport=transport, base_url="http://service") as client:
            return (await client.get("/", headers={"X-Forwarded-For": "203.0.113.9"})).text

    assert asyncio.run(asked()) == "127.0.0.1"


@pytest.mark.parametrize("loops", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_buffered_server_responds_normally(loops: object) -> None:
    """Many requests over kept connections, a long body, a stream that waits between its pieces, HEAD, and a pipeline."""

    async def short(request: Request) -> Response:
        return PlainTextResponse(request.query_params.get("say", "nothing"))

    async def long(_request: Request) -> Response:
        return PlainTextResponse(LONG)

    async def stream(_request: Request) -> Response:
        async def pieces() -> AsyncIterator[str]:
            yield "one "
            await asyncio.sleep(0.01)
            yield "two"

        return StreamingResponse(pieces())

    async def run() -> None:
        api = Starlette(routes=[Route("/short", short), Route("/long", long), Route("/stream", stream)])
        async with served(api, BufferedProtocol) as (_, port):
            async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as client:
                said = await asyncio.gather(*(client.get("/short", params={"say": str(i)}) for i in range(50)))
                assert [r.text for r in said] == [str(i) for i in range(50)]
                assert (await client.get("/long")).text == LONG
                assert (await client.get("/stream")).text == "one two"
                head = await client.head("/short")
                assert (head.status_code, head.headers["content-length"], head.text) == (200, "7", "")
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"".join(b"GET /short?say=%d HTTP/1.1\r\nHost: h\r\n\r\n" % i for i in (1, 2)))
            writer.write(b"GET /short?say=3 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
            answers = await reader.read()
            while not reader.at_eof():
                answers += await reader.read()
            assert [part.rpartition(b"\r\n\r\n")[2][:1] for part in answers.split(b"HTTP/1.1 200 OK")[1:]] == [
                b"1",
                b"2",
                b"3",
            ]
            writer.close()

    with asyncio.Runner(loop_factory=loops) as runner:  # type: ignore[arg-type]
        runner.run(run())


# --- In a replica of Ray Serve -----------------------------------------------------------------------------------------


async def telling(scope: Scope, receive: Receive, send: Send) -> None:
    """An application that answers with the way of the request, its path below the application's own, and its body."""
    request = Request(scope, receive)
    way = "through Serve" if SERVE_SENDS_ID in scope["state"] else "direct"
    if request.url.path.endswith("/broken"):
        raise RuntimeError("a fault of ours")
    path = scope["path"].removeprefix(scope.get("root_path", ""))
    await PlainTextResponse(f"{way} {path} {(await request.body()).decode()}")(scope, receive, send)


def in_a_replica(
    monkeypatch: pytest.MonkeyPatch, check: Callable[[httpx.AsyncClient, int, list[str]], Awaitable[None]]
) -> None:
    """Run `check` with a client, the port and the paths that Serve has handled; the application is mounted at /app."""
    bypass, handled = ServeBypass(telling), list[str]()
    monkeypatch.setattr(ServeProtocol, "bypass", bypass)

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        handled.append(scope["path"])
        if scope["path"].startswith("/-/"):
            await PlainTextResponse("success")(scope, receive, send)
        else:
            await bypass({**scope, "root_path": "/app"}, receive, send)

    async def run() -> None:
        async with (
            served(serve, ServeProtocol) as (_, port),
            httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as client,
        ):
            await check(client, port, handled)

    asyncio.run(run())


def test_after_the_first_request_serve_handles_only_its_own_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(client: httpx.AsyncClient, _port: int, handled: list[str]) -> None:
        assert (await client.post("/app/predict", content="1")).text == "through Serve /predict 1"
        for body in ("2", "3" * 300_000):
            assert (await client.post("/app/predict?a=b", content=body)).text == f"direct /predict {body}"
        assert (await client.get("/-/healthz")).text == "success"
        assert (await client.get("/app/metrics")).text == "direct /metrics "
        assert (await client.get("/application")).text.startswith("through Serve")
        assert handled == ["/app/predict", "/-/healthz", "/application"]

    in_a_replica(monkeypatch, check)


def test_bypass_logs_errors_but_not_client_disconnects(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def check(client: httpx.AsyncClient, port: int, _handled: list[str]) -> None:
        await client.get("/app/")
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"POST /app/predict HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\nhalf")
        await asyncio.sleep(0.05)
        writer.close()
        await asyncio.sleep(0.05)
        assert not caplog.records
        assert (await client.get("/app/broken")).status_code == 500
        assert "a fault of ours" in caplog.text

    with caplog.at_level(logging.WARNING, logger="coe.router"):
        in_a_replica(monkeypatch, check)


def test_in_flight_requests_finish_on_replica_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    """Serve then only asks the web server to end, since it knows nothing of them."""
    asked = asyncio.Event()

    async def slow(scope: Scope, receive: Receive, send: Send) -> None:
        if SERVE_SENDS_ID not in scope["state"]:
            asked.set()
            await asyncio.sleep(0.2)
        await PlainTextResponse("answered")(scope, receive, send)

    bypass = ServeBypass(slow)
    monkeypatch.setattr(ServeProtocol, "bypass", bypass)

    async def run() -> None:
        async with served(bypass, ServeProtocol) as (server, port), httpx.AsyncClient() as client:
            await client.get(f"http://127.0.0.1:{port}/")
            answer = asyncio.ensure_future(client.get(f"http://127.0.0.1:{port}/"))
            await asked.wait()
            server.should_exit = True
            assert (await answer).text == "answered"

    asyncio.run(run())
