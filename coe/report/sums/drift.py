"""Bounds on the disagreement in a recent window of audits, and the state of the drift alert.

Both concern the *disagreement*, the share of all queries on which the last tier would have answered differently:

    share answered early  x  rate of differing answers among those

The classes are plain data, so that a router can store them and pass them to its successor.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Self

from coe.cascade.anytime import ANY, DISAGREEMENT_DELTA_SHARE, Bounds
from coe.cascade.change_detection import AUDIT_DETECTOR
from coe.types.billing import DAY_S

WINDOW_BLOCKS = 7
BLOCK_S = DAY_S
BLOCK_DIFFERENCES = 25
"""A block ends after `BLOCK_S`, or after the audits among which this many would differ at the alert threshold."""
MIN_AUDITS_AFTER_CHANGE = 100
"""When the alert fires or clears, the window drops the earlier audits as soon as there are this many new ones."""
EARLY_SHARE_MEMORY = 0.98
"""The factor by which each audit discounts the earlier answers in the detector's estimate of the early share."""
CLEARING_FRACTION = 0.5
"""The alert clears when the evidence has fallen to this fraction of what raises it."""


@dataclass
class AuditCounts:
    """The regular answers and the completed audits of a period."""

    start_s: float
    end_s: float
    answers: int = 0
    early: int = 0
    observed: int = 0
    differing: int = 0
    lost: int = 0
    """Sampled answers whose audit was skipped or failed."""

    def merge(self, later: AuditCounts) -> None:
        """Add the counts of the following period."""
        self.end_s = max(self.end_s, later.end_s)
        self.answers += later.answers
        self.early += later.early
        self.observed += later.observed
        self.differing += later.differing
        self.lost += later.lost

    @property
    def early_share(self) -> float | None:
        """The share of the answers that came from a tier before the last."""
        return self.early / self.answers if self.answers else None

    @property
    def disagreement(self) -> float | None:
        """The observed disagreement."""
        if self.early_share is None or not self.observed:
            return None
        return self.early_share * self.differing / self.observed

    def bounds(self, delta: float) -> tuple[float, float]:
        """Return a lower and an upper bound on the period's mean disagreement, each with confidence 1 - delta."""
        early = Bounds((1 - DISAGREEMENT_DELTA_SHARE) * delta, ANY).after(self.early, self.answers)
        differing = Bounds(DISAGREEMENT_DELTA_SHARE * delta).after(self.differing, self.observed)
        return early.low * differing.low, early.high * differing.high


@dataclass
class AuditWindow:
    """The latest audits, in blocks. A block's start depends only on earlier audits, so it cannot bias the bounds."""

    blocks: list[AuditCounts] = field(default_factory=list)
    outdated_blocks: int = 0
    """The number of blocks from before the alert last fired or cleared."""

    @property
    def is_valid(self) -> bool:
        """Whether the counts are possible, which those from a damaged file may not be."""
        return all(
            0 <= block.early <= block.answers and 0 <= block.differing <= block.observed for block in self.blocks
        )

    def add(self, counts: AuditCounts, threshold: float) -> None:
        """Add the latest counts, and drop the blocks that no longer describe the present."""
        if len(self.blocks) > self.outdated_blocks and not self._is_block_full(counts.end_s, threshold):
            self.blocks[-1].merge(counts)
        else:
            self.blocks.append(counts)

        oldest_s = counts.end_s - WINDOW_BLOCKS * BLOCK_S
        expired = sum(block.end_s < oldest_s for block in self.blocks)
        dropped = max(expired, len(self.blocks) - WINDOW_BLOCKS)
        if sum(block.observed for block in self.blocks[self.outdated_blocks :]) >= MIN_AUDITS_AFTER_CHANGE:
            dropped = max(dropped, self.outdated_blocks)

        del self.blocks[:dropped]
        self.outdated_blocks = max(0, self.outdated_blocks - dropped)

    def mark_change(self) -> None:
        """Note that the disagreement has changed, so that the audits so far are outdated."""
        self.outdated_blocks = len(self.blocks)

    def total(self, latest: AuditCounts) -> AuditCounts:
        """Return the sum of the blocks and of `latest`, which follows them."""
        periods = [*self.blocks, latest]
        total = AuditCounts(periods[0].start_s, periods[0].end_s)
        for period in periods:
            total.merge(period)
        return total

    def _is_block_full(self, now_s: float, threshold: float) -> bool:
        block = self.blocks[-1]
        return block.observed * threshold >= BLOCK_DIFFERENCES or now_s - block.start_s >= BLOCK_S


@dataclass
class DriftAlert:
    """Tests whether the disagreement under the planned gates is above the alert threshold.

    While it is not, n audits raise at most `delta + n / AUDIT_DETECTOR.draws_per_false_alert` alerts on average. This
    treats the early share as known, although it is estimated from the answers around the last 50 audits.
    """

    evidence: list[float]
    since_s: float | None = None
    """When the alert fired, or None if it is not firing."""
    recent_answers: float = 0.0
    recent_early: float = 0.0

    @classmethod
    def with_head_start(cls, delta: float) -> Self:
        """Return the state for new models or gates. It risks `delta` once, to notice a bad start quickly."""
        head_start = math.log(delta * AUDIT_DETECTOR.draws_per_false_alert)
        return cls([head_start] * len(AUDIT_DETECTOR.multiples))

    @property
    def is_valid(self) -> bool:
        """Whether the evidence fits the detector, which that from a damaged file may not."""
        return len(self.evidence) == len(AUDIT_DETECTOR.multiples)

    def add(self, counts: AuditCounts, threshold: float, *, may_clear: bool) -> None:
        """Add the latest counts, and fire or clear the alert."""
        memory = EARLY_SHARE_MEMORY**counts.observed
        self.recent_answers = memory * self.recent_answers + counts.answers
        self.recent_early = memory * self.recent_early + counts.early
        if not counts.observed or not self.recent_answers:
            return

        early_share = min(1.0, self.recent_early / self.recent_answers)
        no_evidence = [0.0] * len(self.evidence)
        evidence = no_evidence  # Unless enough answers are early, the threshold cannot be exceeded.
        if early_share > threshold:
            limit = threshold / early_share
            evidence = AUDIT_DETECTOR.evidence_after(self.evidence, counts.differing, counts.observed, limit)

        # With this cap, the time until the alert clears does not depend on how long the drift lasted.
        decisive = AUDIT_DETECTOR.decisive_evidence
        self.evidence = [min(value, decisive) for value in evidence]

        if self.since_s is None:
            if AUDIT_DETECTOR.is_alert(evidence):
                self.since_s = counts.end_s
        elif may_clear and max(evidence) < CLEARING_FRACTION * decisive:
            self.since_s = None
            self.evidence = no_evidence
