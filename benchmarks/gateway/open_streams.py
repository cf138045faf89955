"""Both ends of many open streams on this machine: a provider that sends one piece and then waits, and its clients.

python -m benchmarks.gateway.open_streams serve PORT
python -m benchmarks.gateway.open_streams ask PORT NUMBER STREAMS   # prints the open streams: at once, and when its input ends
"""

from __future__ import annotations

import asyncio
import json
import socket
import sys

import uvloop

from benchmarks.gateway.replay_provider import FIRST
from coe.io.web.open_files import allow_open_files

IP_BIND_ADDRESS_NO_PORT = 24
"""Linux's option without which the clients' ports would be lost to the gateway's own connections."""
AT_ONCE = 200
PATIENCE_S = 120
HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n"


class _Provider(asyncio.Protocol):
    def connection_made(self, transport: asyncio.Transport) -> None:
        self._waiting: asyncio.Transport | None = transport

    def data_received(self, _data: bytes) -> None:
        if self._waiting is not None:
            self._waiting.write(b"%b%x\r\n%b\r\n" % (HEAD, len(FIRST), FIRST))
            self._waiting = None


async def serve(port: int) -> None:
    """Begin a stream for every request."""
    server = await asyncio.get_running_loop().create_server(_Provider, "127.0.0.1", port, backlog=2048)
    await server.serve_forever()


async def ask(port: int, number: int, streams: int) -> None:
    """Open streams of the model `route-NUMBER`, from a loopback address of that number: each has only so many ports."""
    asked = {"model": f"route-{number}", "stream": True, "messages": [{"role": "user", "content": "The sea. " * 100}]}
    body = json.dumps(asked).encode()
    head = b"POST /v1/chat/completions HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    request = b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body)
    kept, left = dict[asyncio.StreamWriter, asyncio.Task[bytes]](), iter(range(streams))

    async def one_after_the_other() -> None:
        for _ in left:
            own = socket.socket()
            own.setblocking(False)
            own.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
            own.bind((f"127.0.1.{number + 1}", 0))
            await asyncio.get_running_loop().sock_connect(own, ("127.0.0.1", port))
            reader, writer = await asyncio.open_connection(sock=own)
            writer.write(request)
            if b" 200 " in await asyncio.wait_for(reader.readline(), PATIENCE_S):
                kept[writer] = asyncio.create_task(reader.read())

    await asyncio.gather(*(one_after_the_other() for _ in range(AT_ONCE)))
    print(len(kept), flush=True)
    await asyncio.to_thread(sys.stdin.read)
    print(sum(not reading.done() for reading in kept.values()))


if __name__ == "__main__":
    allow_open_files()
    uvloop.run({"serve": serve, "ask": ask}[sys.argv[1]](*map(int, sys.argv[2:])))
