"""Prediction tables with ties, and with a rare class."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

import coe
from coe.types.tables import PredictionTable
from tests.support import factories

MEMBERS = ("small", "other", "middle", "large")


def eighths(n: int, classes: int, seed: int, missing: float = 0.0) -> PredictionTable:
    """A table of `factories` with probabilities rounded to eighths; only `large`, the reference, lacks no vote."""
    table = factories.table(n=n, members=MEMBERS, classes=classes, seed=seed)
    assert table.probs is not None
    counts = np.floor(table.probs * 8).astype(np.int64)
    top = table.probs.argmax(axis=2)[..., None]
    np.put_along_axis(counts, top, np.take_along_axis(counts, top, 2) + 8 - counts.sum(axis=2, keepdims=True), 2)
    answers = counts.argmax(axis=2)
    holes = np.random.default_rng(seed + 1).random(answers.shape) < missing
    holes[:, MEMBERS.index("large")] = False
    answers[holes] = -1
    return replace(table, answers=answers, probs=(counts / 8).astype(np.float32))


COSTS = {"cheap": 0.00001, "large": 0.001}


def table(n: int = 4000, share: float = 0.08, seed: int = 1) -> PredictionTable:
    """`cheap` is sure of what is fine, and misses a third of the fraud without being sure; `large` finds nearly all."""
    rng = np.random.default_rng(seed)
    fraud = rng.random(n) < share
    missed = fraud & (rng.random(n) < 0.35)
    doubt = np.where(missed, rng.uniform(0.6, 0.9, n), np.where(rng.random(n) < 0.1, rng.uniform(0.6, 0.9, n), 0.99))
    says = fraud & ~missed
    cheap = np.where(says, doubt, 1 - doubt)
    large = np.where(fraud ^ (rng.random(n) < 0.004), 0.98, 0.02)
    outputs = {"cheap": np.stack([1 - cheap, cheap], axis=1), "large": np.stack([1 - large, large], axis=1)}
    return coe.predictions(outputs, np.where(fraud, "fraud", "fine"), np.arange(n), classes=["fine", "fraud"])
