"""Voters that are down, and the reduced cascade that answers in their absence.

A model is down after `FAILURES` failed calls in a row, or at once if it is unresponsive or its only replica is gone. It
is up again after one successful call, or `MEMORY_S` after its last failure, since only traffic shows a recovery.
The calls to a model that is down are probes, for which no query waits.

A query gets its cascade when its first tier starts to vote, and keeps it. The choice thus cannot depend on the query's
own item, which the certificates require.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from coe.router.diagnosis import Diagnosis
from coe.router.queries import Query
from coe.types import Cascade
from coe.types.outages import VoterOutage

FAILURES = 3
MEMORY_S = 10.0


def is_voter(cascade: Cascade, members: Collection[str]) -> bool:
    """Return whether these models of a cascade can be absent while its last tier still answers."""
    served = cascade.unmonitored
    return set(members) <= set(served.members) and not set(served.tiers[-1].members) <= set(members)


class OutageDetector:
    """Follows the health of the voters, and selects the reduced cascade for new queries.

    Args:
        cascade: The served cascade.
        outages: The plan's responses to the loss of a voter. Those without a certified cascade are ignored.
    """

    def __init__(self, cascade: Cascade, outages: Sequence[VoterOutage]) -> None:
        certified = (outage for outage in outages if outage.cascade is not None)
        self._outages = {frozenset(outage.without): outage for outage in certified}
        self._cascade = cascade

        self._failures: Counter[str] = Counter()
        self._last_failure_s: dict[str, float] = {}

    def on_failure(self, members: Collection[str], now_s: float, *, is_conclusive: bool = False) -> None:
        """Record that the models of a replica gave no vote on a call."""
        for member in members if is_voter(self._cascade, members) else ():
            self._failures[member] += FAILURES if is_conclusive else 1
            self._last_failure_s[member] = now_s

    def on_success(self, members: Iterable[str]) -> None:
        """Record that models voted in time."""
        if self._failures:
            for member in members:
                del self._failures[member]

    def is_down(self, member: str, now_s: float) -> bool:
        """Return whether a voter is down."""
        return self._failures[member] >= FAILURES and now_s - self._last_failure_s[member] < MEMORY_S

    def assign(self, queries: Iterable[Query], now_s: float, diagnosis: Diagnosis) -> None:
        """Mark new queries if voters are down, and give them the reduced cascade without exactly those, if any."""
        if not self._failures:
            return

        down = frozenset(member for member in self._failures if self.is_down(member, now_s))
        for query in queries if down else ():
            query.lacks_vote = True
            query.cause = diagnosis.of_missing_vote(min(down), now_s)
            query.outage = self._outages.get(down)
