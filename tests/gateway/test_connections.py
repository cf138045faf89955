"""The gateway's own server: a limit on connections, and deadlines that suit a load balancer."""

import asyncio

import pytest
import uvicorn
from starlette.responses import PlainTextResponse

from coe.gateway import connections

HEAD_S = 0.3
REQUEST = b"GET /%b HTTP/1.1\r\nhost: gateway\r\n\r\n"
UPGRADE = (
    b"GET / HTTP/1.1\r\nhost: gateway\r\nconnection: upgrade\r\nupgrade: websocket\r\n"
    b"sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)


async def app(scope, receive, send):
    if scope["type"] == "websocket":
        await send({"type": "websocket.close"})
        return

    await asyncio.sleep(2 * HEAD_S if scope["path"] == "/slow" else 0)
    await PlainTextResponse("done")(scope, receive, send)


@pytest.fixture
def serve(monkeypatch):
    """Return a function that runs a client against a server for one connection."""
    monkeypatch.setattr(connections, "HEAD_S", HEAD_S)

    async def run(client):
        config = connections.server_config(app, lambda count: count <= 1, port=0, lifespan="off", log_config=None)
        assert config.timeout_keep_alive > 60
        server = uvicorn.Server(config)
        serving = asyncio.ensure_future(server.serve())
        while not server.started:
            await asyncio.sleep(0.01)

        writers = []

        async def connect():
            reader, writer = await asyncio.open_connection(*server.servers[0].sockets[0].getsockname())
            writers.append(writer)
            return reader, writer

        try:
            await asyncio.wait_for(client(connect), 10)
        finally:
            for writer in writers:
                writer.close()
            server.should_exit = True
            await serving

    return lambda client: asyncio.run(run(client))


def test_neither_a_slow_reply_nor_an_idle_connection_is_a_late_head(serve):
    async def client(connect):
        reader, writer = await connect()
        writer.write(REQUEST % b"slow")
        await reader.readuntil(b"done")

        await asyncio.sleep(2 * HEAD_S)
        writer.write(REQUEST % b"")
        assert b"200 OK" in await reader.readuntil(b"done")

    serve(client)


@pytest.mark.parametrize("requests_before", [0, 1])
def test_a_head_that_trickles_in_loses_its_connection(serve, requests_before):
    async def client(connect):
        reader, writer = await connect()
        for _ in range(requests_before):
            writer.write(REQUEST % b"")
            await reader.readuntil(b"done")

        writer.write(b"GET /")
        while not reader.at_eof() and not writer.is_closing():
            writer.write(b"x")
            await asyncio.sleep(HEAD_S / 5)

    serve(client)


def test_a_connection_beyond_the_limit_gets_503_and_an_upgraded_one_frees_its_place(serve):
    async def client(connect):
        first, writer = await connect()
        second, _ = await connect()
        assert b"503" in await second.readline()

        writer.write(UPGRADE)
        await first.read()
        await asyncio.sleep(0.05)

        third, writer = await connect()
        writer.write(REQUEST % b"")
        assert b"200" in await third.readline()

    serve(client)
