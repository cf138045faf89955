"""Replies of servers that write them otherwise than OpenAI does, and replies that are not whole."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.gateway.gateway_case import CHEAP_USD, DEAR_USD, Case, served
from tests.gateway.provider_case import completion


@pytest.fixture
def case() -> Iterator[Case]:
    with served() as running:
        yield running


def of_another_server(**changes: Any) -> Callable[..., dict[str, Any]]:
    """Completions whose choices are changed; fields that are None are left out."""

    def made(model: str, answer: Any, number: int = 1) -> dict[str, Any]:
        reply = completion(model, answer, number)
        if model in ("a", "b"):
            (choice,) = reply["choices"]
            reply["choices"] = [{key: value for key, value in {**choice, **changes}.items() if value is not None}]
        return reply

    return made


@pytest.mark.parametrize("missing", ["index", "finish_reason"])
@pytest.mark.parametrize("stream", [True, False])
def test_fields_missing_from_a_cheap_reply_are_filled_in(
    case: Case, monkeypatch: pytest.MonkeyPatch, missing: str, stream: bool
) -> None:
    case.save()
    monkeypatch.setattr("tests.gateway.provider_case.completion", of_another_server(**{missing: None}))
    found = list(case.ask(stream=True)) if stream else [case.ask()]
    assert found[0].model in ("a-2026", "b-2026")
    assert {choice.index for reply in found for choice in reply.choices} == {0}
    assert found[-1].choices[0].finish_reason == "stop"


def test_truncated_cheap_reply_is_not_sent(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """The finish reason `abort` is how vLLM ends a reply that it gives up."""
    case.save()
    monkeypatch.setattr("tests.gateway.provider_case.completion", of_another_server(finish_reason="abort"))
    assert case.ask().model == "gpt-4o-2026"


def test_truncated_expensive_reply_is_not_compared(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """So the cheap models are not even asked."""

    def cut_off(model: str, answer: Any, number: int = 1) -> dict[str, Any]:
        reply = completion(model, answer, number)
        reply["choices"][0]["finish_reason"] = "length"
        return reply

    monkeypatch.setattr("tests.gateway.provider_case.completion", cut_off)
    case.ask()
    list(case.ask(stream=True))
    case.settle()
    assert case.provider.models() == ["gpt-4o", "gpt-4o"]
    assert [(proof.seen, proof.tallies[0].worse) for proof in case.route.state.proofs.values()] == [(0, 0)]
    (month,) = case.route.state.bill.months.values()
    assert (month.requests, month.usd) == (2, pytest.approx(2 * DEAR_USD))


@pytest.mark.parametrize(
    ("said", "worse"),
    [("**Better: Neither.**", 0), ("Better: A?\nNo.\nBetter: neither", 0), ("Reply A is right, so", 1), ("", 1)],
)
def test_undecided_judge_clears_no_reply(said: str, worse: int) -> None:
    with served(judge="judge") as case:
        case.provider.answers |= {"a": "The answer is 7.", "b": "The answer is 7.", "judge": said}
        case.ask()
        case.settle()
        (proof,) = case.route.state.proofs.values()
        assert (proof.seen, proof.tallies[0].worse, proof.tallies[0].judged_worse) == (1, worse, worse)


@pytest.mark.slow
def test_agreement_after_the_expensive_reply_saves_nothing(case: Case) -> None:
    """They have 1 second alone here; then the expensive model starts beside them, and is faster."""
    case.save()
    case.provider.pauses_s = {"a": 1.5, "b": 1.5}
    assert case.ask().model == "gpt-4o-2026"
    case.settle()
    (month,) = case.route.state.bill.months.values()
    assert (month.requests, month.early, month.learning_usd) == (2, 0, pytest.approx(2 * CHEAP_USD))
    assert month.usd == pytest.approx(2 * DEAR_USD + 4 * CHEAP_USD)
    (proof,) = case.route.state.proofs.values()
    assert proof.saves < 1.0
