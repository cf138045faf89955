"""The tasks of a route: which requests belong together, and which replies are compared without a word in coe.yaml."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.errors import InvalidInput
from coe.gateway.routes.config import route_from
from coe.gateway.routes.decision import Observation, Routing
from coe.gateway.routes.forwarded import forwarded
from coe.gateway.routes.report import routes_report, sections
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.transitions import Change
from coe.ledger.report.views.text import in_text
from tests.gateway.routes.route_case import MODELS, said

pytestmark = pytest.mark.slow

STORY = "Once upon a time there was a king who loved the sea. " * 3
WORDS = ("great", "awful", "slow", "kind")


def state_of(**form: Any) -> RouteState:
    return RouteState(route_from("large", {"ask": ["mini", "llama"], "else": "dear", **form}, MODELS))


def request(text: str, system: str = "") -> dict[str, Any]:
    told = [{"role": "system", "content": system}] if system else []
    return {"model": "large", "messages": [*told, {"role": "user", "content": text}]}


def ask(
    state: RouteState, text: str, reply: str, system: str = "", team: str = "", cheap: str | None = None
) -> Routing:
    """A request with the expensive model's reply, which the cheap ones repeat, or `cheap`."""
    routing = state.routing_for(request(text, system), 0.0, 0.5, client=f"local · {team}" if team else "")
    state.record_client_reply(routing, said(reply), 0.0, 1.0)
    if routing.action != "forward":
        assert routing.comparison is not None
        others = [said(cheap or reply)] * len(routing.ask)
        groups = routing.comparison.groups([*others, said(reply)])
        state.observe(routing, Observation("", tuple(groups.tolist()), (0.01,) * len(others) + (1.0,)), 0.0)
    return routing


def number(n: int) -> str:
    return str(n)


def label(n: int) -> str:
    return ("spam", "ham")[n % 2]


@pytest.mark.parametrize(
    ("prompt", "reply"),
    [
        ("Answer with a number. How many legs have {n} cats?", number),
        ("{word} {n}: how many letters are that? Reply with just the digits.", number),
        ("Rate this review from 1 to 5, number only: {word} {n}", number),
        ("Answer yes or no. Is {word} a word?", lambda n: ("Yes", "No")[n % 2]),
        ("{word} offer no. {n}! Is it spam or ham? One word.", label),
        ("Classify the sentiment: positive, negative or neutral.\n\nThe room was {word}, {n} times", label),
        ("Reply with the category name only: billing, technical, sales.\n{word} {n}", lambda _: "Customer service"),
        ("Text: {word} {n}\nLabel:", label),
        ("Wie viele Beine haben {n} Katzen? Nur die Zahl, bitte.", number),
        ("{word} {n}\n\u8fd9\u662f\u5783\u573e\u90ae\u4ef6\u5417\uff1f", lambda n: "\u662f\u5426"[n % 2]),
        ("{letters}", label),  # a model that was trained for one task needs no prompt
    ],
)
def test_short_replies_are_compared_for_any_prompt(prompt: str, reply: Callable[[int], str]) -> None:
    """Nothing is known of the first request, and little of the next ones where prompts have nothing in common."""
    state = state_of()
    for n in range(400):
        letters = "".join("etaoinshrd"[int(digit)] for digit in f"{n}")
        ask(state, prompt.format(n=n, word=WORDS[n % 4], letters=letters), reply(n))
    assert [proof.status for proof in state.proofs.values() if proof.seen > 1] == ["saving"]


@pytest.mark.parametrize("system", ["", "You are a helpful assistant."])
@pytest.mark.parametrize("answers", [None, ["positive", "negative"]])
def test_label_task_does_not_delay_or_bill_a_chat_task(system: str, answers: Any) -> None:
    state, actions = state_of(answers=answers), Counter[str]()
    for n in range(400):
        ask(
            state,
            f"Is this review positive or negative? Review {n}: {WORDS[n % 4]}",
            ("positive", "negative")[n % 2],
            system,
        )
    assert "saving" in [proof.status for proof in state.proofs.values()]
    for n in range(400):
        ask(
            state,
            f"Is this review positive or negative? Review {n}: {WORDS[n % 4]}",
            ("positive", "negative")[n % 2],
            system,
        )
        actions[ask(state, f"Write me a story about {WORDS[n % 4]} {'x' * n}", STORY, system).action] += 1
    assert actions["forward"] >= 395
    assert "saving" in [proof.status for proof in state.proofs.values()]


def test_numbers_and_labels_are_compared_on_one_route() -> None:
    state = state_of(answers=["positive", "negative"])
    for n in range(300):
        ask(state, f"Is this review positive or negative? Review {n}", "positive")
        ask(state, f"Add {n} and 7. End with: The answer is N.", f"I add them. The answer is {n + 7}.")
    assert [(task.rpartition(" ")[0], proof.status) for task, proof in state.proofs.items()] == [
        ("choice", "saving"),
        ("number", "saving"),
    ]


@pytest.mark.parametrize(
    ("reply", "others"),
    [
        ("28", ("It is 28.", "28.", "28.0", "Twenty-eight", "28 legs", "**28**")),
        ("yes", ("Yes", "yes.", "Yes, it is", "The answer is yes")),
        ("Not spam", ("not spam", "Not spam.", "Spam: no")),
        ("The answer is 28.", ("28", "28 legs")),
    ],
)
@pytest.mark.parametrize("prompt", ["How many? Reply with only the number.", "Is it?"])
def test_cheap_reply_keeps_a_form_that_the_client_can_parse(prompt: str, reply: str, others: tuple[str, ...]) -> None:
    state = state_of()
    for _ in range(2):
        ask(state, prompt, reply)
    comparison = state.routing_for(request(prompt), 0.0, 0.5).comparison
    if comparison is None:  # a sentence, and nobody has asked for a number in it
        assert reply.startswith("The answer")
        return
    assert comparison.groups([said(reply), *map(said, others)]).tolist() == [0] + [-2] * len(others)


# --- Tasks with keys of their own ---


def test_task_can_override_route_settings() -> None:
    state = state_of(
        worse="2%",
        judge="person",
        tasks={
            "Which TEAM": {"answers": ["billing", "sales"]},
            "checkout": {"worse": "9%", "watch_only": True, "judge": None},
        },
    )
    for n in range(150):
        ask(state, f"Which team answers ticket {n}?", "It is billing.")
        ask(state, f"How many are {n} cats?", "7", team="checkout")
        ask(state, f"How many are {n} dogs?", "7")
    kinds = {(task.rpartition(" ")[0], proof.worse, proof.status) for task, proof in state.proofs.items()}
    assert kinds == {("choice", 0.02, "stopped"), ("short text", 0.09, "proved"), ("short text", 0.02, "watching")}
    assert set(state.tasks.names.values()) == {"Which TEAM", "checkout", "How many are 10 dogs"}


@pytest.mark.parametrize("worse", ["1%", "5%"])
def test_evidence_is_kept_when_a_system_prompt_gets_an_entry(worse: str) -> None:
    state = state_of(worse="2%")
    for n in range(250):
        ask(state, f"Ticket {n}", label(n), system="You sort tickets of 2026-12-22.")
    (before,) = (proof.seen for proof in state.proofs.values())
    route = route_from(
        "large", {"ask": ["mini", "llama"], "else": "dear", "tasks": {"You sort": {"worse": worse}}}, MODELS
    )
    again = RouteState.load(state.dump(), route, 0.0)
    ask(again, "Ticket 7", "spam", system="You sort tickets of 2026-12-23.")
    ((task, proof),) = again.proofs.items()
    assert (proof.worse, proof.attempt, proof.seen >= before) == (float(worse[0]) / 100, 1, True)
    assert again.tasks.names[task] == "You sort tickets of 2026-12-22."


@pytest.mark.parametrize(
    ("tasks", "message"),
    [
        (["a"], "large.tasks: must map task names"),
        ({True: {"answers": "number"}}, "tasks: must have strings as task names, got true; put it in quotes"),
        ({"a": {}}, "tasks.a: must override at least one"),
        ({"a": {"ask": ["mini"]}}, "tasks.a.ask: is not a known task key; known: answers, judge, worse, watch_only"),
        ({"a": {"worse": "2"}}, 'tasks.a.worse: must be a share of requests, got "2"'),
        ({"a": {"answers": ["one"]}}, "tasks.a.answers: must be a known answer format"),
    ],
)
def test_task_config_errors_are_reported(tasks: Any, message: str) -> None:
    with pytest.raises(InvalidInput) as error:
        state_of(tasks=tasks)
    assert message in str(error.value)


# --- What is not compared ---


@pytest.mark.parametrize("start", ["Who wrote this", 'Say "who": #{a} \U0001f389', "Qui a \u00e9crit"])
def test_config_line_suggested_by_the_report_works(start: str) -> None:
    state = state_of()
    reply = "Anne Bront\u00eb and her two sisters"
    for n in range(30):
        ask(state, f"{start}? Book {n}", reply)
        state.bill.add_forwarded(1.0, 0.0)
    (row,) = forwarded(state.tasks.prompts, state.bill)
    assert (row.requests, row.share) == (30, pytest.approx(1.0))
    assert row.remedy.endswith("{answers: short text}}")
    state = state_of(**yaml.safe_load(row.remedy))
    for n in range(250):
        ask(state, f"{start}? Book {n}", reply)
    assert [proof.status for proof in state.proofs.values()] == ["saving"]


def test_report_lists_uncompared_requests() -> None:
    state, poem = state_of(), request("Write a poem")
    for n in range(40):
        ask(state, f"Write a poem about {'x' * n}", STORY)
        state.bill.add_forwarded(1.0, 0.0)
        for odd in ({**poem, "n": 2}, {**poem, "logit_bias": {}}):
            state.record_client_reply(state.routing_for(odd, 0.0, 0.5), said(STORY), 0.0, 0.5)
            state.bill.add_forwarded(0.5, 0.0)
    text = in_text([], sections(routes_report([state], [])))
    shares = {"the replies are free text": "50%"} | dict.fromkeys(
        ("they have the field logit_bias", "they ask for several replies (n)"), "25%"
    )
    for why, share in shares.items():
        (row,) = [row for row in text.splitlines() if row.endswith(why)]
        assert row.split()[:4] == ["large:", "others", "40", share]


def test_untrusted_text_is_shown_as_plain_text() -> None:
    state = state_of()
    for n in range(20):
        ask(state, f"Ticket {n}", label(n), system="\x1b[31mRed\u202e <b>alert</b>\n{a}")
    assert list(state.tasks.names.values()) == ["[31mRed <b>alert</b> {a}"]


def test_few_shot_examples_do_not_count_as_a_conversation() -> None:
    shots = [{"role": "user", "content": "I love it. The answer is?"}, {"role": "assistant", "content": "1"}]
    state = state_of()
    for n in range(300):
        last = {"role": "user", "content": f"Review {n}: great. The answer is?"}
        task = state.routing_for({"messages": [*shots, last]}, 0.0, 0.5).task
    assert state.worse_conversations(task) == pytest.approx(state.route.worse)


# --- Stopped, and back ---


def stream(state: RouteState, requests: int, cheap: str, seconds: tuple[float, ...] = ()) -> list[str]:
    """The changes within so many requests, which the cheap models answer in one way."""
    changes, chances = list[str](), random.Random(1)
    for n in range(requests):
        routing = state.routing_for(request(f"How many are {n}?"), float(n), chances.random())
        state.record_client_reply(routing, said("7"), 0.0, 1.0)
        if routing.action == "forward":
            continue
        assert routing.comparison is not None
        groups = routing.comparison.groups([*[said(cheap)] * len(routing.ask), said("7")])
        seen = Observation(f"{n}", tuple(groups.tolist()), (0.01, 0.01, 1.0), seconds=seconds)
        changes += [change.status for change in state.observe(routing, seen, float(n)) if isinstance(change, Change)]
    return changes


def test_stopped_task_resumes_after_a_good_sample() -> None:
    state = state_of()
    assert stream(state, 400, "7") == ["saving"]
    assert stream(state, 400, "8")[:2] == ["alarm", "stopped"]
    (task,) = state.proofs
    assert "One request in 20 is still compared; shadow mode resumes if 10 look good" in state.resume_message(task)
    assert stream(state, 5_000, "8") == []
    assert stream(RouteState.load(state.dump(), state.route, 0.0), 900, "7") == ["watching", "saving"]


def test_slow_cheap_models_stop_the_task_with_a_reason() -> None:
    state = state_of()
    assert stream(state, 400, "7", (1.5, 1.4, 0.2)) == ["stopped"]
    (proof,) = state.proofs.values()
    assert proof.why == "mini and llama take 1.50 s and 1.40 s, but dear takes 200 ms and would answer first"
    assert stream(state, 900, "7", (0.4, 0.4, 0.2)) == ["watching", "saving"]


def test_evidence_from_release_0_2_0_is_kept_except_for_prose() -> None:
    """It had one proof for all texts without a system prompt."""
    stored = Path("tests/stored/0.2.0/routes/dot-coe/gateway/routes/gpt-4o.json").read_text(encoding="utf-8")
    state = RouteState.load(stored, RouteState.read(stored).route, 0.0)
    (task,) = state.proofs
    for n in range(5):
        assert (routing := ask(state, f"Is {n} even or odd?", ("even", "odd")[n % 2])).action == "ask_first"
        assert routing.task == task
        assert ask(state, f"Tell me about the number {n}", STORY).action == ("ask_first" if n == 0 else "forward")
    assert state.requests[task] == 306
    assert state.tasks.names == {task: ""}
