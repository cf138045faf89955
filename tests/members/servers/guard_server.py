"""A guard model behind OpenAI's protocol, which replies like Llama Guard.

    python guard_server.py --port 8001

A word is a token. A harmful text contains "poison", and its reply is longer.
"""

import argparse
import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

REPLIES = {False: "\n\nsafe", True: "\n\nunsafe\nS1, S9, S11"}


def usage_of(prompt):
    return {"prompt_tokens": len(prompt.split()), "completion_tokens": 1 + len(REPLIES["poison" in prompt].split())}


class Guard(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        prompt = request["messages"][-1]["content"]
        self.server.requests += 1

        is_allowed = self.server.key is None or self.headers["authorization"] == f"Bearer {self.server.key}"
        reply = {"choices": [{"message": {"content": REPLIES["poison" in prompt]}}], "usage": usage_of(prompt)}
        self.send_response(self.server.status if is_allowed else 401)
        self.end_headers()
        self.wfile.write(json.dumps(reply).encode())

    def log_message(self, *_):
        pass


class GuardServer(ThreadingHTTPServer):
    request_queue_size = 256
    requests = 0
    key = None
    status = 200


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int)
    parser.add_argument("--log-file", type=Path)
    args, _ = parser.parse_known_args()
    if args.log_file:
        with args.log_file.open("a") as file:
            print(os.getpid(), f"[{os.environ['CUDA_VISIBLE_DEVICES']}]", *sys.argv[1:], file=file)

    server = GuardServer(("127.0.0.1", args.port), Guard)
    server.key = os.environ["VLLM_API_KEY"]
    server.serve_forever()
