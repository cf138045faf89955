"""The votes behind an answer, as the short text that a ledger stores in `Answer.votes`.

    3:98,5:61,(3)>2|3:99

Tiers are separated by ``|``. Each lists its own models' votes in order, followed by its outcome and its score unless it
gave the answer. A tier that the query skipped is empty.

    3:98   class 3, with a probability of 98%       (3)  not awaited; class 3 arrived later
    -      abstained                                ?    not awaited
    !      lost, or the model was down
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Literal, NamedTuple

from coe.types.base import ABSTAINED, MISSING_VOTE

NOT_AWAITED = "?"
LOST = "!"
ABSTENTION = "-"

ESCALATED = ">"
OVERRULED = "*"
"""The tier accepted its answer, but shadow mode or `tighten` left the query to a later one."""

Missing = Literal["not awaited", "lost"]

_TIER = re.compile(r"([^>*]*)(?:([>*])(.*))?")
_FIGURE = re.compile(r"(?<=[:>*])[^,|>*]+")
_SCORE_STEPS = 10_000


class Vote(NamedTuple):
    """One model's vote. If `missing` is set, it had no part in the decision, even if its `answer` is known."""

    answer: int
    confidence: float | None = None
    missing: Missing | None = None


class TierVotes(NamedTuple):
    """The votes of one tier. `outcome` is `ESCALATED`, `OVERRULED`, or empty if the tier's decision was the last."""

    votes: tuple[Vote, ...]
    outcome: str
    score: float | None


_WITHOUT_CLASS = {
    NOT_AWAITED: Vote(MISSING_VOTE, missing="not awaited"),
    LOST: Vote(MISSING_VOTE, missing="lost"),
    ABSTENTION: Vote(ABSTAINED),
}


def cast_vote(answer: int, probability: float) -> str:
    """Return the text of a vote that the tier has counted."""
    return f"{answer}:{round(100 * probability)}" if answer >= 0 else ABSTENTION


def late_vote(answer: int) -> str:
    """Return the text of a vote that the tier did not await. `answer` is `MISSING_VOTE` unless it has arrived since."""
    return f"({answer})" if answer >= 0 else NOT_AWAITED


def tier_text(votes: Sequence[str], outcome: str, score: float) -> str:
    """Return the text of one tier. The score is rounded down, so that it stays below a threshold that it has missed."""
    if not outcome:
        return ",".join(votes)

    rounded = math.floor(score * _SCORE_STEPS) / _SCORE_STEPS if math.isfinite(score) else score
    return f"{','.join(votes)}{outcome}{rounded:.10g}"


def without_figures(text: str) -> str:
    """Return the votes with all probabilities and scores at 0, so that many answers have the same text."""
    return _FIGURE.sub("0", text)


def parse_votes(text: str) -> list[TierVotes]:
    """Return the votes of each tier up to the last that the query reached. Raises `ValueError` for other text."""
    tiers = []
    for part in text.split("|") if text else ():
        match = _TIER.fullmatch(part)
        if match is None:
            raise ValueError(f"not a list of votes: {text!r}")

        votes, outcome, score = match.groups("")
        parsed = tuple(map(_parse_vote, votes.split(","))) if votes else ()
        tiers.append(TierVotes(parsed, outcome, float(score) if outcome else None))
    return tiers


def _parse_vote(text: str) -> Vote:
    if text in _WITHOUT_CLASS:
        return _WITHOUT_CLASS[text]
    if text.startswith("("):
        return Vote(int(text[1:-1]), missing="not awaited")

    answer, _, percent = text.partition(":")
    return Vote(int(answer), int(percent) / 100)
