"""The measured share of queries that reach each tier of a cascade."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from coe.ledger.report.speeds import is_deviation
from coe.ledger.report.sums.totals import Totals
from coe.types import Plan

MIN_QUERIES = 1000
"""The queries from which the shares count as measured."""

_MAX_MISSING_VOTES = 0.02
_MIN_DIFFERENCE = 0.005
_STANDARD_ERRORS = 3.0


class Reach(NamedTuple):
    """The share of the queries that reached each tier, and the number of queries."""

    shares: tuple[float, ...]
    queries: int

    def deviating_tiers(self, expected: Sequence[float]) -> list[int]:
        """Return the tiers whose share differs from the expected one by more than noise."""
        tiers = []
        for tier, (share, planned) in enumerate(zip(self.shares, expected, strict=False)):
            larger = max(share, planned)
            noise = max(_MIN_DIFFERENCE, _STANDARD_ERRORS * math.sqrt(larger * (1 - larger) / self.queries))
            if abs(share - planned) > noise and (not share or not planned or is_deviation(share / planned, 0.0)):
                tiers.append(tier)
        return tiers


def measure_reach(plan: Plan, totals: Totals, min_queries: int = MIN_QUERIES) -> Reach | None:
    """Return the reach of a plan's tiers; None if there were too few queries, or more than the queries decided it.

    It follows from the calls of the early tiers, because the answers omit the escalations that a full tier rejected.
    Test traffic is subtracted.
    """
    tiers = plan.cascade.unmonitored.tiers
    is_rerouted = plan.cascade.shadow_of is not None or plan.cascade.borderline is not None
    if len(tiers) == 1 or is_rerouted or totals.client_requests < min_queries:
        return None
    if totals.without.total() > _MAX_MISSING_VOTES * totals.requests:
        return None

    shares = [1.0]
    for tier in range(len(tiers) - 1):
        entered = _queries_with_all_votes(plan, totals, tier)
        if entered is None:
            return None

        # An answer is degraded if the last tier was late, and the one before it answered instead.
        fallbacks = totals.degraded if tier == len(tiers) - 2 else 0
        accepted = max(0, totals.answered[tier] - fallbacks)
        escalated = max(0.0, entered - accepted - totals.test_reach[tier + 1])

        of_clients = entered - totals.test_reach[tier]
        shares.append(shares[-1] * min(1.0, escalated / of_clients) if of_clients > 0 else 0.0)
    return Reach(tuple(shares), totals.client_requests)


def _queries_with_all_votes(plan: Plan, totals: Totals, tier: int) -> float | None:
    """Return the queries that entered a tier, or None if many lacked a vote, which escalates them."""
    voted = dict.fromkeys(plan.cascade.tiers[tier].members, 0.0)
    lost = 0.0
    for (number, member, _), calls in totals.calls.items():
        if number == tier and member in voted and calls.calls:
            voted[member] += calls.ok_items + calls.saved_items
            lost += calls.items * (calls.late + calls.failed) / calls.calls

    entered = max(voted.values())
    if plan.cascade.tiers[tier].dispatch == "parallel":
        lost = max(lost, entered - min(voted.values()))
    return None if lost > _MAX_MISSING_VOTES * entered or (tier == 0 and not entered) else entered
