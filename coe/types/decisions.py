"""Counts of how queries were decided: who caused the escalations, the use of credit, and the sides of a live share.

They are kept under flat keys, so that the sums of hours and of routers are simply added.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Literal

from coe.types.base import MISSING_VOTE
from coe.types.records import Answer
from coe.types.votes import ESCALATED, Vote, parse_votes, without_figures

Dissent = Literal["alone", "perhaps alone", "judged", "upheld"]
"""A voter dissents *alone* if all others agree on another answer, and *perhaps alone* if the missing votes could have
made it so. A lone dissent is *judged* if a later tier has answered, and *upheld* if that answer is the voter's."""

TEST_SIDE = "test"
UNCOMPARED_SIDES = ("cascade", TEST_SIDE)
"""The values of `Answer.side` with which a query never gets a second answer."""

SideFigure = Literal["answers", "latency_us"]


def escalations_key(tier: int) -> str:
    """Return the key of the queries that a tier of several voters has escalated."""
    return f"escalations/{tier}"


def dissent_key(kind: Dissent, tier: int, voter: int) -> str:
    """Return the key of one count of a voter, which is given by its position in the tier."""
    return f"{kind}/{tier}/{voter}"


def borderline_key(outcome: str) -> str:
    """Return the key of the clients' regular answers with one value of `Answer.borderline`."""
    return f"borderline/{outcome}"


def side_key(side: str, figure: SideFigure) -> str:
    """Return the key of a sum over the regular answers with one value of `Answer.side`."""
    return f"{side}/{figure}"


def side_tier_key(side: str, tier: int) -> str:
    """Return the key of the regular answers that a tier has given on one side."""
    return f"{side}/tier/{tier}"


def count_decisions(answers: Iterable[Answer]) -> Counter[str]:
    """Return the counts of some answers."""
    counts: Counter[str] = Counter()
    for answer in answers:
        add_decisions(counts, answer)
    return counts


def add_decisions(counts: Counter[str], answer: Answer) -> None:
    """Count one more answer."""
    if ESCALATED in answer.votes:
        for key in _cached_dissent_keys(without_figures(answer.votes), answer.tier, answer.answer, answer.status):
            counts[key] += 1
    if answer.status != "ok":
        return

    if answer.borderline and answer.side != TEST_SIDE:
        counts[borderline_key(answer.borderline)] += 1
    if answer.side:
        counts[side_key(answer.side, "answers")] += 1
        counts[side_key(answer.side, "latency_us")] += round(1e6 * (answer.done_s - answer.arrival_s))
        counts[side_tier_key(answer.side, answer.tier)] += 1


@lru_cache(maxsize=4096)
def _cached_dissent_keys(votes: str, final_tier: int, final_answer: int, status: str) -> tuple[str, ...]:
    return tuple(_dissent_keys(votes, final_tier if status == "ok" else -1, final_answer))


def _dissent_keys(votes: str, final_tier: int, final_answer: int) -> Iterator[str]:
    for number, tier in enumerate(parse_votes(votes)):
        if tier.outcome != ESCALATED or len(tier.votes) < 2:
            continue

        yield escalations_key(number)
        is_complete = all(vote.answer != MISSING_VOTE for vote in tier.votes)
        is_judged = final_tier > number

        for voter in _possible_dissenters(tier.votes):
            yield dissent_key("alone" if is_complete else "perhaps alone", number, voter)
            if is_complete and is_judged:
                yield dissent_key("judged", number, voter)
                if tier.votes[voter].answer == final_answer:
                    yield dissent_key("upheld", number, voter)


def _possible_dissenters(votes: Sequence[Vote]) -> Iterator[int]:
    """Yield the voters whose lone dissent fits the known votes. A lost vote is no dissent."""
    answers = [vote.answer for vote in votes]
    for voter, vote in enumerate(votes):
        others = {*answers[:voter], *answers[voter + 1 :]} - {MISSING_VOTE}
        if len(others) <= 1 and vote.answer not in others and vote.missing != "lost":
            yield voter
