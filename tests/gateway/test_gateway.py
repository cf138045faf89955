"""A route in service: the models it asks, the client's reply, the evidence and the cost."""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import openai
import pytest
from openai import OpenAI

from coe.errors import InvalidInput
from coe.gateway.access.clients import ClientList, Refused
from coe.gateway.accounting.retention import states_in
from coe.gateway.app import refuse_several
from coe.gateway.calls import ProviderReply
from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.gateway.judges import Pair, judge_for
from coe.gateway.routes.report import routes_report
from coe.io.llm.streams import as_stream
from coe.io.storage import files
from coe.io.web.tokens import new_token, token_entry
from coe.types import Access, BearerTokens
from tests.gateway.gateway_case import (
    ANSWERS,
    CHEAP_USD,
    DEAR_USD,
    SUM,
    Case,
    abandon_request,
    behind,
    config,
    ledger,
    served,
    wait_until,
)
from tests.gateway.provider_case import Provider, running


@pytest.fixture
def case(tmp_path: Path) -> Iterator[Case]:
    with served(tmp_path) as running:
        yield running


def test_shadow_mode_calls_cheap_models_after_the_expensive_reply(case: Case) -> None:
    assert case.ask().model == "gpt-4o-2026"
    case.settle()
    assert case.provider.models()[0] == "gpt-4o"
    assert sorted(case.provider.models()[1:]) == ["a", "b"]
    (proof,) = case.route.state.proofs.values()
    assert (proof.seen, proof.tallies[0].early, proof.tallies[0].worse) == (1, 1, 0)


def test_saving_route_sends_one_complete_cheap_reply(case: Case) -> None:
    case.save()
    before = len(case.provider.models())
    raw = case.client.chat.completions.with_raw_response.create(
        model="gpt-4o", messages=[{"role": "user", "content": "17+25? The answer is a number."}]
    )
    reply = raw.parse()
    assert (reply.model, reply.choices[0].message.content) in [
        ("a-2026", "The answer is 42."),
        ("b-2026", "answer is 42"),
    ]
    assert raw.headers["x-coe-votes"] == "2/2"
    assert reply.model_extra is not None
    assert reply.model_extra["coe"]["usd"] == pytest.approx(2 * CHEAP_USD)
    assert sorted(case.provider.models()[before:]) == ["a", "b"]


def test_expensive_model_answers_if_cheap_models_disagree(case: Case) -> None:
    case.save()
    case.provider.answers["b"] = "The answer is 41."
    assert case.ask().model == "gpt-4o-2026"
    assert "".join(c.choices[0].delta.content or "" for c in case.ask(stream=True)) == "The answer is 42."


def test_reply_cost_is_the_sum_of_its_calls(case: Case) -> None:
    """Nothing is said where one of them may have been billed without a reply."""
    case.save()

    def cost() -> tuple[str | None, float | None]:
        raw = case.client.chat.completions.with_raw_response.create(**SUM)
        own = (raw.parse().model_extra or {}).get("coe", {})
        return raw.headers.get("x-coe-cost-usd"), own.get("usd")

    assert cost() == (f"{2 * CHEAP_USD:.9f}", pytest.approx(2 * CHEAP_USD))
    case.provider.faults = ["cut"]
    assert cost() == (None, None)
    case.provider.answers["b"] = "The answer is 41."
    assert cost() == (f"{2 * CHEAP_USD + DEAR_USD:.9f}", None)


def calls_in(folder: Path) -> list[tuple[str, str]]:
    """Model and status of each call in the ledger."""
    return [(line[2], line[8]) for line in ledger(folder) if line[0] == "B"]


def test_stream_that_begins_after_a_disconnect_is_closed_and_billed(
    case: Case, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    case.save()
    case.provider.answers["b"] = "The answer is 41."
    ask_first, ask_expensive = case.route._answer_cheap_first, case.route._call_expensive
    waiting: list[asyncio.Task[None]] = []

    async def first(*given: Any) -> None:
        task = asyncio.current_task()
        assert task is not None
        waiting.append(task)
        await ask_first(*given)

    async def then_gone(*given: Any) -> ProviderReply:
        passed = await ask_expensive(*given)
        assert passed.rest is not None
        asyncio.get_running_loop().call_soon(waiting.pop().cancel)
        return passed

    monkeypatch.setattr(case.route, "_answer_cheap_first", first)
    monkeypatch.setattr(case.route, "_call_expensive", then_gone)
    with pytest.raises(openai.APIError):
        case.ask(stream=True)
    wait_until(lambda: ("dear", "cancelled") in calls_in(tmp_path))
    (billing,) = case.gateway.service._bills.values()
    assert not billing.is_busy


def test_agreed_reply_is_streamed_on_request(case: Case) -> None:
    case.save()
    chunks = list(case.ask(stream=True, stream_options={"include_usage": True}))
    assert {chunk.model for chunk in chunks} <= {"a-2026", "b-2026"}
    assert "42" in "".join(c.choices[0].delta.content or "" for c in chunks if c.choices)
    assert chunks[-1].usage is not None
    assert chunks[-1].usage.total_tokens == 15


def test_ledger_has_the_exact_tokens_of_every_call(tmp_path: Path) -> None:
    with served(tmp_path) as case:
        for _ in range(5):
            case.ask()
        case.provider.answers["a"] = "The answer is 7."
        case.save()
        case.ask()
        case.ask(stream=True).close()
        case.settle()
        billed = Counter(case.provider.billed)
    calls = [line for line in ledger(tmp_path) if line[0] == "B"]
    assert Counter(call[2] for call in calls) == {"a": billed["a"], "b": billed["b"], "dear": billed["gpt-4o"]}
    assert sum(call[11] for call in calls) == 10 * billed.total()
    assert sum(call[9] for call in calls) == pytest.approx(
        CHEAP_USD * (billed["a"] + billed["b"]) + DEAR_USD * billed["gpt-4o"]
    )


def test_damaged_file_of_an_earlier_gateway_does_not_block_the_ledger(tmp_path: Path) -> None:
    (tmp_path / "ledger").mkdir()
    (tmp_path / "ledger/20260101T000000-0.calls").write_bytes(b"\xff" * 10)
    with served(tmp_path) as case:
        case.ask()
        wait_until(lambda: calls_in(tmp_path))
        assert ("dear", "ok") in calls_in(tmp_path)  # while it runs: at its end everything is written anyway


def test_route_state_survives_a_gateway_restart(tmp_path: Path) -> None:
    provider = Provider(answers=dict(ANSWERS))
    with running(provider) as address:
        with behind(address, provider, tmp_path) as case:
            case.save()
        with behind(address, provider, tmp_path) as case:
            case.ask()
            assert case.ask().model in ("a-2026", "b-2026")
        with behind(address, provider, tmp_path, worse="at most 1%") as case:
            (proof,) = case.route.state.proofs.values()
            assert (proof.status, proof.seen, proof.worse) == ("watching", 1, 0.01)


def test_client_key_gets_no_cheap_reply_until_the_provider_accepts_it(case: Case) -> None:
    case.save()
    case.provider.keys = {"sk-client", "", "sk-new"}
    with pytest.raises(openai.AuthenticationError, match="Incorrect API key"):
        case.client.with_options(api_key="sk-wrong").chat.completions.create(**SUM)
    other = case.client.with_options(api_key="sk-new")
    assert other.chat.completions.create(**SUM).model == "gpt-4o-2026"
    assert other.chat.completions.create(**SUM).model in ("a-2026", "b-2026")


def test_key_accepted_by_one_provider_is_not_trusted_at_another() -> None:
    clients = ClientList(Access())
    client = clients.client("POST", {"authorization": "Bearer anything"})
    own, other = frozenset({"http://vllm:8000"}), frozenset({"https://api.openai.com"})
    clients.accept(client, own)
    assert clients.is_accepted(client, own)
    assert not clients.is_accepted(client, other)


def test_keys_are_sent_only_to_their_provider(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A token of ours goes nowhere; a client's key to the expensive model's provider alone."""
    token = new_token()
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("anna", token),)))
    monkeypatch.setenv("CHEAP_KEY", "sk-cheap")
    monkeypatch.setenv("DEAR_KEY", "sk-dear")
    cheap = Provider(answers={"a": "The answer is 42.", "b": "The answer is 42."})
    dear = Provider(answers={"gpt-4o": "The answer is 42."})
    with running(cheap) as there, running(dear) as here:
        told = config(here)
        for name in ("a", "b"):
            told["models"][name] |= {"at": f"{there}/v1", "key": "CHEAP_KEY"}
        told["models"]["dear"]["key"] = "DEAR_KEY"
        gateway = Gateway(read_config({**told, "access": {"tokens": str(tmp_path / "tokens.yaml")}, "is_local": False}))
        with running(gateway) as url:
            for key in (token, "sk-client"):
                OpenAI(base_url=url, api_key=key).chat.completions.create(
                    **SUM, extra_headers={"x-secret": key, "openai-organization": "org-1"}
                )
            wait_until(lambda: len(cheap.seen) == 2)
            with pytest.raises(openai.AuthenticationError, match="invalid or has been revoked"):
                OpenAI(base_url=url, api_key=new_token()).models.list()
        on_this_machine = {**told, "access": {"tokens": str(tmp_path / "tokens.yaml")}, "is_local": True}
        with running(Gateway(read_config(on_this_machine))) as url:
            assert httpx.post(f"{url}/v1/chat/completions", json=SUM).status_code == 401, (
                "tokens that are named are needed"
            )
    assert {seen.headers["authorization"] for seen in cheap.seen} == {"Bearer sk-cheap"}
    assert not any("x-secret" in seen.headers for seen in cheap.seen)
    # now and then a request is asked again, to compare
    asked = {(seen.headers["authorization"], seen.headers.get("openai-organization")) for seen in dear.seen}
    assert asked == {("Bearer sk-dear", None), ("Bearer sk-client", "org-1")}


def test_comparisons_are_billed_to_the_clients_account(case: Case) -> None:
    """They are made with its key, which may belong to several organizations."""
    case.client.chat.completions.create(**SUM, extra_headers={"openai-organization": "org-1", "openai-project": "p"})
    case.settle()
    assert {"a", "b", "gpt-4o"} <= set(case.provider.models())
    accounts = {(s.headers.get("openai-organization"), s.headers.get("openai-project")) for s in case.provider.seen}
    assert accounts == {("org-1", "p")}


def test_configured_model_is_called_at_its_own_endpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    """By its own name or its provider's, with its key; but not for a stranger, whose key nobody has accepted."""
    access = {"own_keys": True}
    monkeypatch.setenv("CHEAP_KEY", "sk-cheap")
    cheap, dear = Provider(), Provider(answers=dict(ANSWERS), keys={"sk-client"})
    with running(cheap) as there, running(dear) as here:
        told = config(here) | {"is_local": False, "access": access}
        told["models"]["a"] |= {"openai": "a-1", "at": f"{there}/v1", "key": "CHEAP_KEY"}
        told["models"]["unused"] = {**told["models"]["a"], "openai": "u-1"}
        with running(Gateway(read_config(told))) as url:
            client = OpenAI(base_url=f"{url}/v1", api_key="sk-client", max_retries=0)
            with pytest.raises(openai.AuthenticationError, match="first send a request to gpt-4o with your key"):
                client.chat.completions.create(**{**SUM, "model": "a"})
            client.chat.completions.create(**{**SUM, "messages": []})
            for name in ("a", "a-1", "unused"):
                client.chat.completions.create(**{**SUM, "model": name})
                client.post("/embeddings", cast_to=object, body={"model": name, "input": "x"})
            assert client.chat.completions.create(**{**SUM, "model": "dear"}).model == "gpt-4o-2026"
    assert [seen.json["model"] for seen in cheap.seen] == ["a-1"] * 4 + ["u-1"] * 2
    assert {seen.headers["authorization"] for seen in cheap.seen} == {"Bearer sk-cheap"}


def test_routes_can_be_reconfigured_under_load(case: Case) -> None:
    case.save()
    case.provider.pauses_s["gpt-4o"] = 0.5
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(case.client.chat.completions.create, model="gpt-4o", messages=[])
        wait_until(lambda: len(case.provider.models()) == 4)
        told = case.gateway.service.config.model_dump(exclude_none=True)
        told["routes"]["new"] = {"ask": ["a"], "else": "b"}
        case.reconfigure(told)
        assert slow.result().model == "gpt-4o-2026"
    assert [model.id for model in case.client.models.list()] == ["gpt-4o", "new"]
    assert case.ask(model="new").model == "b-2026"
    assert case.ask().model in ("a-2026", "b-2026")
    with pytest.raises(InvalidInput, match=r"routes: new.else"):
        case.reconfigure({**told, "routes": {"new": {"ask": ["a"], "else": "c"}}})
    assert case.ask(model="new").model == "b-2026"


@pytest.mark.parametrize("fault", [429, 500, "hang", "cut", "page", "error"])
def test_no_request_fails_while_the_expensive_model_answers(case: Case, fault: int | str) -> None:
    """Whatever becomes of a cheap model, or of both."""
    case.save()
    case.provider.faults = [fault] * 2
    assert case.ask(timeout=10).choices[0].message.content in ("The answer is 42.", "answer is 42")


def test_error_with_status_200_is_not_evidence(case: Case) -> None:
    case.provider.faults = ["error"]
    httpx.post(f"{case.url}/v1/chat/completions", json=SUM, headers={"authorization": "Bearer sk-client"})
    case.settle()
    assert case.provider.seen[1:] == []
    assert [proof.seen for proof in case.route.state.proofs.values()] == [0]
    assert "not a chat completion" in case.route.state.outages["dear"].latest.what


def test_rejected_key_of_a_cheap_model_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Its clients notice nothing: the expensive model answers. A client's wrong key is nobody's problem but its own."""
    monkeypatch.setenv("CHEAP_KEY", "sk-old")
    provider = Provider(answers=dict(ANSWERS), keys={"sk-client", ""})
    with running(provider) as address:
        told = config(address, tmp_path)
        told["models"]["a"]["key"] = "CHEAP_KEY"
        gateway = Gateway(read_config(told))
        with running(gateway) as url:
            case = Case(url, gateway, provider)
            for _ in range(4):
                case.ask()
                with pytest.raises(openai.AuthenticationError):
                    case.client.with_options(api_key="sk-wrong").chat.completions.create(**SUM)
            case.settle()
            problem = httpx.get(f"{url}/live.json").json()["problem"]
            said = "a has rejected its API key since .* UTC: 4 of 4 calls. Put a valid key in CHEAP_KEY"
            assert re.fullmatch(f"{said}.*", problem)
            assert re.search("a has rejected its API key since .* UTC: 3 of 3 calls", caplog.text)
            wait_until(lambda: states_in(tmp_path))
            states = states_in(tmp_path).values()
            assert routes_report(states, []).sentences[1:] == (problem,)
            provider.keys = None
            case.ask()
            case.settle()
            assert httpx.get(f"{url}/live.json").json()["problem"] is None


def test_person_judges_differing_replies_blind(tmp_path: Path) -> None:
    with served(tmp_path, judge="person") as case:
        case.provider.answers |= {"a": "The answer is 7.", "b": "The answer is 7."}
        for _ in range(3):
            case.ask()
            case.settle()
        (route,) = httpx.get(f"{case.url}/live.json").json()["routes"]
        assert "a" not in route["pairs"][0]
        for pair in route["pairs"]:
            better = "first" if "7" in pair["first"] else "second"
            httpx.post(f"{case.url}/judgements", json={"pair": pair["name"], "better": better}).raise_for_status()
        (proof,) = case.route.state.proofs.values()
        assert (proof.seen, proof.tallies[0].worse, proof.head_to_head["a"].better) == (3, 0, 3)
        assert httpx.get(f"{case.url}/live.json").json()["routes"][0]["pairs"] == []


def test_application_can_report_an_outcome_later(tmp_path: Path) -> None:
    with served(tmp_path, judge="outcomes") as case:
        case.provider.answers |= {"a": "The answer is 7.", "b": "The answer is 7."}
        replies = [case.ask() for _ in range(2)]
        case.settle()
        for reply, is_good in zip(replies, (True, False), strict=True):
            case.client.post("/outcomes", cast_to=object, body={"id": reply.id, "good": is_good})
        (proof,) = case.route.state.proofs.values()
        assert (proof.tallies[0].worse, proof.tallies[0].judged_worse) == (1, 1)
        with pytest.raises(openai.BadRequestError, match="expects {"):
            case.client.post("/outcomes", cast_to=object, body={"id": "x"})


def test_model_judges_blind_and_in_both_orders(tmp_path: Path) -> None:
    """One that always prefers the first reply has said nothing."""
    with served(tmp_path, judge="judge") as case:
        case.provider.answers |= {"a": "The answer is 7.", "b": "The answer is 7.", "judge": "Hm.\nBetter: A"}
        case.ask()
        case.settle()
        (proof,) = case.route.state.proofs.values()
        assert (proof.seen, proof.tallies[0].worse) == (1, 0)
        first, second = (seen.json["messages"][0]["content"] for seen in case.provider.seen[-2:])
        assert first != second
        assert "gpt-4o" not in first


def likes_both(*_: object) -> str:
    return "same"


@pytest.mark.parametrize("judge", ["tests.gateway.test_gateway:likes_both", None])
def test_text_instead_of_a_tool_call_is_sent_only_with_a_function_judge(judge: str | None) -> None:
    tools = [{"type": "function", "function": {"name": "refund", "parameters": {}}}]
    with served(**({"judge": judge} if judge else {})) as case:
        case.provider.answers = {
            "a": "Which order?",
            "b": "Tell me the order.",
            "gpt-4o": "Your order's number, please.",
        }
        case.ask(tools=tools)
        case.settle()
        (proof,) = case.route.state.proofs.values()
        assert [(tally.early, tally.worse) for tally in proof.tallies] == ([(0, 0), (1, 0)] if judge else [(0, 0)])
        proof.status, proof.chosen = "saving", len(proof.tallies) - 1
        reply = case.client.chat.completions.with_raw_response.create(**SUM, tools=tools)
        assert reply.parse().model in (("a-2026", "b-2026") if judge else ("gpt-4o-2026",))
        assert reply.headers.get("x-coe-votes") == ("2/2" if judge else None)


def says_nothing(*_given: Any) -> None:
    """A judge without `return`."""


def says_yes(*_given: Any) -> bool:
    return True


@pytest.mark.parametrize("judge", [says_nothing, says_yes])
def test_judge_without_a_judgment_is_rejected_and_adds_no_evidence(judge: Callable[..., object]) -> None:
    reply = {"choices": [{"message": {"role": "assistant", "content": "42"}}]}
    function = judge_for(f"{__name__}:{judge.__name__}", {})
    with pytest.raises(InvalidInput, match=f"{judge.__name__}: must return 'worse', 'same' or 'better'"):
        asyncio.run(function.ask(Pair("id", "a", {}, reply, reply)))


def test_second_replica_is_rejected() -> None:
    refuse_several(1)
    with pytest.raises(InvalidInput, match=r"num_replicas.*must be 1.*2"):
        refuse_several(2)


def test_second_endpoint_answers_if_the_first_is_down() -> None:
    provider = Provider(answers=dict(ANSWERS))
    with running(provider) as address:
        told = config(address)
        told["models"]["dear"]["at"] = ["http://127.0.0.1:9/v1", f"{address}/v1"]
        with running(Gateway(read_config(told))) as url:
            client = OpenAI(base_url=f"{url}/v1", api_key="sk-client", max_retries=0)
            assert client.chat.completions.create(**SUM).model == "gpt-4o-2026"


def test_bill_has_the_actual_and_the_baseline_cost(case: Case) -> None:
    """One request is watched, ten are answered by two cheap models, one is passed on."""
    case.save()
    for _ in range(10):
        case.ask()
    case.ask(messages=[{"role": "user", "content": "Tell me about the sea."}])
    case.settle()
    month = httpx.get(f"{case.url}/live.json").json()["routes"][0]["month"]
    assert month["usd"] == pytest.approx(2 * DEAR_USD + 22 * CHEAP_USD)
    (month,) = case.route.state.bill.months.values()
    assert (month.requests, month.early, sum(month.unasked.values()), month.unknown_calls) == (12, 10, 10, 0)


def test_server_shared_by_two_routes_is_billed_once(tmp_path: Path) -> None:
    told = config("http://127.0.0.1:9", tmp_path)
    told["models"]["a"] = {"openai": "a", "at": "http://127.0.0.1:9/v1", "usd_per_hour": 3.6}
    told["routes"]["other"] = told["routes"]["gpt-4o"]
    asyncio.run(Gateway(read_config(told)).service.close())
    assert [line[1] for line in ledger(tmp_path) if line[0] == "N"] == ["a"]


def test_monthly_forecast_needs_an_hour_of_traffic(case: Case) -> None:
    case.ask()
    case.settle()
    began_s = case.route.clock()
    found = []
    for passed_s in (3500.0, 3700.0):
        case.route.clock = lambda passed_s=passed_s: began_s + passed_s  # type: ignore[misc]
        found.append(httpx.get(f"{case.url}/live.json").json()["routes"][0]["tasks"][0]["alone_usd_per_month"])
    assert found == [None, pytest.approx(DEAR_USD * 365.25 * 86_400 / 12 / 3700, rel=0.02)]


@pytest.mark.parametrize("saves", [False, True], ids=["passed on", "cheap models first"])
@pytest.mark.parametrize("has_gone", [False, True], ids=["the stream breaks off", "the client has gone"])
def test_requests_without_a_complete_reply_are_billed(case: Case, saves: bool, has_gone: bool) -> None:
    """The provider may have billed its part, so its price is unknown."""
    if saves:
        case.save()
        case.provider.answers["b"] = "The answer is 41."
    before = sum(month.usd for month in case.route.state.bill.months.values())
    if has_gone:
        case.provider.pauses_s = {"gpt-4o": 10.0}
        calls_before = case.provider.models().count("gpt-4o")
        abandon_request(case.url, SUM, once=lambda: case.provider.models().count("gpt-4o") > calls_before)
    else:
        case.provider.faults = ["ok", "ok", "cut stream"] if saves else ["cut stream"]
        with pytest.raises(openai.APIConnectionError):
            list(case.ask(stream=True))
    wait_until(lambda: sum(month.unknown_calls for month in case.route.state.bill.months.values()))
    (month,) = case.route.state.bill.months.values()
    assert (month.requests, month.unknown_calls) == (1 + saves, 1)
    assert month.usd == pytest.approx(before + 2 * CHEAP_USD * saves)


def test_incomparable_stream_is_billed(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its pieces are of several types."""
    thought = [{"delta": {"content": {"type": "thinking"}}, "index": 0, "finish_reason": None}]
    first = b"data: " + json.dumps({"choices": thought}).encode() + b"\n\n"
    monkeypatch.setattr("tests.gateway.provider_case.as_stream", lambda *a, **k: [first, *as_stream(*a, **k)])
    assert len(list(case.ask(stream=True))) > 1
    case.settle()
    (month,) = case.route.state.bill.months.values()
    assert (month.requests, month.usd) == (1, pytest.approx(DEAR_USD))


def test_other_endpoints_are_billed_to_their_route(case: Case) -> None:
    case.ask()
    case.client.post("/responses", cast_to=object, body={"model": "gpt-4o", "input": "Hello"})
    case.settle()
    (month,) = case.route.state.bill.months.values()
    assert (month.requests, month.usd) == (2, pytest.approx(DEAR_USD + 2 * CHEAP_USD + 3 * 10e-6))


def test_prompts_are_hidden_from_clients_with_a_provider_key(case: Case) -> None:
    assert httpx.get(case.url).headers["content-type"].startswith("text/html")
    for path in ("live.json", "judgements", "saving"):
        method = "GET" if path == "live.json" else "POST"
        response = httpx.request(method, f"{case.url}/{path}", headers={"authorization": "Bearer sk-client"})
        assert response.status_code == 401
    assert httpx.get(f"{case.url}/live.json", headers={"host": "rebound.example"}).status_code == 403


def test_rate_limited_client_gets_retry_after() -> None:
    clients = ClientList(Access(requests_per_s=1.0, burst=2), clock=lambda: 0.0)
    headers = {"authorization": "Bearer sk-client"}
    assert [clients.client("POST", headers).key for _ in range(2)] == ["sk-client"] * 2
    with pytest.raises(Refused) as refusal:
        clients.client("POST", headers)
    assert (refusal.value.status, refusal.value.headers) == (429, {"retry-after": "1"})


def test_costs_by_client_and_team_survive_a_restart(tmp_path: Path) -> None:
    provider = Provider(answers=dict(ANSWERS))
    with running(provider) as address:
        for _ in range(2):
            with behind(address, provider, tmp_path) as case:
                httpx.post(
                    f"{case.url}/v1/chat/completions",
                    json=SUM,
                    headers={"authorization": "Bearer sk-client", "x-coe-team": "équipe ☕".encode()},
                ).raise_for_status()
                httpx.post(f"{case.url}/v1/chat/completions", json=SUM).raise_for_status()
                case.settle()
                clients = httpx.get(f"{case.url}/live.json").json()["clients"]
    assert sum(client["usd"] for client in clients) == pytest.approx(4 * DEAR_USD)
    assert sorted(client["usd"] for client in clients) == pytest.approx([2 * DEAR_USD] * 2)
    assert sum(client["name"].endswith(" · équipe ☕") for client in clients) == 1
    assert all("x-coe-team" not in seen.headers for seen in provider.seen)


@pytest.mark.slow
def test_hanging_cheap_model_is_retried_after_a_cooldown() -> None:
    """Three requests in a row have waited for it; the next ones do not."""
    provider = Provider(answers=dict(ANSWERS))
    with running(provider) as address:
        told = config(address)
        told["models"]["a"]["timeout_s"] = 600.0
        gateway = Gateway(read_config(told))
        with running(gateway) as url:
            case = Case(url, gateway, provider)
            case.route.chance = lambda: 0.5
            case.save()
            provider.pauses_s = {"a": 600.0}
            before = len(provider.seen)
            for _ in range(4):
                assert case.ask().model == "gpt-4o-2026"
            assert Counter(provider.models()[before:]) == {"a": 3, "b": 3, "gpt-4o": 4}
            problem = httpx.get(f"{url}/live.json").json()["problem"]
            assert re.match(r"a has not responded \(timed out\) since .* UTC: 3 of 3 calls", problem)
            provider.pauses_s = {}
            wait_until(lambda: case.ask().model != "gpt-4o-2026")


@pytest.mark.slow
def test_expensive_model_is_called_when_cheap_models_time_out(case: Case) -> None:
    """After a second here. Whoever can answer first does, and a call that is given up may have been billed."""
    case.save()
    case.provider.pauses_s = {"a": 1.5, "gpt-4o": 10.0}
    before = len(case.provider.models())
    raw = case.client.chat.completions.with_raw_response.create(**SUM)
    assert raw.parse().model in ("a-2026", "b-2026")
    assert "x-coe-cost-usd" not in raw.headers
    assert sorted(case.provider.models()[before:]) == ["a", "b", "gpt-4o"]
    case.settle()
    assert [month.unknown_calls for month in case.route.state.bill.months.values()] == [1]
    case.provider.pauses_s = {"a": 10.0}
    assert case.ask().model == "gpt-4o-2026"
    assert case.provider.models()[-1] == "gpt-4o"
