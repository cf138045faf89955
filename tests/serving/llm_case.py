"""Real language models, small enough for any machine, each behind the server of Hugging Face's transformers."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx

from coe.serving.cluster.local_cluster import free_port
from tests.members.hub_case import downloaded

START_S = 120.0


@contextmanager
def language_model(name: str) -> Iterator[str]:
    """A server of this model of the hub: its URL. Skips the test where the hub cannot be reached."""
    pinned = f"{name}@{downloaded(name)}"
    port = free_port()
    program = Path(sys.executable).parent / "transformers"
    command = [program, "serve", pinned, "--host", "127.0.0.1", "--port", str(port), "--device", "cpu"]
    one_thread = {**os.environ, "OMP_NUM_THREADS": "1"}
    server = subprocess.Popen(command, start_new_session=True, env=one_thread, stdout=subprocess.DEVNULL)
    url = f"http://127.0.0.1:{port}"
    try:
        _wait_for(url, server)
        yield url
    finally:
        os.killpg(server.pid, signal.SIGKILL)  # it has processes of its own
        server.wait()


def _wait_for(url: str, server: subprocess.Popen[bytes]) -> None:
    """Return when the server answers."""
    deadline = time.monotonic() + START_S
    while time.monotonic() < deadline and server.poll() is None:
        try:
            httpx.get(f"{url}/health")
        except httpx.TransportError:
            time.sleep(0.2)
        else:
            return
    raise RuntimeError("the server of the language model did not start; its message is on stderr")
