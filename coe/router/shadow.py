"""Shadow mode: clients get the reference model's answers, and the cascade's answers are only compared with them.

A query passes through the tiers until the cascade has decided it and the reference model has voted on it. Each answer
that the cascade would have given without that model, or against it, is recorded as an audit.

If the reference model fails, the cascade's answer is a fallback like any other.

With a live share, a random draw decides whether a query gets the cascade's answer instead. Nothing that a client sends
affects it. So the share holds, and the other queries are a random sample whose comparisons stand for all.
"""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from coe.router.audits import AuditSampler
from coe.router.context import RouterContext
from coe.router.queries import Query, VoteRow
from coe.types import MISSING_VOTE, Cascade
from coe.types.records import Answer, Audit
from coe.types.votes import OVERRULED


class ShadowMode:
    """Replaces the answers of a cascade whose `shadow_of` is set."""

    def __init__(self, cascade: Cascade, context: RouterContext, sampler: AuditSampler | None = None) -> None:
        assert cascade.shadow_of is not None
        self._context = context
        self._recall = None if sampler is None else sampler.recall
        self._rng = np.random.default_rng(0) if sampler is None else sampler.rng
        self._reference = cascade.shadow_of
        self._tier = cascade.tier_of(self._reference)
        self._voter = cascade.voters(self._tier).index(self._reference)
        self._live_share = cascade.live_share

    def assign_sides(self, queries: Iterable[Query]) -> None:
        """Decide for each new query whose answer it gets."""
        for query in queries:
            query.is_shadowed = not self._live_share or self._rng.random() >= self._live_share

    def side_of(self, query: Query) -> str:
        """Return `Answer.side`."""
        if not self._live_share:
            return ""
        return "reference" if query.is_shadowed else "cascade"

    def on_decision(self, query: Query, answer: Answer, *, is_accepted: bool) -> bool:
        """Note a tier's decision on a query, and return whether the query needs no further tier."""
        if is_accepted and query.shadow_answer is None:
            query.shadow_answer = answer
            query.early_votes = query.deciding_votes
            if query.deciding_votes is not None and query.deciding_votes.voters != (self._reference,):
                query.steps[-1].outcome = OVERRULED

        if answer.tier == self._tier:
            query.reference_vote = self._reference_vote(query)
        return answer.tier >= self._tier and query.shadow_answer is not None

    def client_answer(self, query: Query) -> Answer | None:
        """Return the answer for a query that has left the tiers, or None if there is none."""
        shadow = query.shadow_answer
        vote = query.reference_vote
        if vote is None:
            if shadow is not None and not self._context.withholds_degraded:
                query.fallback = shadow
            return query.fallback

        now_s = self._context.clock()
        label = int(vote.answers[vote.row, 0])
        query.deciding_votes = vote
        tier = self._tier if shadow is None else max(self._tier, shadow.tier)
        votes = int(label >= 0)
        return Answer(
            query.query_id, query.arrival_s, now_s, tier, label, float(votes), False, agreed=votes, voted=votes
        )

    def record_comparison(self, query: Query, served: Answer) -> None:
        """Record an audit if the cascade would have answered without the reference model, or differently."""
        shadow = query.shadow_answer
        if shadow is None or served.status != "ok":
            return

        is_same = shadow.answer == served.answer
        if self._recall is not None:
            is_same = self._recall.is_same(shadow.answer, served.answer, query)

        outcome = "same" if is_same else "differs"
        now_s = served.done_s
        votes = query.deciding_votes

        if shadow.tier < self._tier or outcome == "differs":
            audit = Audit(query.query_id, shadow.tier, shadow.answer, served.answer, now_s, now_s, outcome)
            by_label = [] if self._recall is None else self._recall.of_comparison(audit, votes, query.early_votes)
            records = [audit, *by_label]
        else:
            records = [] if self._recall is None else self._recall.of_escalated(served, votes)

        for record in records:
            self._context.record(record)

    def _reference_vote(self, query: Query) -> VoteRow | None:
        """Return the reference model's column of the deciding votes, or None if that model has failed."""
        votes = query.deciding_votes
        if votes is None or votes.answers[votes.row, self._voter] == MISSING_VOTE:
            return None

        column = slice(self._voter, self._voter + 1)
        return VoteRow(votes.answers[:, column], votes.probs[:, column], votes.row, (self._reference,))
