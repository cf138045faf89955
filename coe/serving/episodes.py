"""Logs the cause of lost or late answers once per episode, so that an overload cannot flood the log."""

from __future__ import annotations

import logging
import math

from coe.types.causes import LATE, Cause
from coe.types.records import Answer

log = logging.getLogger("coe.router")

QUIET_S = 60.0
"""The time without a cause that ends its episode."""


class EpisodeLog:
    """Remembers when each cause last occurred."""

    def __init__(self) -> None:
        self._last_seen_s: dict[str, float] = {}

    def note(self, answer: Answer) -> None:
        """Log the cause of an answer if it begins an episode."""
        if answer.done_s - self._last_seen_s.get(answer.cause, -math.inf) > QUIET_S:
            effect = "Answers are late" if answer.cause.startswith(LATE) else "Queries are rejected or degraded"
            cause = Cause.parse(answer.cause)
            log.warning("%s (%s). %s", effect, cause.code, cause)

        self._last_seen_s[answer.cause] = answer.done_s
