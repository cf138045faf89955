"""The gates of a tier: the quorums or thresholds that accept different items of a sample."""

from __future__ import annotations

import numpy as np

from coe.cascade.evaluate import tier_outputs, why_always_accepts
from coe.cascade.rules import rule_of
from coe.errors import InvalidInput, Problem
from coe.types import Cascade, Tier
from coe.types.tables import PredictionTable

MAX_THRESHOLDS = 400
"""Longer lists of thresholds are thinned to this many evenly spaced quantiles."""


def distinct_gates(cascade: Cascade, tier_index: int, sample: PredictionTable) -> tuple[Tier, ...]:
    """Return one tier of a cascade with every gate that accepts different items of the sample, strictest first.

    Raises:
        InvalidInput: If no gate accepts some items and escalates others.
    """
    tier = cascade.tiers[tier_index]
    voters = len(cascade.voters(tier_index))

    if tier.rule == "vote":
        bars = [float(quorum) for quorum in range(voters, 1, -1)]
    else:
        scored = rule_of(tier)(tier_outputs(cascade, tier_index, sample))
        bars = midpoint_thresholds(scored.score)

    gates = [with_bar(tier, bar) for bar in bars]
    selective_gates = tuple(gate for gate in gates if not why_always_accepts(gate, sample, voters))
    if not selective_gates:
        rule = "has no threshold that accepts some items and escalates others"
        remedy = "add models to the tier, or use rule 'score'"
        raise InvalidInput(Problem(f"tier {'+'.join(tier.members)}", rule, remedy=remedy))

    return selective_gates


def with_bar(tier: Tier, bar: float) -> Tier:
    """Return the tier with its gate set to `bar`: the quorum for the rule ``vote``, and otherwise the threshold."""
    gate = {"quorum": int(bar)} if tier.rule == "vote" else {"threshold": bar}
    return Tier.model_validate(tier.model_dump() | gate)


def midpoint_thresholds(scores: np.ndarray) -> list[float]:
    """Return the midpoints between neighboring distinct scores, highest first.

    The last digit of a score can differ between batch sizes. With a threshold at a midpoint, that changes no decision.
    """
    distinct = np.unique(scores)[::-1]
    midpoints = (distinct[:-1] + distinct[1:]) / 2

    if len(midpoints) > MAX_THRESHOLDS:
        quantile_indices = np.linspace(0, len(midpoints) - 1, MAX_THRESHOLDS).round().astype(int)
        midpoints = midpoints[quantile_indices]

    return [float(midpoint) for midpoint in midpoints]
