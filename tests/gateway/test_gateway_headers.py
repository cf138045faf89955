"""What a provider gets of a request beside its body."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.gateway.access.headers import without_key
from coe.types import Access
from tests.gateway.tenants_case import OPERATORS, STRANGERS, tenants

NEEDED = {
    "accept": "application/json",
    "content-type": "application/json",
    "openai-beta": "assistants=v2",
    "idempotency-key": "1",
    "user-agent": "shop/1",
}
INTERNAL = {
    "cookie": "session=secret",
    "proxy-authorization": "Basic secret",
    "x-forwarded-for": "10.0.0.7",
    "x-forwarded-user": "anna@example.com",
    "x-api-key": "secret",
    "x-amzn-oidc-data": "secret",
    "traceparent": "00-1-2-3",
    "x-request-id": "mine-1",
    "x-coe-team": "payroll",
    "referer": "https://intranet.example/payroll",
    "x-title": "Payroll",
}
SENT_ANYWAY = {"host", "connection", "content-length", "authorization", "accept-encoding"}


@pytest.mark.parametrize("who", ["anna", "own key"])
def test_a_provider_gets_the_headers_that_it_needs(tmp_path: Path, who: str) -> None:
    with tenants(tmp_path) as case:
        key = STRANGERS if who == "own key" else case.tokens[who]
        for path in ("/v1/chat/completions", "/v1/embeddings"):
            headers = {**NEEDED, **INTERNAL, "openai-organization": "org-1"}
            assert case.ask(key, path=path, headers=headers).status_code == 200
        case.settle()
        seen = [*case.hosted.seen, *case.own.seen]
    account = {"openai-organization"} if who == "own key" else set()
    names = {name for request in seen for name in request.headers}
    assert names - SENT_ANYWAY == set(NEEDED) | account
    assert not any(token in str(request) for request in seen for token in case.tokens.values())


def test_coe_yaml_names_further_headers(tmp_path: Path) -> None:
    with tenants(tmp_path, headers=["X-Title"]) as case:
        case.ask(case.tokens["anna"], headers=INTERNAL)
        assert (case.hosted.seen[0].headers.get("x-title"), case.hosted.seen[0].headers.get("cookie")) == (
            "Payroll",
            None,
        )


@pytest.mark.parametrize("name", ["Cookie", "authorization", "x title", ""])
def test_some_headers_are_never_sent(name: str) -> None:
    with pytest.raises(ValueError, match="headers"):
        Access.model_validate({"headers": [name]})


def test_a_refused_key_of_the_operator_is_shown_to_nobody(tmp_path: Path) -> None:
    """Providers repeat the key in their error."""
    with tenants(tmp_path) as case:
        case.hosted.keys = set()
        for path in ("/v1/chat/completions", "/v1/embeddings"):
            refused = case.ask(case.tokens["anna"], path=path)
            assert (refused.status_code, refused.json()["error"]["code"]) == (401, "invalid_api_key")
            assert "rejected the gateway's API key" in refused.json()["error"]["message"]
            assert OPERATORS[:4] not in refused.text
            assert STRANGERS[:4] in case.ask(STRANGERS, path=path).text, "the client's own is its own affair"
    assert without_key(400, b"no access with sk-1", "sk-1", "dear") == b"no access with ***"
