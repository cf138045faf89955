"""Timeouts that do not blame a model for a pause of the router."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

MIN_DELAY_S = 0.001
MAX_GRACE_S = 0.25


class Timeout:
    """A timer that, if it fires late, waits as long again. Replies that came during the pause are then read first."""

    __slots__ = ("_callback", "_due_s", "_handle", "_loop")

    def __init__(self, loop: asyncio.AbstractEventLoop, after_s: float, callback: Callable[[], None]) -> None:
        self._loop = loop
        self._callback = callback
        self._due_s = loop.time() + after_s
        self._handle = loop.call_later(after_s, self._fire)

    def cancel(self) -> None:
        """Keep the callback from running."""
        self._handle.cancel()

        # The callback refers to the timer's owner. Without that cycle, both are freed at once.
        self._callback = _do_nothing

    def _fire(self) -> None:
        delay_s = self._loop.time() - self._due_s
        if delay_s < MIN_DELAY_S:
            self._callback()
        else:
            self._handle = self._loop.call_later(min(delay_s, MAX_GRACE_S), self._callback)


def _do_nothing() -> None:
    pass
