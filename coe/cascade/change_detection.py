"""A CUSUM detector for a rate that rises above its limit. Audits and the LLM gateway share it.

An observation is a *draw*, and a draw in which the event occurs is a *hit*. For each of a few rates above the limit,
the detector multiplies the likelihood ratios of the draws, and restarts whenever the product falls below 1. A healthy
period therefore builds up no credit, and the delay does not depend on its length.

The mean of the products is an e-detector (Shin, Ramdas and Rinaldo, "E-detectors", 2022). As long as no draw has a hit
probability above the limit, it takes at least A draws on average to reach the value A.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class ChangeDetector:
    """The settings of a detector. Callers keep its *evidence*: the logarithm of each product, initially 0.

    Attributes:
        multiples: The rates to look for, as multiples of the limit.
        draws_per_false_alert: A lower bound on the mean number of draws until a false alert.
    """

    multiples: tuple[float, ...]
    draws_per_false_alert: float

    @property
    def decisive_evidence(self) -> float:
        """The evidence at which a single rate raises the alert."""
        return math.log(len(self.multiples) * self.draws_per_false_alert)

    def log_ratios(self, limit: float) -> list[tuple[float, float]]:
        """Return the log likelihood ratios of a hit and of a miss for each rate. `limit` must be between 0 and 1."""
        rates = [min(multiple * limit, (1 + limit) / 2) for multiple in self.multiples]
        return [(math.log(rate / limit), math.log((1 - rate) / (1 - limit))) for rate in rates]

    def evidence_after(self, evidence: Sequence[float], hits: float, draws: float, limit: float) -> list[float]:
        """Return the evidence after further draws. Adding several at once can delay an alert, but never causes one."""
        return [
            max(0.0, before) + hits * per_hit + (draws - hits) * per_miss
            for before, (per_hit, per_miss) in zip(evidence, self.log_ratios(limit), strict=True)
        ]

    def is_alert(self, evidence: Sequence[float]) -> bool:
        """Return whether the evidence shows that the rate is above the limit."""
        largest = max(evidence)
        log_sum = largest + math.log(sum(math.exp(value - largest) for value in evidence))
        return log_sum >= self.decisive_evidence

    def draws_until_alert(self, rate: float, limit: float, z_score: float = 0.0) -> float:
        """Estimate the delay after a rise to `rate`, by treating the evidence as a Gaussian random walk from 0.

        Args:
            rate: The new hit probability.
            limit: The limit.
            z_score: The quantile of the delay, in standard deviations. The default gives about the mean.

        Returns:
            The number of draws, or infinity if the evidence does not grow at this rate.
        """
        if rate <= limit:
            return math.inf

        delays = [math.inf]
        for per_hit, per_miss in self.log_ratios(limit):
            growth = rate * per_hit + (1 - rate) * per_miss
            if growth <= 0:
                continue

            # Solve n * growth - sqrt(n) * spread = decisive_evidence for n.
            spread = z_score * (per_hit - per_miss) * math.sqrt(rate * (1 - rate))
            root = (spread + math.sqrt(spread**2 + 4 * growth * self.decisive_evidence)) / (2 * growth)
            delays.append(root**2)

        return min(delays)


AUDIT_DETECTOR = ChangeDetector(multiples=(1.25, 2.0, 4.0, 10.0), draws_per_false_alert=1e8)
"""The detector of a classifier's audits. At two audits a second, 100 million take 19 months."""


def audits_to_detect(disagreement: float, threshold: float, early: float, z_score: float = 0.0) -> float:
    """Estimate the number of audits from a rise in disagreement until the drift alert. It is infinite if none comes.

    Args:
        disagreement: The share of all queries that differ after the rise, such as twice the threshold.
        threshold: The alert threshold for that share.
        early: The share of queries that are answered before the last tier.
        z_score: The quantile of the delay, in standard deviations. The default gives about the mean.
    """
    if early <= threshold:
        return math.inf
    return AUDIT_DETECTOR.draws_until_alert(min(1.0, disagreement / early), threshold / early, z_score)
