"""Supervised runs of the played server."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

import psutil

from coe.members.servers.server import ServerSpec
from coe.types.servers import ServedModel, ServerPlacement

SCRIPT = Path(__file__).with_name("played_server.py")
PYTHON = f"{shlex.quote(sys.executable)} -S"
PLAYED = f"{PYTHON} {shlex.quote(str(SCRIPT))} --port {{port}}"


def spec(command: str = PLAYED, *, gpus: float = 0, stall_s: float = 120) -> ServerSpec:
    """One replica of the model m."""
    placement = ServerPlacement(model="m", node_type="here", replicas=1, gpus=gpus, usd_per_hour=1)
    return ServerSpec(model=ServedModel(serve=command, stall_s=stall_s), placement=placement)


def with_engine(folder: Path, pid: int | None) -> list[psutil.Process]:
    """The processes of a server that was started with --engine."""
    return [psutil.Process(pid), psutil.Process(int((folder / f"engine-{pid}").read_text()))]


def is_gone(process: psutil.Process) -> bool:
    """True where it has ended, whether or not anybody has waited for it."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


VLLM = {
    "model_id": "org/m",
    "num_prompts": 100,
    "completed": 100,
    "request_rate": "inf",
    "max_concurrency": None,
    "request_goodput:": None,
    "total_input_tokens": 50_000,
    "total_output_tokens": 5_100,
    "request_throughput": 10.0,
    "mean_ttft_ms": 600.0,
    "mean_tpot_ms": 20.0,
    "mean_itl_ms": 60.0,
}

ONE_AT_A_TIME = """
import json, sys, threading, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

busy = threading.Lock()

class Server(BaseHTTPRequestHandler):
    def begin(self, status=200):
        self.send_response(status)
        self.end_headers()

    def do_GET(self):
        self.begin()

    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if "ignore_eos" in asked:
            return self.begin(422)
        self.begin()
        if not asked.get("stream"):
            return self.wfile.write(b'{"choices": [{"message": {"content": "a"}}]}')
        with busy:
            for _ in range(asked["max_tokens"]):
                time.sleep(0.004)
                self.wfile.write(b'data: {"choices": [{"delta": {"content": "a"}}]}\\n\\n')

ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Server).serve_forever()
"""
