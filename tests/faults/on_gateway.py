"""The effect on the gateway's clients, and on its bill, when providers fail or the gateway is killed.

The route has proved itself, so that two cheap models answer where they agree. One model fails in some way; the
providers count what they bill, and the ledger must say the same. The clients are OpenAI's own, with its two retries
(six for the killed gateway).
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import openai
import pytest
from openai import OpenAI

from coe.gateway.accounting.retention import states_in
from coe.gateway.config import GatewayConfig, read_config
from coe.gateway.routes.state import RouteState
from coe.io.web.http_client import ConnectionLost, HttpConnectionPool
from coe.serving.cluster.local_cluster import free_port
from tests.gateway.gateway_case import ANSWERS, SUM, config, ledger
from tests.gateway.provider_case import Provider
from tests.gateway.provider_case import running as in_thread
from tests.gateway.redis_case import SERVER, redis
from tests.support.gateway.processes import running

pytestmark = pytest.mark.slow

REQUESTS = 200
AT_ONCE = 16
FAULTY = 0.3
"""The share of calls that fail."""
TOKENS = 15
"""Of each call."""
CHAT = b"/v1/chat/completions"
FAILOVER_REQUESTS, PER_S = 4_000, 200
"""Requests while one of two gateways is killed, and how many come each second."""
WAITS_S = 3.0
"""For what goes on behind the replies."""
Row = dict[str, int]

FAULTS = (429, 500, "hang", "cut", "page")
"""Error statuses, a call that hangs, a reply that is cut off, and a reply that is not JSON."""


class Failing(Provider):
    """A provider of which some replies fail, by chance."""

    def __init__(self, fault: int | str, share: float) -> None:
        super().__init__(answers=dict(ANSWERS))
        self._fault, self._share, self._chance = fault, share, random.Random(7)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer a request, or not."""
        self.faults = [self._fault] if self._chance.random() < self._share else []
        await super().__call__(scope, receive, send)


@pytest.fixture(autouse=True)
def _no_internal_errors(capfd: pytest.CaptureFixture[str]) -> Iterator[None]:
    """Fail a test if a gateway logged an exception, which its clients may not have noticed."""
    yield
    output = capfd.readouterr()
    assert "Traceback" not in output.out + output.err


def assert_ledger_matches_bill(row: Row) -> None:
    """Check that each billed call is in the ledger, with its tokens or marked as having an unknown price."""
    assert row["in the ledger"] <= row["calls billed"] <= row["in the ledger"] + row["price unknown"]


@pytest.mark.parametrize("fault", FAULTS)
def test_failing_cheap_model_loses_no_request(fault: int | str) -> None:
    row = _measured(cheap=Failing(fault, FAULTY))
    assert row["failed"] == 0
    assert_ledger_matches_bill(row)


@pytest.mark.parametrize("fault", FAULTS)
def test_failing_endpoint_of_the_expensive_model_loses_no_request(fault: int | str) -> None:
    row = _measured(dear=Failing(fault, FAULTY))
    assert row["failed"] == 0
    assert_ledger_matches_bill(row)


def test_outage_of_the_cheap_provider_loses_no_request() -> None:
    row = _measured(cheap_ends=True)
    assert row["failed"] == 0
    assert_ledger_matches_bill(row)


def test_clients_that_retry_survive_a_killed_gateway() -> None:
    row = _measured(killed=True)
    assert row["failed"] == 0
    assert_ledger_matches_bill(row)


@pytest.mark.system
@pytest.mark.skipif(SERVER is None, reason="needs redis-server")
def test_killing_one_of_two_gateways_loses_only_its_requests_in_flight() -> None:
    row = asyncio.run(_one_of_two_killed())
    assert row["failed"] == row["in flight"]
    assert_ledger_matches_bill(row)


async def _one_of_two_killed() -> Row:
    """One of two gateways with a Redis is killed, and begins again. Clients repeat nothing, but know both addresses."""
    provider, outcomes = Provider(answers=dict(ANSWERS)), Counter[str]()
    with tempfile.TemporaryDirectory(prefix="coe-failover-") as name, ExitStack() as stack:
        folders = [Path(name) / each for each in ("one", "two")]
        at, shared = stack.enter_context(in_thread(provider)), stack.enter_context(redis(Path(name)))
        gateways = []
        for folder in folders:
            folder.mkdir()
            gateways.append(Gateway(folder, config(at, folder) | {"redis": shared}))
            gateways[-1].start()
            stack.callback(gateways[-1].end)
        pools = [HttpConnectionPool(f"http://127.0.0.1:{gateway.port}") for gateway in gateways]
        headers = [(b"content-type", b"application/json"), (b"authorization", b"Bearer unused")]

        async def ask(number: int) -> None:
            for pool in pools if number % 2 else pools[::-1]:
                try:
                    reply = await pool.request(b"POST", CHAT, headers, json.dumps(SUM).encode(), timeout_s=60)
                    await reply.read()
                except ConnectionLost as error:
                    if error.may_have_arrived:
                        outcomes["in progress"] += 1
                        return
                else:
                    outcomes["answered" if reply.status == 200 else "refused"] += 1
                    return
            outcomes["refused"] += 1

        began_s, tasks = time.monotonic(), []
        for number in range(FAILOVER_REQUESTS):
            await asyncio.sleep(began_s + number / PER_S - time.monotonic())
            tasks.append(asyncio.create_task(ask(number)))
            if number == FAILOVER_REQUESTS // 2:
                gateways[0].kill()
        await asyncio.gather(*tasks)
        took_s = time.monotonic() - began_s
        await asyncio.to_thread(gateways[0].start)
        await ask(1)  # it counts what the killed one has left
        await asyncio.sleep(WAITS_S)
        for gateway in gateways:
            await asyncio.to_thread(gateway.end)
        (state,) = states_in(folders[1]).values()
        calls = [line for folder in folders for line in ledger(folder) if line[0] == "B"]
        for pool in pools:
            await pool.close()
    in_bill = sum(month.requests for month in state.bill.months.values())
    print(
        f"{FAILOVER_REQUESTS / took_s:.0f} requests per second: {outcomes['answered']} answered, {outcomes['refused']} refused, "
        f"{outcomes['in progress']} in progress at the killed gateway; {in_bill} in the bill of the route"
    )
    return {
        "in flight": outcomes["in progress"],
        "requests": outcomes.total(),
        "failed": outcomes.total() - outcomes["answered"],
        "calls billed": sum(provider.billed.values()),
        "in the ledger": sum(call[11] + call[12] for call in calls) // TOKENS,
        "price unknown": sum(call[13] for call in calls),
    }


def _measured(
    *,
    cheap: Provider | None = None,
    dear: Provider | None = None,
    cheap_ends: bool = False,
    killed: bool = False,
) -> Row:
    """Ask, and compare what the providers have billed with the ledger."""
    providers = [cheap or Provider(answers=dict(ANSWERS)), dear or Provider(answers=dict(ANSWERS))]
    second = Provider(answers=dict(ANSWERS))
    with tempfile.TemporaryDirectory(prefix="coe-failures-") as folder, ExitStack() as stack:
        ending = stack.enter_context(ExitStack())
        there = ending.enter_context(in_thread(providers[0]))
        here, reserve = (stack.enter_context(in_thread(provider)) for provider in (providers[1], second))
        told = config(here, Path(folder))
        for name in ("a", "b"):
            told["models"][name]["at"] = f"{there}/v1"
        told["models"]["dear"]["at"] = [f"{here}/v1", f"{reserve}/v1"]
        gateway = Gateway(Path(folder), told)
        gateway.start()
        stack.callback(gateway.end)
        client = OpenAI(base_url=f"http://127.0.0.1:{gateway.port}/v1", api_key="sk-x", max_retries=6 if killed else 2)

        def ask(number: int) -> str:
            if number == REQUESTS // 2 and cheap_ends:
                ending.close()
            if number == REQUESTS // 2 and killed:
                gateway.kill()
                gateway.start()
            try:
                reply = client.chat.completions.create(**SUM, timeout=60)
            except openai.APIError as error:
                return type(error).__name__
            return "ok" if "42" in (reply.choices[0].message.content or "") else "wrong"

        with ThreadPoolExecutor(AT_ONCE) as threads:
            outcomes = list(threads.map(ask, range(REQUESTS)))
        time.sleep(WAITS_S)
        gateway.end()
        calls = [line for line in ledger(Path(folder)) if line[0] == "B"]
    billed = sum(sum(provider.billed.values()) for provider in (*providers, second))
    written = sum(call[11] + call[12] for call in calls) // TOKENS
    return {
        "requests": len(outcomes),
        "failed": sum(outcome != "ok" for outcome in outcomes),
        "calls billed": billed,
        "in the ledger": written,
        "price unknown": sum(call[13] for call in calls),
    }


class Gateway:
    """A gateway in a process of its own, which can be killed."""

    def __init__(self, folder: Path, told: dict[str, Any]) -> None:
        self.port = free_port()
        self._path = folder / "config.json"
        self._path.write_text(json.dumps({**told, "is_local": True}))
        _prove(read_config(told), folder / "routes")
        self._stack = ExitStack()

    def start(self) -> None:
        """Run it, and wait until it listens."""
        code = (
            "import json, sys; from coe.gateway.config import read_config;"
            "from coe.gateway.process import serve;"
            "serve(lambda: read_config(json.load(open(sys.argv[1]))), '127.0.0.1', int(sys.argv[2]))"
        )
        command = [sys.executable, "-c", code, str(self._path), str(self.port)]
        self._process: subprocess.Popen[bytes] = self._stack.enter_context(running(command, self.port))

    def kill(self) -> None:
        """End it without a warning."""
        os.kill(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def end(self) -> None:
        """End it as an operator does."""
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGTERM)
            self._process.wait(60)
        self._stack.close()


def _prove(told: GatewayConfig, folder: Path) -> None:
    """Leave the route's state behind as after a proof."""
    state = RouteState(told.read_routes()["gpt-4o"])
    state.routing_for(SUM, 0.0, 0.0)
    for proof in state.proofs.values():
        proof.status = "saving"
        proof.usd[state.route.expensive] = 1e-4  # Shadow mode would have measured its mean charge.
    folder.mkdir()
    (folder / "gpt-4o.json").write_text(state.dump())
