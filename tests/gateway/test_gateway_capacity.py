"""A gateway that may open few files: every client gets an answer, health checks too, and afterwards all is as before."""

import json
import socket
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection

import httpx
import pytest

from coe.gateway.capacity import Capacity
from coe.gateway.config import read_config
from coe.serving.cluster.local_cluster import free_port
from tests.gateway.process_case import wait_until, write
from tests.support.gateway.processes import running
from tests.support.skips import needs_linux

FILES, MOST = 250, 50
STREAM = json.dumps({"model": "gpt-x", "stream": True, "messages": [{"role": "user", "content": "The sea?"}]})
LIMITED = (
    f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (64, {FILES})); from coe.cli.main import main; main()"
)


@contextmanager
def gateway(folder, *options):
    provider, port = free_port(), free_port()
    write(folder, f"http://127.0.0.1:{provider}", port)
    with (
        running([sys.executable, "-m", "tests.gateway.waiting_provider", str(provider)], provider),
        running([sys.executable, "-c", LIMITED, "gateway", str(folder), "--yes", *options], port),
    ):
        yield port


def stream(stack, port):
    connection = stack.enter_context(closing(HTTPConnection("127.0.0.1", port, timeout=60)))
    connection.request("POST", "/v1/chat/completions", STREAM, {"content-type": "application/json"})
    return connection.getresponse()


@pytest.mark.slow
def test_a_full_gateway_refuses_at_once_and_recovers(tmp_path):
    with gateway(tmp_path) as port:
        url = f"http://127.0.0.1:{port}"
        with ExitStack() as stack:
            replies = [stream(stack, port) for _ in range(FILES)]
            assert Counter(reply.status for reply in replies) == {200: MOST, 503: FILES - MOST}
            assert replies[-1].headers["retry-after"] == "1"
            assert json.load(replies[-1])["error"]["code"] == "overloaded"
            assert httpx.get(f"{url}/healthz").status_code == 200
            assert f"coe_gateway_refused_total {FILES - MOST}" in httpx.get(f"{url}/metrics").text
            assert f"at most {MOST} concurrent requests" in httpx.get(f"{url}/live.json").text

            for _ in range(MOST + 5):  # clients that never say anything
                stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            assert httpx.get(f"{url}/healthz").json()["error"]["code"] == "overloaded"
        wait_until(lambda: "coe_gateway_requests_in_flight 0" in httpx.get(f"{url}/metrics").text)
        with ExitStack() as stack:
            assert stream(stack, port).status == 200


@pytest.mark.slow
@needs_linux("an even spread of connections")
def test_three_processes_take_three_times_as_many(tmp_path):
    with gateway(tmp_path, "--processes", "3") as port, ExitStack() as stack:
        statuses = [stream(stack, port).status for _ in range(6 * MOST)]
    assert statuses.count(200) == 3 * MOST
    assert statuses.index(503) > 1.5 * MOST


def test_it_is_full_before_a_proxy_in_front_falls_silent():
    capacity = Capacity(read_config({}), proxy_connections=100)
    capacity.record_refusal()
    assert capacity.most == 95
    assert "RAY_SERVE_HAPROXY_MAXCONN" in capacity.problem
