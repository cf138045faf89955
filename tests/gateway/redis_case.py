"""A Redis of the test's own. Tests that need one are skipped where `redis-server` is not installed."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from coe.serving.cluster.local_cluster import free_port
from tests.support.tiers import require_marker

SERVER = shutil.which("redis-server") or shutil.which("valkey-server")


@contextmanager
def redis(folder: Path, port: int | None = None, *settings: str) -> Iterator[str]:
    """Its address, ``host:port``. What it has is in the folder after its end. settings: further options of the server."""
    if "PYTEST_CURRENT_TEST" in os.environ:  # a benchmark uses it, too
        require_marker("system")
    if SERVER is None:
        pytest.skip("needs redis-server (apt install redis-server)")
    port = port or free_port()
    options = ["--port", str(port), "--bind", "127.0.0.1", "--dir", str(folder), "--appendonly", "yes", "--save", ""]
    process = subprocess.Popen([SERVER, *options, *settings], stdout=subprocess.DEVNULL)
    try:
        for _ in range(200):
            try:
                socket.create_connection(("127.0.0.1", port), 1).close()
                break
            except OSError:
                time.sleep(0.05)
        yield f"127.0.0.1:{port}"
    finally:
        process.terminate()
        process.wait()
