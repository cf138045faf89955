"""A provider that answers at once, so that what is measured is the gateway in front of it.

    python -m benchmarks.gateway.replay_provider 8001

Every model gives the same answer to everything, as one reply or as a stream. `GET /counts` says what it has billed.
"""

from __future__ import annotations

import sys
from collections import Counter
from typing import Any

import orjson
import uvicorn

from coe.io.llm.streams import as_stream

WORDS = 60
USAGE = {"prompt_tokens": 200, "completion_tokens": 80, "total_tokens": 280}
REPLY: dict[str, Any] = {
    "id": "chatcmpl-replay",
    "object": "chat.completion",
    "created": 1_700_000_000,
    "model": "replay",
    "choices": [
        {
            "index": 0,
            "message": {"role": "assistant", "content": f"{'Seventeen and so on. ' * WORDS}The answer is 42."},
            "finish_reason": "stop",
        }
    ],
    "usage": USAGE,
}
WHOLE = orjson.dumps(REPLY)
FIRST, *REST = as_stream(REPLY, with_usage=True)
JSON_HEADERS = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(WHOLE))]
STREAM_HEADERS = [(b"content-type", b"text/event-stream")]


class ReplayProvider:
    """An ASGI application."""

    def __init__(self) -> None:
        self._calls: Counter[str] = Counter()

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer a request."""
        if scope["type"] != "http":
            return
        body = b""
        while True:
            message = await receive()
            body += message.get("body", b"")
            if not message.get("more_body"):
                break
        if scope["path"] == "/counts":
            text = orjson.dumps(self._calls)
            await send(
                {"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"application/json")]}
            )
            await send({"type": "http.response.body", "body": text})
            return
        asked = orjson.loads(body or b'{"model": ""}')
        self._calls[asked["model"]] += 1
        if asked.get("stream"):
            await send({"type": "http.response.start", "status": 200, "headers": STREAM_HEADERS})
            await send({"type": "http.response.body", "body": FIRST, "more_body": True})
            await send({"type": "http.response.body", "body": b"".join(REST)})
        else:
            await send({"type": "http.response.start", "status": 200, "headers": JSON_HEADERS})
            await send({"type": "http.response.body", "body": WHOLE})


if __name__ == "__main__":
    uvicorn.run(ReplayProvider(), port=int(sys.argv[1]), log_level="error", access_log=False, lifespan="off")
