"""The rule for borderline queries, which the tier before the last may answer while the last has no room.

Each borderline query earns a fixed share of one answer when its client gets a regular answer, and an early answer costs
a whole. A query that is rejected, degraded or abandoned earns nothing, so retries add no credit. The balance starts at
zero and never falls below it. So from a router's start to any later moment, at most that share of its answers to
borderline queries were early, which is the mixture that `coe.cascade.borderline` has certified. The rule does not look
at the query itself, so the answered ones are no worse than the others.

These are functions of a flat state, so that the simulator's engine compiles the router's own code.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Credit:
    """One router's credit: what each borderline answer earns, and the early ones that it may still give."""

    share: float
    balance: float = 0.0


def can_afford(credit: Credit) -> bool:
    """Return whether a borderline query may get its tier's answer now. That answer earns its share too."""
    return credit.balance + credit.share >= 1


def count_answer(credit: Credit, is_early: bool) -> None:
    """Count the final answer to a borderline query."""
    credit.balance += credit.share
    if is_early:
        credit.balance -= 1
