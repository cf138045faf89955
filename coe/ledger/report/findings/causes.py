"""The likely cause of late or failed queries, and the command to run next, for reports and the dashboard."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from coe.cost import formatting
from coe.errors import Command
from coe.ledger.report.types import MeasuredSpeed
from coe.types.base import significant
from coe.types.causes import MODEL_MISSING, MODEL_SLOW, QUEUE_FULL, main_cause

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
    failed: float = 0.0
    """The part of `lost` that failed."""
    can_replan: bool = False
    """Whether `item_s` is a measured speed of the planned instance type, which `coe check` would use."""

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
    speeds: Iterable[MeasuredSpeed] = (),
    recorded: Mapping[str, int] | None = None,
) -> str:
    """Return two sentences: the likely cause, and the next step.

    Args:
        arriving_per_s: The observed load, including rejected queries.
        planned_per_s: The planned load.
        calls: The calls in the period.
        tiers: The tiers in the same period.
        pending: The replicas that wait for a node, by deployment.
        is_autoscaled: Whether nodes follow the load.
        speeds: The measured speeds. They replace the mean times, which mix batch sizes and include failed calls.
        recorded: The queries by the cause that the router recorded. The figures add detail to some of those causes.
    """
    measured = {(speed.member, speed.node_type): speed for speed in speeds}
    rows = tuple(_with_speed(row, measured.get((row.member, row.node_type))) for row in calls)
    lossy = sorted((row for row in rows if row.lost_share > TOLERATED_LOST), key=lambda row: -row.lost_share)

    # The load cannot be the cause of an exception.
    if broken := next((row for row in lossy if row.raised), None):
        why = f"{broken.member} on {broken.node_type} raised {broken.raised}"
        return _advice(why, f"fix the model, then run {Command('up')}")

    cause = main_cause(recorded or {})
    is_for_lack_of_nodes = cause is not None and cause.kind == MODEL_MISSING and pending
    if cause is not None and cause.kind not in (QUEUE_FULL, MODEL_SLOW) and not is_for_lack_of_nodes:
        return _advice(cause.description, cause.remedy)

    slowest = max((row.slowdown for row in rows if _is_slow(row, rows)), default=1.0)
    if arriving_per_s > max(TOLERATED_LOAD, slowest) * planned_per_s:
        why = f"the load is {significant(arriving_per_s)} queries/s (planned for {significant(planned_per_s)})"
        return _advice(why, Command("plan", "--what-if", f"load={math.ceil(arriving_per_s)}/s"))

    if pending:
        waiting = ", ".join(f"{replicas} x {deployment}" for deployment, replicas in pending.items())
        return _advice(f"replicas are waiting for a node ({waiting})", "ray status")

    if cause is not None and cause.kind == MODEL_SLOW:
        slow = [row for row in rows if row.member == cause.subject and row.slowdown > TOLERATED_WORK]
        return _slow_model(slow[0]) if slow else _advice(cause.description, cause.remedy)
    if cause is not None and not is_autoscaled:
        return _bottleneck(rows, tiers) or _advice(cause.description, cause.remedy)

    return _inferred_cause(rows, lossy, tiers, is_autoscaled=is_autoscaled)


def _inferred_cause(
    rows: Sequence[CallsSeen], lossy: Sequence[CallsSeen], tiers: Sequence[TierSeen], *, is_autoscaled: bool
) -> str:
    """Return the advice that the calls alone suggest. `lossy` has the rows with lost calls, the worst first."""
    # A failure is a fault. A missing vote escalates its query, so it also explains the load on later tiers.
    last_tier = len(tiers) - 1
    for row in lossy:
        if row.failed > TOLERATED_LOST * row.calls:
            return _lost_calls(row)
        if row.tier < last_tier:
            return _slow_model(row) if _is_slow(row, rows) else _lost_calls(row)

    # Late calls of the last tier are often the effect of too much work.
    if bottleneck := _bottleneck(rows, tiers):
        return bottleneck
    if lossy:
        return _slow_model(lossy[0]) if _is_slow(lossy[0], rows) else _lost_calls(lossy[0])

    if is_autoscaled:
        why = "the load rose faster than nodes could start; a higher min_replicas would absorb that"
    else:
        why = "bursty traffic or an overloaded node; no busy model has more work than planned"
    return _advice(why, Command("simulate"))


def _with_speed(row: CallsSeen, speed: MeasuredSpeed | None) -> CallsSeen:
    if speed is None:
        return row
    return replace(row, item_s=speed.item_s, item_planned_s=speed.item_s / speed.slowdown, can_replan=True)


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
    if worst.slowdown >= escalation_factor(worst):
        return _slow_model(worst)

    observed = formatting.percent(reach[worst.tier], 0)
    planned = formatting.percent(tiers[worst.tier].planned_reach, 0)
    return _advice(
        f"{observed} of the queries escalate to {worst.member} on {worst.node_type} (planned: {planned})",
        f"{Command('check')} plans for that share; replace the data with recent rows to renew the certificate",
    )


def _is_slow(row: CallsSeen, rows: Sequence[CallsSeen]) -> bool:
    """Return whether a model is slower than planned, and so busy or late that it matters."""
    return row.slowdown > TOLERATED_WORK and (_utilization(row, rows) >= BUSY or row.lost_share > TOLERATED_LOST)


def _slow_model(row: CallsSeen) -> str:
    observed = formatting.seconds(row.item_s)
    planned = formatting.seconds(row.item_planned_s)
    step = f"{Command('check')} plans with the measured time, and {Command('up')} applies that plan"
    if not row.can_replan:
        step = f"{Command('check')} plans with the time on the planned instance types, once they have served traffic"
    return _advice(f"{row.member} on {row.node_type} takes {observed} per item (planned: {planned})", step)


def _lost_calls(row: CallsSeen) -> str:
    share = formatting.percent(row.lost_share, 0)
    return _advice(f"{share} of the calls to {row.member} on {row.node_type} failed or were late", Command("doctor"))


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
