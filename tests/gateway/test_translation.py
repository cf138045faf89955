"""Translation between protocols never changes what a request or a reply means."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from coe.errors import InvalidInput
from coe.gateway.config import LanguageModel, key_of
from coe.gateway.protocols.anthropic import MESSAGES, MessageTranslation
from coe.gateway.protocols.replies import TextWatcher, read_stream, read_whole
from coe.gateway.protocols.responses import RESPONSES
from coe.gateway.providers import PROBE_INTERVAL_S, Capability
from coe.gateway.routes.answers import is_whole
from coe.io.llm.base_url import OpenAIAddress
from coe.io.llm.bodies import dumps, loads
from coe.io.llm.streams import as_stream, events_in
from tests.gateway.provider_case import completion

ASK: dict[str, Any] = {"model": "m", "max_tokens": 9, "messages": [{"role": "user", "content": "Hi"}]}
TOOL = {"name": "f", "input_schema": {}}


def calling(arguments: str) -> dict[str, Any]:
    return {"tool_calls": [{"id": "call_1", "type": "function", "function": {"name": "f", "arguments": arguments}}]}


@pytest.mark.parametrize("sent", ["whole", "stream"])
@pytest.mark.parametrize("wanted", ["whole", "stream"])
@pytest.mark.parametrize(
    ("message", "reason", "ended"),
    [
        ("Hi", "stop", "end_turn"),
        (calling("{}"), "stop", "tool_use"),
        (calling('{"a": "b'), "length", "max_tokens"),
        (calling('{"a": "b'), "tool_calls", "error"),
        (calling("{}"), "content_filter", "refusal"),
        ({"refusal": "No."}, "stop", "refusal"),
        ("The total is", "abort", "error"),
        ("The total is", "a_new_reason", "error"),
    ],
)
def test_an_incomplete_reply_stays_incomplete(message: Any, reason: str, ended: str, sent: str, wanted: str) -> None:
    reply, translation = completion("m", message), MessageTranslation()
    reply["choices"][0]["finish_reason"] = reason
    body = dumps(reply) if sent == "whole" else b"".join(as_stream(reply, with_usage=True))
    if wanted == "whole":
        status, body = translation.whole(200, body)
        assert (json.loads(body)["stop_reason"] if status == 200 else "error") == ended
    else:
        *before, last = events_in(translation.feed(body) + translation.end())
        assert (before[-1]["delta"]["stop_reason"] if last["type"] == "message_stop" else last["type"]) == ended


@pytest.mark.parametrize("chunks", [0, 2])
def test_a_stream_without_an_end_ends_in_an_error(chunks: int) -> None:
    translation, stream = MessageTranslation(), list(as_stream(completion("m", "Hi"), with_usage=False))
    assert list(events_in(translation.feed(b"".join(stream[:chunks])) + translation.end()))[-1]["type"] == "error"


def test_an_error_with_status_200_is_an_error() -> None:
    status, body = MessageTranslation().whole(200, b'{"error": {"message": "overloaded"}}')
    assert (status, json.loads(body)["error"]["message"]) == (502, "overloaded")


@pytest.mark.parametrize(
    "reply",
    [
        {"type": "message", "content": [], "stop_reason": "pause_turn"},
        {"type": "message", "content": [], "stop_reason": "model_context_window_exceeded"},
        {
            "object": "response",
            "output": [],
            "status": "incomplete",
            "incomplete_details": {"reason": "max_output_tokens"},
        },
        {"object": "response", "output": [], "status": "failed"},
    ],
)
def test_incomplete_replies_of_other_protocols_are_no_evidence(reply: dict[str, Any]) -> None:
    assert not is_whole(read_whole(reply).completion or {})


def test_the_usage_at_the_start_of_a_stopped_stream_is_not_its_price() -> None:
    start = {"type": "message_start", "message": {"type": "message", "usage": {"input_tokens": 9, "output_tokens": 1}}}
    assert read_stream([start]).billed == []


def test_numbers_survive_in_both_directions() -> None:
    arguments = '{"wei":25000000000000000001,"rate":0.12345678901234567890123}'
    _, body = MessageTranslation().whole(200, dumps(completion("m", calling(arguments))))
    assert arguments.encode() in body
    (message,) = MESSAGES.as_chat({"messages": [{"role": "assistant", "content": loads(body)["content"]}]})["messages"]
    assert message["tool_calls"] == calling(arguments)["tool_calls"]


def test_a_model_learns_that_a_tool_has_failed_and_sees_its_image() -> None:
    image = {"type": "image", "source": {"type": "url", "url": "https://example.com/a.png"}}
    result = {
        "type": "tool_result",
        "tool_use_id": "t",
        "is_error": True,
        "content": [{"type": "text", "text": "x"}, image],
    }
    chat = MESSAGES.as_chat({"messages": [{"role": "user", "content": [result]}], "tools": [{**TOOL, "strict": True}]})
    tool, user = chat["messages"]
    assert (tool["content"], user["content"][-1]["image_url"]["url"]) == ("Error: x", "https://example.com/a.png")
    assert chat["tools"][0]["function"]["strict"] is True


@pytest.mark.parametrize(
    ("fields", "is_for_all"),
    [
        ({"thinking": {"type": "adaptive"}, "tools": [TOOL], "metadata": {"user_id": "u"}, "container": None}, True),
        ({"context_management": {"edits": [{"type": "clear_thinking_20251015"}]}}, True),
        ({"context_management": {"edits": [{"type": "compact_20260112"}]}}, False),
        ({"thinking": {"type": "enabled", "budget_tokens": 1024}, "tools": [TOOL]}, False),
        ({"inference_geo": "us"}, False),
        ({"output_config": {"task_budget": {}}}, False),
        ({"tools": [{**TOOL, "defer_loading": True}]}, False),
        ({"stop_sequences": ["END"]}, False),
        ({"messages": [*ASK["messages"], {"role": "assistant", "content": "{"}]}, False),
    ],
)
def test_what_cheap_models_cannot_honour_is_not_for_them(fields: dict[str, Any], is_for_all: bool) -> None:
    assert (MESSAGES.reason_against(ASK | fields, is_native=True) == "") == is_for_all


def test_a_request_of_the_responses_api_as_a_chat_completion() -> None:
    calls = [{"type": "function_call", "call_id": name, "name": "f", "arguments": "{}"} for name in "ab"]
    results = [{"type": "function_call_output", "call_id": name, "output": "ok"} for name in "ab"]
    items = [
        {"role": "user", "content": [{"type": "input_text", "text": "Hi"}]},
        {"type": "reasoning"},
        *calls,
        *results,
    ]
    wanted = {"format": {"type": "json_schema", "name": "n", "schema": {}, "strict": True}}
    chat = RESPONSES.as_chat({"instructions": "Help.", "input": items, "text": wanted, "max_output_tokens": 9})
    assert [message["role"] for message in chat["messages"]] == ["system", "user", "assistant", "tool", "tool"]
    assert [call["id"] for call in chat["messages"][2]["tool_calls"]] == ["a", "b"]
    assert chat["response_format"]["json_schema"] == {"name": "n", "schema": {}, "strict": True}
    assert chat["max_completion_tokens"] == 9


@pytest.mark.parametrize(
    ("message", "is_prose"),
    [
        ("It is sunny there today.", True),
        ({"content": "Let me see.", **calling("{}")}, False),
        ({"content": f"<think>{'hm ' * 50}</think>", **calling("{}")}, False),
    ],
)
def test_prose_is_told_from_what_precedes_a_tool_call(message: Any, is_prose: bool) -> None:
    told: list[bool] = []
    watcher = TextWatcher(15, lambda: told.append(True))
    for chunk in as_stream(completion("m", message), with_usage=True):
        watcher.feed(chunk)
    assert bool(told) == is_prose


def test_no_error_switches_a_capability_off_for_good() -> None:
    now = [0.0]
    capability = Capability(lambda: now[0], max_misses=2)
    capability.record(has_worked=False)
    assert capability
    capability.record(has_worked=False)
    assert not capability
    now[0] += PROBE_INTERVAL_S
    assert capability


def test_at_azure_the_path_names_the_model_that_the_client_wants() -> None:
    address = OpenAIAddress("https://me.openai.azure.com/openai/deployments/large?api-version=1")
    assert address.target("/embeddings", "a/b") == "/openai/deployments/a%2Fb/embeddings?api-version=1"
    assert address.target("/responses", "small") == "/openai/responses?api-version=1"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("sk-test\r\n", "sk-test"),
        ('# mine\nexport OPENAI_API_KEY="sk-test"\n', "sk-test"),
        ("KEY=sk-test", "sk-test"),
        ("'sk-test'", "sk-test"),
        ("c2tfdGVzdA==", "c2tfdGVzdA=="),
        ("c2tfdGVzdDE=", "c2tfdGVzdDE="),
        ("OPENAI_API_KEY=", None),
        ("A=sk-test\nB=sk-test", None),
        ("my key is sk-test", None),
    ],
)
def test_key_files_are_read_as_people_save_them(tmp_path: Path, encoding: str, text: str, key: str | None) -> None:
    (tmp_path / "key").write_text(text, encoding=encoding)
    model = LanguageModel(openai="m", usd_per_hour=1, key=str(tmp_path / "key"))
    if key is not None:
        assert key_of(model, "m") == key
        return
    with pytest.raises(InvalidInput, match="must contain one key") as refusal:
        key_of(model, "m")
    assert "sk-test" not in str(refusal.value)
