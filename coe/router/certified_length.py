"""The length of the texts that a certificate covers, with `long_texts: windows`.

A model without windows averages over a whole text, and grows more confident as harmless words are added to a harmful
one. Short rows cannot show that, so much longer texts go straight to the last tier.
"""

from __future__ import annotations

import numpy as np

from coe.types import IntArray, Plan

_QUANTILE = 0.995
"""A few outliers are no evidence about texts of their length."""
_FACTOR = 2


def covered_length(lengths: IntArray) -> int:
    """Return the longest text that certification rows of these lengths stand for."""
    return _FACTOR * int(np.quantile(lengths, _QUANTILE, method="lower"))


def certified_length(plan: Plan) -> int | None:
    """Return the length that a plan is certified for, or None if it has no windows or is the reference model alone."""
    payload = plan.workload.payload
    if payload is None or plan.cascade.members == (plan.workload.reference,):
        return None
    return payload.certified_length or None


def skips_early_tiers(plan: Plan) -> bool:
    """Return whether longer texts go straight to the last tier, which must have windows for that to help."""
    cascade = plan.cascade
    last_models = cascade.tiers[-1].members
    has_windows = any(plan.pool.member(name).options.get("long_texts") == "windows" for name in last_models)
    return len(cascade.tiers) > 1 and has_windows and cascade.shadow_of in (None, *last_models)
