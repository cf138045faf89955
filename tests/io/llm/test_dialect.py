"""What servers refuse of a request, in their own words, and the request that they get instead."""

from __future__ import annotations

import json
from typing import Any

import pytest

from coe.io.llm.dialect import Dialect
from coe.io.llm.rejections import rejected_essential_field

ASKED: dict[str, Any] = {"messages": [{"role": "user", "content": "Rome?"}]}


def refusal(message: str, param: str | None = None, **more: Any) -> dict[str, Any]:
    return {"error": {"message": message, "type": "invalid_request_error", "param": param, "code": None, **more}}


def pydantic(*path: str | int, msg: str = "Extra inputs are not permitted") -> dict[str, Any]:
    """Mistral's."""
    detail = [{"type": "extra_forbidden", "loc": ["body", *path], "msg": msg, "input": True}]
    return {"object": "error", "message": {"detail": detail}, "type": "invalid_request_error", "param": None}


OPENAI = "Unsupported parameter: 'max_tokens' is not supported with this model. Use 'max_completion_tokens' instead."
GROQ = "'messages.0' : for 'role:user' the following must be satisfied[('messages.0' : property 'name' is unsupported)]"
GOOGLE = "\n".join(
    f'Invalid JSON payload received. Unknown name "{name}": Cannot find field.' for name in ("metadata", "store")
)


@pytest.mark.parametrize(
    ("sends", "body", "gets"),
    [
        pytest.param(
            {"max_tokens": 9}, refusal(OPENAI, "max_tokens"), {"max_completion_tokens": 9}, id="OpenAI's limit"
        ),
        pytest.param(
            {"temperature": 0.2},
            refusal("Unsupported value: 'temperature' does not support 0.2 with this model.", "temperature"),
            {},
            id="OpenAI's temperature",
        ),
        pytest.param(
            {"reasoning_effort": "low", "seed": 1},
            refusal("Unrecognized request argument supplied: reasoning_effort"),
            {"seed": 1},
            id="OpenAI, no reasoning",
        ),
        pytest.param(
            {"reasoning_effort": "minimal"},
            refusal(
                "Unsupported value: 'minimal' is not supported with the 'gpt-5.1' model. "
                "Supported values are: 'none', 'low', 'medium', and 'high'.",
                "***.effort",
            ),
            {"reasoning_effort": "low"},
            id="OpenAI, another effort",
        ),
        pytest.param(
            {"max_completion_tokens": 9}, pydantic("max_completion_tokens"), {"max_tokens": 9}, id="Mistral's limit"
        ),
        pytest.param({"store": True}, pydantic("store"), {}, id="Mistral"),
        pytest.param(
            {"metadata": {"a": "b"}},
            {"object": "error", "message": str(pydantic("metadata")["message"]["detail"]), "code": 400},
            {},
            id="vLLM, as Python writes it",
        ),
        pytest.param({"store": True}, refusal("property 'store' is unsupported, did you mean 'stop'?"), {}, id="Groq"),
        pytest.param(
            {"store": False, "metadata": {}, "seed": 1}, [refusal(GOOGLE)], {"seed": 1}, id="Gemini, two at once"
        ),
        pytest.param(
            {"presence_penalty": 0.0},
            {
                "code": "Client specified an invalid argument",
                "error": "Argument not supported on this model: presencePenalty",
            },
            {},
            id="xAI",
        ),
        pytest.param(
            {"reasoning_effort": "low"},
            {"code": "400", "error": "Model grok-4-latest does not support parameter reasoningEffort."},
            {},
            id="xAI, its other words",
        ),
        pytest.param({"temperature": 0}, refusal("`temperature` is deprecated for this model."), {}, id="Anthropic"),
        pytest.param(
            {"stream_options": {}},
            {"error_code": "BAD_REQUEST", "message": 'json: unknown field "stream_options"'},
            {},
            id="Go",
        ),
        pytest.param(
            {"max_tokens": 9},
            {
                "error": {
                    "message": "Provider returned error",
                    "code": 400,
                    "metadata": {"raw": json.dumps(refusal(OPENAI))},
                }
            },
            {"max_completion_tokens": 9},
            id="OpenRouter, with another's error in its own",
        ),
        pytest.param(
            {"max_tokens": 32_000},
            refusal(
                "max_tokens is too large: 32000. This model supports at most 16384 completion tokens", "max_tokens"
            ),
            {},
            id="a limit beyond its own",
        ),
    ],
)
def test_rejected_field_is_omitted_or_rewritten(
    sends: dict[str, Any], body: Any, gets: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    dialect = Dialect("mini")
    request = {**ASKED, **sends}
    assert dialect.adapt(request) == request
    assert dialect.learn_from_rejection(request, request, 400, json.dumps(body).encode()) == {**ASKED, **gets}
    assert dialect.adapt(request) == {**ASKED, **gets}, "it is remembered"
    assert dialect.learn_from_rejection(request, request, 422, json.dumps(body).encode()) == {**ASKED, **gets}, (
        "sent before that"
    )
    assert len(caplog.records) == len(dialect.rules), "and shown once"
    assert dialect.learn_from_rejection(request, dialect.adapt(request), 400, json.dumps(body).encode()) is None


CALL = {"id": "call_PTLP8xhu3uwZk4l3nlnrrJha", "type": "function", "function": {"name": "f", "arguments": "{}"}}
TOOL = {
    "type": "function",
    "function": {"name": "f", "strict": True, "parameters": {"properties": {"strict": {"type": "string"}}}},
}


@pytest.mark.parametrize(
    ("message", "body", "gets"),
    [
        pytest.param({"name": "ann"}, pydantic("messages", 0, "user", "name"), {}, id="Mistral"),
        pytest.param({"name": "ann"}, refusal(GROQ), {}, id="Groq"),
        pytest.param(
            {"reasoning_content": "hm"},
            {
                "message": "messages.0.user.reasoning_content: "
                "property 'messages.0.user.reasoning_content' is unsupported"
            },
            {},
            id="Cerebras",
        ),
        pytest.param(
            {"annotations": []},
            refusal("Unknown parameter: 'messages[0].annotations'.", "messages[0].annotations"),
            {},
            id="OpenAI",
        ),
        pytest.param(
            {"role": "developer"},
            refusal(
                "messages[0].role: unknown variant `developer`, expected one of `system`, `user`, `assistant`, `tool`"
            ),
            {"role": "system"},
            id="DeepSeek",
        ),
        pytest.param(
            {"content": [{"type": "text", "text": "Rome"}, {"type": "text", "text": "or Bonn?"}]},
            refusal("messages[0]: invalid type: sequence, expected a string"),
            {"content": "Rome\nor Bonn?"},
            id="a server that takes no lists",
        ),
        pytest.param(
            {"tool_calls": [{**CALL, "extra_content": {"google": {"thought_signature": "x"}}}]},
            pydantic("messages", 0, "assistant", "tool_calls", 0, "extra_content"),
            {"tool_calls": [CALL]},
            id="a field of another provider's tool call",
        ),
    ],
)
def test_messages_are_rewritten_for_the_server(message: dict[str, Any], body: Any, gets: dict[str, Any]) -> None:
    dialect, plain = Dialect("mini"), ASKED["messages"][0]
    request = {"messages": [{**plain, **message}]}
    found = dialect.learn_from_rejection(request, request, 400, json.dumps(body).encode())
    assert found == {"messages": [{**plain, **gets}]}
    assert request == {"messages": [{**plain, **message}]}, "the client's own request is not changed"


def test_tool_call_ids_are_shortened_consistently_for_mistral() -> None:
    request = {"messages": [{"role": "assistant", "tool_calls": [CALL]}, {"role": "tool", "tool_call_id": CALL["id"]}]}
    body = (
        b'{"message":"Tool call id was call_PTLP8xhu3uwZk4l3nlnrrJha but must be a-z, A-Z, 0-9, with a length of 9."}'
    )
    found = Dialect("mini").learn_from_rejection(request, request, 400, body)
    assert found is not None
    calling, result = found["messages"]
    assert calling["tool_calls"][0]["id"] == result["tool_call_id"]
    assert len(result["tool_call_id"]) == 9
    assert result["tool_call_id"].isalnum()


def test_schema_keyword_is_omitted_but_argument_of_the_same_name_is_kept() -> None:
    request = {**ASKED, "tools": [TOOL]}
    found = Dialect("mini").learn_from_rejection(
        request, request, 422, json.dumps(pydantic("tools", 0, "function", "strict")).encode()
    )
    assert found is not None
    (tool,) = found["tools"]
    assert tool["function"] == {"name": "f", "parameters": TOOL["function"]["parameters"]}


@pytest.mark.parametrize(
    ("status", "sends", "message"),
    [
        (400, {"stop": ["."]}, "Unsupported parameter: 'stop' is not supported with this model."),
        (400, {"tools": [TOOL]}, "Unsupported parameter: 'tools' is not supported with this model."),
        (
            400,
            {"temperature": 9},
            "Invalid 'temperature': decimal above maximum value. Expected a value <= 2, but got 9 instead.",
        ),
        (
            400,
            {"temperature": 0},
            "This model's maximum context length is 8192 tokens. Please reduce the length of the messages.",
        ),
        (500, {"store": True}, "property 'store' is unsupported"),
    ],
)
def test_unrelated_rejection_is_not_retried(status: int, sends: dict[str, Any], message: str) -> None:
    dialect, request = Dialect("mini"), {**ASKED, **sends}
    assert dialect.learn_from_rejection(request, request, status, json.dumps(refusal(message)).encode()) is None
    assert dialect.adapt(request) == request
    assert rejected_essential_field(message.encode()) == next(
        (name for name in sends if name in ("stop", "tools")), None
    )


def test_configured_overrides_take_precedence() -> None:
    dialect = Dialect("mini", drop=["stop"], set_to={"reasoning_effort": "low"})
    request = {**ASKED, "stop": ["."], "reasoning_effort": "high"}
    sent = dialect.adapt(request)
    assert sent == {**ASKED, "reasoning_effort": "low"}
    body = json.dumps(refusal("Unrecognized request argument supplied: reasoning_effort")).encode()
    assert dialect.learn_from_rejection(request, sent, 400, body) is None


SIGNED = {"extra_content": {"google": {"thought_signature": "skip_thought_signature_validator"}}}


@pytest.mark.parametrize(
    ("message", "gets"),
    [
        ("Missing `reasoning_content` field in the assistant message at message index 1.", {"reasoning_content": ""}),
        ("The `reasoning_content` in the thinking mode must be passed back to the API.", {"reasoning_content": ""}),
        (
            "Function call is missing a thought_signature in functionCall parts.",
            {"tool_calls": [{**CALL, **SIGNED}, CALL]},
        ),
    ],
)
def test_missing_reasoning_and_signatures_are_added_to_earlier_turns(message: str, gets: dict[str, Any]) -> None:
    """DeepSeek wants its thinking back, and Gemini its signatures."""
    said = {"role": "assistant", "content": None, "tool_calls": [CALL, CALL]}
    request = {"messages": [*ASKED["messages"], said]}
    found = Dialect("mini").learn_from_rejection(request, request, 400, json.dumps(refusal(message)).encode())
    assert found == {"messages": [*ASKED["messages"], {**said, **gets}]}


def test_cheap_reply_is_converted_for_the_expensive_model() -> None:
    """Agents repeat whole messages, and the next request may go to another model."""
    thinks, signs, plain = Dialect("a"), Dialect("b", served_as="gemini-3-pro"), Dialect("c")
    thinks.learn_from_reply({"role": "assistant", "reasoning_content": "Hm."})
    own = {"role": "assistant", "content": None, "tool_calls": [CALL]}
    found = []
    for expensive in (thinks, signs, plain):
        message = {**own, "reasoning": "Hm.", "provider_specific_fields": {}}
        expensive.convert_foreign_reply(message)
        found.append(message)
    assert found == [{**own, "reasoning_content": ""}, {**own, "tool_calls": [{**CALL, **SIGNED}]}, own]
