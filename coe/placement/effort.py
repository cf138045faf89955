"""How much work a search may take. Work is counted and not timed, so every machine gets the same result."""

from __future__ import annotations

import math
from enum import Enum, auto

from coe.placement.solver.branch_and_bound import RemainingTime

ADVICE_PROGRAMS = 300
"""The integer programs that one command may solve for advice, such as the cost at other loads."""

_GAP = 0.02
_GAP_WHEN_SPENT = 0.25


class Effort(Enum):
    """The search effort for a planning request. Only `FULL` gives the cost of the plan that would be served."""

    FULL = auto()
    """The whole search."""
    QUICK = auto()
    """A plan that passes the simulation, from a short search. Its cost is an upper bound."""
    BOUND = auto()
    """The cheapest plan within the analytic latency bound, without any simulation."""
    ROUGH = auto()
    """A plan within that bound, from a short search."""

    @property
    def is_simulated(self) -> bool:
        """Whether plans must meet the SLO in a simulation."""
        return self in (Effort.FULL, Effort.QUICK)

    @property
    def is_short(self) -> bool:
        """Whether the solver keeps to the timed batch sizes, stops near the optimum, and draws on the `WorkBudget`."""
        return self in (Effort.QUICK, Effort.ROUGH)


class WorkBudget:
    """The solver's work that all advice of one command shares. The plan itself never draws on it.

    Once it is spent, optional tables end, and short searches settle for a wider optimality gap.
    """

    def __init__(self, programs: float = math.inf) -> None:
        self._max_programs = programs
        self._solved: list[None] = []
        """One entry for each program. The solver's threads can append to a list without a lock."""

    @property
    def is_spent(self) -> bool:
        """Whether no work is left."""
        return len(self._solved) >= self._max_programs

    @property
    def gap(self) -> float:
        """The relative optimality gap for the next short search."""
        return _GAP_WHEN_SPENT if self.is_spent else _GAP

    def metered(self, remaining: RemainingTime | None) -> RemainingTime:
        """Return a time limit that also counts the programs, since the solver reads it once for each."""

        def count_program() -> float:
            self._solved.append(None)
            return math.inf if remaining is None else remaining()

        return count_program
