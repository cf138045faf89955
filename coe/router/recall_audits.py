"""The ledger records from which audits estimate the recall of classes and labels.

Audits are summed by their outcome and by the last tier's answer. That suffices for the recall of a class. A set of
labels can differ and still have the label in question, so each label of the last tier's set gets a record of its own.
In place of an answer, it has the label's index among `audited_names`.
"""

from __future__ import annotations

from collections.abc import Collection

import numpy as np

from coe.router.queries import Query, VoteRow
from coe.types.label_sets import label_sets
from coe.types.records import Answer, Audit


class RecallAudits:
    """Creates these records.

    Args:
        classes: The pool's classes.
        limited: The classes or labels with a limit of their own, as indices of `audited_names`.
    """

    def __init__(self, classes: tuple[str, ...], limited: Collection[int]) -> None:
        self._sets = label_sets(classes)
        self._first_label = len(classes)
        self._limited = frozenset(limited)

    def of_escalated(self, answer: Answer, votes: VoteRow | None) -> list[Audit]:
        """Return a record for each limited class or label that a client has received from the last tier."""
        if not self._limited:
            return []

        indices = [answer.answer] if self._sets is None else self._label_indices(answer.answer, votes)
        return [
            Audit(answer.query_id, answer.tier, index, index, answer.done_s, answer.done_s, "escalated")
            for index in indices
            if index in self._limited
        ]

    def is_same(self, early: int, last: int, query: Query) -> bool:
        """Return whether an early answer to a query equals the last tier's. Checksums alone cannot tell."""
        if self._sets is None or not self._sets.has_checksums or min(early, last) < self._sets.other:
            return early == last
        return self._label_indices(early, query.early_votes) == self._label_indices(last, query.deciding_votes)

    def of_comparison(self, audit: Audit, votes: VoteRow | None, early_votes: VoteRow | None = None) -> list[Audit]:
        """Return a record for each label in the last tier's answer to an audit, which says if the early one had it."""
        if self._sets is None or audit.outcome not in ("same", "differs"):
            return []

        early = self._label_indices(audit.answer, early_votes or votes)
        return [
            audit._replace(last=index, outcome="label_same" if index in early else "label_differs")
            for index in self._label_indices(audit.last, votes)
        ]

    def _label_indices(self, answer: int, votes: VoteRow | None) -> list[int]:
        assert self._sets is not None
        indicators = self._sets.contains[max(answer, 0)]
        if answer >= self._sets.other and votes is not None:
            row = slice(votes.row, votes.row + 1)
            (indicators,) = self._sets.indicators(np.array([answer]), votes.answers[row], votes.probs[row])

        indices: list[int] = (self._first_label + np.flatnonzero(indicators)).tolist()
        return indices
