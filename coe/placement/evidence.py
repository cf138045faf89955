"""The hours of traffic from which plans learn, and the rules that all kinds of evidence share.

1. Evidence belongs to an hour and to a model or a cascade, whichever plan served it. It counts by how long it lasted.
2. A fleet grows on little evidence, and shrinks only on enough.
3. A measurement replaces what is assumed only if it differs by more than a tolerance and its own error. Until then,
   the scheduler gets the same inputs, and so finds the same plan.
4. Nothing is forgotten when a model leaves a device or gets a new version.

`timing_evidence` and `reach_evidence` draw the conclusions, and `corrections` applies them to a request.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from coe.ledger.report.sums.totals import NodeTime, Totals
from coe.types import Member, Plan
from coe.types.billing import DAY_S
from coe.types.sums import HOUR_S, RouterFacts

HISTORY_S = 30 * DAY_S
"""The age, relative to the latest traffic, up to which an hour is evidence."""
MIN_TRAFFIC_S = 30.0
"""Shorter traffic is a trial of the service, and no measurement."""
REVISION = "revision of {}"
"""The key in `Plan.inputs` of a model that was retrained behind the same code."""
ITEM_SIZE = "item size"
"""The key in `Plan.inputs` of the rows' mean length, unless all inputs have one size."""

_HOURS_PER_DAY = 24


@dataclass(frozen=True)
class ServedTraffic:
    """The traffic of one plan in an hour, or in several.

    Attributes:
        plan: The plan.
        totals: Its queries and calls.
        end_s: The time of the last of them.
        duration_s: The time from the first to the last of them, or that of an hour without any.
        facts: What its routers know of the replicas, and the state of the shift alert.
        is_tightened: Whether `tighten` escalated answers that the cascade had accepted.
        replicas: The recorded replicas of the user's Ray Serve deployments, by their names among the plan's APIs.
        burst_per_s: See `HourSums`.
    """

    plan: Plan
    totals: Totals
    end_s: float
    duration_s: float = HOUR_S
    facts: RouterFacts = field(default_factory=RouterFacts)
    is_tightened: bool = False
    replicas: Mapping[str, NodeTime] | None = None
    burst_per_s: float | None = 0.0

    @property
    def load_per_s(self) -> float:
        """The clients' queries per second."""
        return self.totals.client_requests / max(MIN_TRAFFIC_S, self.duration_s)


def pooled(hours: Sequence[ServedTraffic]) -> ServedTraffic:
    """Return the sum of one plan's hours, which are in time order."""
    totals = Totals(len(hours[-1].totals.answered))
    replicas: dict[str, NodeTime] = {}
    for hour in hours:
        totals.add_totals(hour.totals)
        for name, time in (hour.replicas or {}).items():
            replicas.setdefault(name, NodeTime()).merge(time)

    return replace(hours[-1], totals=totals, duration_s=sum(hour.duration_s for hour in hours), replicas=replicas)


def latest(hours: Sequence[ServedTraffic], seconds: float) -> list[ServedTraffic]:
    """Return the end of a history that is in time order."""
    return [hour for hour in hours if hour.end_s > hours[-1].end_s - seconds]


def awaited_before_falling(times_s: Iterable[float], facts: RouterFacts) -> str:
    """Return what a share or a load is waiting for before it may fall, or an empty string.

    Args:
        times_s: An instant of each hour in which it was measured.
        facts: Those of the running plan.
    """
    hours_of_day = {at_s // HOUR_S % _HOURS_PER_DAY for at_s in times_s}
    if len(hours_of_day) < _HOURS_PER_DAY:
        return f"a whole daily cycle ({len(hours_of_day)} of {_HOURS_PER_DAY} hours so far)"
    if facts.shift is not None and facts.shift.since_s is not None:
        return "the end of the shift alert"
    return ""


def model_version(member: Member, fingerprint: str) -> str:
    """Return the fingerprint of all that a model's speed depends on: its code, its weights and its options."""
    options = member.model_copy(update={"sha256": None, "description": ""}).fingerprint()
    return hashlib.sha256(f"{fingerprint} {options}".encode()).hexdigest()[:16]


def served_version(plan: Plan, name: str) -> str:
    """Return the `model_version` of a model as a plan has served it."""
    member = plan.pool.member(name)
    return model_version(member, f"{member.sha256}{plan.inputs.get(REVISION.format(name), '')}")
