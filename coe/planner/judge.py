"""What the planner needs from the simulator, which it cannot import. `coe.scheduler.acceptance` implements it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from coe.types import Plan, Profiles

Slowdowns = Mapping[str, float]
"""By deployment, the factor by which its batches may take longer than planned. Empty if no margin is needed."""


class Screening(NamedTuple):
    """The result of a short simulation.

    Attributes:
        latency_s: The latency at the SLO's quantile, with the margin.
        stay_s: By deployment, the mean time that an item waits for it and spends in it.
    """

    latency_s: float
    stay_s: Mapping[str, float]


class Acceptance(NamedTuple):
    """The results of a plan that meets its SLO in the full simulation.

    Attributes:
        latency_s: The worst latency at the SLO's quantile, with the margin.
        backlog_s: See `Plan.backlog_s`.
    """

    latency_s: float
    backlog_s: tuple[float, ...]


class Judge(Protocol):
    """Simulates plans at their load."""

    def screen(self, plan: Plan, profiles: Profiles, slowdowns: Slowdowns) -> Screening:
        """Simulate a plan briefly, in order to compare it with similar ones."""

    def accept(self, plan: Plan, profiles: Profiles, slowdowns: Slowdowns) -> Acceptance | None:
        """Simulate a plan in full. Return None if it misses the SLO."""
