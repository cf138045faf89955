"""An asyncio loop on a virtual clock: it never sleeps, and time jumps to the next event.

Code for it is written as for the real clock; a run depends on nothing but its arguments.
"""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Coroutine
from typing import Any

from coe.utils.event_loop import outside_event_loop


class VirtualLoop(asyncio.SelectorEventLoop):
    """`time()` starts at 0 and moves only when every task waits."""

    def __init__(self) -> None:
        self._virtual_s = 0.0
        super().__init__(_Jump(self._advance))

    def time(self) -> float:
        """Seconds since the run began."""
        return self._virtual_s

    def _advance(self, seconds: float) -> None:
        self._virtual_s += seconds


class _Jump(selectors.SelectSelector):
    """A selector without files that advances the virtual time instead."""

    def __init__(self, advance: Callable[[float], None]) -> None:
        super().__init__()
        self._advance = advance

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Let `timeout` seconds pass. Raises `RuntimeError` where every task waits for an event that will never come."""
        if timeout is None:
            raise RuntimeError("the simulation is deadlocked: every task is waiting, and no event is scheduled")
        if timeout > 0:
            self._advance(timeout)
        return []


@outside_event_loop
def run_virtually[T](work: Coroutine[Any, Any, T]) -> T:
    """The result of `work`, run on a loop of its own from virtual second 0."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(work)
