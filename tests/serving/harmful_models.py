"""Two models for replicas on Ray. An input's first number is the small model's confidence, and its second a harm."""

import os
import time
from pathlib import Path

import numpy as np

CRASH, HANG = 1, 2
LARGE_ITEM_S = 0.02


def small(batch: np.ndarray) -> np.ndarray:
    """Answer the first class."""
    return np.stack([batch[:, 0], 1 - batch[:, 0]], axis=1)


def large(batch: np.ndarray, harm_log: str) -> np.ndarray:
    """Answer the second class. A harm is logged, and a hang lasts until the log is deleted."""
    if harm := int(batch[:, 1].max()):
        with Path(harm_log).open("a") as file:
            print(harm, file=file)

        if harm == CRASH:
            os._exit(1)
        while Path(harm_log).exists():
            time.sleep(0.1)

    time.sleep(LARGE_ITEM_S * len(batch))
    return np.tile([0.0, 1.0], (len(batch), 1))
