"""What a team's token shows and allows at the gateway, and what takes an operator's."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import pytest
from openai import OpenAI, PermissionDeniedError

from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.io.web.tokens import new_token, token_entry
from coe.types import Access
from tests.gateway.gateway_case import SUM, config
from tests.gateway.provider_case import body_of, respond, running
from tests.gateway.tenants_case import Tenants, tenants, write

SECRET = {**SUM, "messages": [{"role": "user", "content": "Ms Example earns 81234. The answer is a number."}]}
STORED = (
    ("GET", "/v1/files"),
    ("GET", "/v1/files/file-1/content"),
    ("POST", "/v1/files"),
    ("DELETE", "/v1/files/file-1"),
    ("POST", "/v1/batches"),
    ("GET", "/v1/chat/completions"),
    ("POST", "/v1/chat/completions/chatcmpl-1"),
    ("GET", "/v1/responses/resp_1"),
    ("DELETE", "/v1/models/gpt-4o-fine"),
    ("GET", "/v1/organization/users"),
    ("POST", "/v1/realtime/client_secrets"),
    ("GET", "/files"),
    ("GET", "/v1/embeddings%2F%2e%2e%2Ffiles"),
    ("GET", "/v1/models/%252e%252e%252ffiles"),
)


@pytest.fixture
def case(tmp_path: Path) -> Iterator[Tenants]:
    with tenants(tmp_path, judge="person") as running:
        running.hosted.answers |= {"a": "The answer is 7."}
        running.own.answers |= {"b": "The answer is 7."}
        yield running


def view(case: Tenants, name: str) -> Any:
    """What the page shows to the token of a client."""
    return case.ask(case.tokens[name], "GET", "/live.json").raise_for_status().json()


def test_a_team_sees_and_judges_its_own_requests(case: Tenants) -> None:
    case.ask(case.tokens["anna"], json=SECRET, headers={"x-coe-team": "payroll"})
    case.ask(case.tokens["ben"])
    case.settle()
    anna, ben, olga = (view(case, name) for name in ("anna", "ben", "olga"))
    assert "81234" in str(anna)
    assert "81234" not in str(ben)
    assert "81234" in str(olga)
    assert [[client["name"] for client in each["clients"]] for each in (anna, ben)] == [["anna · payroll"], ["ben"]]
    assert sorted(client["name"] for client in olga["clients"]) == ["anna · payroll", "ben"]
    (route,), (whole,) = ben["routes"], olga["routes"]
    assert route.keys() == whole.keys() - {"forwarded"} | {"team"}, "prompts of others name what is not compared"
    (task,), (known, _) = route["tasks"], whole["tasks"]
    assert (task.keys(), task["status"], task["seen"]) == (known.keys(), "watching", None)
    assert (route["requests"], route["month"]["usd"], route["unjudged"]) == (1, pytest.approx(200e-6), 1)
    (pair,) = anna["routes"][0]["pairs"]
    chosen = {"pair": pair["name"], "better": "first"}
    assert case.ask(case.tokens["ben"], path="/judgements", json=chosen).json() == {"ok": True}
    assert len(view(case, "olga")["routes"][0]["pairs"]) == 2, "nobody judges for others"
    assert case.ask(case.tokens["anna"], path="/judgements", json=chosen).json() == {"ok": True}
    assert len(view(case, "olga")["routes"][0]["pairs"]) == 1


def test_a_task_is_switched_by_an_operator(case: Tenants) -> None:
    case.ask(case.tokens["anna"])
    case.settle()
    (route,) = case.gateway.service.routes.values()
    (task,) = route.state.proofs
    route.state.proofs[task].status = "proved"
    told = {"route": "gpt-4o", "task": task}
    refused = case.ask(case.tokens["anna"], path="/saving", json=told)
    assert (refused.status_code, route.state.proofs[task].status) == (403, "proved")
    assert "role operator" in refused.json()["error"]["message"]
    assert case.ask(case.tokens["olga"], path="/saving", json=told).status_code == 200
    assert route.state.proofs[task].status == "saving"


def test_a_team_reports_the_outcomes_of_its_own_replies(tmp_path: Path) -> None:
    with tenants(tmp_path, judge="outcomes") as case:
        case.hosted.answers |= {"a": "The answer is 7."}
        case.own.answers |= {"b": "The answer is 7."}
        (route,) = case.gateway.service.routes.values()
        for is_early in (True, False):
            case.hosted.pauses_s["a"] = 0.3 if is_early else 0.0
            reply = case.ask(case.tokens["anna"]).json()["id"]
            if not is_early:
                case.settle()
            before = len(route.state.unjudged)
            told = {"id": reply, "good": False}
            assert case.ask(case.tokens["ben"], path="/v1/outcomes", json=told).status_code == 200
            case.settle()
            (proof,) = route.state.proofs.values()
            assert len(route.state.unjudged) == 1
            assert before == (0 if is_early else 1)
            told["good"] = True
            assert case.ask(case.tokens["anna"], path="/v1/outcomes", json=told).status_code == 200
            assert len(route.state.unjudged) == 0
        assert proof.tallies[0].judged_worse == 2


def test_what_is_stored_at_the_provider_takes_an_operator(case: Tenants) -> None:
    statuses = {asked: case.ask(case.tokens["anna"], *asked).status_code for asked in STORED}
    assert set(statuses.values()) <= {400, 403}, statuses
    assert case.paid == []
    assert case.ask(case.tokens["olga"], "GET", "/v1/files").status_code == 200
    assert len(case.paid) == 1
    refused = case.ask(case.tokens["anna"], "GET", "/v1/files").json()["error"]["message"]
    assert "endpoints: [files]" in refused


def test_coe_yaml_opens_endpoints_to_every_token(tmp_path: Path) -> None:
    with tenants(tmp_path, endpoints=["files", "/v1/batches/", "live.json"]) as case:
        case.ask(case.tokens["anna"], json=SECRET)
        case.settle()
        assert [client["name"] for client in view(case, "ben")["clients"]] == ["anna"]
        found = {path: case.ask(case.tokens["ben"], "GET", path).status_code for _, path in STORED}
    assert [path for path, status in found.items() if status == 200] == [
        "/v1/files",
        "/v1/files/file-1/content",
        "/v1/files/file-1",
        "/v1/batches",
        "/v1/models/gpt-4o-fine",
        "/files",
    ]


@pytest.mark.parametrize("wrong", ["", "/", "a b", "..%2f", "*"])
def test_an_endpoint_is_a_path(wrong: str) -> None:
    with pytest.raises(ValueError, match="endpoints"):
        Access.model_validate({"endpoints": [wrong]})


def test_the_config_travels_as_json() -> None:
    told = {**config("http://127.0.0.1:1"), "access": {"endpoints": ["files"]}}
    assert read_config(read_config(told).model_dump(mode="json")).access.endpoints == ("/files",)


@pytest.mark.parametrize("key", [None, "sk-anything"])
def test_beside_tokens_anyone_is_one_more_team(tmp_path: Path, key: str | None) -> None:
    with tenants(tmp_path, anyone=True, judge="outcomes") as case:
        case.hosted.answers |= {"a": "The answer is 7."}
        case.own.answers |= {"b": "The answer is 7."}
        reply = case.ask(case.tokens["anna"], json=SECRET).json()["id"]
        case.settle()
        assert "anna" not in case.ask(key, "GET", "/live.json").text
        assert case.ask(None, "GET", "/v1/files").status_code == 403
        assert case.ask(key, path="/outcomes", json={"id": reply, "good": True}).status_code == 200
        (route,) = case.gateway.service.routes.values()
        assert len(route.state.unjudged) == 1, "nobody reports on another's reply"


def test_on_ones_own_machine_all_is_open(tmp_path: Path) -> None:
    with tenants(tmp_path, is_local=True, tokens=None) as case:
        assert httpx.get(f"{case.url}/v1/files").status_code == 200
        assert httpx.get(f"{case.url}/live.json").json()["routes"][0]["tasks"] == []


@pytest.mark.parametrize("endpoints", [[], ["responses"]])
def test_a_stored_reply_is_continued_by_the_team_that_got_it(endpoints: list[str]) -> None:
    """The provider cannot tell the teams apart: all of them use the operator's account."""
    numbers = itertools.count()

    async def responses(_scope: Any, receive: Any, send: Any) -> None:
        asked = json.loads(await body_of(receive))
        reply = {"id": f"resp_{next(numbers)}", "object": "response", "model": asked["model"]}
        if asked.get("stream"):
            event = json.dumps({"type": "response.created", "response": reply})
            await respond(
                send, 200, f"event: response.created\ndata: {event}\n\n", {"content-type": "text/event-stream"}
            )
        else:
            await respond(send, 200, reply)

    with TemporaryDirectory() as folder, running(responses) as address:
        told = config(address) | {"is_local": False}
        path, tokens = Path(folder) / "tokens.yaml", {name: new_token() for name in ("anna", "ben")}
        write(path, *(token_entry(name, token) for name, token in tokens.items()))
        told["access"] = {"tokens": str(path), "endpoints": endpoints}
        with running(Gateway(read_config(told))) as url:
            anna, ben = (OpenAI(base_url=f"{url}/v1", api_key=token, max_retries=0) for token in tokens.values())
            first = anna.responses.create(model="gpt-4o", input="My diagnosis is X").id
            (event,) = anna.responses.create(model="gpt-4o", input="And now?", stream=True, previous_response_id=first)
            assert event.type == "response.created"
            for previous in (first, event.response.id):
                if endpoints:
                    assert ben.responses.create(model="gpt-4o", input="?", previous_response_id=previous).id
                else:
                    with pytest.raises(PermissionDeniedError, match="belongs to another team"):
                        ben.responses.create(model="gpt-4o", input="?", previous_response_id=previous)
