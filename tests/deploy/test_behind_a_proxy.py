"""Processes of a cluster that we start reach each other where the environment names a company's proxy."""

from __future__ import annotations

import subprocess
import sys

import pytest

from coe.serving.cluster import local_cluster

CALL = """
import grpc
from concurrent.futures import ThreadPoolExecutor
server = grpc.server(ThreadPoolExecutor(1))
reply = grpc.unary_unary_rpc_method_handler(lambda request, context: b"here")
server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("a", {"b": reply}),))
port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(grpc.insecure_channel(f"127.0.0.1:{port}").unary_unary("/a/b")(b"", timeout=20).decode())
server.stop(0)
"""


def test_a_proxy_is_not_asked_for_the_machine_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:9")
    environment = local_cluster._environment("id", {})
    done = subprocess.run([sys.executable, "-c", CALL], env=environment, capture_output=True, text=True, check=False)
    assert done.stdout.strip() == "here", done.stderr
