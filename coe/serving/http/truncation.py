"""Texts that exceeded a model's token limit, as the replicas have reported them."""

from __future__ import annotations

from collections.abc import Sequence

from coe.router.queries import Unanswered
from coe.serving.http.protocol import spent_of
from coe.types import Pool
from coe.types.records import Answer

TOO_LONG = "the text has more tokens than the model reads; shorten it, or send it in parts"


def truncated_items(answers: Sequence[Answer | Unanswered]) -> list[int]:
    """Return the positions of the items that were too long for a model that was called."""
    return [position for position, spent in enumerate(spent_of(answers)) if spent.is_truncated]


def rejected_items(answers: Sequence[Answer | Unanswered], pool: Pool) -> list[int]:
    """Return the positions of the items that `long_texts: reject` leaves without an answer."""
    positions = truncated_items(answers)
    rejects = positions and any(member.options.get("long_texts") == "reject" for member in pool.members)
    return positions if rejects else []
