"""Counts the signals in the first tier's decisions, for the shift alert of `coe.ledger.report.sums.shift`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress

import numpy as np

from coe.cascade.answer_profile import confidences, occurrences
from coe.router.queries import Query, VoteRow
from coe.types.shift import AnswerProfile, ShiftCounts
from coe.types.tables import Decision


class DecisionCounter:
    """Collects one router's decisions. The work is left to `take`, which does it for many queries at once."""

    def __init__(self, profile: AnswerProfile) -> None:
        self._profile = profile
        self._decisions: list[Decision] = []
        self._votes: list[VoteRow | None] = []
        self._unknown = 0

    def add(self, queries: Sequence[Query], decision: Decision) -> None:
        """Note the first tier's decision on some queries. Test traffic is left out."""
        is_client = [not query.is_test for query in queries]
        if not any(is_client):
            return
        if not all(is_client):
            queries = list(compress(queries, is_client))
            decision = decision.rows(np.array(is_client))

        if any(query.outage is not None for query in queries):  # A reduced cascade has other gates.
            self._unknown += len(queries)
        else:
            self._decisions.append(decision)
            self._votes += [query.deciding_votes for query in queries]

    def take(self) -> ShiftCounts:
        """Return the counts since the previous call."""
        counts = ShiftCounts(unknown=self._unknown)
        if self._decisions:
            counts.merge(self._count())

        self._decisions = []
        self._votes = []
        self._unknown = 0
        return counts

    def _count(self) -> ShiftCounts:
        answers = np.concatenate([decision.answer for decision in self._decisions])
        is_accepted = np.concatenate([decision.accepted for decision in self._decisions])
        is_known = ~np.concatenate([decision.degraded for decision in self._decisions])

        voters = self._profile.confidence_voters
        probs = np.array([votes.probs[votes.row, :voters] for votes in self._votes if votes is not None])
        masks = occurrences(self._profile.shares, answers, is_accepted, confidences(probs, voters))

        known = int(is_known.sum())
        return ShiftCounts(known, len(answers) - known, [int((mask & is_known).sum()) for mask in masks])
