"""The shift alert: a test of whether the first tier's live decisions still look like those on the certification rows.

It needs neither labels nor calls. A shift proves no loss of accuracy, and accuracy can fall without one.

Each signal of the plan's `AnswerProfile` has two change detectors: one for a share above its upper bound, and one for a
share below its lower bound. They advance once per *block* of queries.

**False alerts.** Suppose that queries are independent, and drawn like the certification rows. The bounds then all hold
with probability 97.5%. If they do, each block starts a false alert in a detector with probability at most 1 / A, by
Ville's inequality. A year has at most 3.2 million blocks and a profile at most 50 detectors, so A = 10^10 adds under
2.5%. Scaling a block down to `BLOCK_QUERIES`, and capping its evidence, keep the likelihood ratios supermartingales.

**Missing votes.** A query that lacked a vote is *unknown*, and counts against an alert in every detector. Leaving it
out would bias the others, since a router needs more votes for a harder query.

The classes are plain data, so that a router can store them and pass them to its successor.

Only the first tier is watched. Every query passes it, so overload, `tighten` and shadow mode cannot bias its shares.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Self

from coe.cascade.change_detection import ChangeDetector
from coe.cost import formatting
from coe.ledger.report.sums.drift import CLEARING_FRACTION
from coe.types.shift import AnswerProfile, ExpectedShare, ShiftCounts, ShiftStatus

SHIFT_DETECTOR = ChangeDetector(multiples=(1.25, 2.0, 4.0, 10.0), draws_per_false_alert=1e10)
BLOCK_S = 10.0
BLOCK_QUERIES = 100
"""A block lasts at least `BLOCK_S` and has at least this many queries. It counts as this many, however large it is."""
MIN_BLOCKS = 6
"""An alert needs at least this many blocks, so that one bulk request or a burst of similar queries raises none."""
MAX_UNKNOWN_SHARE = 0.1
"""A block with more unknown queries is dropped, so that an outage does not clear the alert either."""
SHARE_MEMORY = 0.7
"""The factor by which each block discounts the earlier ones in the live shares that the alert's text gives."""


@dataclass
class SignalState:
    """The evidence that a signal's share has risen or fallen, and its recent share."""

    rise: list[float]
    fall: list[float]
    share: float

    @property
    def evidence(self) -> float:
        """The largest evidence in either direction."""
        return max(*self.rise, *self.fall)

    def add(self, expected: ExpectedShare, hits: int, block: ShiftCounts) -> None:
        """Add a block in which the signal occurred `hits` times."""
        scale = BLOCK_QUERIES / (block.queries + block.unknown)
        self.rise = _evidence_after(self.rise, scale * hits, expected.high)
        self.fall = _evidence_after(self.fall, scale * (block.queries - hits), 1 - expected.low)
        self.share = SHARE_MEMORY * self.share + (1 - SHARE_MEMORY) * hits / block.queries


def _evidence_after(evidence: Sequence[float], hits: float, limit: float) -> list[float]:
    if limit >= 1:
        return list(evidence)

    # With the second cap, the time until the alert clears does not depend on how long the shift lasted.
    decisive = SHIFT_DETECTOR.decisive_evidence
    uncapped = SHIFT_DETECTOR.evidence_after(evidence, hits, BLOCK_QUERIES, limit)
    return [
        min(after, max(0.0, before) + decisive / (MIN_BLOCKS - 0.5), decisive)
        for before, after in zip(evidence, uncapped, strict=True)
    ]


@dataclass
class ShiftState:
    """The state of the alert for the profile with the fingerprint `profile`."""

    profile: str
    signals: list[SignalState]
    block: ShiftCounts
    block_start_s: float
    status: ShiftStatus

    @classmethod
    def initial(cls, profile: AnswerProfile, now_s: float) -> Self:
        """Return the state before the first query."""
        rates = len(SHIFT_DETECTOR.multiples)
        signals = [SignalState([0.0] * rates, [0.0] * rates, expected.share) for expected in profile.shares]
        return cls(profile.fingerprint(), signals, ShiftCounts(), now_s, ShiftStatus())

    @property
    def is_valid(self) -> bool:
        """Whether the state is possible, which one from a damaged file may not be."""
        rates = len(SHIFT_DETECTOR.multiples)
        block = self.block
        return (
            all(len(signal.rise) == len(signal.fall) == rates for signal in self.signals)
            and len(block.hits) in (0, len(self.signals))
            and all(0 <= hits <= block.queries for hits in block.hits)
            and min(block.queries, block.unknown) >= 0
        )


class ShiftMonitor:
    """Fires and clears the shift alert of one plan.

    Args:
        profile: The plan's profile.
        classes: The names of its classes.
        now_s: The start of the first block.
    """

    def __init__(self, profile: AnswerProfile, classes: Sequence[str], now_s: float) -> None:
        self._profile = profile
        self._classes = classes
        self.state = ShiftState.initial(profile, now_s)

    @property
    def status(self) -> ShiftStatus:
        """The state of the alert."""
        return self.state.status

    def restore(self, state: ShiftState | None) -> None:
        """Continue from a stored state, unless that is of other certification rows."""
        if state is not None and state.profile == self.state.profile and len(state.signals) == len(self.state.signals):
            self.state = state

    def add(self, counts: ShiftCounts, now_s: float) -> None:
        """Count the latest decisions, and test the block if they complete it."""
        state = self.state
        block = state.block
        block.merge(counts)

        size = block.queries + block.unknown
        if size < BLOCK_QUERIES or abs(now_s - state.block_start_s) < BLOCK_S:
            return

        state.block = ShiftCounts()
        state.block_start_s = now_s
        if block.unknown > MAX_UNKNOWN_SHARE * size:
            return

        for signal, expected, hits in zip(state.signals, self._profile.shares, block.hits, strict=False):
            signal.add(expected, hits, block)
        state.status = self._status_after(block, now_s)

    def _status_after(self, block: ShiftCounts, now_s: float) -> ShiftStatus:
        status = replace(self.status, at_s=now_s, queries=self.status.queries + block.queries)
        evidence = max(signal.evidence for signal in self.state.signals)
        decisive = SHIFT_DETECTOR.decisive_evidence

        if status.since_s is None and evidence < decisive:
            return status
        if status.since_s is not None and evidence < CLEARING_FRACTION * decisive:
            return ShiftStatus(now_s, status.queries, previous=(status.since_s, now_s))

        shifted = dict(self._largest_shifts())
        since_s = now_s if status.since_s is None else status.since_s
        return replace(status, since_s=since_s, signals=tuple(shifted), says="; ".join(shifted.values()))

    def _largest_shifts(self) -> Iterator[tuple[str, str]]:
        """Yield each kind of signal that has shifted, with its largest change in words."""
        least_evidence = CLEARING_FRACTION * SHIFT_DETECTOR.decisive_evidence
        pairs = zip(self._profile.shares, self.state.signals, strict=True)
        shifted = [(expected, signal.share) for expected, signal in pairs if signal.evidence >= least_evidence]

        for kind in dict.fromkeys(expected.kind for expected, _ in shifted):
            of_kind = (pair for pair in shifted if pair[0].kind == kind)
            expected, share = max(of_kind, key=lambda pair: abs(pair[1] - pair[0].share))
            change = f"about {formatting.percent(share)} of the queries instead of {formatting.percent(expected.share)}"
            yield kind, f"{self._describe(expected)} for {change}"

    def _describe(self, expected: ExpectedShare) -> str:
        if expected.kind == "escalation":
            return "it escalates"
        if expected.kind == "confidence":
            return f"it answers with a confidence below {expected.below:g}"

        first, last = (self._classes[index] for index in expected.classes)
        return f"it answers '{first}'" if first == last else f"it answers a class from '{first}' to '{last}'"
