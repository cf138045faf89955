"""`decide` and the rules: invariants, ties, missing votes, and agreement with item-by-item implementations."""

from __future__ import annotations

import itertools
from collections import Counter

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp

from coe.cascade.contract import check_rule
from coe.cascade.decide import decide, decide_from_scores, is_borderline
from coe.cascade.rules import Scored, score, vote
from coe.errors import InvalidInput
from coe.types import ABSTAINED, Tier
from coe.types.tables import Decision, Outputs

NAMES = "abcdef"


def tier(members: int, rule: str = "vote", quorum: int | None = None, threshold: float | None = None) -> Tier:
    return Tier(members=tuple(NAMES[:members]), rule=rule, quorum=quorum, threshold=threshold)


def one(answers: list[int], probs: list[list[float]] | None = None) -> Outputs:
    """A batch of one item."""
    dense = None if probs is None else np.array([probs], dtype=np.float32)
    return Outputs(np.array([answers], dtype=np.int64), dense)


@st.composite
def batches(draw: st.DrawFn, missing: bool = False, most_members: int = 5) -> Outputs:
    members = draw(st.integers(1, most_members))
    items = draw(st.integers(1, 12))
    classes = draw(st.integers(2, 4))
    shape = (items, members, classes)
    raw = draw(hnp.arrays(np.float64, shape, elements=st.integers(1, 6).map(float)))
    probs = (raw / raw.sum(axis=2, keepdims=True)).astype(np.float32)
    answers = probs.argmax(axis=2).astype(np.int64)
    if missing:
        answers[draw(hnp.arrays(np.bool_, answers.shape))] = -1
    return Outputs(answers, probs)


def rows(decision: Decision) -> list[tuple[object, ...]]:
    parts = (decision.answer, decision.accepted, decision.score, decision.degraded)
    return list(zip(*(p.tolist() for p in parts), strict=True))


# --- Definitions, read item by item ---


def vote_of_item(answers: list[int]) -> tuple[int, int]:
    """Plurality by hand: most votes, then the earliest listed voter."""
    counts = Counter(a for a in answers if a != -1)
    if not counts:
        return -1, 0
    most = max(counts.values())
    answer = next(a for a in answers if a != -1 and counts[a] == most)
    return answer, most


@given(batches(missing=True))
def test_vote_is_plurality_with_ties_to_the_earliest_voter(outputs: Outputs) -> None:
    scored = vote(outputs)
    expected = [vote_of_item(row) for row in outputs.answers.tolist()]
    assert list(zip(scored.answer.tolist(), scored.score.astype(int).tolist(), strict=True)) == expected


@given(batches())
def test_score_is_the_mean_probability_of_the_plurality_class(outputs: Outputs) -> None:
    assert outputs.probs is not None
    scored = score(outputs)
    for i, row in enumerate(outputs.answers.tolist()):
        counts = Counter(row)
        means = {c: np.mean([float(outputs.probs[i, m, c]) for m in range(len(row))]) for c in counts}
        leading = [c for c in counts if counts[c] == max(counts.values())]
        assert scored.score[i] == pytest.approx(max(means[c] for c in leading), abs=1e-12)
        assert means[scored.answer[i]] == pytest.approx(scored.score[i], abs=1e-12)
        assert counts[scored.answer[i]] == max(counts.values())


def test_ties_are_broken_as_documented() -> None:
    assert vote(one([2, 1, 1, 2])).answer[0] == 2  # two each; the first member voted 2
    assert vote(one([-1, 1, 2])).answer[0] == 1  # the first vote that was cast
    even = one([0, 1], [[0.6, 0.4], [0.1, 0.9]])
    assert score(even).answer[0] == 1  # one each; class 1 has mean 0.65, class 0 0.35
    same = one([1, 0], [[0.4, 0.6], [0.6, 0.4]])
    assert score(same).answer[0] == 0  # equal means: the lower class


def test_quorum_counts_votes() -> None:
    outputs = one([4, 4, 1])
    assert decide(tier(3, quorum=2), outputs).accepted[0]
    assert not decide(tier(3, quorum=3), outputs).accepted[0]


# --- Laws ---


@given(batches(missing=True), st.sampled_from(["vote", "score"]))
def test_batch_decisions_equal_single_item_decisions(outputs: Outputs, rule: str) -> None:
    members = outputs.answers.shape[1]
    gate = (
        tier(members, rule, quorum=2 if members > 1 else None) if rule == "vote" else tier(members, rule, threshold=0.6)
    )
    assert outputs.probs is not None
    whole = rows(decide(gate, outputs))
    single = [
        rows(decide(gate, Outputs(outputs.answers[i : i + 1], outputs.probs[i : i + 1])))[0]
        for i in range(len(outputs.answers))
    ]
    assert whole == single


@given(batches(), st.data())
def test_a_stricter_gate_accepts_no_more(outputs: Outputs, data: st.DataObject) -> None:
    members = outputs.answers.shape[1]
    low, high = sorted(data.draw(st.lists(st.floats(0.01, 1.0), min_size=2, max_size=2)))
    loose, strict = (decide(tier(members, "score", threshold=t), outputs) for t in (low, high))
    assert not (strict.accepted & ~loose.accepted).any()
    assert (strict.answer == loose.answer).all()


@given(batches(missing=True))
def test_tier_without_a_gate_accepts_any_answered_item(outputs: Outputs) -> None:
    decision = decide(tier(outputs.answers.shape[1]), outputs)
    anybody = (outputs.answers != -1).any(axis=1)
    assert (decision.accepted == anybody).all()
    assert (decision.degraded == (outputs.answers == -1).any(axis=1)).all()


# --- Missing votes ---


@pytest.mark.parametrize("members", [2, 3, 4])
def test_missing_votes_block_only_outcomes_they_could_change(members: int) -> None:
    """For `vote` exactly: accepted if and only if every completion is accepted with the same answer."""
    for answers in itertools.product(range(-1, 3), repeat=members):
        holes = [i for i, a in enumerate(answers) if a == -1]
        for quorum in range(2, members + 1):
            gate = tier(members, quorum=quorum)
            fillings = np.array(
                list(itertools.product(range(6), repeat=len(holes)))
            )  # three classes seen, three fresh ones
            full = np.tile(answers, (len(fillings), 1))
            full[:, holes] = fillings
            decision = decide(gate, Outputs(full))
            outcomes = set(zip(decision.answer.tolist(), decision.accepted.tolist(), strict=True))
            now = decide(gate, one(list(answers)))
            certain = len(outcomes) == 1 and next(iter(outcomes))[1]
            assert bool(now.accepted[0]) == certain, (answers, quorum)
            if certain:
                assert int(now.answer[0]) == next(iter(outcomes))[0]


@given(batches(missing=True, most_members=3), st.floats(0.05, 1.0), st.integers(0, 2**31))
def test_a_score_accepted_with_missing_votes_is_accepted_in_every_completion(
    outputs: Outputs, threshold: float, seed: int
) -> None:
    assert outputs.probs is not None
    members, classes = outputs.probs.shape[1:]
    gate = tier(members, "score", threshold=threshold)
    now = decide(gate, outputs)
    rng = np.random.default_rng(seed)
    completions = 20
    probs, answers = np.tile(outputs.probs, (completions, 1, 1)), np.tile(outputs.answers, (completions, 1))
    holes = answers == -1
    sharp = rng.choice([0.2, 1.0, 8.0], size=(int(holes.sum()), 1))
    drawn = rng.gamma(1 / sharp, size=(len(sharp), classes)) + 1e-12
    probs[holes] = (drawn / drawn.sum(axis=1, keepdims=True)).astype(np.float32)
    answers[holes] = probs[holes].argmax(axis=1)
    full = decide(gate, Outputs(answers, probs))
    accepted = np.tile(now.accepted, completions)
    assert full.accepted[accepted].all()
    assert (full.answer[accepted] == np.tile(now.answer, completions)[accepted]).all()


def test_item_without_any_vote_is_not_accepted() -> None:
    decision = decide(tier(2, quorum=2), one([-1, -1]))
    assert rows(decision) == [(-1, False, 0.0, True)]


def test_score_is_at_most_one_despite_rounding() -> None:
    """A threshold above 1 is refused, so a score above it would be one that no gate can name."""
    sure = one([1, 1], [[0.0, 1.0005], [0.0, 1.0005]])
    assert score(sure).score[0] == 1.0
    assert decide(tier(2, "score", threshold=1.0), sure).accepted[0]


@pytest.mark.parametrize(
    ("answers", "quorum", "accepted", "settled"),
    [
        ([0, 1, 2], 2, False, True),
        ([0, 0, 1], 2, True, True),
        ([0, 0, -1], 2, True, True),
        ([0, 1, -1], 2, False, False),
        ([0, 0, -1], 3, False, False),
        ([0, 1, -1], 3, False, True),
        ([0, 1, 2], None, True, True),
        ([0, 0, -1], None, True, True),
        ([0, 1, -1], None, True, False),
        ([-1, -1, -1], None, False, False),
        ([ABSTAINED] * 3, 2, False, True),
        ([ABSTAINED] * 3, None, True, True),
    ],
)
def test_an_item_is_settled_if_no_missing_vote_could_change_its_decision(answers, quorum, accepted, settled) -> None:
    decision = decide(tier(3, quorum=quorum), one(answers))

    assert (decision.accepted[0], decision.settled[0]) == (accepted, settled)
    assert decision.degraded[0] == (-1 in answers)


@pytest.mark.parametrize("bar", [-2.0, 0.0, 0.5])
def test_acceptance_needs_a_class_a_certain_answer_and_a_score_at_the_bar(bar: float) -> None:
    cases = list(itertools.product([ABSTAINED, -1, 0, 1], [bar - 0.1, bar, bar + 0.1], [False, True]))
    scored = Scored(*map(np.array, zip(*cases, strict=True)))
    with_missing_votes = Outputs(np.full((len(cases), 2), -1))

    decision = decide_from_scores(scored, bar, with_missing_votes)

    accepted = [case for case, is_accepted in zip(cases, decision.accepted, strict=True) if is_accepted]
    assert accepted == [(0, bar, True), (0, bar + 0.1, True), (1, bar, True), (1, bar + 0.1, True)]
    assert (decision.settled == decision.accepted).all(), "without a highest score, nothing escalates early"


def test_an_item_is_borderline_once_it_is_sure_to_meet_only_the_loose_quorum() -> None:
    outputs = Outputs(np.array([[0, 0, 1], [0, 0, 0], [0, 1, 2], [0, 0, -1], [0, 1, -1]]))
    strict, loose = (decide(tier(3, quorum=quorum), outputs) for quorum in (3, 2))

    assert is_borderline(strict, loose).tolist() == [True, False, False, False, False]


# --- Refusals ---


def test_only_a_tier_that_carries_votes_takes_more_than_its_own() -> None:
    carrying = Tier(members=("a", "b"), quorum=2, carry=True)

    assert decide(carrying, one([0, 1, 1])).accepted[0]
    with pytest.raises(ValueError, match="1 models for a tier of 2"):
        decide(carrying, one([0]))
    with pytest.raises(ValueError, match="3 models for a tier of 2"):
        decide(tier(2, quorum=2), one([0, 1, 1]))


def test_wrong_number_of_models_raises_value_error() -> None:
    with pytest.raises(ValueError, match="2 models for a tier of 3"):
        decide(tier(3, quorum=2), one([0, 1]))


def test_score_needs_probabilities() -> None:
    with pytest.raises(InvalidInput, match="needs probabilities"):
        decide(tier(2, "score", threshold=0.5), one([0, 0]))


def test_unknown_rule_error_lists_the_available_rules() -> None:
    with pytest.raises(InvalidInput, match="known: both, entropy, "):
        decide(Tier(members=("a", "b"), rule="agree", threshold=0.5), one([0, 0]))


def test_the_contract_catches_a_rule_that_ignores_missing_votes() -> None:
    def careless(outputs: Outputs) -> Scored:
        scored = vote(outputs)
        return Scored(scored.answer, scored.score, np.ones(len(scored.answer), dtype=np.bool_))

    with pytest.raises(AssertionError, match="missing"):
        check_rule(careless)


def test_custom_rule_is_loaded_from_a_dotted_path() -> None:
    outputs = one([1, 1], [[0.2, 0.8], [0.1, 0.9]])
    own = Tier(members=("a", "b"), rule="coe.cascade.rules:score", threshold=0.84)
    assert decide(own, outputs).accepted[0]
    assert decide(own, outputs).score[0] == pytest.approx(0.85, abs=1e-6)
