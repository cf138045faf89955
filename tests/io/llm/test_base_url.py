"""Where requests to a server go, and the header that carries its key."""

from __future__ import annotations

import doctest

import pytest

from coe.io.llm import base_url as openai_address
from coe.io.llm.base_url import OpenAIAddress


def test_the_example_of_the_module() -> None:
    failed, tried = doctest.testmod(openai_address)
    assert (failed, tried) == (0, 3)


@pytest.mark.parametrize(
    ("address", "target", "url", "header"),
    [
        ("http://vllm:8000/v1", "/chat/completions", "http://vllm:8000/v1/chat/completions", "authorization"),
        (
            "https://api.anthropic.com/v1",
            "/messages?beta=true",
            "https://api.anthropic.com/v1/messages?beta=true",
            "x-api-key",
        ),
        (
            "https://api.anthropic.com/v1",
            "/chat/completions",
            "https://api.anthropic.com/v1/chat/completions",
            "authorization",
        ),
        (
            "https://a.test/x/chat/completions?api-version=1",
            "/files?after=2",
            "https://a.test/x/files?after=2&api-version=1",
            "api-key",
        ),
    ],
)
def test_each_protocol_has_its_own_header(address: str, target: str, url: str, header: str) -> None:
    at = OpenAIAddress(address)
    assert (at.url(target), at.key_header("k", target)[0]) == (url, header)
