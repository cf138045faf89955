"""Compare the bill of agents with prompt caching, sent directly and through `coe gateway`, and check the gateway's cost report.

    python -m benchmarks.gateway.agents [--requests 10000] [--rows 1 4]

Each row replays the same conversations twice against `benchmarks.gateway.caching_provider`, eight at a time. A conversation is
a series of tool calls and a final reply in prose. The cheap models, gpt-5.4-mini and gpt-5.4-nano, are always right
unless the row says otherwise, so the savings are upper bounds. The error is the reported saving minus the real one, as
a share of the direct bill.

The exit code is 1 if the error exceeds 3%, or if a row without any cheap reply costs over 105% of the direct bill
after 1,500 requests or more.
The error is not checked in the row where caches expire: they expire on the provider's simulated clock, so the gateway
cannot see the pauses.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import orjson
import uvloop

from benchmarks.gateway.caching_provider import PATHS, CachingProvider, Json, Prompt, Reply
from tests.support.threaded_server import listening

OPUS, SONNET, GPT = "claude-opus-4-5", "claude-sonnet-4-6", "gpt-5.5"
CHEAP = {"mini": "gpt-5.4-mini", "nano": "gpt-5.4-nano"}
AT_ONCE, TOLERANCE, LONG_RUN = 8, 0.03, 10_000
MAX_SHARE_WITHOUT_SAVING, MIN_REQUESTS = 1.05, 1_500
COE = (sys.executable, "-c", "from coe.cli.main import main; main()")


@dataclass(frozen=True)
class Agent:
    """An application's conversations."""

    calls: int
    """Tool calls in each; with none it sends one document."""
    reply_tokens: int = 20
    result_tokens: int = 400
    """The mean; each result has between half of it and one and a half times as many."""
    system_tokens: int = 2_000
    agrees: float = 1.0
    """The share of tool calls on which the cheap models agree."""
    has_volatile_line: bool = False
    cache_ttl: str = "5m"


@dataclass(frozen=True)
class Row:
    """The traffic of one route."""

    name: str
    model: str
    protocol: str
    agents: Sequence[Agent]
    step_s: float = 1.0
    """The mean time between two requests."""
    keys: str = ""
    """Further keys of the route."""
    has_hidden_pauses: bool = False
    """True if caches expire in simulated pauses, which the gateway cannot see."""


MIXED = (Agent(6, result_tokens=1_000), Agent(12, 400), Agent(8, agrees=0.2), Agent(0, result_tokens=6_000))
ROWS = (
    Row("Sonnet, 4 calls, short replies", SONNET, "messages", [Agent(4, result_tokens=1_500)]),
    Row("Sonnet, 24 calls, short replies", SONNET, "messages", [Agent(24)]),
    Row("Opus, 12 calls, short replies, a changing first line", OPUS, "messages", [Agent(12, has_volatile_line=True)]),
    Row("Opus, 4 calls, long replies", OPUS, "messages", [Agent(4, 400)]),
    Row("Opus, 24 calls, long replies, 80% agree", OPUS, "messages", [Agent(24, 400, agrees=0.8)]),
    Row(
        "Opus, 8 calls, a quarter of the caches expire",
        OPUS,
        "messages",
        [Agent(8)],
        step_s=30.0,
        has_hidden_pauses=True,
    ),
    Row("GPT-5.5, 8 calls, short replies", GPT, "chat", [Agent(8)]),
    Row("GPT-5.5, 8 calls, long replies, Responses API", GPT, "responses", [Agent(8, 400)]),
    Row("Sonnet, three agents and documents", SONNET, "messages", MIXED),
    Row("Sonnet, 100 agents, cheap models never agree", SONNET, "messages", [Agent(4, agrees=0.0)] * 100),
    Row(
        "The first row with `ignore: [content]`",
        SONNET,
        "messages",
        [Agent(4, result_tokens=1_500)],
        keys=", ignore: [content]",
    ),
    Row("Opus, 4 calls, long replies, one-hour cache", OPUS, "messages", [Agent(4, 400, cache_ttl="1h")]),
)


def words(tokens: int, seed: object) -> str:
    """A text of about so many tokens."""
    line = f"entry {seed} of the records, nothing unusual; "
    return (line * (4 * tokens // len(line) + 1))[: 4 * tokens]


def models_of(row: Row) -> Callable[[Prompt], Reply]:
    """The replies of all models. A conversation begins with the number of its agent, and its own."""

    def reply_to(prompt: Prompt) -> Reply:
        number, conversation = prompt.first.split()[:2]
        agent = row.agents[int(number)]
        if prompt.results >= agent.calls:
            return Reply(words(60, "summary"))
        place = f"{conversation}/{prompt.results}"
        differs = prompt.model == CHEAP["nano"] and random.Random(place).random() >= agent.agrees
        return Reply("", f"edit_{number}", {"path": place + "x" * differs, "text": words(agent.reply_tokens, place)})

    return reply_to


def conversation(row: Row, number: int) -> Generator[Json, Json]:
    """The requests of one conversation; it is sent each reply."""
    place, rng = number % len(row.agents), random.Random(number)
    agent, mark = row.agents[place], {"cache_control": {"type": "ephemeral", "ttl": row.agents[place].cache_ttl}}
    system = f"You are agent {place}. {words(agent.system_tokens, 'rules')}"
    tool: Json = {"name": f"edit_{place}", "description": "Edit a file."}
    schema = {"type": "object", "properties": {"path": {"type": "string"}, "text": {"type": "string"}}}
    turns: list[Json] = [
        {"role": "user", "content": f"{place} {number} {words(50 if agent.calls else agent.result_tokens, number)}"}
    ]
    while True:
        result = words(round(agent.result_tokens * rng.uniform(0.5, 1.5)), f"{number}.{len(turns)}")
        if row.protocol == "messages":
            line = [{"type": "text", "text": f"x-anthropic-billing-header: cch={rng.getrandbits(20):05x};"}]
            told = [*line * agent.has_volatile_line, {"type": "text", "text": system, **mark}]
            tools = {"tools": [{**tool, "input_schema": schema}], **mark} if agent.calls else {}
            reply = yield {"model": row.model, "max_tokens": 2_000, "system": told, "messages": turns, **tools}
            if reply["stop_reason"] != "tool_use":
                return
            answer = {"type": "tool_result", "tool_use_id": reply["content"][-1]["id"], "content": result}
            turns += [{"role": "assistant", "content": reply["content"]}, {"role": "user", "content": [answer]}]
        elif row.protocol == "chat":
            offered = [{"type": "function", "function": {**tool, "parameters": schema}}]
            reply = yield {
                "model": row.model,
                "messages": [{"role": "system", "content": system}, *turns],
                "tools": offered,
            }
            message = reply["choices"][0]["message"]
            if not message.get("tool_calls"):
                return
            turns += [message, {"role": "tool", "tool_call_id": message["tool_calls"][0]["id"], "content": result}]
        else:
            offered = [{"type": "function", **tool, "parameters": schema}]
            reply = yield {"model": row.model, "instructions": system, "input": turns, "tools": offered, "store": False}
            item = reply["output"][-1]
            if item["type"] != "function_call":
                return
            turns += [item, {"type": "function_call_output", "call_id": item["call_id"], "output": result}]


def replay(row: Row, requests: int, provider: CachingProvider, ask: Callable[[Json], Json]) -> None:
    """Send at least so many requests, in whole conversations that take turns."""
    numbers, rng, sent = itertools.count(), random.Random(0), 0
    running: deque[tuple[Generator[Json, Json], Json]] = deque()
    while sent < requests or running:
        if sent < requests and len(running) < AT_ONCE:
            begun = conversation(row, next(numbers))
            running.append((begun, next(begun)))
        talk, request = running.popleft()
        provider.now_s, sent = provider.now_s + rng.expovariate(1 / row.step_s), sent + 1
        with suppress(StopIteration):
            running.append((talk, talk.send(ask(request))))


def direct_usd(row: Row, requests: int) -> float:
    """The bill without a gateway."""
    provider = CachingProvider(models_of(row))
    replay(row, requests, provider, lambda request: provider.answer(PATHS[row.protocol], request) or {})
    return provider.usd


@contextmanager
def client(row: Row, port: int) -> Iterator[Callable[[Json], Json]]:
    """A function that sends a request to the gateway."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)

    def ask(request: Json) -> Json:
        path = PATHS[row.protocol].partition("/v1")[2]
        connection.request("POST", f"/v1{path}", orjson.dumps(request), {"content-type": "application/json"})
        response = connection.getresponse()
        reply: Json = orjson.loads(response.read())
        if response.status != 200:
            raise RuntimeError(reply)
        return reply

    try:
        yield ask
    finally:
        connection.close()


@contextmanager
def gateway(row: Row, address: str, folder: Path) -> Iterator[int]:
    """A `coe gateway` process before the provider at an address: its port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    seller = "anthropic" if row.protocol == "messages" else "openai"
    models = [(name, model, "openai") for name, model in CHEAP.items()] + [("large", row.model, seller)]
    lines = [f"  {name}: {{openai: {model}, at: 'http://{address}/{at}/v1'}}" for name, model, at in models]
    route = f"routes:\n  {row.model}: {{ask: [mini, nano], else: large{row.keys}}}"
    (folder / "coe.yaml").write_text("\n".join(["models:", *lines, route, f"service: {{port: {port}}}\n"]))
    with (
        (folder / "log.txt").open("w") as log,
        subprocess.Popen([*COE, "gateway"], cwd=folder, stdout=log, stderr=log) as process,
    ):
        try:
            while not _listens(port):
                if process.poll() is not None:
                    raise RuntimeError((folder / "log.txt").read_text())
                time.sleep(0.1)
            yield port
        finally:
            process.terminate()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def through_gateway(row: Row, requests: int) -> tuple[float, Json]:
    """The provider's bill, and the month's totals in `coe report`."""
    provider = CachingProvider(models_of(row))
    with tempfile.TemporaryDirectory() as folder, listening(provider, run=uvloop.run) as address:
        with gateway(row, address, Path(folder)) as port, client(row, port) as ask:
            replay(row, requests, provider, ask)
            time.sleep(1.0)  # for the last comparisons
        report = subprocess.run([*COE, "report", "--json"], cwd=folder, capture_output=True, check=True).stdout
    return provider.usd, orjson.loads(report)["months"][-1]["total"]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=LONG_RUN, help="requests per row")
    parser.add_argument(
        "--rows", type=int, nargs="+", default=range(1, len(ROWS) + 1), help="row numbers, starting at 1"
    )
    asked, is_met = parser.parse_args(), True
    print(
        "| traffic | direct | through the gateway | share | cheap replies | saved | reported | error |\n"
        + "|---" * 8
        + "|"
    )
    for row in (ROWS[number - 1] for number in asked.rows):
        direct, (paid, total) = direct_usd(row, asked.requests), through_gateway(row, asked.requests)
        reported = total["alone"][0] - total["usd"]
        error = (reported - (direct - paid)) / direct
        is_met &= row.has_hidden_pauses or abs(error) <= TOLERANCE
        is_met &= asked.requests < MIN_REQUESTS or total["early"] > 0 or paid <= MAX_SHARE_WITHOUT_SAVING * direct
        shares = f"{paid / direct:.1%} | {total['early'] / total['requests']:.0%}"
        print(
            f"| {row.name} | ${direct:.2f} | ${paid:.2f} | {shares} | {direct - paid:+.2f} | {reported:+.2f} | {error:+.1%} |",
            flush=True,
        )
    sys.exit(not is_met)


if __name__ == "__main__":
    main()
