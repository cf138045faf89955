"""The limit on what a job may spend."""

from __future__ import annotations

import math
from dataclasses import dataclass

from coe.cost.formatting import usd
from coe.errors import GateExceeded

_ROUNDING_USD = 1e-12


@dataclass
class Budget:
    """The dollars that a job has used, in this run and earlier ones, and its limit.

    Passes run one after another, so only one thread charges it at a time.
    """

    used_usd: float = 0.0
    unpriced_usd: float = 0.0
    """The part of `used_usd` that is assumed, for requests that may have been billed without a token count."""
    limit_usd: float = math.inf
    is_fixed: bool = False
    """Whether the limit is that of `--max-usd`. Otherwise it comes from the estimate that was confirmed last."""

    @property
    def remaining_usd(self) -> float:
        """The dollars that may still be spent."""
        return self.limit_usd - self.used_usd + _ROUNDING_USD

    def charge(self, cost_usd: float) -> None:
        """Count fees or rent."""
        self.used_usd += cost_usd

    def charge_unpriced(self, cost_usd: float) -> None:
        """Count the assumed price of requests that the ledger cannot price."""
        self.used_usd += cost_usd
        self.unpriced_usd += cost_usd

    def charge_local_time(self, cost_usd: float) -> None:
        """Count time on this machine. Nobody bills it, so it does not use up a confirmed estimate."""
        self.used_usd += cost_usd
        if not self.is_fixed:
            self.limit_usd += cost_usd

    def exceeded(self, reason: str) -> GateExceeded:
        """Return the error that stops the job, because the work that `reason` describes would pass the limit."""
        if self.is_fixed:
            limit = f"--max-usd is {usd(self.limit_usd)}"
            remedy = "run the same command with a higher --max-usd to resume"
        else:
            limit = f"the confirmed limit is {usd(self.limit_usd)}"
            remedy = "run the same command for a new estimate of the rest, or set your own limit with --max-usd"
        return GateExceeded([f"{limit}, {usd(self.used_usd)} is spent, and {reason}. All answers are kept; {remedy}"])
