"""The savings of a route, from logs of the requests that the expensive model has answered."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from typing import Any

import pytest

from coe.errors import InvalidInput
from coe.gateway.routes.check import Survey
from coe.gateway.routes.config import route_from
from coe.gateway.routes.logs import read_log
from coe.gateway.routes.proof import Judgement
from coe.types import TokenPrice

pytestmark = pytest.mark.slow

PRICES = {
    "dear": TokenPrice(usd_per_million_prompt_tokens=2.5, usd_per_million_completion_tokens=10),
    "mini": TokenPrice(usd_per_million_prompt_tokens=0.15, usd_per_million_completion_tokens=0.6),
    "llama": TokenPrice(usd_per_million_prompt_tokens=0.1, usd_per_million_completion_tokens=0.1),
}
ROUTE = route_from("gpt-4o", {"ask": ["mini", "llama"], "else": "dear"}, PRICES)
DAY_S = 86_400


def reply(text: str) -> dict[str, Any]:
    usage = {"prompt_tokens": 1_000, "completion_tokens": 100, "total_tokens": 1_100}
    return {"model": "gpt-4o-2024-08-06", "choices": [{"message": {"content": text}}], "usage": usage}


def request(text: str = "How many? End with: The answer is N.") -> dict[str, Any]:
    return {"model": "gpt-4o", "messages": [{"role": "user", "content": text}]}


def log(count: int, text: str = "How many? End with: The answer is N.") -> list[dict[str, Any]]:
    """One call an hour, each of 0.0035 dollars: 2.56 dollars a month."""
    return [
        {"request": request(text), "response": reply("The answer is 7."), "created": 3600 * n}
        for n in range(1, count + 1)
    ]


def answered(survey: Survey, differs: Callable[[int], bool]) -> list[Any]:
    """The cheap models' replies: 8 instead of 7 in the requests where `differs`."""
    return [reply(f"The answer is {8 if differs(n // 2) else 7}.") for n in range(len(survey.to_ask))]


# --- The verdict ---


def test_facts_in_a_log_are_judged_for_one_request_in_five() -> None:
    """The task has a judge of its own: a person at the terminal."""
    form = {"ask": ["mini", "llama"], "else": "dear", "worse": "at most 5%"}
    tasks = {"who was it": {"answers": "facts", "judge": "person"}}
    route, asked = route_from("gpt-4o", form | {"tasks": tasks}, PRICES), list[str]()
    logged = log(1_000, "Who was it?")
    for entry in logged:
        entry["response"] = reply("Ada Lovelace was it.")
    survey = Survey(route, read_log(logged), PRICES)
    replies = [reply("The one you mean is Ada Lovelace.")] * len(survey.to_ask)

    def person(_: Any, cheap: Any, __: Any) -> Judgement:
        asked.append(cheap["choices"][0]["message"]["content"])
        return "same"

    check = survey.check(replies, None, {"person": person})
    assert 50 < len(asked) <= 205
    assert check.month.saved == pytest.approx(0.89, abs=0.01)
    assert survey.check(replies).sentence.startswith("Keep using gpt-4o alone: ")


def test_the_answer_is_dollars_per_month() -> None:
    survey = Survey(ROUTE, read_log(log(1_500)), PRICES)
    assert str(survey) == (
        "Replies to 1,500 of 1,500 requests can be compared. Running mini and llama on 1,000 of them will cost about $0.32."
    )
    check = survey.check(answered(survey, lambda _: False))
    alone, cheap, hours = 0.0035, 0.00021 + 0.00011, 730
    assert check.month.single_usd == pytest.approx(hours * alone)
    assert check.month.usd == pytest.approx(hours * (cheap + 0.02 * alone))  # one answer in fifty is checked

    # The cost is $2.555, which rounds either way.
    single_usd = check.month.single_usd
    assert check.sentence == f"$2.27 a month saved (89%): $0.28 instead of ${single_usd:.2f} for gpt-4o alone."


def test_what_is_not_proved_is_not_promised() -> None:
    survey = Survey(ROUTE, read_log(log(150)), PRICES)
    check = survey.check(answered(survey, lambda n: n == 3))
    assert check.month.saved == 0.0
    assert check.sentence.startswith(
        "About $2.27 a month could be saved (89%), but the guarantee is not proved yet: that takes about "
    )


def test_cheap_models_that_agree_on_other_answers_are_refused_unless_a_judge_likes_them() -> None:
    survey = Survey(ROUTE, read_log(log(600)), PRICES)
    replies = answered(survey, lambda n: n % 10 == 0)
    assert survey.check(replies).sentence.startswith("Keep using gpt-4o alone: ")
    judged = survey.check(replies, judge=lambda _, cheap, dear: "worse" if cheap == dear else "same")
    assert judged.month.saved == pytest.approx(0.89, abs=0.01)


@pytest.mark.parametrize(
    "changed",
    [{"usage": None}, {"usage": {"total_tokens": 15}}, {"usage": {"prompt_tokens": "many"}}, {"service_tier": "flex"}],
)
def test_where_a_price_is_unknown_nothing_is_promised(changed: dict[str, Any]) -> None:
    survey = Survey(ROUTE, read_log(log(600)), PRICES)
    replies = [said | changed for said in answered(survey, lambda _: False)]
    assert survey.check(replies).sentence == (
        "Keep using gpt-4o alone: the price of 600 of 600 replies from llama and 600 of 600 replies from mini is unknown: "
        "token counts are missing, or the service tier differs."
    )


def test_a_few_calls_without_tokens_change_no_verdict() -> None:
    """A logged stream has none unless its client asks for them."""
    entries = log(1_000)
    for entry in entries[::250]:
        del entry["response"]["usage"]
    survey = Survey(ROUTE, read_log(entries), PRICES)
    replies = answered(survey, lambda _: False)
    del replies[40]["usage"]
    check = survey.check(replies)
    assert check.month.single_usd == pytest.approx(730 * 0.0035)
    assert check.month.usd == pytest.approx(730 * (0.00021 + 0.00011 + 0.02 * 0.0035))
    assert "The price of 4 of 1,000 logged calls is unknown: the mean price of the other calls is assumed." in str(
        check
    )


def test_many_calls_without_tokens_are_left_out_and_counted() -> None:
    entries = log(600) + log(400, "Write a poem.")
    for entry in entries[600:900]:
        del entry["response"]["usage"]
    survey = Survey(ROUTE, read_log(entries), PRICES, requests_per_month=1_000)
    check = survey.check(answered(survey, lambda _: False))
    assert check.month.saved_usd == pytest.approx(600 * (0.0035 * 0.98 - 0.00021 - 0.00011))
    assert "The price of 300 of 1,000 logged calls is unknown: they are excluded." in str(check)


def test_logged_calls_of_another_service_tier_cost_what_the_log_says() -> None:
    entries = [{**entry, "spend": 0.001} for entry in log(600)]
    for entry in entries:
        entry["response"]["service_tier"] = "flex"
    survey = Survey(ROUTE, read_log(entries), PRICES)
    assert survey.check(answered(survey, lambda _: False)).month.single_usd == pytest.approx(730 * 0.001)


def test_prose_is_not_asked_about() -> None:
    survey = Survey(ROUTE, read_log(log(20, "Write a poem.")), PRICES)
    assert survey.to_ask == []
    assert "free text" in str(survey)
    assert survey.check([]).sentence.startswith("Keep using gpt-4o alone")


def test_a_logged_reply_that_was_cut_off_is_compared_with_nothing() -> None:
    entries = log(600)
    for entry in entries[:100]:
        entry["response"]["choices"][0]["finish_reason"] = "length"
    survey = Survey(ROUTE, read_log(entries), PRICES)
    assert survey.comparable == 500
    assert survey.check(answered(survey, lambda _: False)).month.saved == pytest.approx(0.89, abs=0.01)


def test_a_server_of_ones_own_costs_its_hours() -> None:
    own = {name: price for name, price in PRICES.items() if name != "llama"}
    survey = Survey(ROUTE, read_log(log(600)), own, {"llama": 0.80})
    check = survey.check(answered(survey, lambda _: False))
    assert check.month.saved == 0
    assert check.sentence == "Keep using gpt-4o alone: calling the cheap models first would save nothing."
    busy = Survey(ROUTE, read_log(log(600)), own, {"llama": 0.80}, requests_per_month=1_000_000)
    month = busy.check(answered(busy, lambda _: False)).month
    assert month.usd == pytest.approx(730 * 0.8 + 1e6 * (0.00021 + 0.02 * 0.0035))


@pytest.mark.parametrize(
    ("make", "message"),
    [
        pytest.param(lambda: read_log([{"model": "gpt-4o"}]), "store_prompts_in_spend_logs", id="no prompts"),
        pytest.param(lambda: Survey(ROUTE, read_log(log(5)), {}), "models: dear: needs a price", id="no price"),
        pytest.param(
            lambda: Survey(ROUTE.model_copy(update={"name": "o3"}), read_log(log(5)), PRICES),
            "must contain calls to 'o3', got gpt-4o (5)",
            id="another model",
        ),
        pytest.param(lambda: Survey(ROUTE, read_log(log(1)), PRICES), "must have timestamps", id="no times"),
    ],
)
def test_what_a_log_lacks_is_named(make: Callable[[], object], message: str) -> None:
    with pytest.raises(InvalidInput, match="log|models") as error:
        make()
    assert message in str(error.value)


@pytest.mark.parametrize(
    "odd",
    [
        *(pytest.param(odd, id=f"{odd}") for odd in (0, 1, None, "", "unknown", "0001-01-01T00:00:00Z", "2099-01-01")),
        pytest.param(1_766_300_000 * 10**6, id="microseconds"),
        pytest.param(str(1_766_300_000 * 10**9), id="nanoseconds as text"),
    ],
)
def test_one_odd_time_decides_about_no_dollars(odd: Any) -> None:
    entries = [{**entry, "created": 1_766_000_000 + entry["created"]} for entry in log(200)]
    entries[70]["created"] = odd
    assert Survey(ROUTE, read_log(entries), PRICES).months == pytest.approx(200 / 730, rel=0.001)


@pytest.mark.parametrize("write", [int, str], ids=["number", "text"])
@pytest.mark.parametrize("unit", [1, 10**3, 10**6, 10**9], ids=["s", "ms", "us", "ns"])
def test_a_log_is_as_long_in_every_unit_of_time(unit: int, write: Callable[[int], Any]) -> None:
    entries = [{**entry, "created": write((1_766_000_000 + entry["created"]) * unit)} for entry in log(200)]
    assert Survey(ROUTE, read_log(entries), PRICES).months == pytest.approx(200 / 730)


def test_a_log_in_which_a_few_calls_decide_about_its_length_is_refused() -> None:
    """A trial, and the day on which the application went live four weeks later: nobody knows what a month has."""
    trial, live = log(5), [{**entry, "created": 28 * DAY_S + n} for n, entry in enumerate(log(1_000))]
    with pytest.raises(
        InvalidInput, match=r"98% of the calls within 0.011 of its 28 days; pass the number of requests"
    ):
        Survey(ROUTE, read_log(trial + live), PRICES)


# --- Logs that people have ---

MESSAGES = request()["messages"]
TOOLS = [{"type": "function", "function": {"name": "f", "parameters": {}}}]


@pytest.mark.parametrize(
    "entry",
    [
        pytest.param({"request": request(), "response": reply("7"), "timestamp": "2026-12-01T00:00:00Z"}, id="pairs"),
        pytest.param({"body": request(), "response": {"status_code": 200, "body": reply("7")}}, id="batch"),
        pytest.param({"messages": [*MESSAGES, {"role": "assistant", "content": "7"}]}, id="conversation"),
        pytest.param(
            {
                "request_id": "chatcmpl-1",
                "call_type": "acompletion",
                "spend": 0.0035,
                "prompt_tokens": 1_000,
                "completion_tokens": 100,
                "startTime": "2026-12-01 00:00:00.123",
                "model": "gpt-4o",
                "messages": "{}",
                "proxy_server_request": json.dumps(request()),
                "response": json.dumps(reply("7")),
            },
            id="LiteLLM's spend logs",
        ),
        pytest.param(
            {
                "id": "chatcmpl-1",
                "response_cost": 0.0035,
                "startTime": 1796083200.5,
                "model": "gpt-4o",
                "messages": MESSAGES,
                "model_parameters": {"tools": TOOLS, "stream": True},
                "response": reply("7"),
            },
            id="LiteLLM's logging payload",
        ),
        pytest.param(
            {
                "type": "GENERATION",
                "startTime": "2026-12-01T00:00:00.000Z",
                "model": "gpt-4o-2024-08-06",
                "modelParameters": {"temperature": 1},
                "input": MESSAGES,
                "output": {"role": "assistant", "content": "7"},
                "usageDetails": {"input": 1_000, "output": 100, "total": 1_100},
                "totalCost": 0.0035,
            },
            id="Langfuse's export",
        ),
        pytest.param(
            {
                "start_time": "2026-12-01 00:00:00.000000",
                "provided_model_name": "openai/gpt-4o",
                "model_parameters": '{"temperature": 1}',
                "input": json.dumps(MESSAGES),
                "output": json.dumps({"role": "assistant", "content": "7"}),
                "usage_details": {"input": 1_000, "output": 100, "total": 1_100},
                "total_cost": 0.0035,
            },
            id="Langfuse's export to a bucket",
        ),
    ],
)
def test_logs_are_read_as_people_have_them(entry: dict[str, Any]) -> None:
    (call,) = read_log([entry, {"unrelated": 1}, "text"])
    assert call.request["messages"] == MESSAGES
    assert call.reply["choices"][0]["message"]["content"] == "7"
    options = entry.get("model_parameters")
    assert call.request.get("tools") == (options.get("tools") if isinstance(options, dict) else None)
    if "spend" in entry or "response_cost" in entry or "output" in entry:
        assert Survey(ROUTE, [call], PRICES, requests_per_month=1).calls == [call]
        assert call.at_s == pytest.approx(1796083200, abs=1)
        assert call.usd == 0.0035
        assert call.usage is not None
        assert call.usage.completion_tokens == 100


@pytest.mark.parametrize("odd", [{"model_parameters": "[1, 2]"}, {"usage": {"prompt_tokens": 10**400}}])
def test_odd_fields_of_an_entry_are_not_read(odd: dict[str, Any]) -> None:
    (call,) = read_log([{"model": "gpt-4o", "messages": MESSAGES, "response": {**reply("7"), "usage": None}, **odd}])
    assert call.request == {"model": "gpt-4o", "messages": MESSAGES}
    assert call.usage is None


def test_a_sample_is_drawn_from_the_whole_log() -> None:
    entries = log(400) + log(400, "Write a poem.")
    random.Random(1).shuffle(entries)
    survey = Survey(ROUTE, read_log(entries), PRICES, most=100)
    assert (survey.comparable, len(survey.to_ask)) == (400, 200)
    check = survey.check(answered(survey, lambda _: False))
    assert check.alone_usd[""] == pytest.approx(sum(check.alone_usd.values()) / 2)
