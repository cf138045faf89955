"""Waits that grow while something keeps failing: a model's replica, a provider, a connection."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Backoff:
    """The wait after a failure. It doubles with each further one, from `first_s` to `longest_s`, until something succeeds."""

    first_s: float = 1.0
    longest_s: float = 30.0
    wait_s: float = 0.0
    """The latest wait; 0 where nothing has failed since the last success."""

    def failed(self) -> float:
        """Count a failure, and return the wait after it."""
        self.wait_s = min(self.longest_s, max(self.first_s, 2 * self.wait_s))
        return self.wait_s

    def succeeded(self) -> None:
        """Begin anew."""
        self.wait_s = 0.0
