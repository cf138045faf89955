"""Conversations of agents with prompt caching, and their bill if they are sent directly."""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from tests.support.gateway.caching_provider import PATHS, CachingProvider, Json, Prompt, Reply

OPUS, SONNET, GPT = "claude-opus-4-5", "claude-sonnet-4-6", "gpt-5.5"
CHEAP = {"mini": "gpt-5.4-mini", "nano": "gpt-5.4-nano"}
AT_ONCE, TOLERANCE, LONG_RUN = 8, 0.03, 10_000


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
