"""The requests that are still waiting beyond the SLO, and the rule that makes them an alert."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from coe.cost import formatting
from coe.errors import Command
from coe.types import Plan

GRACE_S = 1.0
"""The wait beyond the SLO from which a request is overdue. The latency figures soon show a shorter one."""


class Overdue(NamedTuple):
    """A number of open requests, the queries in them, and the longest of their waits."""

    requests: int = 0
    queries: int = 0
    longest_s: float = 0.0

    @classmethod
    def of_all(cls, routers: Iterable[Overdue]) -> Overdue:
        """Add up the figures of several routers."""
        requests, queries, waits_s = zip(*routers, strict=True)
        return cls(sum(requests), sum(queries), max(waits_s))


def overdue_after_s(plan: Plan) -> float:
    """Return the wait from which a request is overdue. A tier that is exempt from the SLO has its planned time."""
    return max([plan.workload.latency_s, *plan.slow_tiers.values()]) + GRACE_S


def describe_overdue(plan: Plan, overdue: Overdue, rate_per_s: float) -> str:
    """Return a sentence on the overdue requests; empty if the SLO allows that many late queries at this load."""
    arrived = rate_per_s * overdue.longest_s
    if overdue.queries <= (1 - plan.workload.latency_quantile) * arrived:
        return ""

    requests = "1 request is" if overdue.requests == 1 else f"{overdue.requests:,} requests are"
    slo = formatting.seconds(plan.workload.latency_s)
    return f"{requests} waiting beyond the SLO of {slo}, for up to {formatting.duration(overdue.longest_s)}."


def overdue_alert(sentence: str) -> str:
    """Add the consequence and the next step to the result of `describe_overdue`."""
    return f"{sentence} The figures count a query only when it ends. Next: {Command('doctor')}"
