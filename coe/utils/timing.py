"""Times several calls against each other. `coe.members.profiling.measure` times one model until its figures settle."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np
from numpy.typing import NDArray

SHORTEST_S = 1e-9
"""Replaces a time that is too short for the clock."""


def time_in_turns(
    calls: Sequence[Callable[[], object]],
    rounds: int,
    clock: Callable[[], float],
    until: Callable[[NDArray[np.float64]], bool] | None = None,
) -> NDArray[np.float64]:
    """Return the seconds of some calls, of shape (rounds, calls). They take turns, so other work affects them alike.

    Args:
        calls: The functions to time.
        rounds: How often each is called at most.
        clock: Returns the time in seconds.
        until: Gets the rounds so far, and returns whether they are enough.
    """
    seconds = np.empty((rounds, len(calls)))
    for number in range(rounds):
        for column, call in enumerate(calls):
            started_s = clock()
            call()
            seconds[number, column] = max(SHORTEST_S, clock() - started_s)

        if until is not None and until(seconds[: number + 1]):
            return seconds[: number + 1]
    return seconds
