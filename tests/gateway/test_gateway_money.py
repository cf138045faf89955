"""Whose money a request to the gateway spends: the operator's for a token, the client's own for its own key."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from coe.io.web.tokens import token_entry
from tests.gateway.gateway_case import SUM, ledger, wait_until
from tests.gateway.tenants_case import OPERATORS, STRANGERS, Tenants, tenants, write


def asked_everything(case: Tenants, key: str) -> list[int]:
    """The statuses of requests by which somebody could spend the operator's money, twice each."""
    names = ("gpt-4o", "a", "b", "dear", "o3")
    asked = [("/v1/chat/completions", {**SUM, "model": name}) for name in names]
    asked += [("/v1/embeddings", {"model": name, "input": "x"}) for name in names]
    found = [case.ask(key, path=path, json=body).status_code for path, body in asked * 2]
    case.settle()
    return found


def test_a_clients_own_key_pays_for_its_requests_and_opens_nothing_else(tmp_path: Path) -> None:
    with tenants(tmp_path) as case:
        statuses = asked_everything(case, STRANGERS)
        assert case.paid == []
        assert {seen.headers["authorization"] for seen in case.hosted.seen} == {f"Bearer {STRANGERS}"}
        assert statuses == [200, 200, 401, 200, 200] * 4, "only b is not at the provider of the key"
        reply = case.ask(STRANGERS)
        assert (reply.json()["model"], reply.headers["x-coe-cost-usd"]) == ("gpt-4o-2026", "0.000200000")
        stream = case.ask(STRANGERS, json={**SUM, "stream": True})
        assert stream.text.endswith("data: [DONE]\n\n")
        assert reply.headers["x-coe-tier"] == stream.headers["x-coe-tier"] == "2"


@pytest.mark.parametrize("own_keys", [None, True])
def test_a_server_that_asks_for_no_key_proves_none(tmp_path: Path, own_keys: bool | None) -> None:
    with tenants(tmp_path, dear="own", own_keys=own_keys) as case:
        assert set(asked_everything(case, "anything")) == {401}
        assert "Send a gateway token" in case.ask("anything").json()["error"]["message"]
        prompts = [seen for seen in [*case.hosted.seen, *case.own.seen] if seen.json["messages"]]
        assert prompts == []
        assert len(case.own.seen) <= 1, "it is asked once whether it refuses an invented key"


@pytest.mark.parametrize(("key", "own_keys"), [(STRANGERS, True), (OPERATORS, None)])
def test_a_key_opens_cheap_answers_where_the_operator_says_so_or_it_is_the_operators_own(
    tmp_path: Path, key: str, own_keys: bool | None
) -> None:
    with tenants(tmp_path, own_keys=own_keys) as case:
        assert case.ask("sk-wrong").status_code == 401
        assert case.ask("sk-wrong", json={**SUM, "model": "b"}).status_code == 401
        for _ in range(2):
            assert case.ask(key).json()["model"] == "gpt-4o-2026"
            case.settle()
        for proof in case.gateway.service.routes["gpt-4o"].state.proofs.values():
            proof.status = "saving"
        assert case.ask(key).json()["model"] in ("a-2026", "b-2026")
        assert case.ask(key, json={**SUM, "model": "b"}).json()["model"] == "b-2026"


def test_the_operators_own_key_teaches_the_routes_from_its_first_request(tmp_path: Path) -> None:
    with tenants(tmp_path) as case:
        case.ask(OPERATORS)
        case.settle()
        (route,) = case.gateway.service.routes.values()
        assert [proof.seen for proof in route.state.proofs.values()] == [1]


@pytest.mark.slow
def test_strangers_cannot_fill_the_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.gateway.access.own_keys.MAX_HELD_BYTES", 3000)
    with tenants(tmp_path, max_body_bytes=2000) as case, ThreadPoolExecutor(2) as threads:
        case.hosted.pauses_s["gpt-4o"] = 1.0
        large = {**SUM, "user": "x" * 1200}
        waiting = [threads.submit(case.ask, STRANGERS, json=large) for _ in range(2)]
        wait_until(lambda: len(case.hosted.seen) == 2)
        refused = case.ask(STRANGERS, json=large)
        assert (refused.status_code, refused.headers["retry-after"]) == (429, "1")
        assert case.ask(case.tokens["anna"], json=large).status_code == 200
        assert [each.result().status_code for each in waiting] == [200, 200]
        assert case.ask(STRANGERS, json=large).status_code == 200


def test_keys_of_providers_can_be_refused(tmp_path: Path) -> None:
    with tenants(tmp_path, own_keys=False) as case:
        assert set(asked_everything(case, STRANGERS)) == {401}
        assert case.ask(STRANGERS, "GET", "/v1/models").status_code == 401
        assert case.hosted.seen == case.own.seen == []
        for key in (case.tokens["anna"], OPERATORS):
            assert case.ask(key).status_code == 200


def test_a_revoked_token_stays_revoked_and_is_sent_to_nobody(tmp_path: Path) -> None:
    """Also one that was not made by us, and so looks like a provider's key."""
    with tenants(tmp_path) as case:
        path, foreign = tmp_path / "tokens.yaml", "a-token-made-by-hand"
        write(path, token_entry("anna", foreign))
        assert case.ask(foreign).status_code == 200
        case.settle()
        write(path)
        before = len(case.hosted.seen) + len(case.own.seen)
        assert case.ask(foreign).status_code == case.ask(case.tokens["revoked"]).status_code == 401
        assert len(case.hosted.seen) + len(case.own.seen) == before


def test_strangers_leave_nothing_behind(tmp_path: Path) -> None:
    with tenants(tmp_path) as case:
        service = case.gateway.service
        for number in range(8):
            long = {**SUM, "model": f"{number} my private text " + "x" * 10_000}
            for body in (SUM, long):
                assert case.ask(f"sk-{number}", json=body, headers={"x-coe-team": f"team-{number}"}).status_code == 401
        case.ask(STRANGERS)
        (route,) = service.routes.values()
        assert (route.state.bill.by_client, route.state.requests, route.state.outages) == ({}, {}, {})
        assert len(service.clients._accepted) == 0
    written = b"".join(path.read_bytes() for path in (tmp_path / "state").rglob("*.json*"))
    assert b"private" not in written
    assert b"key-" not in written
    assert len(written) < 5_000


def test_a_known_client_writes_no_text_into_the_ledger_either(tmp_path: Path) -> None:
    with tenants(tmp_path) as case:
        for path in ("/v1/chat/completions", "/v1/embeddings"):
            for name in ("my private text", "gpt-4.1"):
                case.ask(case.tokens["anna"], path=path, json={**SUM, "model": name})
        case.settle()
    names = [line[2] for line in ledger(tmp_path) if line[0] == "B"]
    assert sorted(names) == ["gpt-4.1", "gpt-4.1", "unknown", "unknown"], "a model with a known price keeps its name"


@pytest.mark.parametrize("key", ["EMPTY", "unused", "none", "ollama"])
def test_on_ones_own_machine_a_word_in_place_of_a_key_is_none(tmp_path: Path, key: str) -> None:
    """OpenAI's client demands some key."""
    with tenants(tmp_path, is_local=True, tokens=None) as case:
        assert case.ask(key).status_code == 200
        assert {seen.headers["authorization"] for seen in case.hosted.seen} == {f"Bearer {OPERATORS}"}
        rebound = {"host": "elsewhere.example", "authorization": f"Bearer {key}"}
        assert httpx.post(f"{case.url}/v1/chat/completions", json=SUM, headers=rebound).status_code == 401
