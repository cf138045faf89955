"""The figures behind the gateway's live page."""

from __future__ import annotations

from typing import Any

import httpx
import pytest
from openai import APIStatusError

from tests.gateway.gateway_case import CHEAP_USD, DEAR_USD, Case, config, served
from tests.gateway.provider_case import Provider, running


def view(case: Case, query: str = "") -> Any:
    """What the page gets."""
    return httpx.get(f"{case.url}/live.json{query}").raise_for_status().json()


def test_all_lines_add_up_to_the_headline() -> None:
    with served() as case:
        for team in ("checkout", "search", "search"):
            case.ask(extra_headers={"x-coe-team": team})
        case.settle()
        found = view(case)
    paid = 3 * (DEAR_USD + 2 * CHEAP_USD)
    assert found["total"]["usd"] == pytest.approx(paid)
    assert sum(team["usd"] for team in found["teams"]) + found["learning_usd"] == pytest.approx(paid)
    assert {team["name"].rpartition(" · ")[2]: team["requests"] for team in found["teams"]} == {
        "search": 2,
        "checkout": 1,
    }
    assert found["course"][-1][1:] == pytest.approx([paid, 3 * DEAR_USD])
    assert found["headline"][0] == "Nothing saved yet"
    assert found["safety"] == "The expensive model answered all 3 requests: no task is proved yet."


def test_requests_that_fail_are_counted() -> None:
    with served() as case:
        case.ask()
        case.settle()
        case.provider.faults += [400, *[500] * 9]
        for _ in range(2):
            with pytest.raises(APIStatusError):
                case.ask()
        case.settle()
        found = view(case)
    assert found["total"]["failed"] == found["failed_lately"]["requests"] == 1, "the first is the client's own mistake"


def test_another_month_and_the_number_of_pairs_can_be_asked_for() -> None:
    with served(judge="person") as case:
        case.provider.answers |= {"a": "The answer is 7.", "b": "The answer is 7."}
        for _ in range(3):
            case.ask()
        case.settle()
        case.route.state.bill.add_forwarded(7.0, 0.0, client="anna")
        assert view(case, "?month=1970-01")["total"]["usd"] == 7.0
        for pairs, shown in ((0, 0), (2, 2), (100, 3)):
            (route,) = view(case, f"?pairs={pairs}")["routes"]
            assert (route["to_judge"], len(route["pairs"])) == (3, shown)
        assert route["pairs"][0]["asked"].strip() == "17+25? The answer is a number."
        assert route["pairs"][0]["task"].startswith("number")
        for wrong, rule in (
            ("month=1999-01", "month must be a month with requests: 1970-01"),
            ("pairs=many", "integer"),
        ):
            refused = httpx.get(f"{case.url}/live.json?{wrong}")
            assert refused.status_code == 400
            assert rule in refused.json()["error"]["message"]


def test_clients_see_how_much_of_their_day_is_spent() -> None:
    from coe.gateway.config import read_config
    from coe.gateway.gateway import Gateway

    provider = Provider(answers={"gpt-4o": "Hello."})
    with running(provider) as address:
        limited = {**config(address), "access": {"kind": "access", "usd_per_day": 1.0}}
        with running(Gateway(read_config(limited))) as url:
            httpx.post(
                f"{url}/v1/chat/completions", json={"model": "gpt-4o", "messages": [{"role": "user", "content": "Hi"}]}
            )
            limits = httpx.get(f"{url}/live.json").json()["limits"]
    assert limits == {"usd_per_day": 1.0, "spent_today": {"local": pytest.approx(DEAR_USD)}}
