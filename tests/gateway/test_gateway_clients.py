"""Existing clients work with the gateway, even on cheap answers: OpenAI's clients and their helpers, curl, an agent framework."""

from __future__ import annotations

import asyncio
import json
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from openai import AsyncOpenAI
from pydantic import BaseModel

from tests.gateway.gateway_case import SUM, Case, served

TOOL = {
    "type": "function",
    "function": {
        "name": "add",
        "description": "Add two numbers.",
        "parameters": {
            "type": "object",
            "properties": {"a": {"type": "integer"}, "b": {"type": "integer"}},
            "required": ["a", "b"],
        },
    },
}


def call(arguments: str, name: str = "add") -> dict[str, Any]:
    """A message with one tool call."""
    return {"tool_calls": [{"id": "call_1", "type": "function", "function": {"name": name, "arguments": arguments}}]}


class Total(BaseModel):
    total: int
    unit: str = "apples"


@pytest.fixture(params=["watching", "saving"])
def case(request: pytest.FixtureRequest) -> Iterator[Case]:
    """A gateway whose expensive model answers, or whose cheap ones do."""
    with served() as running:
        running.status = request.param
        yield running


def asked[T](case: Case, ask: Callable[[], T]) -> T:
    """The reply to a client once the route has its status: from the expensive model, or from cheap ones alone."""
    ask()
    case.settle()
    for proof in case.route.state.proofs.values():
        proof.status = case.status
    before = len(case.provider.models())
    found = ask()
    heard = set(case.provider.models()[before:])
    assert heard == {"a", "b"} if case.status == "saving" else "gpt-4o" in heard
    return found


def test_tool_calls_and_their_streams(case: Case) -> None:
    case.provider.answers = {
        "a": call('{"a":17,"b":25}'),
        "b": call('{"b": 25.0, "a": 17}'),
        "gpt-4o": call('{"a": 17, "b": 25}'),
    }
    reply = asked(case, lambda: case.ask(tools=[TOOL]))
    assert json.loads(reply.choices[0].message.tool_calls[0].function.arguments) == {"a": 17, "b": 25}
    with case.client.chat.completions.stream(**SUM, tools=[TOOL]) as stream:
        final = stream.get_final_completion()
    assert final.choices[0].finish_reason == "tool_calls"
    assert json.loads(final.choices[0].message.tool_calls[0].function.arguments) == {"a": 17, "b": 25}


def test_replies_are_parsed_into_the_clients_own_types(case: Case) -> None:
    case.provider.answers = {
        "a": '{"total":42,"unit":"apples"}',
        "b": '{"unit": "apples", "total": 42.0}',
        "gpt-4o": '{"total": 42, "unit": "apples"}',
    }
    reply = asked(case, lambda: case.client.chat.completions.parse(**SUM, response_format=Total))
    assert reply.choices[0].message.parsed == Total(total=42)


def test_the_asynchronous_client(case: Case) -> None:
    async def ask() -> tuple[str | None, str]:
        async with AsyncOpenAI(base_url=f"{case.url}/v1", api_key="sk-client") as client:
            whole = await client.chat.completions.create(**SUM)
            stream = await client.chat.completions.create(**SUM, stream=True)
            pieces = [chunk.choices[0].delta.content or "" async for chunk in stream if chunk.choices]
            return whole.choices[0].message.content, "".join(pieces)

    assert all("answer is 42" in str(text) for text in asked(case, lambda: asyncio.run(ask())))


def test_curl(case: Case) -> None:
    def ask(**changes: Any) -> str:
        command = ["curl", "-sSN", f"{case.url}/v1/chat/completions", "-H", "Authorization: Bearer sk-client", "--json"]
        return subprocess.run(
            [*command, json.dumps({**SUM, **changes})], capture_output=True, text=True, check=True
        ).stdout

    assert "42" in json.loads(asked(case, ask))["choices"][0]["message"]["content"]
    assert asked(case, lambda: ask(stream=True)).endswith("data: [DONE]\n\n")


@pytest.mark.slow
def test_an_agent_framework(case: Case) -> None:
    """It calls a tool, gives the result back, and calls another one to end."""
    from smolagents import OpenAIModel, ToolCallingAgent, tool

    @tool
    def add(a: int, b: int) -> int:
        """Add two numbers.

        Args:
            a: One.
            b: The other.
        """
        return a + b

    def think(messages: list[dict[str, Any]]) -> dict[str, Any]:
        return call('{"answer": "42"}', "final_answer") if "42" in str(messages[-1]) else call('{"a": 17, "b": 25}')

    case.provider.answers = dict.fromkeys(("a", "b", "gpt-4o"), think)
    model = OpenAIModel("gpt-4o", api_base=f"{case.url}/v1", api_key="sk-client")
    agent = ToolCallingAgent(tools=[add], model=model, verbosity_level=0)
    assert asked(case, lambda: agent.run("What is 17 + 25?")) == "42"
