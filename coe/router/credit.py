"""The rule for borderline queries, which the tier before the last may answer while the last has no room.

Each borderline query earns a fixed share of one answer, and answering one costs a whole. The balance starts at zero
and never falls below it. So from a router's start to any later moment, it has answered at most that share of its
borderline queries, which is the mixture that `coe.cascade.borderline` has certified. The rule does not look at the
query itself, so the answered ones are no worse than the others.

It is a function of a flat state, so that the simulator's engine compiles the router's own code.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Credit:
    """One router's credit: what each borderline query earns, and the answers that it may still give."""

    share: float
    balance: float = 0.0


def answers_early(credit: Credit, may_answer: bool) -> bool:
    """Count a borderline query, and return whether its tier answers it. `may_answer` is False if the next has room."""
    credit.balance += credit.share
    if not may_answer or credit.balance < 1:
        return False

    credit.balance -= 1
    return True
