"""Decides from two measurements on one GPU whether a network is served compiled."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import geometric_mean

import numpy as np

from coe.members.checks.self_check import BFLOAT16_TOLERANCE, FLOAT32_TOLERANCE, LOW_PRECISION_TOLERANCE
from coe.types import BatchTiming, Member, Probabilities

MIN_SPEEDUP = 1.1
"""A smaller gain may be noise, and is not worth the slower start of every replica."""
_TOLERANCES = {"float32": FLOAT32_TOLERANCE, "float16": LOW_PRECISION_TOLERANCE, "bfloat16": BFLOAT16_TOLERANCE}


def is_faster(compiled: Sequence[BatchTiming], eager: Sequence[BatchTiming]) -> bool:
    """Return whether compiled code gains over the batch sizes that both have, and has no lower throughput."""
    eager_s = {timing.batch_size: timing.latency_p50_s for timing in eager}
    speedups = [eager_s[t.batch_size] / t.latency_p50_s for t in compiled if t.batch_size in eager_s]
    return geometric_mean(speedups) >= MIN_SPEEDUP and _best_item_s(compiled) <= _best_item_s(eager)


def has_equal_outputs(member: Member, compiled: Probabilities, eager: Probabilities) -> bool:
    """Return whether the probabilities for the same rows differ only by the rounding of the model's precision."""
    within = _TOLERANCES[member.gpu_precision or member.computes_in]
    return bool(np.allclose(compiled, eager, rtol=0, atol=within, equal_nan=True))


def _best_item_s(timings: Sequence[BatchTiming]) -> float:
    return min(timing.latency_p50_s / timing.batch_size for timing in timings)
