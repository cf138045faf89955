"""Agents at the gateway with real clients: the Responses API, Anthropic's protocol, and an agent framework."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx
import pytest
from anthropic import Anthropic, NotFoundError
from openai import AzureOpenAI, OpenAI, PermissionDeniedError

from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.gateway.route_handler import STORED_ELSEWHERE
from coe.gateway.routes.forwarded import forwarded
from coe.io.web.tokens import new_token, token_entry
from tests.gateway.anthropic_case import ASK, CLAUDE, TOOL, calling
from tests.gateway.gateway_case import CACHING, CHEAP, Case, behind, config, served, wait_until
from tests.gateway.provider_case import Provider, running
from tests.gateway.tenants_case import write
from tests.support.gateway.caching_provider import CachingProvider, Prompt, Reply

pytestmark = pytest.mark.slow

WEATHER: Any = [{"type": "function", "name": "weather", "parameters": {}, "strict": False}]
ROME: dict[str, Any] = {"model": "gpt-4o", "input": "Rome", "tools": WEATHER}


def weather(prompt: Prompt) -> Reply:
    return Reply(f"It is sunny in {prompt.first}.") if prompt.results else Reply("", "weather", {"city": prompt.first})


@contextmanager
def before(provider: CachingProvider, *, is_one_account: bool = True, **more: Any) -> Iterator[Case]:
    """A gateway whose cheap models are in the expensive one's account, or at another address."""
    with running(provider) as address, running(provider) as other:
        cheap = {"at": f"{address if is_one_account else other}/openai/v1", "price": CHEAP}
        models = {"a": {"openai": "gpt-5.4-mini", **cheap}, "b": {"openai": "gpt-5.4-nano", **cheap}}
        models["dear"] = {"openai": "gpt-5.5", "at": f"{address}/openai/v1", "price": CACHING}
        gateway = Gateway(read_config(config(address) | {"models": models} | more))
        gateway.service.default.chance = lambda: 0.5
        with running(gateway) as url:
            case = Case(url, gateway, Provider())
            case.client = OpenAI(base_url=f"{url}/v1", api_key="unused", max_retries=0)
            yield case


def prove(case: Case) -> None:
    case.settle()
    (proof,) = case.route.state.proofs.values()
    assert (proof.tallies[0].early, proof.tallies[0].worse) == (1, 0)
    proof.status = "saving"


def reasons(case: Case) -> list[str]:
    case.settle()
    return [row.why for row in forwarded(case.route.state.tasks.prompts, case.route.state.bill)]


@pytest.mark.parametrize("is_one_account", [True, False])
@pytest.mark.parametrize("is_stream", [False, True])
def test_responses_are_cascaded(is_one_account: bool, is_stream: bool) -> None:
    with before(CachingProvider(weather), is_one_account=is_one_account) as case:

        def ask(**changes: Any) -> Any:
            if not is_stream:
                return case.client.responses.create(**ROME | changes, store=False)
            with case.client.responses.stream(**ROME | changes, store=False) as stream:
                return stream.get_final_response()

        assert ask().model == "gpt-5.5"
        prove(case)
        reply = ask()
        (call,) = reply.output
        assert (reply.model, reply.status, call.name, call.arguments) == (
            "gpt-5.4-mini",
            "completed",
            "weather",
            '{"city":"Rome"}',
        )
        said = {"type": "function_call", "call_id": call.call_id, "name": call.name, "arguments": call.arguments}
        result = {"type": "function_call_output", "call_id": call.call_id, "output": "sunny"}
        last = ask(input=[{"role": "user", "content": "Rome"}, said, result])
        assert (last.model, last.output_text) == ("gpt-5.5", "It is sunny in Rome.")


def test_responses_with_cache_options_save_although_cheap_models_lack_them() -> None:
    class OlderCheapModels(CachingProvider):
        def answer(self, path: str, request: Any) -> Any:
            if request["model"] != "gpt-5.5" and "prompt_cache" in str(request):
                return None
            return super().answer(path, request)

    part = {"type": "input_text", "text": "Rome", "prompt_cache_breakpoint": {"mode": "explicit"}}
    request = ROME | {"input": [{"role": "user", "content": [part]}]}

    with before(OlderCheapModels(lambda _: Reply("", "weather", {"city": "Rome"}))) as case:
        create = case.client.responses.create
        create(**request, prompt_cache_options={"mode": "explicit", "ttl": "30m"})
        prove(case)
        assert create(**request, prompt_cache_options={"mode": "explicit", "prewarm": False}).model != "gpt-5.5"
        assert create(**request, prompt_cache_options={"prewarm": True}).model == "gpt-5.5"
        assert reasons(case) == ["they have the field prompt_cache_options.prewarm"]


def test_chat_completions_with_cache_options_save_although_a_cheap_model_rejects_them() -> None:
    with served() as case:
        case.provider.refused_by = {"a": {"prompt_cache_options", "prompt_cache_retention"}}
        case.save()
        reply = case.ask(prompt_cache_options={"ttl": "30m"}, prompt_cache_retention="24h")
    assert reply.coe["tier"] == 1


def test_cheap_text_from_another_provider_is_converted_to_a_response() -> None:
    asked: Any = {"model": "gpt-4o", "input": "Sum?", "store": False, "text": {"format": {"type": "json_object"}}}
    with before(CachingProvider(lambda _: Reply('{"sum": 3}')), is_one_account=False) as case:
        case.client.responses.create(**asked)
        prove(case)
        with case.client.responses.stream(**asked) as stream:
            assert [event.delta for event in stream if event.type == "response.output_text.delta"] == ['{"sum": 3}']
            assert stream.get_final_response().model == "gpt-5.4-mini"


def test_follow_up_to_a_cheap_response_works_and_pays_for_the_cold_cache() -> None:
    provider, long = CachingProvider(weather), ROME | {"input": "Rome " * 2_000}
    with before(provider) as case:
        case.client.responses.create(**ROME)
        prove(case)
        first = case.client.responses.create(**long)
        assert first.model == "gpt-5.4-mini"
        result: Any = {"type": "function_call_output", "call_id": first.output[0].call_id, "output": "sunny"}  # type: ignore[union-attr]
        follow_up: Any = ROME | {"input": [result], "previous_response_id": first.id}
        assert case.client.responses.create(**follow_up).output_text.startswith("It is sunny in Rome")
        assert reasons(case) == ["they depend on state at the provider (previous_response_id)"]
        (month,) = case.route.state.bill.months.values()
        assert month.cold_cache_usd == pytest.approx(2_500 * 9e-6, rel=0.02)
    with before(provider) as restarted:
        assert restarted.client.responses.create(**follow_up).output_text.startswith("It is sunny in Rome")


def test_stored_response_never_comes_from_another_account() -> None:
    provider = CachingProvider(weather)
    with before(provider, is_one_account=False) as case:
        case.client.responses.create(**ROME)
        assert reasons(case) == [f"they {STORED_ELSEWHERE}"]
        assert [model for _, model in provider.calls] == ["gpt-5.5"]


def test_team_can_read_only_its_own_responses(tmp_path: Any) -> None:
    tokens = {name: new_token() for name in ("anna", "ben")}
    write(tmp_path / "tokens.yaml", *(token_entry(name, token) for name, token in tokens.items()))
    with before(CachingProvider(weather), is_local=False, access={"tokens": str(tmp_path / "tokens.yaml")}) as case:
        anna = AzureOpenAI(azure_endpoint=case.url, api_key=tokens["anna"], api_version="2025-04-01-preview")
        name = anna.responses.create(**ROME).id
        assert anna.responses.retrieve(name).id == name
        with pytest.raises(PermissionDeniedError):
            OpenAI(base_url=f"{case.url}/v1", api_key=tokens["ben"]).responses.retrieve(name)


def test_free_calls_are_recorded_with_a_known_price() -> None:
    with served() as case:
        case.client.responses.input_tokens.count(model="gpt-4o", input="Hi")
        wait_until(lambda: reasons(case) == ["they go to /responses/input_tokens"])
        assert [(month.usd, month.unknown_calls) for month in case.route.state.bill.months.values()] == [(0, 0)]


def test_audits_resend_the_original_request_even_after_one_404() -> None:
    asked = {**ASK, "thinking": {"type": "adaptive"}, "cache_control": {"type": "ephemeral"}}
    with served() as case:
        case.provider.messages = CLAUDE
        client = Anthropic(base_url=case.url, api_key="unused", max_retries=0, default_headers={"anthropic-beta": "b"})
        client.messages.create(**asked)
        prove(case)
        case.provider.faults = [404]
        with pytest.raises(NotFoundError):
            client.messages.create(**asked, container="gone")
        case.route.chance = lambda: 0.0
        with client.messages.stream(**asked) as stream:
            assert stream.get_final_message().model == "a-2026"
        case.settle()
        check = case.provider.seen[-1]
        assert (check.path, check.json, check.headers["anthropic-beta"]) == ("/v1/messages", asked, "b")
        assert [proof.checks for proof in case.route.state.proofs.values()] == [1]


def test_prose_triggers_the_expensive_call_before_cheap_replies_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """Their streams only end once the client has its reply."""
    monkeypatch.setattr("coe.gateway.voting.MIN_PATIENCE_S", 60.0)
    provider, is_held = Provider(answers=dict.fromkeys(("a", "b", "gpt-4o"), calling("Rome"))), []

    async def holding(scope: Any, receive: Any, send: Any) -> None:
        async def held(message: Any) -> None:
            while is_held and b"[DONE]" in message.get("body", b""):
                await asyncio.sleep(0.01)
            await send(message)

        await provider(scope, receive, held)

    with running(holding) as address, behind(address, provider, None) as case:
        tools = [{"type": "function", "function": {"name": TOOL["name"]}}]
        case.ask(tools=tools)
        prove(case)
        provider.answers = dict.fromkeys(provider.answers, "It is sunny.")
        is_held.append(True)
        assert case.ask(tools=tools).model == "gpt-4o-2026"
        is_held.clear()
        case.settle()
        assert [month.unknown_calls for month in case.route.state.bill.months.values()] == [0]


@pytest.mark.parametrize(
    ("body", "status"), [(b'{"model": "b", "messages": [], "user": "\\ud83d"}', 200), (b'{"model": "b", "mess', 400)]
)
def test_unreadable_request_is_not_sent_to_another_provider(body: bytes, status: int) -> None:
    first, second = Provider(), Provider()
    with running(first) as address, running(second) as other:
        told = config(address)
        told["models"]["b"]["at"] = f"{other}/v1"
        with running(Gateway(read_config(told))) as url:
            reply = httpx.post(f"{url}/v1/chat/completions", content=body, headers={"content-type": "application/json"})
    assert (reply.status_code, first.seen) == (status, [])
    assert [seen.body for seen in second.seen] == [body] * (status == 200)


def test_agent_framework_finishes_with_cheap_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    from smolagents import OpenAIModel, ToolCallingAgent

    with before(CachingProvider(lambda _: Reply("", "final_answer", {"answer": "sunny"}))) as case:
        model = OpenAIModel("gpt-4o", api_base=f"{case.url}/v1", api_key="unused")
        agent = ToolCallingAgent([], model, verbosity_level=-1)
        assert agent.run("The weather in Rome?") == "sunny"
        prove(case)
        assert agent.run("The weather in Bonn?") == "sunny"
        case.settle()
        assert [month.early for month in case.route.state.bill.months.values()] == [1]
