"""Decides whether a new plan has enough evidence to replace a running one unattended."""

from __future__ import annotations

from coe.report.money import SAME, monthly
from coe.scheduler.trials import untried_type
from coe.types import Plan, Profiles


def missing_evidence(plan: Plan, running: Plan, estimates: Profiles) -> str:
    """Return what a new plan should wait for, or an empty string. A fleet grows on its own types at once.

    Args:
        plan: The new plan, with the service's measurements.
        running: The plan that it would replace.
        estimates: The profiles without any correction.
    """
    if (node_type := untried_type(plan, running, estimates)) is not None:
        return f"timings on {node_type}"

    # The nodes that a faster model frees may be needed for escalations that only the peak shows.
    is_cheaper = monthly(plan).usd < (1 - SAME) * monthly(running).usd
    if is_cheaper and (plan.observations is None or not plan.observations.observed_rows):
        return "a whole daily cycle with its peak within the planned load"
    return ""


def describe_risk(missing: str) -> str:
    """Return the warning for a result of `missing_evidence`."""
    return f"The new plan may miss the SLO, because its evidence lacks {missing}."
