"""The explanation of an answer from its recorded votes, as fields and as text."""

import math

import pytest

from coe.cascade.explanation import explain_answer, explanation_lines
from coe.types import Cascade, Tier
from coe.types.cascades import Borderline
from coe.types.outages import VoterOutage
from coe.types.records import Answer

CLASSES = ("cat", "dog")
FIRST = Tier(members=("tiny",), rule="score", threshold=0.9)
VOTERS = Tier(members=("a", "b", "c"), quorum=3)
LAST = Tier(members=("large",))
CASCADE = Cascade(tiers=(FIRST, VOTERS, LAST))
TO_THE_END = "0:60>0.6|0:70,1:80,0:90>2|1:99"


def explained(votes, tier=2, score=1.0, cascade=CASCADE, outages=(), **fields):
    answer = Answer("query", 0.0, 1.0, tier, 1, score, False, votes=votes, **fields)
    return explain_answer(answer, cascade, CLASSES, outages)


def test_each_tier_has_its_number_its_score_and_its_outcome():
    tiers = explained("0:95*0.95|0:70,1:80,0:90>2|1:99", score=0.99)

    assert [tier.tier for tier in tiers] == [1, 2, 3]
    assert [tier.score for tier in tiers] == [0.95, 2, 0.99]
    assert [tier.outcome for tier in tiers] == ["overruled", "escalated", "answered"]


def test_a_skipped_tier_is_left_out_and_later_ones_keep_their_numbers():
    assert [tier.tier for tier in explained("0:60>0.6||1:99")] == [1, 3]
    assert explained("") == []


@pytest.mark.parametrize(
    ("status", "tier", "outcome"),
    [
        ("OK".lower(), 1, "answered"),  # As in a ledger, the status is not the interned string.
        ("ok", 0, "failed"),
        ("ok", 2, "failed"),
        ("fallback", 1, "failed"),
        ("refused", 1, "failed"),
    ],
)
def test_the_last_tier_reached_has_answered_only_if_the_client_got_its_answer(status, tier, outcome):
    _, last = explained("0:60>0.6|1:70,1:80,1:90", tier, score=3.0, status=status)

    assert last.outcome == outcome
    assert last.score == (3 if outcome == "answered" else None)


@pytest.mark.parametrize("score", [math.inf, -math.inf, math.nan])
def test_a_score_that_json_cannot_hold_is_null(score):
    (tier,) = explained("1:95", tier=0, score=score)

    assert tier.as_json()["score"] is None


def test_a_vote_has_only_the_fields_that_apply():
    _, voters = explained("0:60>0.6|0:70,-,(1)>1")

    assert voters.as_json()["votes"] == [
        {"model": "a", "answer": "cat", "confidence": 0.7},
        {"model": "b", "answer": None},
        {"model": "c", "answer": "dog", "missing": "not awaited"},
    ]


def test_votes_of_another_cascade_are_rejected():
    with pytest.raises(ValueError, match="longer"):
        explained("0:60,1:70>0.6")


@pytest.mark.parametrize(
    ("without", "rule"), [("", "if all agree"), ("a", "if all agree"), ("b", "at least 0.7"), ("c", "at least 0.8")]
)
def test_the_rule_is_that_of_the_reduced_cascade_that_answered(without, rule):
    def outage(absent, remaining, threshold):
        gate = Tier(members=remaining, rule="score", threshold=threshold)
        return VoterOutage(without=(absent,), cascade=Cascade(tiers=(FIRST, gate, LAST)), escalated=0.5)

    outages = [outage("b", ("a", "c"), 0.7), outage("c", ("a", "b"), 0.8)]

    first, voters, last = explained(TO_THE_END, outages=outages, without=without)

    assert rule in voters.rule
    assert (first.rule, last.rule) == (FIRST.condition_with_threshold, "always")


@pytest.mark.parametrize("earlier", [0, 1, 2, 3])
def test_only_the_tier_before_the_last_has_a_rule_for_peaks(earlier):
    gates = [Tier(members=(f"model-{number}",), rule="score", threshold=0.9) for number in range(earlier)]
    borderline = Borderline(bar=2, credit=0.5, peak_epsilon=0.1, peak_upper_bound=0.08, share=0.2, accuracy=0.9)
    cascade = Cascade(tiers=(*gates, VOTERS, LAST)).with_borderline(borderline)

    tiers = explained("0:60>0.6|" * earlier + "0:70,1:80,0:90>2|1:99", tier=earlier + 1, cascade=cascade)

    usual = [gate.condition_with_threshold for gate in gates]
    assert [tier.rule for tier in tiers] == [*usual, "if all agree; at a peak, if 2 agree", "always"]


def test_the_text_has_a_line_for_each_tier_and_each_vote():
    tiers = explained("0:95*0.95|-,!,(1)>0|1:99")

    assert list(explanation_lines(tiers)) == [
        "Tier 1 answers if it is confident (score at least 0.9). It was overruled, with a score of 0.95.",
        "  tiny   'cat', confidence 95%",
        "Tier 2 answers if all agree. It escalated, with a score of 0.",
        "  a      abstained",
        "  b      lost",
        "  c      not awaited; 'dog' arrived later",
        "Tier 3 answers always. It answered.",
        "  large  'dog', confidence 99%",
    ]


def test_a_failed_tier_has_no_score_in_the_text():
    lines = explanation_lines(explained("|!,!,?", tier=-1, status="failed"))

    assert list(lines) == ["Tier 2 answers if all agree. It failed.", "  a  lost", "  b  lost", "  c  not awaited"]
    assert list(explanation_lines([])) == []
