"""The decisions that a query has passed, from which its record gets `Answer.votes`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from coe.types import ABSTAINED, MISSING_VOTE, BoolArray, IntArray, Probabilities
from coe.types.votes import ABSTENTION, LOST, cast_vote, late_vote, tier_text


@dataclass(slots=True)
class BatchVotes:
    """The votes on a batch, without its items. `PendingBatch` describes the arrays.

    Attributes:
        late: The votes on queries that had already left the tier, by row and column.
    """

    answers: IntArray
    probs: Probabilities
    failed: BoolArray
    members: int
    late: dict[tuple[int, int], int]


@dataclass(slots=True)
class Step:
    """One tier's decision on a query. `columns` are the members that were not down."""

    tier: int
    batch: BatchVotes
    row: int
    columns: Sequence[int]
    score: float
    outcome: str = ""


def votes_text(steps: Sequence[Step]) -> str:
    """Return the text of a query's steps, with the votes that have arrived too late for them."""
    if len(steps) == 1 and not steps[0].tier:
        return _step_text(steps[0])

    tiers = [""] * (steps[-1].tier + 1 if steps else 0)
    for step in steps:
        tiers[step.tier] = _step_text(step)
    return "|".join(tiers)


def _step_text(step: Step) -> str:
    batch = step.batch
    row = step.row
    probability = batch.probs.item

    answers = enumerate(batch.answers[row].tolist()[: batch.members])
    votes = [
        cast_vote(answer, probability(row, column, answer)) if answer >= 0 else _other_vote(step, column, answer)
        for column, answer in answers
    ]
    return tier_text(votes, step.outcome, step.score)


def _other_vote(step: Step, column: int, answer: int) -> str:
    if answer == ABSTAINED:
        return ABSTENTION
    if step.batch.failed[step.row, column] or column not in step.columns:
        return LOST
    return late_vote(step.batch.late.get((step.row, column), MISSING_VOTE))
