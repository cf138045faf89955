"""Finds the cause of a missing vote or a full queue from the router's recent calls and its own delays.

A report's hourly sums cannot tell a pause from an overload, so each lost answer gets its cause when it is lost.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from dataclasses import dataclass, field

from coe.router.admission import max_wait_s
from coe.types import Cascade
from coe.types.causes import CLIENT_TIMEOUT, MODEL_HUNG, MODEL_MISSING, MODEL_SLOW, QUEUE_FULL, ROUTER_STALLED, Cause

RECENT_REPLIES = 5
"""A model is slow if most of so many replies were. A pause lengthens one."""
STALL_S = 0.25
"""The delay of a timer from which the router counts as stalled."""
MAX_HANG_S = 600.0
"""A call that is still open after this time was lost with its node, and explains nothing more."""


@dataclass
class ModelHistory:
    """The recent calls to one member. The times of calls are those at which they were sent."""

    fault: str = ""
    """The kind of the latest fault."""
    fault_s: float = -math.inf
    _were_slow: deque[bool] = field(default_factory=lambda: deque(maxlen=RECENT_REPLIES))
    _last_reply_s: float = -math.inf
    _newest_answered_s: float = -math.inf
    _hung_calls: set[float] = field(default_factory=set)

    @property
    def is_slow(self) -> bool:
        """Whether the model replies, but more slowly than planned."""
        return 2 * sum(self._were_slow) > len(self._were_slow)

    def on_reply(self, now_s: float, sent_s: float, *, is_slow: bool) -> None:
        """Record a valid reply, however late."""
        self._were_slow.append(is_slow)
        self._last_reply_s = now_s
        self._newest_answered_s = max(self._newest_answered_s, sent_s)

    def on_fault(self, now_s: float, kind: str) -> None:
        """Record a failed call."""
        self.fault = kind
        self.fault_s = now_s

    def on_overdue(self, now_s: float, sent_s: float) -> None:
        """Record that a call has taken longer than the SLO. If only earlier ones have replied, it waits behind them."""
        is_in_line = self._newest_answered_s <= sent_s < self._last_reply_s
        if self.fault == MODEL_MISSING and self._last_reply_s < self.fault_s:
            self.on_fault(now_s, MODEL_MISSING)  # Ray Serve queues calls until a replica has started.
        elif is_in_line:
            self.on_fault(now_s, MODEL_SLOW)
        else:
            self.on_fault(now_s, MODEL_HUNG)
            self._hung_calls = {sent_s, *(at_s for at_s in self._hung_calls if now_s - at_s < MAX_HANG_S)}

    def on_overdue_end(self, now_s: float, sent_s: float) -> None:
        """Record the end of an overdue call, whatever its outcome."""
        if sent_s in self._hung_calls:
            self._hung_calls.remove(sent_s)
            self.fault_s = now_s

    def ailment(self, now_s: float, memory_s: float) -> str:
        """Return the kind of fault that has reduced the model's throughput lately, or an empty string."""
        is_recent = now_s - self.fault_s < memory_s
        if is_recent and self.fault == MODEL_MISSING:
            return MODEL_MISSING

        open_s = [now_s - sent_s for sent_s in self._hung_calls if now_s - sent_s < MAX_HANG_S]
        if self.is_slow and max(open_s, default=0.0) < memory_s:
            return MODEL_SLOW
        return MODEL_HUNG if open_s or (is_recent and self.fault == MODEL_HUNG) else ""


class Diagnosis:
    """The evidence of one router.

    Args:
        cascade: The served cascade.
        slo_s: The latency SLO.

    Attributes:
        models: The history of each member. The models of a shared replica have the same one.
    """

    def __init__(self, cascade: Cascade, slo_s: float) -> None:
        self.models: dict[str, ModelHistory] = defaultdict(ModelHistory)
        self._members = [tier.members for tier in cascade.tiers]
        self._stalled_s = -math.inf

        # A fault explains a queue for as long as the queries that it delayed can wait.
        self._memory_s = 1.5 * max_wait_s(slo_s)

    def on_timer(self, now_s: float, delay_s: float) -> None:
        """Record by how much one of the router's timers was late."""
        if delay_s > STALL_S:
            self._stalled_s = now_s

    def of_missing_vote(self, member: str, now_s: float, *, has_deadline: bool = False) -> Cause:
        """Return why a member gave no vote. `has_deadline` is whether the client limited the wait for it."""
        history = self.models[member]
        if has_deadline and not history.ailment(now_s, self._memory_s):
            return Cause(CLIENT_TIMEOUT)
        if history.fault in ("", MODEL_HUNG, MODEL_SLOW):
            return Cause(history.ailment(now_s, self._memory_s) or history.fault or MODEL_SLOW, member)
        return Cause(history.fault, member)

    def of_delay(self, tier: int, now_s: float) -> Cause:
        """Return why queries wait for a tier. An earlier model that was away sends it more, but a slow one does not."""
        if now_s - self._stalled_s < self._memory_s:
            return Cause(ROUTER_STALLED)

        for number in range(tier, -1, -1):
            for member in self._members[number]:
                kind = self.models[member].ailment(now_s, self._memory_s)
                if kind and (number == tier or kind != MODEL_SLOW):
                    return Cause(kind, member)
        return Cause(QUEUE_FULL, str(tier + 1))
