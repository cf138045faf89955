"""The explanation of one answer, from its record alone. Replies and `coe report --query` therefore agree.

The votes are recorded when the query ends. By then those that an escalation did not await have usually arrived; without
them, the slowest voter would get all the blame.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any, Literal

from pydantic import Field

from coe.types import Cascade, FrozenModel
from coe.types.outages import VoterOutage
from coe.types.records import Answer
from coe.types.votes import ESCALATED, OVERRULED, Missing, TierVotes, Vote, parse_votes

Outcome = Literal["answered", "escalated", "overruled", "failed"]


class ModelVote(FrozenModel):
    """One model's vote."""

    model: str
    answer: str | None = Field(description="Class name; null if the model abstained, or its vote is unknown.")
    confidence: float | None = Field(None, description="The model's own probability of that class.")
    missing: Missing | None = Field(None, description="Present if the vote had no part in the decision.")


class TierExplanation(FrozenModel):
    """The decision of one tier that a query reached."""

    tier: int = Field(description="Starting at 1.")
    rule: str = Field(description="When the tier answers.")
    votes: list[ModelVote]
    score: float | None = Field(description="The value that the rule compared with its quorum or threshold.")
    outcome: Outcome = Field(description="`overruled`: it accepted, but shadow mode or `tighten` asked a later tier.")

    def as_json(self) -> dict[str, Any]:
        """Return the fields, without those that a vote lacks."""
        return self.model_dump(exclude_defaults=True)


def explain_answer(
    answer: Answer, cascade: Cascade, classes: Sequence[str], outages: Sequence[VoterOutage] = ()
) -> list[TierExplanation]:
    """Return the tiers that have decided on a query. The list is empty if its votes were not recorded."""
    reduced = next((outage.cascade for outage in outages if outage.label == answer.without), None)
    explained = []

    for number, tier in enumerate(parse_votes(answer.votes)):
        if not tier.votes:
            continue

        members = cascade.tiers[number].members
        outcome = _outcome(number, tier, answer)
        score = answer.score if outcome == "answered" else tier.score
        explained.append(
            TierExplanation(
                tier=number + 1,
                rule=_rule(cascade, number, reduced),
                votes=[_named(model, vote, classes) for model, vote in zip(members, tier.votes, strict=True)],
                score=score if score is not None and math.isfinite(score) else None,
                outcome=outcome,
            )
        )
    return explained


def _outcome(number: int, tier: TierVotes, answer: Answer) -> Outcome:
    if tier.outcome == ESCALATED:
        return "escalated"
    if tier.outcome == OVERRULED:
        return "overruled"
    return "answered" if answer.status == "ok" and answer.tier == number else "failed"


def _rule(cascade: Cascade, number: int, reduced: Cascade | None) -> str:
    tier = cascade.tiers[number]
    for remaining in () if reduced is None else reduced.tiers:
        if remaining.members[0] in tier.members:
            return remaining.condition_with_threshold

    if cascade.borderline is not None and number == len(cascade.tiers) - 2:
        return f"{tier.condition_with_threshold}; at a peak, {cascade.at_peak.tiers[number].condition_with_threshold}"
    return tier.condition_with_threshold


def _named(model: str, vote: Vote, classes: Sequence[str]) -> ModelVote:
    name = classes[vote.answer] if vote.answer >= 0 else None
    return ModelVote(model=model, answer=name, confidence=vote.confidence, missing=vote.missing)


def explanation_lines(tiers: Sequence[TierExplanation]) -> Iterator[str]:
    """Yield an explanation as text. Class names are quoted, so that a terminal does not interpret them."""
    width = max((len(vote.model) for tier in tiers for vote in tier.votes), default=0)
    for tier in tiers:
        score = "" if tier.score is None or tier.rule == "always" else f", with a score of {tier.score:.4g}"
        yield f"Tier {tier.tier} answers {tier.rule}. It {_OUTCOMES[tier.outcome]}{score}."
        yield from (f"  {vote.model:<{width}}  {_vote_text(vote)}" for vote in tier.votes)


_OUTCOMES = {"answered": "answered", "escalated": "escalated", "overruled": "was overruled", "failed": "failed"}


def _vote_text(vote: ModelVote) -> str:
    if vote.missing is not None:
        return vote.missing + ("" if vote.answer is None else f"; {vote.answer!r} arrived later")
    return "abstained" if vote.answer is None else f"{vote.answer!r}, confidence {vote.confidence:.0%}"
