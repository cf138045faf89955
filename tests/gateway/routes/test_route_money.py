"""The cost of a route, and the estimate for its expensive model alone."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from coe.cost.tokens import TokenUsage, call_usd
from coe.gateway.routes.money import MAX_CLIENTS, Bill, Estimate, Month
from coe.types import TokenPrice

DEAR = TokenPrice(usd_per_million_prompt_tokens=2.5, usd_per_million_completion_tokens=10)
CHEAP = TokenPrice(usd_per_million_prompt_tokens=0.15, usd_per_million_completion_tokens=0.6)
CACHING = DEAR.model_copy(update={"usd_per_million_cached_tokens": 0.25})


def test_a_month_in_plain_numbers() -> None:
    bill = Bill()
    bill.add_forwarded(1.0, 0.0)
    said: dict[str, Any] = {"usages": (), "at_s": 0.0}
    assert bill.add(
        (0.1, 0.1), 1.0, is_first=False, replies={"mini": 0}, is_expensive_known=True, **said
    ) == pytest.approx(0.2)  # watched
    assert bill.add((0.1, 0.1), 1.0, is_first=True, replies={}, is_expensive_known=True, **said) == 0.0  # escalated
    assert (
        bill.add((0.1, 0.1), 3.0, is_first=True, replies={"mini": 0}, is_expensive_known=True, **said) == 3.0
    )  # early and checked
    assert (
        bill.add((0.1, None), 0.0, is_first=True, replies={"mini": 0}, is_expensive_known=False, **said) == 0.0
    )  # early
    month = bill.months["1970-01"]
    assert month.usd == pytest.approx(1 + 1.2 + 1.2 + 3.2 + 0.1)
    assert (month.requests, month.early, month.unasked, month.unknown_calls) == (5, 2, {"mini": 1}, 1)
    assert month.learning_usd == pytest.approx(3.2)
    assert month.expensive_usd == 6.0
    alone = bill.alone("1970-01")
    assert alone is not None
    assert alone.usd == 8.0  # the mean of the two requests that both have answered
    assert alone.low < 7.0 < 9.0 < alone.high


def test_months_are_those_of_the_calendar() -> None:
    bill = Bill()
    for day in (0, 30, 31):
        bill.add_forwarded(1.0, day * 86_400.0)
    assert {name: month.usd for name, month in bill.months.items()} == {"1970-01": 2.0, "1970-02": 1.0}
    bill.add_learning(None, 0.0)
    assert bill.months["1970-01"].unknown_calls == 1


@pytest.mark.slow
@pytest.mark.parametrize("price", [DEAR, None], ids=["tokens known", "tokens unknown"])
def test_the_estimate_holds_the_truth_nearly_always(price: TokenPrice | None) -> None:
    rng, held = np.random.default_rng(0), 0
    for _ in range(40):
        bill, truth = Bill(price), 0.0
        prompts, cheap_out = rng.integers(100, 5_000, 300), rng.integers(10, 400, 300)
        dear_out = (cheap_out * rng.lognormal(0.2, 0.3, 300)).astype(int)
        for number, (prompt, short, long) in enumerate(zip(prompts, cheap_out, dear_out, strict=True)):
            usages = TokenUsage(int(prompt), int(short)), TokenUsage(int(prompt * 1.1), int(long))
            cheap_usd, expensive_usd = call_usd(CHEAP, usages[0]), call_usd(DEAR, usages[1])
            truth += expensive_usd
            asked = number < 100 or rng.random() < 0.02
            is_first = number >= 100
            charged = expensive_usd if asked else 0.0
            bill.add(
                (cheap_usd,),
                charged,
                usages,
                0.0,
                is_first=is_first,
                replies={"mini": 0},
                is_expensive_known=bool(asked),
            )
        alone = bill.alone("1970-01")
        assert alone is not None
        held += alone.low <= truth <= alone.high
        assert price is None or alone.high - alone.low < 0.1 * truth
    assert 34 <= held <= 40


def test_models_that_count_the_tokens_of_a_text_differently_are_kept_apart() -> None:
    """`long` counts twice the tokens of `short`. Both were watched, and then only `long` answers."""
    bill, dear = Bill(DEAR), TokenUsage(1_000, 100)
    usages = TokenUsage(1_000, 100), TokenUsage(2_000, 200), dear
    charge = call_usd(DEAR, dear)
    for _ in range(10):
        both = {"short": 0, "long": 1}
        bill.add((0.0, 0.0), charge, usages, 0.0, is_first=False, replies=both, is_expensive_known=True)
    for _ in range(10):
        bill.add((0.0,), 0.0, usages[1:], 0.0, is_first=True, replies={"long": 0}, is_expensive_known=False)
    assert bill.alone("1970-01") == pytest.approx(Estimate(*[20 * charge] * 3))


def test_a_prompt_cache_that_has_grown_cold_is_no_cost_of_the_expensive_model_alone() -> None:
    """While it answers everything nine of ten prompt tokens come from the cache, later none."""
    bill, warm, cold = Bill(CACHING), TokenUsage(1_000, 10, cached_tokens=900), TokenUsage(1_000, 10)
    for _ in range(10):
        bill.add_forwarded(call_usd(CACHING, warm), 0.0)
    asked: dict[str, Any] = {"is_first": True, "replies": {}, "is_expensive_known": True, "warm": lambda _: warm}
    bill.add((0.0,), call_usd(CACHING, cold), (None, cold), 0.0, **asked)
    month = bill.months["1970-01"]
    assert month.expensive_usd == pytest.approx(11 * call_usd(CACHING, warm))
    assert month.cold_cache_usd == pytest.approx(900 * 2.25e-6)


def test_nothing_is_said_where_nothing_is_known() -> None:
    bill = Bill(
        by_client={"2026-12": {"anna": Month(requests=1, early=1, unasked={"mini": 1}, unasked_usd={"mini": 0.1})}}
    )
    assert bill.alone("2026-12") is None
    assert Bill(by_client={"2026-12": {"anna": Month(expensive_usd=2.0)}}).alone("2026-12") == Estimate(2.0, 2.0, 2.0)


def test_a_client_with_countless_teams_hides_nobody_else() -> None:
    bill = Bill()
    for number in range(2 * MAX_CLIENTS):
        bill.add_forwarded(1.0, 0.0, client=f"anna · {number}")
    bill.add_forwarded(3.0, 0.0, client="ben · checkout")
    clients = bill.by_client["1970-01"]
    assert (clients["anna"].requests, clients["ben"].usd) == (MAX_CLIENTS, 3.0)
    for number in range(2 * MAX_CLIENTS):
        bill.add_forwarded(1.0, 0.0, client=f"key-{number}")
    assert len(clients) == 2 * MAX_CLIENTS + 1
    assert clients["others"].requests > 0
