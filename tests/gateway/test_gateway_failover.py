"""Two gateways, of which one is killed: new requests never fail, and nothing is counted twice or lost."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import openai
import pytest
from openai import OpenAI

from coe.gateway.accounting.retention import states_in
from coe.gateway.process import BROKEN_S
from coe.serving.cluster.local_cluster import free_port
from tests.gateway.gateway_case import ledger, wait_until
from tests.gateway.provider_case import Provider, running
from tests.gateway.redis_case import redis

AT_ONCE, REQUESTS = 8, 200
TOKENS = 15
"""Of each call."""


@contextmanager
def gateway(folder: Path, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """`coe gateway` in a folder; see `is_ready`."""
    command = [sys.executable, "-m", "coe.cli.main", "gateway", str(folder), "--yes", *options]
    with open(folder / "said.txt", "wb") as said:
        process = subprocess.Popen(command, stderr=said)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(60)


def is_ready(folder: Path) -> bool:
    return b"is ready: use it" in (folder / "said.txt").read_bytes()


def write(folder: Path, provider: str, more: str = "") -> str:
    """A coe.yaml; returns the gateway's address."""
    folder.mkdir()
    port = free_port()
    price = "usd_per_million_prompt_tokens: 1, usd_per_million_completion_tokens: 1"
    (folder / "coe.yaml").write_text(
        f"""
models:
  mini:  {{openai: mini, at: "{provider}/v1", {price}}}
  large: {{openai: large, at: "{provider}/v1", {price}}}
routes:
  gpt-x: {{ask: [mini], else: large, judge: outcomes}}
service: {{port: {port}{more}}}
"""
    )
    return f"http://127.0.0.1:{port}"


def client(address: str) -> OpenAI:
    return OpenAI(base_url=f"{address}/v1", api_key="unused", max_retries=0)


def ask(clients: list[OpenAI], number: int) -> str:
    """One request that is never repeated, but goes to another address where there is no connection to the first."""
    for each in clients[number % 2 :] + clients[: number % 2]:
        try:
            each.chat.completions.create(model="gpt-x", messages=[{"role": "user", "content": f"Is {number} odd?"}])
        except openai.APIConnectionError as error:
            if type(error.__cause__).__name__ != "ConnectError":
                return "in progress"
        else:
            return "answered"
    return "refused"


def requests_in(folder: Path) -> int:
    """All requests in the bill of the route."""
    return sum(
        month.requests for state in states_in(folder / ".coe/gateway").values() for month in state.bill.months.values()
    )


@pytest.mark.system
def test_service_continues_when_one_of_two_gateways_is_killed(tmp_path: Path) -> None:
    provider, names = Provider(), ("one", "two")
    with ExitStack() as stack:
        url, address = stack.enter_context(running(provider)), stack.enter_context(redis(tmp_path))
        addresses = [write(tmp_path / name, url, f', redis: "{address}"') for name in names]
        processes = [stack.enter_context(gateway(tmp_path / name)) for name in names]
        wait_until(lambda: all(is_ready(tmp_path / name) for name in names), 60)
        clients = [client(each) for each in addresses]

        def kill() -> None:
            wait_until(lambda: provider.billed["large"] > REQUESTS // 3, 60)
            processes[0].kill()

        threading.Thread(target=kill).start()
        with ThreadPoolExecutor(AT_ONCE) as threads:
            found = Counter(threads.map(lambda number: ask(clients, number), range(REQUESTS)))
        assert found["refused"] == 0
        assert found["in progress"] <= AT_ONCE
        assert processes[0].wait(60) == -signal.SIGKILL
        stack.enter_context(gateway(tmp_path / "one"))  # again
        wait_until(lambda: is_ready(tmp_path / "one"), 60)
        ask(clients[:1], 0)
        answered = found["answered"] + 1
        wait_until(lambda: requests_in(tmp_path / "two") >= answered, 30)
        assert answered <= requests_in(tmp_path / "two") <= answered + found["in progress"]
    calls = [line for name in names for line in ledger(tmp_path / name) if line[0] == "B"]
    priced, unknown = sum(call[11] + call[12] for call in calls) // TOKENS, sum(call[13] for call in calls)
    assert priced <= provider.billed.total() <= priced + unknown
    assert unknown <= REQUESTS // 5, "only calls in progress at the killed gateway"


@pytest.mark.slow
def test_killed_process_is_replaced(tmp_path: Path) -> None:
    provider = Provider()
    with running(provider) as url:
        clients = [client(write(tmp_path / "one", url))]
        with gateway(tmp_path / "one", "--processes", "2") as process:

            def children() -> list[int]:
                listed = subprocess.run(["pgrep", "-P", str(process.pid)], capture_output=True, text=True).stdout
                return [int(each) for each in listed.split()]

            wait_until(lambda: is_ready(tmp_path / "one"), 60)
            assert [ask(clients, number) for number in range(20)] == ["answered"] * 20
            time.sleep(BROKEN_S)  # one that ends sooner is not replaced
            lost = children()[0]
            os.kill(lost, signal.SIGKILL)
            wait_until(lambda: lost not in children(), 30)
            assert [ask(clients, number) for number in range(20)] == ["answered"] * 20
            wait_until(lambda: len(children()) == 2, 30)
        assert requests_in(tmp_path / "one") == 40
        assert not list((tmp_path / "one/.coe/gateway/events").iterdir())
