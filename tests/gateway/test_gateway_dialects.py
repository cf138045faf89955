"""Requests that were written for the expensive model reach cheap ones that take less of OpenAI's protocol."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import openai
import pytest

from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from tests.gateway.gateway_case import ANSWERS, SUM, Case, behind, config, served
from tests.gateway.provider_case import Provider, Received, running

ASK = {"max_completion_tokens": 200, "store": True, "reasoning_effort": "low", "temperature": 0.5}


@pytest.fixture
def case() -> Iterator[Case]:
    with served() as running_case:
        yield running_case


def asked(provider: Provider, model: str) -> list[dict[str, Any]]:
    """The fields of each request to a model, but for its name and the messages."""
    bodies = [request.json for request in provider.seen if request.path.endswith("/chat/completions")]
    return [{k: v for k, v in b.items() if k not in ("model", "messages")} for b in bodies if b["model"] == model]


def test_cheap_model_rejects_a_field_only_once(case: Case, caplog: pytest.LogCaptureFixture) -> None:
    case.provider.refused_by = {"a": {"store", "reasoning_effort", "max_completion_tokens"}}
    with caplog.at_level(logging.WARNING):
        for _ in range(2):
            case.ask(**ASK)
            case.settle()
    taken = {"max_tokens": 200, "temperature": 0.5}
    assert asked(case.provider, "a")[-2:] == [taken, taken]
    assert len(asked(case.provider, "a")) == 3 + 2
    assert asked(case.provider, "b") == asked(case.provider, "gpt-4o") == [ASK, ASK]
    assert case.provider.billed["a"] == 2
    assert sorted(record.getMessage() for record in caplog.records) == [
        "a does not accept `max_completion_tokens`: it is sent as `max_tokens`",
        "a does not accept `reasoning_effort`: it is omitted",
        "a does not accept `store`: it is omitted",
    ]
    assert not case.route.state.outages


def test_learned_rules_survive_a_restart(tmp_path: Path) -> None:
    provider = Provider(answers=dict(ANSWERS), refused_by={"a": {"store"}})
    with running(provider) as address:
        for requests in (2, 3):
            with behind(address, provider, tmp_path) as case:
                case.ask(**ASK)
                case.settle()
            assert len(asked(provider, "a")) == requests


def test_rejection_by_the_expensive_model_reaches_the_client(case: Case) -> None:
    case.provider.refused_by = {"gpt-4o": {"store"}}
    for _ in range(2):
        with pytest.raises(openai.BadRequestError, match="Unrecognized request argument supplied: store"):
            case.ask(**ASK)
    assert len(case.provider.seen) == 2


def test_rejected_essential_field_is_reported_with_a_remedy(case: Case) -> None:
    case.provider.refused_by = {"a": {"stop"}}
    for _ in range(3):
        case.ask(stop=["END"])
        case.settle()
    (problem,) = case.gateway.service.problems
    assert problem.startswith("a has rejected requests with stop since ")
    assert problem.endswith("If its replies are correct without that field, set models.a.drop: [stop].")


def test_vllm_without_a_tool_call_parser_is_reported_with_its_options(
    case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    says = '"auto" tool choice requires --enable-auto-tool-choice and --tool-call-parser to be set'
    monkeypatch.setattr("tests.gateway.provider_case.error", lambda *_: {"error": {"message": says, "code": 400}})
    case.provider.refused_by = {"a": {"tools"}}
    tool = {"type": "function", "function": {"name": "f", "parameters": {"type": "object", "properties": {}}}}
    for _ in range(3):
        case.ask(tools=[tool])
        case.settle()
    (problem,) = case.gateway.service.problems
    assert problem.startswith("a has rejected requests with tools since ")
    assert problem.endswith("with --enable-auto-tool-choice and --tool-call-parser.")


def test_configured_overrides_apply_to_every_caller() -> None:
    provider = Provider(answers=dict(ANSWERS))
    with running(provider) as address:
        told = config(address)
        told["models"]["a"] |= {"drop": ["store"], "set": {"reasoning_effort": "none", "temperature": 0}}
        told["models"]["dear"] |= {"drop": "store"}
        gateway = Gateway(read_config(told))
        with running(gateway) as url:
            case = Case(url, gateway, provider)
            case.route.chance = lambda: 0.5  # no request is asked twice
            case.ask(**ASK)
            case.settle()
            list(case.ask(model="a", stream=True, **ASK))
    first, second = asked(provider, "a")
    own = {"max_completion_tokens": 200, "reasoning_effort": "none", "temperature": 0}
    assert first == own
    assert second == {**own, "stream": True, "stream_options": {"include_usage": True}}
    assert asked(provider, "gpt-4o") == [{key: value for key, value in ASK.items() if key != "store"}]


def test_new_optional_keys_do_not_change_a_models_fingerprint() -> None:
    """It is that of release 0.2.0, on which the evidence of routes depends."""
    route = read_config(config("http://127.0.0.1:1")).read_routes()["gpt-4o"]
    assert route.models["a"] == FINGERPRINT
    told = config("http://127.0.0.1:1")
    told["models"]["a"]["drop"] = ["store"]
    assert read_config(told).read_routes()["gpt-4o"].models["a"] != FINGERPRINT


FINGERPRINT = "ea12de713a08e579"


def test_azure_endpoint_gets_its_api_version_and_key_header(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AZURE_KEY", "sk-azure")
    provider = Provider(answers=dict(ANSWERS))

    async def azure(scope: Any, receive: Any, send: Any) -> None:
        queries.append(scope["query_string"])
        await provider({**scope, "path": scope["path"].replace("/openai/deployments/mine", "/v1")}, receive, send)

    queries: list[bytes] = []
    with running(azure) as address:
        told = config(address)
        at = f"{address}/openai/deployments/mine"
        told["models"]["a"] |= {"at": f"{at}?api-version=2024-10-21", "key": "AZURE_KEY"}
        told["models"]["b"] |= {"at": f"{at}/chat/completions?api-version=2024-10-21", "key": "AZURE_KEY"}
        gateway = Gateway(read_config(told))
        with running(gateway) as url:
            case = Case(url, gateway, provider)
            case.ask()
            case.settle()
    by_model: dict[str, Received] = {request.json["model"]: request for request in provider.seen}
    assert {
        model: (got.headers.get("api-key"), got.headers.get("authorization")) for model, got in by_model.items()
    } == {
        "a": ("sk-azure", None),
        "b": ("sk-azure", None),
        "gpt-4o": (None, "Bearer sk-client"),
    }
    assert sorted(queries) == [b""] * provider.models().count("gpt-4o") + [b"api-version=2024-10-21"] * 2
    assert SUM["messages"] == by_model["a"].json["messages"]


def test_azure_client_only_needs_a_new_endpoint(case: Case) -> None:
    client = openai.AzureOpenAI(azure_endpoint=case.url, api_key="sk-client", api_version="2024-10-21", max_retries=0)
    assert client.chat.completions.create(**SUM).choices[0].message.content == "The answer is 42."
    named = openai.AzureOpenAI(
        azure_endpoint=case.url, azure_deployment="gpt-4o", api_key="sk-client", api_version="2024-10-21", max_retries=0
    )
    assert named.chat.completions.create(**{**SUM, "model": "whatever"}).model == "gpt-4o-2026"
    newer = openai.OpenAI(base_url=f"{case.url}/openai/v1/", api_key="sk-client", max_retries=0)
    assert newer.chat.completions.create(**SUM).model == "gpt-4o-2026"
    client.embeddings.with_raw_response.create(model="gpt-4o", input="x")
    assert [seen.path for seen in case.provider.seen if "chat" not in seen.path] == ["/v1/embeddings"]
    assert case.route.state.bill.months
