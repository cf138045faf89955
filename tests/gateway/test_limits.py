"""What one client may use of the gateway and of the classifying service: requests at once, and dollars a day."""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import openai
import pytest
import tritonclient.grpc as triton
from tritonclient.utils import InferenceServerException

from coe.gateway.replication.spending import SharedSpending
from coe.io.web.limits import CLIENTS_KEPT, ClientLimits, OverLimit
from coe.types import Access
from tests.gateway.gateway_case import DEAR_USD, SUM, abandon_request, wait_until
from tests.gateway.tenants_case import STRANGERS, tenants
from tests.serving import grpc_case, web_case
from tests.serving.web_case import NAME, item, items

BODY = {"items": [{"input": item(3)}]}
NOON_S = 1_800_014_400.0
"""Twelve o'clock, UTC."""


def client_of(url: str, key: str) -> openai.OpenAI:
    return openai.OpenAI(base_url=f"{url}/v1", api_key=key, max_retries=0)


def test_a_team_spends_no_more_than_its_dollars_a_day(tmp_path: Path) -> None:
    """Also after a restart, whatever it calls its parts; others have dollars of their own."""
    for is_again in (False, True):
        with tenants(tmp_path, usd_per_day=2.5 * DEAR_USD) as case:
            anna, ben = (client_of(case.url, case.tokens[name]) for name in ("anna", "ben"))
            for number in range(0 if is_again else 3):
                anna.chat.completions.create(**SUM, extra_headers={"x-coe-team": f"part-{number}"})
            case.settle()
            before = len(case.paid)
            with pytest.raises(
                openai.RateLimitError, match=r"anna has used up its daily budget of \$0.0005"
            ) as refusal:
                anna.chat.completions.create(**SUM, extra_headers={"x-coe-team": "another"})
            assert len(case.paid) == before
            assert refusal.value.code == "insufficient_quota"
            headers = refusal.value.response.headers
            assert 0 < int(headers["retry-after"]) <= 86_400
            assert headers["x-should-retry"] == "false"
            if not is_again:
                assert ben.chat.completions.create(**SUM).model == "gpt-4o-2026"


@pytest.mark.slow
def test_a_client_that_leaves_before_the_end_pays_all_the_same(tmp_path: Path) -> None:
    """The cost of a stream that was broken off is unknown, and must not be a way around the limit."""
    with tenants(tmp_path, usd_per_day=0.01) as case:
        case.hosted.pauses_s["gpt-4o"] = 10.0
        abandon_request(case.url, SUM, once=case.hosted.models, key=case.tokens["anna"])
        case.settle()
        assert [case.ask(case.tokens["anna"]).status_code for _ in range(2)] == [429, 429]


def test_a_clients_own_key_is_its_own_money(tmp_path: Path) -> None:
    with tenants(tmp_path, usd_per_day=DEAR_USD / 2) as case:
        assert [case.ask(STRANGERS).status_code for _ in range(3)] == [200] * 3


@pytest.mark.slow
def test_a_client_has_only_so_many_requests_at_once(tmp_path: Path) -> None:
    with tenants(tmp_path, requests_at_once=2) as case:
        case.hosted.pauses_s["gpt-4o"] = 1.0
        anna, ben = (client_of(case.url, case.tokens[name]) for name in ("anna", "ben"))
        with ThreadPoolExecutor(2) as threads:
            waiting = [threads.submit(anna.chat.completions.create, **SUM) for _ in range(2)]
            wait_until(lambda: len(case.hosted.seen) == 2)
            with pytest.raises(
                openai.RateLimitError, match="anna has reached its limit of 2 concurrent requests"
            ) as refusal:
                anna.chat.completions.create(**SUM)
            assert refusal.value.response.headers["retry-after"] == "1"
            assert refusal.value.code == "rate_limit_exceeded"
            assert ben.models.list().data
            assert all(each.result().model == "gpt-4o-2026" for each in waiting)
        assert anna.with_options(max_retries=3).chat.completions.create(**SUM).model == "gpt-4o-2026"


@pytest.mark.slow
def test_the_classifying_service_has_the_same_limits() -> None:
    with web_case.served(Access(usd_per_day=1e-9)) as service:
        assert httpx.post(f"{service.url}/predict", json=BODY).status_code == 200
        refused = httpx.post(f"{service.url}/predict", json=BODY)
        assert (refused.status_code, int(refused.headers["retry-after"]) > 0) == (429, True)
        assert "used up" in refused.json()["error"]
        assert httpx.get(f"{service.url}/healthz").status_code == 200
    with grpc_case.served(Access(usd_per_day=1e-9)) as guarded, triton.InferenceServerClient(guarded.address) as client:
        tensor = triton.InferInput("input", [1, 2, 2], "FP32")
        tensor.set_data_from_numpy(items(1))
        client.infer(NAME, [tensor])
        with pytest.raises(InferenceServerException, match="used up"):
            client.infer(NAME, [tensor])


def test_a_place_is_free_again_however_a_request_ends() -> None:
    with web_case.served(Access(requests_at_once=1)) as service:
        service.router.fault = RuntimeError("a fault of ours")
        for fault in (service.router.fault, None):
            service.router.fault = fault
            assert httpx.post(f"{service.url}/predict", json=BODY).status_code == (200 if fault is None else 500)
            assert httpx.post(f"{service.url}/predict", content=b"{").status_code in (400, 422)
            assert httpx.post(f"{service.url}/predict", json=BODY, headers={"origin": "https://x"}).status_code == 403
            assert httpx.get(f"{service.url}/nowhere").status_code == 404


def refusal(take: Callable[[], object]) -> OverLimit:
    with pytest.raises(OverLimit) as found:
        take()
    return found.value


def test_a_day_ends_at_midnight() -> None:
    now_s, spending = NOON_S, SharedSpending()
    limits = ClientLimits(Access(usd_per_day=1.0), spending, clock=lambda: now_s)
    limits.enter("anna")
    limits.leave("anna", 1.0)
    assert refusal(lambda: limits.enter("anna")).retry_after_s == 12 * 3600
    again = SharedSpending.read(spending.dump())
    assert refusal(lambda: ClientLimits(Access(usd_per_day=1.0), again, lambda: now_s).enter("anna"))
    now_s += 12 * 3600
    limits.enter("anna")


def test_a_rush_does_not_run_far_beyond_the_limit() -> None:
    """Nor does a restart make one of a day's sum. Release 0.2.0 stored it in this form."""
    spending = SharedSpending.read(json.dumps({"day": int(NOON_S) // 86_400, "usd": {"anna": 0.3}}))
    limits = ClientLimits(Access(usd_per_day=1.0), spending, clock=lambda: NOON_S)
    for _ in range(4):
        limits.enter("anna")
    for usd in (0.1, 0.0, 0.0, 0.0):
        limits.leave("anna", usd)
    for _ in range(6):
        limits.enter("anna")
    assert refusal(lambda: limits.enter("anna")).retry_after_s == 1, "$0.40 and six more at $0.10"


def test_requests_under_way_are_expected_to_cost_as_much_as_others() -> None:
    limits = ClientLimits(Access(usd_per_day=1.0), clock=lambda: NOON_S)
    limits.enter("anna")
    limits.leave("anna", 0.4)
    for _ in range(2):
        limits.enter("anna")
    assert refusal(lambda: limits.enter("anna")).retry_after_s == 1, "two more at $0.40 use up the rest"
    limits.leave("anna", 0.1)
    limits.enter("anna")


def test_unknown_clients_take_a_bounded_memory() -> None:
    limits = ClientLimits(Access(usd_per_day=1.0, requests_at_once=1), clock=lambda: NOON_S)
    limits.enter("anna")
    limits.leave("anna", 1.0)
    for number in range(2 * CLIENTS_KEPT):
        limits.enter(f"client-{number}")
        limits.leave(f"client-{number}", 1e-6)
    assert len(limits.spent_today) <= CLIENTS_KEPT
    assert not limits._under_way
    assert refusal(lambda: limits.enter("anna"))


def test_a_damaged_file_begins_the_day_anew(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "state" / "spent-today.json"
    path.parent.mkdir()
    for text in ("", "[]", json.dumps({"day": 1, "usd": [1]}), "{\x00"):
        path.write_text(text)
        with tenants(tmp_path, usd_per_day=1.0) as case:
            assert case.ask(case.tokens["anna"]).status_code == 200
    assert caplog.text.count("is reset") == 4
