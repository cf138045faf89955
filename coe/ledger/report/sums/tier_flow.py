"""How the queries of a window moved through the tiers.

An escalation counts even if the next tier never replied. Otherwise, an outage of the last tier would look like a
cascade that needs it less.
"""

from __future__ import annotations

from dataclasses import dataclass

from coe.ledger.report.sums.usage import Usage
from coe.types import Plan
from coe.types.causes import QUEUE_FULL, Cause, losses


@dataclass(frozen=True)
class TierFlow:
    """Numbers of queries, by tier.

    Attributes:
        accepted: Those that it answered by its own rule.
        answered: The answered queries that were sent to it.
        reached: The same, with the failed ones that were escalated to it or beyond.
    """

    accepted: tuple[int, ...]
    answered: tuple[int, ...]
    reached: tuple[int, ...]

    @property
    def queries(self) -> int:
        """The queries that the first tier has decided."""
        return self.reached[0]

    @property
    def reach(self) -> list[float] | None:
        """The share of them that reached each tier; None without any."""
        return [reached / self.queries for reached in self.reached] if self.queries else None


def tier_flow(plan: Plan, usage: Usage) -> TierFlow:
    """Return the flow of a window's queries."""
    totals = usage.totals
    tiers = range(len(totals.answered))

    # A benchmark's client may not have received all fallbacks that the ledger has.
    fallbacks = [min(usage.fallbacks.get(tier, 0), totals.answered[tier]) for tier in tiers]
    answered = [totals.arrived(tier) + (fallbacks[tier - 1] if tier else 0) for tier in tiers]

    # A failed query has no tier, but its cause names one. So does that of a fallback.
    causes = [(_tier_of(plan, cause), count) for cause, count in losses(totals.causes).items()]

    def failed_from(tier: int) -> int:
        lost = sum(count for number, count in causes if number >= tier)
        return min(totals.failed, max(0, lost - sum(fallbacks[tier - 1 :])))

    reached = [answered[tier] + max(map(failed_from, tiers[max(1, tier) :]), default=0) for tier in tiers]
    accepted = [totals.answered[tier] - fallbacks[tier] for tier in tiers]
    return TierFlow(tuple(accepted), tuple(answered), tuple(reached))


def planned_reach(plan: Plan) -> tuple[float, ...]:
    """Return the share of the queries that is expected at each tier.

    With `at_peak`, the plan's own shares are those of a peak. At other times, the borderline queries escalate too.
    """
    *earlier, last = plan.stats.reach
    borderline = plan.cascade.borderline
    return (*earlier, last if borderline is None else min(1.0, last + borderline.share))


def planned_accepted(plan: Plan) -> tuple[float, ...]:
    """Return the share of the queries that each tier is expected to answer, at the times of `planned_reach`."""
    if plan.cascade.borderline is None:
        return plan.stats.accepted

    *earlier, gate, last = plan.stats.accepted
    moved = min(gate, plan.cascade.borderline.share)
    return (*earlier, gate - moved, min(1.0, last + moved))


def _tier_of(plan: Plan, cause: Cause) -> int:
    """Return the tier that a cause names, or the first one if it names none."""
    if cause.kind == QUEUE_FULL and cause.subject.isdecimal():
        return int(cause.subject) - 1
    return next((number for number, tier in enumerate(plan.cascade.tiers) if cause.subject in tier.members), 0)
