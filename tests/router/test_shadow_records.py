"""The answers and comparisons of shadow mode, query by query."""

from types import SimpleNamespace
from unittest import mock

import pytest

from coe.router.queries import LoadTestItems, Unanswered
from coe.router.recall_audits import RecallAudits
from coe.types import ABSTAINED, Cascade, Tier
from coe.types.causes import MODEL_MISSING
from coe.types.records import Answer, Audit
from tests.router.scripted_case import (
    ABSTAINS,
    CLASSES,
    LOST,
    START_S,
    THREE_TIERS,
    TWO_TIERS,
    ScriptedService,
    gate,
    sure,
    unsure,
)
from tests.support.core_case import items

REFERENCE_IN_THE_MIDDLE = Cascade(tiers=(gate("small"), gate("large"), Tier(members=("other",))))


def shadowing(cascade, votes, recall=None, **settings):
    cascade = cascade.model_copy(update={"shadow_of": "large"})
    sampler = recall and mock.MagicMock(recall=recall, batch_size=lambda _slo_s: 4)

    service = ScriptedService(cascade, votes, sampler=sampler, **settings)
    service.core.audits = None
    return service


@pytest.mark.parametrize(("label", "outcome"), [(0, "differs"), (1, "same"), (2, "differs")])
def test_the_client_gets_the_references_class_and_the_early_answer_is_compared_with_it(label, outcome):
    service = shadowing(TWO_TIERS, {"small": [sure(1)], "large": [unsure(label)]})

    answers = service.ask(0)

    text = f"1:88*0.875|{label}:50"
    assert answers == service.answers == [Answer("q0", START_S, 10.25, 1, label, 1.0, False, "ok", 1, 1, text)]
    assert service.audits == [Audit("q0", 0, 1, label, 10.25, 10.25, outcome)]


def test_the_first_accepted_answer_is_the_cascades():
    service = shadowing(THREE_TIERS, {"small": [sure(0), unsure(0)], "middle": [sure(1)], "large": [sure(1)]})

    service.ask(0, 1)

    assert [(audit.tier, audit.answer, audit.outcome) for audit in service.audits] == [
        (0, 0, "differs"),
        (1, 1, "same"),
    ]


@pytest.mark.parametrize("member", ["base", "middle"])
def test_only_the_tier_that_would_have_answered_is_marked_as_overruled(member):
    cascade = Cascade(tiers=(gate("small"), gate(member), Tier(members=("large",))))
    service = shadowing(cascade, {"small": [unsure(0)], member: [sure(1)], "large": [sure(2)]})

    (answer,) = service.ask(0)

    assert answer.votes == "0:50>0.5|1:88*0.875|2:88"


def test_the_references_own_answer_is_neither_overruled_nor_compared():
    service = shadowing(TWO_TIERS, {"small": [unsure(1)], "large": [sure(2)]})

    (answer,) = service.ask(0)

    assert (answer.answer, answer.votes) == (2, "1:50>0.5|2:88")
    assert service.audits == []


def test_an_abstention_of_the_reference_is_an_answer_without_votes():
    service = shadowing(TWO_TIERS, {"small": [sure(1)], "large": [ABSTAINS]})

    (answer,) = service.ask(0)

    assert answer == Answer("q0", START_S, 10.25, 1, ABSTAINED, 0.0, False, "ok", 0, 0, "1:88*0.875|-")


@pytest.mark.parametrize(
    "members", [("large", "middle", "other"), ("middle", "large", "other"), ("middle", "other", "large")]
)
def test_a_reference_that_is_outvoted_still_gives_the_answer_however_slow_it_is(members):
    votes = {"middle": [sure(1)], "other": [sure(1)], "large": [unsure(2), unsure(1)]}
    service = shadowing(Cascade(tiers=(Tier(members=members),)), votes, call_s={"large": 0.5})

    answers = service.ask(0, 1)

    assert [(answer.answer, answer.done_s, "*" in answer.votes) for answer in answers] == [
        (2, 10.5, True),
        (1, 10.5, True),
    ]
    assert service.audits == [Audit("q0", 0, 1, 2, 10.5, 10.5, "differs")]

    reference = answers.deciding_votes[0]
    assert (reference.answers.tolist(), reference.probs[0].tolist()) == ([[2], [1]], [[0.25, 0.25, 0.5]])


def test_a_query_passes_the_reference_only_until_the_cascade_has_decided_it():
    votes = {"small": [sure(0), unsure(0), unsure(0)], "large": [unsure(2)], "other": [sure(0), sure(1), sure(2)]}
    service = shadowing(REFERENCE_IN_THE_MIDDLE, votes)

    answers = service.ask(0, 1, 2)

    assert [(answer.tier, answer.answer) for answer in answers] == [(1, 2), (2, 2), (2, 2)]
    assert service.calls[-1] == ("other", 10.25, [1, 2])
    assert [(audit.query_id, audit.tier, audit.answer) for audit in service.audits] == [("q0", 0, 0), ("q1", 2, 1)]


def test_a_query_that_the_cascade_decides_after_the_reference_calls_no_further_tier():
    cascade = Cascade(tiers=(gate("large"), gate("middle"), Tier(members=("other",))))
    service = shadowing(cascade, {"large": [unsure(2)], "middle": [sure(1)], "other": [sure(0)]})

    (answer,) = service.ask(0)

    assert (answer.tier, answer.answer, answer.done_s) == (1, 2, 10.25)
    assert [member for member, *_ in service.calls] == ["large", "middle"]


def test_a_slow_reference_is_awaited_like_a_last_tier():
    votes = {"small": [sure(0)], "large": [sure(2)]}
    service = shadowing(REFERENCE_IN_THE_MIDDLE, votes, call_s={"large": 3.0}, waits_for_slow_calls=True)

    (answer,) = service.ask(0)

    assert (answer.answer, answer.degraded, answer.done_s) == (2, False, 13.125)


def test_the_reference_answers_even_if_a_later_tier_fails():
    votes = {"small": [unsure(0)], "large": [unsure(2)], "other": [LOST, sure(2)]}
    service = shadowing(REFERENCE_IN_THE_MIDDLE, votes)

    answer, _ = service.ask(0, 1)

    assert (answer.tier, answer.answer, answer.degraded, answer.status) == (1, 2, False, "ok")
    assert service.audits == []


@pytest.mark.parametrize("rejects_degraded", [False, True])
def test_without_the_reference_the_cascades_answer_is_a_fallback_that_is_not_compared(rejects_degraded):
    votes = {"small": [sure(0), unsure(0)], "middle": [unsure(1)], "large": [LOST, LOST, sure(0)]}
    service = shadowing(THREE_TIERS, votes, rejects_degraded=rejects_degraded)

    *answers, _ = service.ask(0, 1, 2)

    if rejects_degraded:
        assert [type(answer) for answer in answers] == [Unanswered, Unanswered]
    else:
        assert [(answer.answer, answer.status) for answer in answers] == [(0, "fallback"), (1, "fallback")]
    assert [audit.query_id for audit in service.audits] == ["q2"]


def test_an_early_vote_never_passes_for_that_of_a_reference_which_the_query_did_not_reach():
    service = shadowing(TWO_TIERS, {"small": [sure(1)]})
    service.core.tiers[1].offer = list
    service.core.diagnosis.models["large"].on_fault(START_S, MODEL_MISSING)

    (answer,) = service.ask(0)

    assert (answer.tier, answer.answer, answer.status, answer.cause) == (0, 1, "fallback", "model_missing:large")
    assert service.audits == []


def test_test_traffic_is_not_compared_and_only_the_ledger_says_so():
    service = shadowing(TWO_TIERS, {"small": [sure(1)], "large": [sure(2)]})

    (answer,) = service.run(service.core.predict(LoadTestItems(items([0]))))

    assert (answer.answer, answer.side) == (2, "")
    assert service.answers == [answer._replace(side="test")]
    assert service.audits == []


def test_the_ledger_marks_test_traffic_outside_shadow_mode_too():
    service = ScriptedService(TWO_TIERS, {"small": [sure(1)]})

    service.run(service.core.predict(LoadTestItems(items([0]))))

    assert [answer.side for answer in service.answers] == ["test"]


def test_the_references_own_answers_count_toward_the_recall_of_a_limited_class():
    votes = {"small": [unsure(0), unsure(0), sure(2), sure(0)], "large": [sure(2), sure(1), sure(2), sure(2)]}
    service = shadowing(TWO_TIERS, votes, RecallAudits(CLASSES, limited=[2]))

    service.ask(0, 1, 2, 3)

    assert service.audits == [
        Audit("q0", 1, 2, 2, 10.25, 10.25, "escalated"),
        Audit("q2", 0, 2, 2, 10.25, 10.25, "same"),
        Audit("q3", 0, 0, 2, 10.25, 10.25, "differs"),
    ]


def test_answers_that_are_sets_are_compared_by_their_labels_and_each_label_is_recorded():
    recall = SimpleNamespace(
        is_same=lambda *_: False,
        of_comparison=lambda audit, votes, early: [audit._replace(outcome=f"{early.voters[0]} or {votes.voters[0]}")],
    )
    service = shadowing(TWO_TIERS, {"small": [sure(1)], "large": [sure(1)]}, recall)

    service.ask(0)

    assert [audit.outcome for audit in service.audits] == ["differs", "small or large"]
