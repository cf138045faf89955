"""Free text with facts: similar cheap replies are sent once a judge has found that few are worse."""

from __future__ import annotations

import random
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.gateway.routes.answers import FactsComparison
from coe.gateway.routes.comparable import comparison_of
from coe.gateway.routes.config import Route, route_from
from coe.gateway.routes.decision import Observation
from coe.gateway.routes.facts import LONGEST, STRICTNESSES, new_words, resemblance, words_of
from coe.gateway.routes.judging import Question
from coe.gateway.routes.sampling import MAX_WAITING
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.transitions import Change
from coe.types import ABSTAINED, MISSING_VOTE

MODELS: dict[str, Any] = {"mini": {}, "llama": {}, "flash": {}, "dear": {}, "strong": {}}
WRONG = "Zebedee"


def route(**form: Any) -> Route:
    form = {
        "ask": ["mini", "llama"],
        "else": "dear",
        "judge": "strong",
        "answers": "facts",
        "worse": "at most 3%",
        **form,
    }
    return route_from("large", form, MODELS)


def said(text: str) -> dict[str, Any]:
    return {"choices": [{"message": {"content": text}, "finish_reason": "stop"}]}


def alike(question: str, one: str, other: str) -> float:
    asked = words_of(question)
    return resemblance(new_words(one, asked), new_words(other, asked))


# --- Comparing two replies ---


def test_similarity_uses_names_and_numbers_but_not_the_question() -> None:
    question = "who painted the ceiling of the sistine chapel"
    right, short = "The ceiling of the Sistine Chapel was painted by Michelangelo.", "It was Michelangelo, in 1512."
    wrong = "The ceiling of the Sistine Chapel was painted by Raphael."
    assert alike(question, right, short) > 0.6 > alike(question, right, wrong)
    assert alike(question, right, "The ceiling of the Sistine Chapel.") == 0
    assert alike("when did it end", "It ended in 1351.", "It ended in 1352.") < 0.4
    assert alike("米の色", "白い", "白い") == 1


@given(st.text(max_size=80), st.text(max_size=80), st.text(max_size=20))
def test_similarity_is_a_symmetric_fraction(one: str, other: str, question: str) -> None:
    found = alike(question, one, other)
    assert 0 <= found <= 1 + 1e-12
    assert found == pytest.approx(alike(question, other, one))
    assert alike(question, one, one) in (0, pytest.approx(1))


def test_strictness_decides_which_replies_match() -> None:
    comparison = comparison_of({"messages": [{"role": "user", "content": "Who was it?"}]}, "facts")
    assert comparison is not None
    replies = [
        said("It was Ada Lovelace."),
        said("Ada Lovelace, a mathematician."),
        said("Grace Hopper."),
        said("x" * 601),
    ]
    assert len("x" * 601) > LONGEST
    assert comparison.groups([*replies, None]).tolist() == [0, 1, 2, ABSTAINED, MISSING_VOTE]
    assert FactsComparison(question="Who was it?", strictness=0.5).groups(replies).tolist() == [0, 0, 1, ABSTAINED]
    first, second, third, prose = comparison.alike(replies)
    assert first == pytest.approx(1)
    assert second > 0.5 > third == prose == 0


# --- A route ---


class World:
    """Questions answered by names. Cheap models err on the share `wrong`, and agree on half of all questions."""

    def __init__(self, state: RouteState, wrong: float = 0.02, seed: int = 0) -> None:
        self.state, self.wrong, self.random = state, wrong, random.Random(seed)
        self.questions = self.worse = self.early = self.watched = 0
        self.changes: list[Change] = []
        self.judges = True
        self.waiting: list[Question] = []
        self.bad: dict[str, bool] = {}

    def send(self, requests: int, padding: str = "") -> None:
        for _ in range(requests):
            self._send(padding)

    def _send(self, padding: str) -> None:
        luck, number = self.random, len(self.bad)
        name, text = f"Person{number % 997}", f"Who did thing {number}?"
        request = {"messages": [{"role": "user", "content": text}]}
        is_wrong, differs = luck.random() < self.wrong, luck.random() < 0.5
        first = WRONG if is_wrong else name
        second = "Nobody" if differs else first
        second += luck.choice(("", " of Somewhere", " of Somewhere and Elsewhere"))
        replies = [said(f"It was {each}.{padding}") for each in (first, second)] + [
            said(f"The answer: {name}.{padding}")
        ]
        self.bad[str(number)] = is_wrong
        routing = self.state.routing_for(request, number, luck.random())
        if routing.action == "forward":
            self.state.record_client_reply(routing, replies[-1], number, 1.0)
            self.state.pay_forwarded(1.0, number)
            return
        assert routing.comparison is not None
        groups, usd = routing.comparison.groups(replies).tolist(), [0.04, 0.04, 1.0]
        if routing.action == "ask_first" and routing.vote(np.array(groups[:2])).reply is not None:
            self.early, self.worse = self.early + 1, self.worse + is_wrong
            groups[-1], usd[-1] = (3, 1.0) if routing.check else (MISSING_VOTE, 0.0)
        self.watched += routing.action == "watch"
        words = routing.comparison.alike(replies) if routing.action == "watch" else ()
        observation = Observation(str(number), tuple(groups), tuple(usd), alike=words, chance=luck.random())
        for event in self.state.observe(routing, observation, number):
            if isinstance(event, Question):
                self.questions += 1
                self.waiting.append(event)
            else:
                self.changes.append(event)
        if self.judges:
            self.judge()

    def judge(self) -> None:
        for question in self.waiting:
            judgement = "worse" if self.bad[question.request_id] else "same"
            self.changes += self.state.judge(question.request_id, question.member, judgement, 0.0)
        self.waiting.clear()


@pytest.mark.slow
def test_facts_are_proved_by_judging_a_fifth_of_the_replies() -> None:
    world = World(RouteState(route()))
    world.send(2_500)
    (change,) = world.changes
    assert change.status == "saving"
    assert change.at_s < 2_000
    assert world.early > 200
    (proof,) = world.state.proofs.values()
    assert proof.questions <= 0.2 * proof.seen + 5
    assert proof.worse_at_most(proof.chosen) <= 0.03
    assert world.state.tasks.names == {next(iter(world.state.proofs)): "questions"}


def test_evidence_survives_a_restart() -> None:
    world = World(RouteState(route()))
    world.send(200)
    again = RouteState.load(world.state.dump(), route(), 300.0)
    assert again == world.state


def test_too_many_worse_replies_stop_the_task_except_for_a_sample() -> None:
    world = World(RouteState(route()), wrong=0.4)
    world.send(2_000)
    (change,) = world.changes
    assert change.status == "stopped"
    assert world.watched < 1_000
    assert "One request in 50" in world.state.resume_message(change.task)


def test_uninformative_word_overlap_is_reported() -> None:
    """Replies that agree are worse as often as all others: the usual case with prose."""
    world = World(RouteState(route()), wrong=0.5)
    world.send(2_000)
    assert "word overlap does not predict quality" in world.changes[0].why


def test_long_replies_are_never_compared() -> None:
    world = World(RouteState(route()))
    world.send(300, padding=" Let me tell you more about that." * 30)
    assert world.watched == 0
    assert world.state.proofs == {}


@pytest.mark.slow
def test_shadow_mode_pauses_while_the_judge_is_backlogged() -> None:
    world = World(RouteState(route(judge="person")))
    world.judges = False
    world.send(3_000)
    assert len(world.state.unjudged) == MAX_WAITING
    assert world.watched < 1_000
    assert world.changes == []  # neither saving nor stopped: nobody has judged yet
    world.judges = True
    world.judge()
    world.send(2_000)
    assert [change.status for change in world.changes] == ["saving"]


def test_first_of_three_cheap_models_answers_if_any_other_agrees() -> None:
    form = route(ask=["mini", "llama", "flash"])
    assert len(form.ensembles("facts")) == len(STRICTNESSES) * len(form.ask)


@pytest.mark.parametrize(
    ("form", "rule"),
    [
        ({"judge": None}, "judge: must be able to compare replies for `answers: facts`"),
        ({"judge": "outcomes"}, "judge: must be able to compare replies for `answers: facts`"),
        ({"ask": ["mini"]}, "ask: must list at least two cheap models"),
    ],
)
def test_facts_need_a_judge_and_two_models(form: dict[str, Any], rule: str) -> None:
    with pytest.raises(InvalidInput, match=rule):
        route(**form)
