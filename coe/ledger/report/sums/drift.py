"""Bounds on the disagreement in a recent window of audits, and the state of the drift alert.

Both concern the *disagreement*, the share of all queries on which the last tier would have answered differently:

    share answered early  x  rate of differing answers among those

An audit is weighted by the sampled answers that it stands for. Answers that no audit stands for count as differing in
the upper bound, and as agreeing in the lower one. These are the degraded answers, and those whose audit was lost.

The counts are divided by the largest weight. By concavity, the likelihood ratios then remain supermartingales, however
the audit probability follows the traffic. They are also divided by the *dependence*, the number of audits that one
group of queries contributes. By Hölder's inequality, that allows for any correlation within a group.

The classes are plain data, so that a router can store them and pass them to its successor.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Self

from coe.cascade.anytime import ANY, DISAGREEMENT_DELTA_SHARE, Bounds, lower_bound, upper_bound
from coe.cascade.change_detection import AUDIT_DETECTOR
from coe.ledger.report.sums.peak_limits import NO_PEAKS, PeakLimits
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
    """The answers and the completed audits of a period. `answers` excludes the degraded ones."""

    start_s: float
    end_s: float
    answers: int = 0
    early: int = 0
    observed: int = 0
    differing: int = 0
    lost: int = 0
    """Sampled answers whose audit was skipped or failed, and that no other audit stands for."""
    degraded: int = 0
    extra_observed: int = 0
    extra_differing: int = 0
    """The skipped audits that the observed and the differing ones stand for."""
    max_weight: int = 1
    borderline: int = 0
    answered_borderline: int = 0
    """The answers to borderline queries, and the early ones among them. They determine the period's limit."""

    def merge(self, later: AuditCounts) -> None:
        """Add the counts of the following period."""
        self.end_s = max(self.end_s, later.end_s)
        self.answers += later.answers
        self.early += later.early
        self.observed += later.observed
        self.differing += later.differing
        self.lost += later.lost
        self.degraded += later.degraded
        self.extra_observed += later.extra_observed
        self.extra_differing += later.extra_differing
        self.max_weight = max(self.max_weight, later.max_weight)
        self.borderline += later.borderline
        self.answered_borderline += later.answered_borderline

    @property
    def observed_weight(self) -> int:
        """The sampled answers that the completed audits stand for."""
        return self.observed + self.extra_observed

    @property
    def differing_weight(self) -> int:
        """The sampled answers that the differing audits stand for."""
        return self.differing + self.extra_differing

    @property
    def degraded_share(self) -> float:
        """The share of all answers that were degraded."""
        return self.degraded / (self.answers + self.degraded) if self.degraded else 0.0

    @property
    def early_share(self) -> float | None:
        """The share of the answers that came from a tier before the last."""
        return self.early / self.answers if self.answers else None

    @property
    def disagreement(self) -> float | None:
        """The observed disagreement."""
        if self.early_share is None or not self.observed:
            return None
        return self.early_share * self.differing_weight / self.observed_weight

    def bounds(self, delta: float, dependence: float = 1.0) -> tuple[float, float]:
        """Return a lower and an upper bound on the period's mean disagreement, each with confidence 1 - delta."""
        early = Bounds((1 - DISAGREEMENT_DELTA_SHARE) * delta, ANY)
        early = early.after(round(self.early / dependence), round(self.answers / dependence))
        low, high = self.rate_bounds(DISAGREEMENT_DELTA_SHARE * delta, dependence)

        regular_share = 1 - self.degraded_share
        return regular_share * early.low * low, min(1.0, regular_share * early.high * high + self.degraded_share)

    def rate_bounds(self, delta: float, dependence: float = 1.0) -> tuple[float, float]:
        """Return the same bounds on the rate of differing answers among the sampled ones."""
        scale = self.max_weight * dependence
        draws = (self.observed_weight + self.lost) / scale
        least_hits = math.floor(self.differing_weight / scale)
        most_hits = min(math.ceil((self.differing_weight + self.lost) / scale), math.floor(draws))

        return lower_bound(least_hits, math.ceil(draws), delta), upper_bound(most_hits, math.floor(draws), delta)


def _sum(periods: Sequence[AuditCounts | None]) -> AuditCounts:
    """Return the sum of consecutive periods, of which some may be absent."""
    first, *later = filter(None, periods)
    total = replace(first)
    for period in later:
        total.merge(period)
    return total


@dataclass
class AuditWindow:
    """The latest audits, in blocks. A block's start depends only on earlier audits, so it cannot bias the bounds."""

    blocks: list[AuditCounts] = field(default_factory=list)
    outdated_blocks: int = 0
    """The number of blocks from before the alert last fired or cleared."""
    earlier: AuditCounts | None = None
    """The sum of the dropped blocks."""

    @property
    def is_valid(self) -> bool:
        """Whether the counts are possible, which those from a damaged file may not be."""
        return all(
            0 <= block.early <= block.answers
            and 0 <= block.differing <= block.observed
            and 0 <= block.extra_differing <= block.extra_observed
            and 0 <= block.answered_borderline <= block.borderline
            and min(block.lost, block.degraded, block.max_weight - 1) >= 0
            for block in filter(None, (self.earlier, *self.blocks))
        )

    def add(self, counts: AuditCounts, threshold: float, dependence: float = 1.0) -> None:
        """Add the latest counts, and drop the blocks that no longer describe the present."""
        if len(self.blocks) > self.outdated_blocks and not self._is_block_full(counts.end_s, threshold / dependence):
            self.blocks[-1].merge(counts)
        else:
            self.blocks.append(counts)

        oldest_s = counts.end_s - WINDOW_BLOCKS * BLOCK_S
        expired = sum(block.end_s < oldest_s for block in self.blocks)
        dropped = max(expired, len(self.blocks) - WINDOW_BLOCKS)
        if sum(block.observed for block in self.blocks[self.outdated_blocks :]) >= MIN_AUDITS_AFTER_CHANGE:
            dropped = max(dropped, self.outdated_blocks)

        if dropped:
            self.earlier = _sum([self.earlier, *self.blocks[:dropped]])
        del self.blocks[:dropped]
        self.outdated_blocks = max(0, self.outdated_blocks - dropped)

    def mark_change(self) -> None:
        """Note that the disagreement has changed, so that the audits so far are outdated."""
        self.outdated_blocks = len(self.blocks)

    def total(self, latest: AuditCounts) -> AuditCounts:
        """Return the sum of the blocks and of `latest`, which follows them."""
        return _sum([*self.blocks, latest])

    def total_since_start(self, latest: AuditCounts) -> AuditCounts:
        """Return `total` together with the dropped blocks."""
        return _sum([self.earlier, *self.blocks, latest])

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
    recent_borderline: float = 0.0
    recent_answered_borderline: float = 0.0

    @classmethod
    def with_head_start(cls, delta: float) -> Self:
        """Return the state for new models or gates. It risks `delta` once, to notice a bad start quickly."""
        head_start = math.log(delta * AUDIT_DETECTOR.draws_per_false_alert)
        return cls([head_start] * len(AUDIT_DETECTOR.multiples))

    @property
    def is_valid(self) -> bool:
        """Whether the evidence fits the detector, which that from a damaged file may not."""
        return len(self.evidence) == len(AUDIT_DETECTOR.multiples)

    def add(
        self,
        counts: AuditCounts,
        threshold: float,
        *,
        may_clear: bool,
        dependence: float = 1.0,
        peaks: PeakLimits = NO_PEAKS,
    ) -> None:
        """Add the latest counts, and fire or clear the alert. It tests the current rate, so it needs no weights."""
        memory = EARLY_SHARE_MEMORY**counts.observed
        self.recent_answers = memory * self.recent_answers + counts.answers
        self.recent_early = memory * self.recent_early + counts.early
        self.recent_borderline = memory * self.recent_borderline + counts.borderline
        self.recent_answered_borderline = memory * self.recent_answered_borderline + counts.answered_borderline
        if not counts.observed or not self.recent_answers:
            return

        threshold *= peaks.factor(self.recent_answered_borderline, self.recent_borderline)
        early_share = min(1.0, self.recent_early / self.recent_answers)
        no_evidence = [0.0] * len(self.evidence)
        evidence = no_evidence  # Unless enough answers are early, the threshold cannot be exceeded.
        if early_share > threshold:
            limit = threshold / early_share
            hits = counts.differing / dependence
            evidence = AUDIT_DETECTOR.evidence_after(self.evidence, hits, counts.observed / dependence, limit)

        # With this cap, the time until the alert clears does not depend on how long the drift lasted.
        decisive = AUDIT_DETECTOR.decisive_evidence
        self.evidence = [min(value, decisive) for value in evidence]

        if self.since_s is None:
            if AUDIT_DETECTOR.is_alert(evidence):
                self.since_s = counts.end_s
        elif may_clear and max(evidence) < CLEARING_FRACTION * decisive:
            self.since_s = None
            self.evidence = no_evidence


@dataclass
class ClassMonitor:
    """The window and the alert of one class. Its sample is of all queries that the last tier gives to that class."""

    window: AuditWindow
    alert: DriftAlert

    def add(self, counts: AuditCounts, threshold: float, dependence: float, peaks: PeakLimits = NO_PEAKS) -> None:
        """Add the latest counts, in which a differing audit is a query of the class that the cascade missed."""
        self.window.add(counts, threshold, dependence)

        # Escalated queries are never skipped, so the test needs the weights of the early ones.
        sampled = counts.observed_weight
        weighted = replace(counts, answers=sampled, early=sampled, observed=sampled, differing=counts.differing_weight)
        max_weight = max(block.max_weight for block in self.window.blocks)

        previous_since_s = self.alert.since_s
        self.alert.add(weighted, threshold, may_clear=True, dependence=dependence * max_weight, peaks=peaks)
        if self.alert.since_s != previous_since_s:
            self.window.mark_change()
