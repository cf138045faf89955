"""Mock three LLMs and a client that sends addition problems, so that the example needs no API key.

    coe up --local && python play.py                # 3,000 requests, about half a minute
    python play.py models                           # only the mock models, until Ctrl-C
    python play.py client                           # only the requests

The mock models implement the OpenAI API. `RIGHT` sets each model's accuracy, and their errors are independent. The client
sends every request to the gateway, with the model name gpt-5.5.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import random
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import httpx

GATEWAY = "http://127.0.0.1:8000/v1"
PORT = 8101
RIGHT = {"gpt-5.4-mini": 0.93, "gemini-2.5-flash-lite": 0.91, "gpt-5.5": 0.995}
REQUESTS = 3000
CONCURRENCY = 8


class Models(BaseHTTPRequestHandler):
    """A mock provider for `POST /v1/chat/completions`."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:  # http.server requires this name
        """Answer a chat completion request."""
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        body = json.dumps(reply(request["model"], request["messages"][-1]["content"])).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Suppress the access log."""


def reply(model: str, question: str) -> dict[str, Any]:
    """Return a deterministic completion, with token counts typical of a short chain of thought."""
    total = sum(map(int, re.findall(r"\d+", question)))
    chance = random.Random(f"{model} {question}")
    said = total if chance.random() < RIGHT[model] else total + chance.choice([-100, -10, -1, 1, 10, 100])
    message = {"role": "assistant", "content": f"I add the two numbers digit by digit. The answer is {said}."}
    return {
        "id": f"chatcmpl-{chance.getrandbits(64):x}",
        "object": "chat.completion",
        "created": 0,
        "model": model,
        "choices": [{"index": 0, "message": message, "finish_reason": "stop"}],
        "usage": {"prompt_tokens": 240, "completion_tokens": 120, "total_tokens": 360},
    }


def send_requests() -> None:
    """Send the requests and print the accuracy of the answers."""
    sums = [(random.Random(n).randrange(1000), random.Random(-n - 1).randrange(1000)) for n in range(REQUESTS)]
    with httpx.Client(base_url=GATEWAY, timeout=60) as client, ThreadPoolExecutor(CONCURRENCY) as threads:

        def is_right(numbers: tuple[int, int]) -> bool:
            question = f"What is {numbers[0]} + {numbers[1]}? End with: The answer is N."
            request = {"model": "gpt-5.5", "messages": [{"role": "user", "content": question}]}
            answer = client.post("/chat/completions", json=request).raise_for_status().json()
            said: str = answer["choices"][0]["message"]["content"]
            return said.endswith(f" {sum(numbers)}.")

        right = sum(threads.map(is_right, sums))
    print(f"{REQUESTS:,} requests answered, {right / REQUESTS:.1%} correct")


def main() -> int:
    """Run the mock models, the client, or both."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", nargs="?", choices=["models", "client"], help="default: both")
    part = parser.parse_args().part

    if part == "client":
        send_requests()
        return 0

    provider = ThreadingHTTPServer(("127.0.0.1", PORT), Models)
    if part == "models":
        with contextlib.suppress(KeyboardInterrupt):
            provider.serve_forever()
        return 0

    threading.Thread(target=provider.serve_forever, daemon=True).start()
    send_requests()
    return 0


if __name__ == "__main__":
    sys.exit(main())
