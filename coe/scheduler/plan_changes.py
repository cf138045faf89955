"""Decides whether a new plan may replace a running one unattended: growth at once, a saving only on enough evidence."""

from __future__ import annotations

from coe.report.money import SAME, monthly
from coe.scheduler.trials import untried_type
from coe.types import Plan, Profiles


def awaited_before_saving(plan: Plan, running: Plan, estimates: Profiles) -> str:
    """Return the evidence that a cheaper plan lacks; an empty string if it lacks none, or is not cheaper.

    A faster model frees nodes at once, but those nodes may be needed for escalations that only the peak shows.

    Args:
        plan: The new plan, with the service's measurements.
        running: The plan that it would replace.
        estimates: The profiles without any correction.
    """
    if monthly(plan).usd >= (1 - SAME) * monthly(running).usd:
        return ""
    if plan.observations is None or not plan.observations.observed_rows:
        return "a whole daily cycle with its peak within the planned load"

    node_type = untried_type(plan, running, estimates)
    return "" if node_type is None else f"a trial of {node_type}"


def describe_risk(awaited: str) -> str:
    """Return the warning for a result of `awaited_before_saving`."""
    return f"The cheaper plan may miss the SLO, because its evidence lacks {awaited}."
