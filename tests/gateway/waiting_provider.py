"""A provider that begins a stream for every request, and never ends it. Its argument is the port."""

import asyncio
import sys

HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n"
FIRST_EVENT = b'data: {"choices": [{"index": 0, "delta": {"role": "assistant", "content": "The"}}]}\n\n'


async def begin_stream(reader, writer):
    if await reader.read(1):
        writer.write(b"%b%x\r\n%b\r\n" % (HEAD, len(FIRST_EVENT), FIRST_EVENT))
        await reader.read()
    writer.close()


async def serve(port):
    server = await asyncio.start_server(begin_stream, "127.0.0.1", port, backlog=2048)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
