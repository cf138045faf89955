"""A model that costs almost nothing, for `coe` and for the plain Ray Serve applications that it is compared with."""

from __future__ import annotations

import time

import numpy as np

CLASSES = 10
MAX_PER_BATCH = 64
"""For the composition and for `coe`."""
ESCALATED = 0.3
"""This part of the items divides the first tier."""


def first_tier(
    batch: np.ndarray | list[dict[str, float]], member: int = 0, seconds_per_item: float = 0.0
) -> np.ndarray:
    """Probabilities of a member that agrees with its peers about seven items of ten; it may take its time."""
    if seconds_per_item:
        time.sleep(seconds_per_item * len(batch))
    if isinstance(batch, list) and isinstance(batch[0], dict):  # rows of a table
        batch = np.array([row["column_0"] for row in batch])
    value = np.asarray(batch).reshape(len(batch), -1)[:, 0].astype(np.float64)
    answer = (value * 1000).astype(np.int64) % CLASSES
    answer = np.where(value < ESCALATED, (answer + member) % CLASSES, answer)
    return np.eye(CLASSES, dtype=np.float32)[answer]
