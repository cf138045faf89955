"""The votes behind an answer reproduce the router's decision, in the reply, from the ledger and in this process."""

import json
from collections import Counter

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.cascade.evaluate import route
from coe.cascade.explanation import explain_answer, explanation_lines
from coe.cascade.in_process import CascadeRun
from coe.ledger import LedgerReader
from coe.ledger.report.decisions import decisions_of, dissent_sentences
from coe.ledger.writing import write_ledger
from coe.router.trail import BatchVotes, Step, votes_text
from coe.serving.http.parsed_items import ParsedItems
from coe.serving.http.predict_api import Predictions, response_body
from coe.types import ABSTAINED, MISSING_VOTE, Cascade, Tier
from coe.types.decisions import count_decisions
from coe.types.records import Answer
from coe.types.votes import ESCALATED, parse_votes, tier_text
from tests.support import factories
from tests.support.core_case import CASCADE, TABLE, Service, fails, items
from tests.support.plan_case import planned

VOTERS = CASCADE.tiers[0].members


def random_cascade(rng):
    members = [str(name) for name in rng.permutation(TABLE.members)]
    sizes = [[3, 1], [2, 1, 1], [1, 2, 1], [1, 1]][rng.integers(4)]

    tiers = []
    for size in sizes[:-1]:
        gate = {"rule": "score", "threshold": float(rng.uniform(0.4, 0.8))}
        if size > 1 and rng.random() < 0.5:
            gate = {"quorum": int(rng.integers(2, size + 1))}
        own, members = members[:size], members[size:]
        tiers.append(Tier(members=own, dispatch=rng.choice(["parallel", "staged"]).item(), **gate))
    return Cascade(tiers=(*tiers, Tier(members=members[:1])))


def decided_again(tier, explained):
    """Return the answer and the outcome that a reader would work out from an explanation."""
    counted = Counter(vote["answer"] for vote in explained["votes"] if "missing" not in vote)
    if tier.always_answers:
        return "answered"
    if tier.quorum is not None:
        return "answered" if max(counted.values()) >= tier.quorum else "escalated"
    return "answered" if explained["score"] >= tier.threshold else "escalated"


@pytest.mark.parametrize("seed", range(12))
def test_an_explanation_reproduces_the_decision(seed, tmp_path):
    rng = np.random.default_rng(seed)
    cascade = random_cascade(rng)
    service = Service(cascade)
    service.faults[cascade.members[int(rng.integers(2))]] = service.slow(0.004)

    asked = items(range(len(TABLE)))
    answers = service.during(service.core.predict(asked))
    body = response_body(ParsedItems(asked), answers, factories.pool(), details=True, probabilities=False)
    Predictions.model_validate(json.loads(json.dumps(body)))

    write_ledger(tmp_path / "ledger.jsonl", "plan", 0.0, service.records)
    ledger = LedgerReader(tmp_path)
    offline = route(cascade, TABLE)

    for row, reply in enumerate(body["answers"]):
        (stored,) = ledger.answers_to(reply["id"])
        assert [tier.as_json() for tier in explain_answer(stored, cascade, TABLE.classes)] == reply["tiers"]
        assert [tier["outcome"] for tier in reply["tiers"]] == ["escalated"] * offline.tier[row] + ["answered"]

        for tier, explained in zip(cascade.tiers, reply["tiers"], strict=False):
            assert decided_again(tier, explained) == explained["outcome"]
            for vote in explained["votes"]:
                column = TABLE.members.index(vote["model"])
                assert vote["answer"] in (TABLE.classes[TABLE.answers[row, column]], None)
                if "missing" not in vote:
                    assert vote["confidence"] == pytest.approx(TABLE.probs[row, column].max(), abs=0.005)


def test_a_run_in_this_process_records_what_the_router_does():
    cascade = factories.cascade(rule="margin", threshold=0.4)  # it awaits every vote

    def ask(name, rows):
        column = TABLE.members.index(name)
        return TABLE.probs[rows, column], TABLE.answers[rows, column]

    run = CascadeRun(cascade, (len(TABLE), len(TABLE.classes)), ask)
    local = run.records(run.run())
    served = Service(cascade).ask()
    assert [answer.votes for answer in local] == [answer.votes for answer in served]
    assert {answer.tier for answer in local} == {0, 1}


def test_a_lost_vote_and_one_that_was_not_awaited_say_so():
    service = Service(factories.cascade(rule="vote", quorum=2))
    service.faults[VOTERS[0]] = service.slow(0.05)
    agreeing = next(answer for answer in service.ask() if answer.voted == 2)
    assert explain_answer(agreeing, service.core._cascade, TABLE.classes)[0].votes[0].missing == "not awaited"

    service = Service(CASCADE)
    service.faults[VOTERS[1]] = fails
    first, last = explain_answer(service.ask([0])[0], CASCADE, TABLE.classes)
    assert (first.votes[1].missing, first.outcome, last.outcome) == ("lost", "escalated", "answered")


def true_dissent():
    votes = TABLE.outputs(VOTERS).answers
    escalated = votes[(votes != votes[:, :1]).any(axis=1)]
    final = TABLE.outputs(["large"]).answers[(votes != votes[:, :1]).any(axis=1), 0]

    shares = []
    for voter in range(3):
        others = np.delete(escalated, voter, axis=1)
        is_alone = others[:, 0] == others[:, 1]
        shares.append((is_alone.mean(), (escalated[is_alone, voter] == final[is_alone]).mean()))
    return shares


def measured_dissent(voter_s, large_s):
    service = Service(CASCADE, batch_size=256, latency_s=5.0)
    service.faults = {VOTERS[2]: service.slow(voter_s), "large": service.slow(large_s)}
    return decisions_of(planned(CASCADE), count_decisions(service.ask()))


def test_the_slowest_voter_is_not_blamed_for_escalations_that_did_not_await_it():
    decisions = measured_dissent(voter_s=0.02, large_s=0.05)
    np.testing.assert_allclose([(voter.alone, voter.upheld) for voter in decisions.dissent], true_dissent())
    assert all(voter.alone == voter.alone_at_most for voter in decisions.dissent)


def test_votes_that_never_arrive_give_a_range():
    decisions = measured_dissent(voter_s=0.5, large_s=0.0)
    for voter, (alone, _) in zip(decisions.dissent, true_dissent(), strict=True):
        assert voter.alone <= alone <= voter.alone_at_most

    first, _, slow = decisions.dissent
    assert first.alone == 0 < first.alone_at_most
    assert slow.alone == slow.alone_at_most
    assert f"middle 0% to {first.alone_at_most:.0%}" in next(dissent_sentences(decisions))


def test_class_names_stay_text_in_a_terminal():
    answer = Answer("q", 0, 1, 1, 0, 1.0, False, votes="0:90,1:80,(1)>1|0:99")
    text = "\n".join(explanation_lines(explain_answer(answer, CASCADE, ["\x1b[2Jred", "two\nlines"])))
    assert "\x1b" not in text
    assert text.splitlines()[3] == "  small   not awaited; 'two\\nlines' arrived later"


@given(st.text("0123456789:,|>*()?!-.e ", max_size=20))
def test_any_text_is_parsed_or_rejected(text):
    try:
        tiers = parse_votes(text)
    except ValueError:
        return
    assert len(tiers) == (text.count("|") + 1 if text else 0)


def test_the_faults_in_a_ledger_without_votes_keep_their_meaning(tmp_path):
    lines = [
        {"kind": "ledger", "version": 4, "plan": "plan", "started_s": 0.0},
        ["A", "plain", 1.0, 2.0, 0, 1, 3.0, False, "ok", 3, 3],
        ["A", "reduced", 1.0, 2.0, 0, 1, 2.0, False, "ok", 2, 2, "small", ""],
        ["A", "lost", 1.0, 2.0, -1, -1, 0.0, True, "failed", 0, 0, "", "model_hung:large"],
    ]
    (tmp_path / "old.jsonl").write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines))

    answers = list(LedgerReader(tmp_path / "old.jsonl"))
    expected = [("", "", ""), ("", "small", ""), ("", "", "model_hung:large")]
    assert [(answer.votes, answer.without, answer.cause) for answer in answers] == expected
    assert list(LedgerReader(tmp_path / "old.jsonl").answers_to("lost")) == answers[2:]


def test_a_score_just_below_its_threshold_is_not_rounded_up_to_it():
    (tier,) = parse_votes(tier_text(["0:80"], ESCALATED, 0.79999))
    assert tier.score == 0.7999


def test_the_vote_of_a_model_that_is_down_is_lost():
    answers = np.array([[0, MISSING_VOTE, MISSING_VOTE]])
    batch = BatchVotes(answers, np.full((1, 3, 2), 0.5), failed=np.zeros((1, 3), dtype=bool), members=3, late={})

    (tier,) = parse_votes(votes_text([Step(0, batch, row=0, columns=[0, 2], score=1.0)]))

    assert [vote.missing for vote in tier.votes] == [None, "lost", "not awaited"]


def test_each_kind_of_vote_has_its_own_text_and_carried_votes_have_none():
    answers = np.array([[1] * 7, [0, 1, ABSTAINED, MISSING_VOTE, MISSING_VOTE, MISSING_VOTE, 1]])
    probs = np.full((2, 7, 2), 0.5)
    probs[1, :2] = [[0.75, 0.25], [0.4, 0.6]]
    failed = np.zeros((2, 6), dtype=bool)
    failed[1, 3] = True
    batch = BatchVotes(answers, probs, failed, members=6, late={(1, 4): 0, (0, 5): 1})

    assert votes_text([Step(0, batch, row=1, columns=range(6), score=1.0)]) == "0:75,1:60,-,!,(0),?"


@pytest.mark.parametrize(
    ("tiers", "text"),
    [([], ""), ([0], "0:90"), ([1], "|0:90"), ([3], "|||0:90"), ([0, 1], "0:90|0:90"), ([0, 2, 3], "0:90||0:90|0:90")],
)
def test_a_tier_that_a_query_skipped_keeps_its_place(tiers, text):
    batch = BatchVotes(np.array([[0]]), np.array([[[0.9, 0.1]]]), np.array([[False]]), members=1, late={})

    assert votes_text([Step(tier, batch, row=0, columns=[0], score=0.9) for tier in tiers]) == text


def test_each_side_of_a_live_share_has_its_own_mean_latency():
    plan = planned(CASCADE)
    live = plan.model_copy(update={"cascade": CASCADE.model_copy(update={"shadow_of": "large", "live_share": 0.5})})
    latencies_s = [("cascade", 0.01), ("cascade", 0.03), ("reference", 0.25)]
    answers = [Answer("q", 5.0, 5.0 + latency_s, 1, 0, 1.0, False, side=side) for side, latency_s in latencies_s]

    decisions = decisions_of(live, count_decisions(answers))

    assert (decisions.cascade.mean_latency_s, decisions.reference.mean_latency_s) == pytest.approx((0.02, 0.25))
