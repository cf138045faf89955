"""Measure the gateway's throughput and added latency, compared with LiteLLM and Portkey.

    python -m benchmarks.gateway.routing --phase speed --litellm litellm/bin/litellm --portkey portkey

The provider answers immediately (`benchmarks.gateway.replay_provider`). Each gateway has one process. The measurements
alternate, so that other work on the machine affects all alike. The gateway's own CPU time per request is the figure
that such work affects least. LiteLLM runs with the production settings of its documentation. benchmarks/README.md says
how to install both.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import repeat
from pathlib import Path
from typing import Any

import httpx
import yaml

from benchmarks.closed_loop import closed_loop
from coe.io.web.http_client import HttpConnectionPool
from coe.io.web.load import Post
from coe.serving.cluster.local_cluster import free_port
from tests.support.gateway.processes import running

CLIENTS = (1, 32, 128)
ROUNDS = 3
STREAMS = 200
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
ASK = {
    "model": "gpt-4o",
    "messages": [
        {"role": "system", "content": "You are careful. " * 40},
        {"role": "user", "content": "What is 17 + 25? End with: the answer is (number)."},
    ],
}
PROSE = {**ASK, "messages": [{"role": "user", "content": "Tell me about the sea. " * 40}]}
"""Nothing to compare: it is passed on."""
Row = dict[str, object]


@dataclass(frozen=True)
class Target:
    """Something that answers chat completions. process: whose time and memory are measured."""

    name: str
    port: int
    process: subprocess.Popen[bytes]
    key: str
    asked: Mapping[str, Any]
    headers: Mapping[str, str] = field(default_factory=dict)
    """Further ones of each request."""

    def request(self, **changes: Any) -> Post:
        """Return the request, with other values for some fields."""
        body = json.dumps({**self.asked, **changes}).encode()
        return Post("/v1/chat/completions", body, headers={"Authorization": f"Bearer {self.key}", **self.headers})


def speed(args: argparse.Namespace) -> list[Row]:
    """One row for each target and number of clients."""
    with ExitStack() as stack, tempfile.TemporaryDirectory(prefix="coe-speed-") as folder:
        provider, targets = _started(stack, Path(folder), args.litellm, args.portkey)
        figures: dict[tuple[str, int], list[tuple[float, float, float]]] = {}
        first_ms: dict[str, list[float]] = {}
        for _ in range(ROUNDS):
            for clients in CLIENTS:
                for target in (provider, *targets):
                    before = cpu_s(target.process.pid)
                    load = closed_loop(
                        f"http://127.0.0.1:{target.port}", repeat(target.request()), clients, args.seconds
                    )
                    if set(load.statuses) != {200}:
                        raise SystemExit(f"{target.name} answered {load.statuses}")
                    cpu_ms = 1000 * (cpu_s(target.process.pid) - before) / load.statuses[200]
                    figures.setdefault((target.name, clients), []).append(
                        (load.per_s, 1000 * load.quantile(0.5), cpu_ms)
                    )
            for target in (provider, *targets):
                first_ms.setdefault(target.name, []).append(asyncio.run(_first_token_ms(target)))
        memory = {target.name: memory_mib(target.process.pid) for target in targets}
    rows: list[Row] = []
    for target in (provider, *targets):
        for clients in CLIENTS:
            per_s, median_ms, cpu_ms = map(statistics.median, zip(*figures[target.name, clients], strict=True))
            direct_ms = statistics.median(f[1] for f in figures[provider.name, clients])
            is_gateway, first = target is not provider, statistics.median(first_ms[target.name])
            rows.append(
                {
                    "what": target.name,
                    "clients": clients,
                    "requests per second": round(per_s),
                    "added ms, median": round(median_ms - direct_ms, 2) if is_gateway else "",
                    "CPU ms": round(cpu_ms, 2) if is_gateway else "",
                    "first token, added ms": round(first - statistics.median(first_ms[provider.name]), 2)
                    if is_gateway and clients == 1 and not math.isnan(first)
                    else "",
                    "memory, MiB": round(memory[target.name]) if is_gateway and clients == 1 else "",
                }
            )
    return rows


def start_provider(stack: ExitStack) -> Target:
    """Start the provider that answers immediately."""
    port = free_port()
    process = stack.enter_context(
        running([sys.executable, "-m", "benchmarks.gateway.replay_provider", str(port)], port)
    )
    return Target("the provider itself", port, process, "x", ASK)


def start_gateway(
    stack: ExitStack, folder: Path, provider: Target, environment: Mapping[str, str] | None = None
) -> tuple[int, subprocess.Popen[bytes]]:
    """Start a gateway with one route to the provider, and return its port and its process."""
    at = f"http://127.0.0.1:{provider.port}/v1"
    price = {"usd_per_million_prompt_tokens": 0.15, "usd_per_million_completion_tokens": 0.6}
    names = {"one": price, "other": price, "dear": {key: 20 * usd for key, usd in price.items()}}
    config = {
        "models": {name: {"openai": name, "at": at, "price": usd} for name, usd in names.items()},
        "routes": {"gpt-4o": {"ask": ["one", "other"], "else": "dear"}},
        "folder": str(folder / "gateway"),
        "is_local": True,
    }
    (folder / "gateway.json").write_text(json.dumps(config))
    port = free_port()
    code = (
        "import json, sys; from coe.gateway.config import read_config; from coe.gateway.process import serve;"
        "serve(lambda: read_config(json.load(open(sys.argv[1]))), '127.0.0.1', int(sys.argv[2]))"
    )
    command = [sys.executable, "-c", code, str(folder / "gateway.json"), str(port)]
    return port, stack.enter_context(running(command, port, environment))


def _started(stack: ExitStack, folder: Path, litellm: Path | None, portkey: Path | None) -> tuple[Target, list[Target]]:
    """The provider, and what stands before it."""
    provider = start_provider(stack)
    at = f"http://127.0.0.1:{provider.port}/v1"
    port, process = start_gateway(stack, folder, provider)
    ensemble = Target("coe, two models that agree", port, process, "x", ASK)
    targets = [Target("coe, forwarded", port, process, "x", PROSE), ensemble]
    _prove(ensemble)
    if litellm is not None:
        targets.append(_litellm(stack, folder, litellm, at))
    if portkey is not None:
        targets.append(_portkey(stack, portkey, at))
    return provider, targets


def _prove(target: Target) -> None:
    """Ask until the route has proved itself, and cheap models answer."""
    url, headers = f"http://127.0.0.1:{target.port}/v1/chat/completions", {"authorization": f"Bearer {target.key}"}
    for _ in range(60):
        if httpx.post(url, json=target.asked, headers=headers).headers.get("x-coe-tier") == "1":
            return
        closed_loop(f"http://127.0.0.1:{target.port}", repeat(target.request()), 4, 1.0)
    raise SystemExit("the route did not leave shadow mode")


def _litellm(stack: ExitStack, folder: Path, program: Path, at: str) -> Target:
    """LiteLLM's proxy with one worker."""
    key, port = f"sk-{secrets.token_hex(24)}", free_port()
    config = {
        "model_list": [
            {"model_name": "gpt-4o", "litellm_params": {"model": "openai/dear", "api_base": at, "api_key": "x"}}
        ],
        "general_settings": {"master_key": key},
        "litellm_settings": {"request_timeout": 600, "set_verbose": False, "json_logs": True},
    }
    (folder / "litellm.yaml").write_text(yaml.safe_dump(config))
    command = [str(program), "--config", str(folder / "litellm.yaml"), "--port", str(port), "--num_workers", "1"]
    environment = {
        **os.environ,
        "LITELLM_MODE": "PRODUCTION",
        "LITELLM_LOG": "ERROR",
        "LITELLM_LOCAL_MODEL_COST_MAP": "True",
        "PYTHONPATH": "",
    }
    process = stack.enter_context(running(command, port, environment))
    return Target("LiteLLM's proxy, forwarded", port, process, key, PROSE)


def _portkey(stack: ExitStack, folder: Path, at: str) -> Target:
    """Portkey's gateway, which has one process."""
    port = free_port()
    program = folder / "node_modules/@portkey-ai/gateway/build/start-server.js"
    process = stack.enter_context(running(["node", str(program), f"--port={port}", "--headless"], port))
    headers = {"x-portkey-provider": "openai", "x-portkey-custom-host": at}
    return Target("Portkey's gateway, forwarded", port, process, "x", PROSE, headers)


async def _first_token_ms(target: Target) -> float:
    """Median time from the request to the first piece of a stream, one after the other. NaN where there are no streams."""
    pool, took = HttpConnectionPool(f"http://127.0.0.1:{target.port}"), []
    headers = [(b"content-type", b"application/json"), (b"authorization", f"Bearer {target.key}".encode())]
    headers += [(name.encode(), value.encode()) for name, value in target.headers.items()]
    body = json.dumps({**PROSE, "stream": True}).encode()
    for _ in range(STREAMS):
        began_s = time.perf_counter()
        response = await pool.request(b"POST", b"/v1/chat/completions", headers, body, timeout_s=60)
        if response.status != 200:
            await pool.close()
            return math.nan
        await response.next_chunk()
        took.append(1000 * (time.perf_counter() - began_s))
        await response.read()
    await pool.close()
    return statistics.median(took)


def cpu_s(group: int) -> float:
    """Processor seconds that the processes of a group have used."""
    return sum(int(stat[11]) + int(stat[12]) for stat in _stats(group)) / TICKS_PER_S


def memory_mib(group: int) -> float:
    """Resident memory of the processes of a group."""
    return sum(int(stat[21]) for stat in _stats(group)) * os.sysconf("SC_PAGE_SIZE") / 2**20


def _stats(group: int) -> Iterator[list[str]]:
    """The fields of /proc/PID/stat behind the program's name, for each process of a group."""
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            stat = path.read_text().rpartition(")")[2].split()
        except OSError:  # it has just ended
            continue
        if int(stat[2]) == group:
            yield stat
