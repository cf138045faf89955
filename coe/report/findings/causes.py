"""The likely cause of late or failed queries, and the command to run next, for reports and the dashboard."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from coe.errors import Command
from coe.report import formatting
from coe.types.base import significant

TOLERATED_LOAD = 1.1
"""The multiple of the planned load above which the load is the likely cause."""
TOLERATED_WORK = 1.25
"""The multiple of a model's planned work per query above which its speed or the escalations are the likely cause."""
TOLERATED_LOST = 0.01
"""The share of a model's calls above which lost calls are the likely cause."""
BUSY = 0.5
"""The utilization below which a model causes no queue, however slow it is."""
SATURATED = 0.9


@dataclass(frozen=True)
class CallsSeen:
    """The calls of one model on one instance type."""

    member: str
    node_type: str
    calls: float
    lost: float
    """The calls that were late or failed."""
    item_s: float | None
    item_planned_s: float | None
    raised: str = ""
    """The model's last exception, if it raised one."""
    tier: int = 0
    queries: float = 0.0
    """The queries in these calls, and those that were decided before their call."""
    busy_replicas: float = 1.0
    """The mean number of replicas at work."""
    utilization: float | None = None
    """None if the number of replicas is unknown."""

    @property
    def lost_share(self) -> float:
        """The share of the calls that were late or failed."""
        return self.lost / self.calls if self.calls else 0.0

    @property
    def slowdown(self) -> float:
        """The time per item, as a multiple of the planned one."""
        return self.item_s / self.item_planned_s if self.item_s and self.item_planned_s else 1.0


class TierSeen(NamedTuple):
    """The queries that a tier accepted, and the share of all queries that was planned to reach it."""

    accepted: float
    planned_reach: float


def likely_cause(
    arriving_per_s: float,
    planned_per_s: float,
    calls: Iterable[CallsSeen],
    *,
    tiers: Sequence[TierSeen] = (),
    pending: Mapping[str, int] | None = None,
    is_autoscaled: bool = False,
) -> str:
    """Return two sentences: the likely cause, and the next step.

    Args:
        arriving_per_s: The observed load, including rejected queries.
        planned_per_s: The planned load.
        calls: The calls in the period.
        tiers: The tiers in the same period.
        pending: The replicas that wait for a node, by deployment.
        is_autoscaled: Whether nodes follow the load.
    """
    rows = tuple(calls)
    lossy = sorted((row for row in rows if row.lost_share > TOLERATED_LOST), key=lambda row: -row.lost_share)

    # The load cannot be the cause of an exception.
    if broken := next((row for row in lossy if row.raised), None):
        why = f"{broken.member} on {broken.node_type} raised {broken.raised}"
        return _advice(why, f"fix the model, then run {Command('up')}")

    if arriving_per_s > TOLERATED_LOAD * planned_per_s:
        why = f"the load is {significant(arriving_per_s)} queries/s (planned for {significant(planned_per_s)})"
        return _advice(why, Command("plan", "--what-if", f"load={math.ceil(arriving_per_s)}/s"))

    if pending:
        waiting = ", ".join(f"{replicas} x {deployment}" for deployment, replicas in pending.items())
        return _advice(f"replicas are waiting for a node ({waiting})", "ray status")

    if lossy:
        worst = lossy[0]
        share = formatting.percent(worst.lost_share, 0)
        why = f"{share} of the calls to {worst.member} on {worst.node_type} failed or were late"
        return _advice(why, Command("doctor"))

    if bottleneck := _bottleneck(rows, tiers):
        return bottleneck

    if is_autoscaled:
        why = "the load rose faster than nodes could start; a higher min_replicas would absorb that"
    else:
        why = "bursty traffic or an overloaded node; no busy model has more work than planned"
    return _advice(why, Command("simulate"))


def _bottleneck(rows: Sequence[CallsSeen], tiers: Sequence[TierSeen]) -> str:
    """Return the advice on the busy model whose work exceeds the plan most, or an empty string if there is none."""
    reach = _observed_reach(rows, tiers)

    def escalation_factor(row: CallsSeen) -> float:
        planned_reach = tiers[row.tier].planned_reach if tiers else 0.0
        return reach[row.tier] / planned_reach if planned_reach else 1.0

    def work_factor(row: CallsSeen) -> float:
        # A saturated model runs larger batches than planned, which makes it look faster.
        return max(1.0, row.slowdown) * escalation_factor(row)

    suspects = [row for row in rows if work_factor(row) > TOLERATED_WORK and _utilization(row, rows) >= BUSY]
    if not suspects:
        return ""

    worst = max(suspects, key=lambda row: (_utilization(row, rows) >= SATURATED, work_factor(row)))
    model = f"{worst.member} on {worst.node_type}"

    if worst.slowdown >= escalation_factor(worst):
        observed = formatting.seconds(worst.item_s)
        planned = formatting.seconds(worst.item_planned_s)
        measure = Command("plan", "--measure", "ADDRESS")
        return _advice(
            f"{model} takes {observed} per item (planned: {planned})",
            f"correct its `timings` in coe.yaml, or run {measure}; then deploy the new plan",
        )

    observed = formatting.percent(reach[worst.tier], 0)
    planned = formatting.percent(tiers[worst.tier].planned_reach, 0)
    return _advice(
        f"{observed} of the queries escalate to {model} (planned: {planned})",
        f"replace the data with recent rows, run {Command('check')}, then deploy the new plan",
    )


def _utilization(row: CallsSeen, rows: Sequence[CallsSeen]) -> float:
    """Return an upper bound on the utilization of a model's replicas, which the rest of its tier may share."""
    neighbors = (other for other in rows if (other.tier, other.node_type) == (row.tier, row.node_type))
    return sum(other.busy_replicas if other.utilization is None else other.utilization for other in neighbors)


def _observed_reach(rows: Sequence[CallsSeen], tiers: Sequence[TierSeen]) -> list[float]:
    """Return the share of the queries that need each tier.

    It follows from the earlier tiers' calls, because the answers omit the escalations that a full tier rejected.
    """
    reach = [1.0]
    for number, tier in enumerate(tiers[:-1]):
        by_member: dict[str, float] = {}
        for row in rows:
            if row.tier == number:
                by_member[row.member] = by_member.get(row.member, 0.0) + row.queries

        entered = max(by_member.values(), default=0.0)
        escalated_share = max(0.0, 1 - tier.accepted / entered) if entered else 0.0
        reach.append(reach[-1] * escalated_share)
    return reach


def _advice(why: str, command: Command | str) -> str:
    return f"Likely cause: {why}. Next: {command}"
