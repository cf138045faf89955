"""Why a query was rejected, failed, degraded or late. Replies, logs, metrics and reports all use these texts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

QUEUE_FULL = "queue_full"
ROUTER_STALLED = "router_stalled"
ROUTER_FULL = "router_full"
MODEL_SLOW = "model_slow"
MODEL_HUNG = "model_hung"
MODEL_MISSING = "model_missing"
MODEL_FAILED = "model_failed"
CLIENT_TIMEOUT = "client_timeout"
CLIENT_GONE = "client_gone"

LATE = "late:"
"""The prefix of a recorded cause if the answer was certified, and only missed the SLO."""

_TEXTS = {
    QUEUE_FULL: ("tier {} got more queries than it could answer", "raise `promise.load`, or set `service.scaling`"),
    ROUTER_STALLED: ("the router was paused or short of CPU time", "check its node for busy processes and swapping"),
    ROUTER_FULL: ("the router had no memory for more large requests", "send fewer of them at once"),
    MODEL_SLOW: ("{} was slower than planned", "plan again with its measured time, or raise `promise.p99`"),
    MODEL_HUNG: (
        "{} stopped replying",
        "check its log, node and network",
    ),
    MODEL_MISSING: ("{} had no reachable replica", "wait for it to start; `serve status` shows its state"),
    MODEL_FAILED: ("{} raised an error or returned invalid output", "fix the error in its log"),
    CLIENT_TIMEOUT: ("the request's own timeout expired", "send a longer timeout"),
    CLIENT_GONE: ("the client or a proxy had stopped waiting", "raise its timeout, or look for the cause of the delay"),
}
_UNKNOWN = ("the cause is unknown to this version of coe", "upgrade coe")


class Cause(NamedTuple):
    """A kind of fault, and the model or the number of the tier (from 1) that had it."""

    kind: str
    subject: str = ""

    @classmethod
    def parse(cls, code: str) -> Cause:
        """Return the cause that a `code` stands for."""
        kind, _, subject = code.removeprefix(LATE).partition(":")
        return cls(kind, subject)

    @property
    def code(self) -> str:
        """The form in replies and in the ledger, such as `model_hung:large`."""
        return f"{self.kind}:{self.subject}" if self.subject else self.kind

    @property
    def description(self) -> str:
        """A description of the event, as a clause."""
        return _TEXTS.get(self.kind, _UNKNOWN)[0].format(self.subject)

    @property
    def remedy(self) -> str:
        """The advice for the operator."""
        return _TEXTS.get(self.kind, _UNKNOWN)[1]

    def __str__(self) -> str:
        return f"Cause: {self.description}. Next: {self.remedy}"


def losses(counts: Mapping[str, int]) -> dict[Cause, int]:
    """Return the rejected, failed and degraded queries among the counts of recorded causes, most frequent first."""
    ranked = sorted(counts, key=lambda code: (-counts[code], code))
    return {Cause.parse(code): counts[code] for code in ranked if not code.startswith(LATE)}


def main_cause(counts: Mapping[str, int]) -> Cause | None:
    """Return the cause that lost the most answers, or else the one that delayed the most."""
    code = max(sorted(counts), key=lambda code: (not code.startswith(LATE), counts[code]), default=None)
    return None if code is None else Cause.parse(code)
