"""Every request field in the installed `openai` and `anthropic` packages is classified.

An unknown field sends a request to the expensive model, so a field that clients begin to set would silently end all
saving. If a test here fails after an upgrade, decide whether cheap models may answer requests with the new field. If
so, add it to the gateway's list for that object. If not, add it to `forwarded` below.
"""

from __future__ import annotations

import importlib
from collections.abc import Collection
from typing import Any, NamedTuple

import pytest

from coe.gateway.access.clients import Refused
from coe.gateway.protocols import anthropic, responses
from coe.gateway.protocols.base import CHAT_COMPLETIONS, Protocol
from coe.gateway.routes.comparable import CACHE_OPTIONS, COMPARABLE_FIELDS, reason_against

pytestmark = pytest.mark.slow

HELLO = [{"role": "user", "content": "Hello"}]
REQUESTS: dict[Protocol, dict[str, Any]] = {
    CHAT_COMPLETIONS: {"model": "m", "messages": HELLO},
    responses.RESPONSES: {"model": "m", "input": "Hello", "tools": [{"type": "function", "name": "f"}]},
    anthropic.MESSAGES: {"model": "m", "messages": HELLO, "tools": [{"name": "f", "input_schema": {}}]},
}


class Fields(NamedTuple):
    """The fields of one object in a request. `parent` is the request's key that holds it, or empty for the request."""

    protocol: Protocol
    parent: str
    types: tuple[str, ...]
    accepted: Collection[str]
    forwarded: Collection[str] = ()


OBJECTS = {
    "chat": Fields(
        CHAT_COMPLETIONS,
        "",
        ("openai.types.chat.completion_create_params:CompletionCreateParamsStreaming",),
        COMPARABLE_FIELDS,
        (
            *("audio", "modalities", "top_logprobs", "web_search_options", "moderation"),  # more than a text reply
            *("logit_bias", "prediction"),  # tied to one model
            *("functions", "function_call"),  # replaced by tools
        ),
    ),
    "chat-cache": Fields(
        CHAT_COMPLETIONS,
        "prompt_cache_options",
        ("openai.types.chat.completion_create_params:PromptCacheOptions",),
        CACHE_OPTIONS,
    ),
    "responses": Fields(
        responses.RESPONSES,
        "",
        ("openai.types.responses.response_create_params:ResponseCreateParamsStreaming",),
        (*responses.SAME, *responses.TRANSLATED, *responses.LEFT_OUT),
        (
            *responses.STATEFUL,
            *("background_options", "context_management", "storage_routing", "access_programs"),  # at the provider
            *("image", "moderation", "top_logprobs"),
        ),
    ),
    "responses-cache": Fields(
        responses.RESPONSES,
        "prompt_cache_options",
        ("openai.types.responses.response_create_params:PromptCacheOptions",),
        CACHE_OPTIONS,
        ("prewarm", "comparison_response_id"),  # about the expensive model's own cache
    ),
    "responses-text": Fields(
        responses.RESPONSES, "text", ("openai.types.responses:ResponseTextConfigParam",), responses.OF_TEXT
    ),
    "responses-reasoning": Fields(
        responses.RESPONSES,
        "reasoning",
        ("openai.types.shared_params:Reasoning",),
        responses.OF_REASONING,
        ("mode", "experimental"),
    ),
    "responses-tool": Fields(
        responses.RESPONSES,
        "tools",
        ("openai.types.responses:FunctionToolParam",),
        ("type", *responses.OF_TOOLS),
        ("allowed_callers", "async", "defer_loading", "output_schema"),
    ),
    "messages": Fields(
        anthropic.MESSAGES,
        "",
        (
            "anthropic.types.message_create_params:MessageCreateParamsStreaming",
            "anthropic.types.beta.message_create_params:MessageCreateParamsStreaming",
        ),
        # The client sends the last three as headers.
        (*anthropic.SAME, *anthropic.TRANSLATED, *anthropic.LEFT_OUT, "betas", "user_profile_id", "workspace_id"),
        (
            *("container", "thread", "compaction", "mcp_servers", "diagnostics"),  # state at the provider
            *("resumption", "server_timeout_minutes"),  # long work at the provider
            *("inference_geo", "billing_policy", "fallbacks", "fallback_credit_token"),  # who answers, and who pays
        ),
    ),
    "messages-output": Fields(
        anthropic.MESSAGES,
        "output_config",
        ("anthropic.types:OutputConfigParam", "anthropic.types.beta:BetaOutputConfigParam"),
        anthropic.OF_OUTPUT_CONFIG,
        ("task_budget",),
    ),
    "messages-tool": Fields(
        anthropic.MESSAGES,
        "tools",
        ("anthropic.types:ToolParam", "anthropic.types.beta:BetaToolParam"),
        anthropic.OF_TOOLS,
        ("allowed_callers", "defer_loading", "input_examples"),
    ),
}


def declared_fields(path):
    module, _, name = path.partition(":")
    return set(getattr(importlib.import_module(module), name).__annotations__)


def is_forwarded(protocol, request):
    try:
        chat = protocol.as_chat(request)
    except Refused:
        return True
    return bool(protocol.reason_against(request, is_native=True) or reason_against(chat))


@pytest.mark.parametrize("fields", OBJECTS.values(), ids=OBJECTS)
def test_every_field_of_the_client_is_classified(fields):
    declared = set().union(*map(declared_fields, fields.types))

    assert declared - {*fields.accepted, *fields.forwarded} == set()
    assert declared & set(fields.accepted)
    assert not set(fields.accepted) & set(fields.forwarded)


@pytest.mark.parametrize("fields", OBJECTS.values(), ids=OBJECTS)
def test_other_fields_keep_a_request_from_the_cheap_models(fields):
    request = REQUESTS[fields.protocol]
    assert not is_forwarded(fields.protocol, request)

    for name in (*fields.forwarded, "added_next_year"):
        if fields.parent == "tools":
            change = {"tools": [{**request["tools"][0], name: True}]}
        else:
            change = {fields.parent: {name: True}} if fields.parent else {name: True}
        assert is_forwarded(fields.protocol, request | change), name
