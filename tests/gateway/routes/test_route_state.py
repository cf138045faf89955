"""The decisions of a route: its action for each request, its evidence, and the moment when cheap models may answer."""

from __future__ import annotations

import json
import random
import re
from collections import Counter
from dataclasses import replace
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coe.cost.tokens import TokenUsage, call_usd
from coe.errors import InvalidInput
from coe.gateway.routes.answers import TEXT_ONLY
from coe.gateway.routes.config import route_from
from coe.gateway.routes.decision import Observation
from coe.gateway.routes.judge_queue import MAX_PENDING
from coe.gateway.routes.judging import Question
from coe.gateway.routes.money import Bill
from coe.gateway.routes.proof import Judgement, Proof, Tally
from coe.gateway.routes.report import waits_for_consent
from coe.gateway.routes.state import MAX_TASKS, RouteState
from coe.gateway.routes.transitions import Change
from coe.types import ABSTAINED, MISSING_VOTE, Tier, TokenPrice
from tests.gateway.routes.route_case import MODELS, NUMBER, only, route, said, with_system

pytestmark = pytest.mark.slow


def serve(
    state: RouteState,
    requests: int,
    worse: float,
    seed: int = 0,
    agreed: float = 0.9,
    usd: tuple[float | None, ...] = (0.1, 0.1, 1.0),
) -> list[Change]:
    """A stream in which the cheap models agree on a worse reply in the share `worse` of all requests."""
    rng, changes = random.Random(seed), []
    for number in range(requests):
        routing = state.routing_for(NUMBER, number, rng.random())
        luck = rng.random()
        if routing.action == "forward":
            state.pay_forwarded(usd[-1], number)
            continue
        groups, said, charged = (0, 0 if luck < agreed else 1), int(luck < worse), usd
        if routing.action == "ask_first" and routing.vote(np.array(groups)).reply is not None and not routing.check:
            said, charged = MISSING_VOTE, (*usd[:-1], 0.0)
        changes += state.observe(routing, Observation(f"{seed}-{number}", (*groups, said), charged), number)
    assert all(isinstance(change, Change) for change in changes)
    return [change for change in changes if isinstance(change, Change)]


def watched(state: RouteState, *groups: int, request_id: str = "r", versions: tuple[str, ...] = ()) -> list[Any]:
    """One request that is watched."""
    routing = state.routing_for(NUMBER, 0.0, 0.5)
    assert routing.action == "watch"
    return state.observe(routing, Observation(request_id, groups, (0.1,) * (len(groups) - 1) + (1.0,), versions), 0.0)


def only_status(state: RouteState) -> str:
    return only(state).status if state.proofs else "watching"


# --- Going over and back ---


def test_task_saves_once_proved_and_alarms_when_the_guarantee_breaks() -> None:
    state = RouteState(route())
    (over,) = serve(state, 2_000, worse=0.004)
    assert over.status == "saving"
    assert serve(state, 5_000, worse=0.004, seed=1) == []
    back, *_ = serve(state, 5_000, worse=0.15, seed=2)
    assert back.status == "alarm"
    assert back.at_s < 2_000
    assert "audited replies were worse" in back.why


@pytest.mark.parametrize("first", [0.0, 0.005, 0.01, 0.05])
def test_false_proof_rate_is_at_most_delta(first: float) -> None:
    """The proof is evaluated after every request, which a fixed-sample bound would not survive.

    The same holds if the proof began with another guarantee.
    """
    rng, over = np.random.default_rng(3), 0
    for _ in range(100):
        worse = np.cumsum(rng.random(1_500) < 0.021)
        over += any(
            Proof([Tally(early=n, worse=int(w))], 0.02, 0.05, seen=n, first_worse=first).is_proved(0)
            for n, w in zip(range(50, 1_501, 25), worse[49::25], strict=True)
        )
    assert over <= 5


@given(seen=st.integers(1, 3_000), share=st.floats(0, 0.1), attempt=st.integers(1, 5))
def test_proved_bound_is_within_the_guarantee(seen: int, share: float, attempt: int) -> None:
    proof = Proof([Tally(seen, int(share * seen)), Tally()], 0.03, 0.05, attempt=attempt, seen=seen)
    assert abs(proof.worse_at_most(0) - 0.03) < 1e-5 or proof.is_proved(0) == (proof.worse_at_most(0) <= 0.03)


def test_attempts_share_one_delta() -> None:
    spent = sum(Proof([Tally(), Tally()], 0.02, 0.05, attempt=k).delta_each * 2 for k in range(1, 10_000))
    assert spent == pytest.approx(0.05, rel=1e-3)
    assert spent < 0.05


def test_unprofitable_task_stays_with_the_expensive_model() -> None:
    state = RouteState(route())
    (change,) = serve(state, 3_000, worse=0.0, agreed=0.15)  # 15% answered early, for a fifth of the bill
    assert change.status == "stopped"
    assert state.routing_for(NUMBER, 0.0, 0.06).action == "forward"


@pytest.mark.parametrize("usd", [0.1, None], ids=["known prices", "prices no longer known"])
def test_task_returns_to_shadow_mode_when_it_stops_saving(usd: float | None) -> None:
    """The cheap models stay accurate but rarely agree, so every request costs more than the expensive model alone."""
    state = RouteState(route())
    serve(state, 1_000, worse=0.0)
    assert only(state).status == "saving"
    back, *_ = serve(state, 3_000, worse=0.0, seed=1, agreed=0.1, usd=(usd, usd, 1.0))
    assert back.status == "watching"
    assert "costs more than it saves" in back.why


def test_late_agreement_ends_saving() -> None:
    """The expensive model has answered before, in every request."""
    state = RouteState(route())
    serve(state, 1_000, worse=0.0)
    changes: list[Any] = []
    while not changes:
        routing = state.routing_for(NUMBER, 0.0, 0.5)
        changes = state.observe(routing, Observation("", (0, 0, 0), (0.1, 0.1, 1.0), is_late=True), 0.0)
    assert changes[0].status == "watching"
    assert "so late" in changes[0].why


PRICE = TokenPrice(usd_per_million_prompt_tokens=10, usd_per_million_completion_tokens=20)


def asked_about(state: RouteState, prompt_tokens: int, *, agree: bool) -> list[Any]:
    """Send one request to the cheap models, which cost a tenth each, and to the expensive one if they disagree."""
    routing, usage = state.routing_for(NUMBER, 0.0, 0.5), TokenUsage(prompt_tokens, 5)
    usd, is_asked = call_usd(PRICE, usage), routing.action == "watch" or not agree
    if routing.action == "forward":
        return []
    seen = Observation(
        "", (0, 0 if agree else 1, 0 if is_asked else MISSING_VOTE), (usd / 10, usd / 10, usd * is_asked)
    )
    return state.observe(routing, replace(seen, usages=(usage, usage, usage if is_asked else None)), 0.0)


@pytest.mark.parametrize("agree", [True, False])
def test_a_few_long_documents_do_not_end_saving(agree: bool) -> None:
    """Each costs a thousand times as much as the prompts before, for cheap models and the expensive one alike."""
    state = RouteState(route(), bill=Bill(PRICE))
    while only_status(state) != "saving":
        asked_about(state, 100, agree=True)
    assert [asked_about(state, 100_000, agree=agree) for _ in range(20)] == [[]] * 20
    assert only(state).saves == pytest.approx(0.78 if agree else 0.78 * 0.96 - 0.2 * 0.04, abs=0.01)


def test_long_documents_without_agreement_end_saving() -> None:
    state = RouteState(route(), bill=Bill(PRICE))
    while only_status(state) != "saving":
        asked_about(state, 100, agree=True)
    changes = [change for _ in range(1_000) for change in asked_about(state, 100_000, agree=False)]
    assert [change.status for change in changes][:1] == ["watching"]


def test_guarantee_is_weaker_per_conversation_than_per_call() -> None:
    state, turns = RouteState(route()), list(NUMBER["messages"])
    for _ in range(10):
        task = state.routing_for({**NUMBER, "messages": turns}, 0.0, 0.5).task
        turns = [*turns, {"role": "assistant", "content": "1"}, *NUMBER["messages"]]
    assert state.worse_conversations(task) == pytest.approx(1 - 0.98**10)


def test_task_without_prices_does_not_save() -> None:
    """Watching costs money as well, so it ends; after a restart prices may be known."""
    state = RouteState(route(usd_per_day=1_000))
    (change,) = serve(state, 3_000, worse=0.0, usd=(0.1, None, 1.0))
    assert (change.status, change.at_s) == ("stopped", 499)
    assert "the price of 500 of 500 replies from llama is unknown" in change.why
    again = RouteState.load(state.dump(), state.route, 0.0)
    assert [change.status for change in serve(again, 500, worse=0.0, seed=1)] == ["saving"]


def test_one_unpriced_reply_does_not_prevent_saving() -> None:
    """It counts like the mean of the others, whichever model gave it."""
    saves = []
    for unknown in (None, 0, 1, 2):
        state = RouteState(route())
        for number in range(600):
            routing = state.routing_for(NUMBER, 0.0, 0.5)
            if routing.action == "ask_first":
                break
            usd = [None if number == 20 and place == unknown else price for place, price in enumerate((0.1, 0.1, 1.0))]
            state.observe(routing, Observation(str(number), (0, 0, 0), tuple(usd)), 0.0)
        assert only(state).status == "saving"
        saves.append(only(state).saves)
    assert saves == pytest.approx([0.78] * 4)


def test_task_blocked_by_a_missing_price_in_an_earlier_release_restarts() -> None:
    """Release 0.2.0 watched it for ever, and stored only the names of such models."""
    state = RouteState(route())
    serve(state, 50, worse=0.0)
    stored = json.loads(state.dump())
    (proof,) = stored["proofs"].values()
    for status, seen in (("watching", 0), ("saving", 50)):
        proof |= {"unpriced": ["mini"], "status": status}
        again = RouteState.load(json.dumps(stored), state.route, 0.0)
        assert (only(again).status, only(again).seen) == (status, seen)
    proof |= {"unpriced": [], "status": "watching"}
    assert only(RouteState.load(json.dumps(stored), state.route, 0.0)).seen == 50


def test_proved_task_waits_for_operator_approval() -> None:
    state = RouteState(route(watch_only=True))
    (proved,) = serve(state, 1_000, worse=0.0)
    assert proved.status == "proved"
    assert state.routing_for(NUMBER, 0.0, 0.9).action == "forward"
    said = r"large is in shadow mode .* could answer 1 task \(\$.* so far\) for \d\d% less: approve"
    assert re.match(said, waits_for_consent(state))
    without = RouteState.load(state.dump(), route(), 0.0)
    (change,) = state.confirm(proved.task, 0.0)
    assert change.status == "saving"
    for each in (state, without):
        assert each.routing_for(NUMBER, 0.0, 0.9).action == "ask_first"
        assert not waits_for_consent(each)


# --- What is counted ---


@given(st.lists(st.tuples(*[st.sampled_from([0, 1, 2, ABSTAINED, MISSING_VOTE])] * 4), max_size=30))
def test_tallies_match_a_direct_count(said: list[tuple[int, ...]]) -> None:
    """Three models, of which any two, two of three, and all three may answer; against a count by hand."""
    state = RouteState(route(ask=["mini", "llama", "flash"]))
    for n_sent, groups in enumerate(said, start=1):
        if watched(state, *groups) or only(state).dropped_models:  # later requests would not reach all models
            said = said[:n_sent]
            break
    asked = ("mini", "llama", "flash")
    known = [
        [g for g in said if g[3] != MISSING_VOTE and _is_known(_votes(g, tier, asked), tier)]
        for tier in state.route.ask
    ]
    if not said:
        return
    assert only(state).seen == sum(any(g is one for own in known for one in own) for g in said)
    for way, (tier, tally) in enumerate(zip(state.route.ask, only(state).tallies, strict=True)):
        early = worse = 0
        for groups in known[way]:
            counts = Counter(_votes(groups, tier, asked))
            agreed = [answer for answer, count in counts.items() if answer >= 0 and count >= (tier.quorum or 1)]
            early, worse = early + len(agreed), worse + (agreed != [] and agreed != [groups[3]])
        assert (only(state).known(way), tally.early, tally.worse) == (len(known[way]), early, worse)


def _votes(groups: tuple[int, ...], tier: Tier, asked: tuple[str, ...]) -> list[int]:
    return [groups[asked.index(member)] for member in tier.members]


def _is_known(votes: list[int], tier: Tier) -> bool:
    """No vote is missing, enough are there that agree, or too few could."""
    quorum, missing = tier.quorum or 1, votes.count(MISSING_VOTE)
    most = max(Counter(v for v in votes if v >= 0).values(), default=0)
    return missing == 0 or most >= quorum or most + missing < quorum


def test_unavailable_model_delays_only_its_ensembles() -> None:
    state = RouteState(route(ask=["mini", "llama", "flash"]))
    while not (changes := watched(state, 0, 0, MISSING_VOTE, 0)):
        assert only(state).seen < 600
    proof = only(state)
    assert changes[0].status == "saving"
    assert set(state.route.members_of(proof.chosen)) >= {"mini", "llama"}
    assert min(proof.known(way) for way in range(len(proof.tallies))) == 0


def test_differing_reply_counts_as_worse_until_judged() -> None:
    state = RouteState(route(judge="person"))
    (question,) = watched(state, 0, 0, 1, request_id="a")
    assert question == Question("a", "mini")
    watched(state, 0, 0, 1, request_id="b")
    assert only(state).tallies[0].worse == 2
    state.judge("a", "mini", "same", 0.0)
    state.judge("a", "mini", "same", 0.0)  # twice changes nothing
    assert only(state).tallies[0].worse == 1
    assert only(state).tallies[0].judged_worse == 0


@pytest.mark.parametrize("is_early", [True, False], ids=["before the cheap models were asked", "afterwards"])
@pytest.mark.parametrize("is_good", [True, False])
def test_reported_outcomes_act_as_judgments(is_good: bool, is_early: bool) -> None:
    """A differing reply is worse where the expensive model's was good."""
    state = RouteState(route(judge="outcomes"))
    if is_early:
        state.report("a", is_good, 0.0)
    watched(state, 0, 0, 1, request_id="a")
    if not is_early:
        state.report("a", is_good, 0.0)
    assert only(state).tallies[0].worse == int(is_good)
    assert not state.unjudged


@pytest.mark.parametrize(
    ("judge", "saves"),
    [pytest.param("judges:compare", True, id="function"), pytest.param(None, False, id="nobody")],
)
def test_text_instead_of_a_tool_call_needs_a_function_judge(judge: str | None, saves: bool) -> None:
    form = {**NUMBER, "tools": [{"type": "function", "function": {"name": "f"}}]}
    state, usd = RouteState(route(judge=judge, ask=["mini", "llama", "flash"])), (0.02, 0.02, 0.02, 1.0)
    asked = 0
    for number in range(600):
        routing = state.routing_for(form, 0.0, 0.5)
        said = TEXT_ONLY if number % 4 == 0 else 0  # every fourth reply only talks
        if routing.action == "ask_first":
            reply = routing.vote(np.array([said] * len(routing.ask))).reply
            assert (reply is not None) == (saves or said == 0)
            continue
        for event in state.observe(routing, Observation(str(number), (said,) * 4, usd), 0.0):
            if isinstance(event, Question):
                asked += 1
                state.judge(event.request_id, event.member, "same", 0.0)
    assert only(state).status == "saving"
    assert (asked > 0) == saves


def test_unjudged_replies_are_evicted() -> None:
    state = RouteState(route(judge="person", usd_per_day=1_000))
    for number in range(MAX_PENDING + 5):
        watched(state, 0, 0, 1, request_id=str(number))
    assert len(state.unjudged) == MAX_PENDING
    assert only(state).tallies[0].judged_worse == 5


def test_cheap_model_that_is_better_alone_is_reported() -> None:
    state = RouteState(route(judge="judges:compare"))
    for number in range(200):
        groups = (0, 0, 0) if number % 2 else (0, 1, 2)
        for event in watched(state, *groups, request_id=str(number)):
            if isinstance(event, Question):
                better: Judgement = "better" if event.member == "mini" and number % 10 else "worse"
                state.judge(event.request_id, event.member, better, 0.0)
    assert only(state).better_alone == ["mini"]


# --- One proof for each task ---


def test_new_model_version_restarts_the_proof() -> None:
    state = RouteState(route())
    for _ in range(9):
        watched(state, 0, 0, 0, versions=("mini-1", "llama-8b", "large-1"))
    (change,) = watched(state, 0, 0, 0, versions=("mini-1", "llama-8b", "large-2"))
    assert "large-2" in change.why
    assert (only(state).seen, only(state).attempt) == (0, 2)
    assert watched(state, 0, 0, 0, versions=("mini-1", "llama-8b", "large-1")) == []  # known from before


def test_system_prompts_get_separate_proofs_unless_they_never_repeat() -> None:
    state = RouteState(route())
    tasks = {state.routing_for(with_system(text), 0.0, 0.5).task for text in ("Count.", "Count.", "Calculate.")}
    assert len(tasks) == 2
    assert state.routing_for(with_system("Today is 2026-12-17."), 0.0, 0.5).task == (
        state.routing_for(with_system("Today is 2026-12-18."), 0.0, 0.5).task
    )
    for number in range(5 * MAX_TASKS):
        state.routing_for(with_system("You help " + "x" * number), 0.0, 0.5)
    assert len(state.proofs) == MAX_TASKS // 2


@settings(max_examples=10)
@given(st.integers(1, 1_500))
def test_state_survives_a_restart(requests: int) -> None:
    state = RouteState(route())
    serve(state, requests, worse=0.01)
    again = RouteState.load(state.dump(), state.route, 0.0)
    assert serve(again, 300, worse=0.1, seed=1) == serve(state, 300, worse=0.1, seed=1)
    assert again == state


@pytest.mark.parametrize(
    ("form", "is_new"),
    [
        pytest.param({"usd_per_day": 3}, False, id="budget"),
        pytest.param({"worse": "at most 1%"}, False, id="promise"),
        pytest.param({"ask": ["mini", "flash"]}, True, id="models"),
        pytest.param({"judge": "person"}, True, id="judge"),
    ],
)
def test_changed_route_restarts_the_proof(form: dict[str, Any], is_new: bool) -> None:
    state = RouteState(route())
    serve(state, 50, worse=0.0)
    proof = only(RouteState.load(state.dump(), route(**form), 0.0))
    assert (proof.seen, proof.attempt) == ((0, 2) if is_new else (50, 1))
    assert proof.why == (f"the comparison restarted because `{next(iter(form))}` changed in coe.yaml" if is_new else "")


def test_deleting_a_task_discards_only_its_own_pending_judgments():
    state = RouteState(route(judge="person"))
    watched(state, 0, 0, 1, request_id="first")
    (deleted_task,) = state.proofs

    request = {**NUMBER, "tools": [{"type": "function", "function": {"name": "count"}}]}
    state.observe(state.routing_for(request, 0.0, 0.5), Observation("second", (0, 0, 1), (0.1, 0.1, 1.0)), 0.0)
    assert state.unjudged.keys() == {"first", "second"}

    state.drop(deleted_task)
    assert state.unjudged.keys() == {"second"}


def test_judgment_from_before_a_restart_does_not_count_for_the_new_proof():
    before = RouteState(route(judge="person"))
    watched(before, 0, 0, 1, request_id="old")

    state = RouteState.load(before.dump(), route(judge="person", ask=["mini", "flash"]), 0.0)
    watched(state, 0, 0, 1, request_id="new")
    state.judge("old", "mini", "same", 0.0)

    assert state.unjudged.keys() == {"new"}
    assert only(state).tallies[0].worse == 1


def test_evidence_is_kept_when_the_guarantee_changes() -> None:
    """It saves on under a weaker promise, and under a stronger one as soon as that is proved."""
    state = RouteState(route())
    (over,) = serve(state, 2_000, worse=0.004)
    assert over.status == "saving"
    weaker = RouteState.load(state.dump(), route(worse="at most 3%"), 0.0)
    assert (only(weaker).status, only(weaker).worse) == ("saving", 0.03)
    seen = only(state).seen
    stronger = RouteState.load(state.dump(), route(worse="at most 1%"), 0.0)
    assert (only(stronger).status, only(stronger).seen) == ("watching", seen)
    assert only(stronger).why == f"the guarantee now allows 1%; the {seen:,} requests compared so far still count"
    assert [change.status for change in serve(stronger, 4_000, worse=0.002, seed=1)][:1] == ["saving"]


def test_changed_model_entry_counts_as_a_changed_route() -> None:
    form = {"ask": ["mini", "llama"], "else": "dear"}
    before = route_from("large", form, MODELS)
    priced = route_from("large", form, {**MODELS, "mini": {"openai": "mini-1", "usd_per_hour": 2, "key": "OTHER"}})
    moved = route_from("large", form, {**MODELS, "mini": {"openai": "mini-2"}})
    assert before == priced
    assert before != moved


# --- Money, and what is not compared ---


def test_shadow_mode_pauses_when_the_daily_budget_is_spent() -> None:
    state = RouteState(route(usd_per_day=1))
    serve(state, 100, worse=0.0)  # 0.2 dollars each
    assert only(state).seen == 5
    assert state.routing_for(NUMBER, 86_401.0, 0.5).action == "watch"


def test_incomparable_request_is_forwarded_at_no_extra_cost() -> None:
    """Nobody sees this in the first request: a word may come back."""
    state = RouteState(route())
    poem = {"model": "large", "messages": [{"role": "user", "content": "Write a poem."}]}
    for _ in range(5):
        routing = state.routing_for(poem, 0.0, 0.0)
        state.record_client_reply(routing, said("The sea is blue, and so am I."), 0.0, 2.0)
        assert (routing.action, routing.comparison) == ("forward", None)
    assert (state.requests, state.proofs) == ({"": 5}, {})
    (history,) = state.tasks.prompts.replies.values()
    assert (history.forwarded, history.usd) == (5, 10.0)


def test_single_cheap_model_answers_unless_it_abstains() -> None:
    state = RouteState(route(ask=["mini"]))
    serve_one = [watched(state, *groups) for groups in ((0, 0), (ABSTAINED, 0), (0, 1))]
    assert serve_one == [[], [], []]
    assert (only(state).tallies[0].early, only(state).tallies[0].worse) == (2, 1)


# --- The entry in coe.yaml ---


@pytest.mark.parametrize(
    ("form", "message"),
    [
        pytest.param({"els": "dear"}, "routes: large.els: is not a known key", id="unknown key"),
        pytest.param(
            {"else": "large"}, 'large.else: must name the expensive model, an entry of `models`, got "large"', id="else"
        ),
        pytest.param({"ask": "mini"}, "large.ask: must list cheap models", id="ask"),
        pytest.param(
            {"ask": ["mini", "mimi"]}, "large.ask: must name entries of `models`, got 'mimi'", id="a typing error"
        ),
        pytest.param({"ask": ["mini", "dear"]}, "must not name the expensive model", id="the expensive one"),
        pytest.param({"ask": ["mini", "mini"]}, "must name each model once", id="twice"),
        pytest.param(
            {"worse": "2"}, 'large.worse: must be a share of requests, got "2"; write worse: at most 2%', id="worse"
        ),
        pytest.param({"judge": "dear"}, "must not judge its own replies", id="judge"),
        pytest.param(
            {"ask": [["mini", "llama"], ["mini"]], "judge": "llama"}, "must not judge its own", id="judge in a list"
        ),
        pytest.param({"judge": "nobody"}, "must name a judge", id="unknown judge"),
        pytest.param({"usd_per_day": 0}, "must be a positive amount in USD", id="budget"),
        pytest.param({"answers": [True, False]}, "quote the choices", id="yes and no without quotes"),
    ],
)
def test_config_errors_state_a_remedy(form: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInput) as error:
        route(**form)
    assert message in str(error.value)


def test_deeply_nested_request_is_forwarded() -> None:
    deep: dict[str, Any] = {}
    for _ in range(100_000):  # Python 3.14 limits recursion in C only by the size of the stack.
        deep = {"properties": {"a": deep}}
    wanted = {"type": "json_schema", "json_schema": {"schema": deep}}
    routing = RouteState(route()).routing_for({"messages": [], "response_format": wanted}, 0.0, 0.5)
    assert (routing.action, routing.comparison) == ("forward", None)


def test_stored_state_keeps_the_field_names_of_release_0_2_0() -> None:
    """Fields that have other names in the code are read and written under those in the file."""
    stored = json.loads(RouteState(route()).dump())
    stored["proofs"] = {"number 1": {"tallies": [{}], "worse": 0.02, "delta": 0.05, "alone": {"a": {"better": 3}}}}
    stored["bill"]["by_client"] = {"2026-12": {"shop": {"requests": 1, "dear_usd": 0.5}}}
    stored["troubles"] = {"a": {"latest": {"what": "has failed", "remedy": "Mend it."}, "since_s": 1.0, "calls": 4}}
    stored["unjudged"] = {
        "id": {"a": {"task": "number 1", "attempt": 1, "members": ["a"], "ways": [0], "is_check": False}}
    }
    state = RouteState.read(json.dumps(stored))
    assert state.route.expensive == stored["route"]["otherwise"]
    assert state.proofs["number 1"].head_to_head["a"].better == 3
    assert state.bill.by_client["2026-12"]["shop"].expensive_usd == 0.5
    assert state.outages["a"].calls == 4
    assert state.unjudged["id"]["a"].ensembles == [0]
    written = json.loads(state.dump())
    assert written["route"] == stored["route"]
    assert {"alone", "dear_usd", "troubles", "ways"} <= set(re.findall(r'"(\w+)":', state.dump()))
    assert RouteState.read(json.dumps(written)) == state
