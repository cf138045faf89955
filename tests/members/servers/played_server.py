"""A small server of OpenAI's protocol that fails as real ones do:  python played_server.py --port 8001 --model m

It answers with its model's name. While the file hang-PID exists it generates nothing, though `/health` says 200; while busy-PID
exists, its counter of tokens grows; and streams do not end while the file hold exists.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

USAGE = {"prompt_tokens": 90, "completion_tokens": 10}
ENGINE = "import os, signal; signal.signal(15, signal.SIG_IGN); os.fork() or (print(os.getpid(), flush=True), signal.pause())"
"""A worker that has left its parent and its session, and ignores SIGTERM."""


def wait_while(name):
    while Path(name).exists():
        time.sleep(0.01)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        tokens = time.time() if Path(f"busy-{os.getpid()}").exists() else 0
        metrics = f'vllm:generation_tokens_total{{engine="0"}} {tokens}'
        self.answer(200, metrics if self.path == "/metrics" else json.dumps({"data": [{"id": args.model}]}))

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.headers["authorization"] != f"Bearer {os.environ['VLLM_API_KEY']}":
            return self.answer(401, "{}")
        if request["model"] != args.model or args.status != 200:
            return self.answer(404 if args.status == 200 else args.status, '{"error": "no"}')
        wait_while(f"hang-{os.getpid()}")
        part = "delta" if request.get("stream") else "message"
        choice = {"index": 0, part: {"role": "assistant", "content": args.model}, "finish_reason": "stop"}
        reply = json.dumps({"id": str(os.getpid()), "choices": [choice], "usage": USAGE})
        if part == "message":
            return self.answer(200, reply)
        self.answer(200, f"data: {reply}\n\n", "text/event-stream")
        wait_while("hold")
        return self.wfile.write(f"data: {reply}\n\ndata: [DONE]\n\n".encode())

    def answer(self, status, text, kind="application/json"):
        self.send_response(status)
        self.send_header("content-type", kind)
        self.end_headers()
        self.wfile.write(text.encode())


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--port", type=int)
    parser.add_argument("--model", default="its-own-name")
    parser.add_argument("--status", type=int, default=200)
    parser.add_argument("--engine", action="store_true")
    args, _ = parser.parse_known_args()
    print(f"cards [{os.environ['CUDA_VISIBLE_DEVICES']}] key {os.environ['VLLM_API_KEY']}", *sys.argv[1:])
    if args.engine:
        engine = subprocess.Popen([sys.executable, "-Sc", ENGINE], start_new_session=True, stdout=subprocess.PIPE)
        Path(f"engine-{os.getpid()}").write_bytes(engine.stdout.readline())
    while Path("downloading").exists():
        print(f"\x1b[32mweights {time.time()}", end="\r")
        time.sleep(0.02)
    ThreadingHTTPServer(("127.0.0.1", args.port), Handler).serve_forever()
