"""A confidence bound for rows in time order, from the variation between consecutive blocks (batch means).

Neighboring rows share conditions such as a day's weather, so a test that takes them as independent is too confident.
This bound treats only the blocks as independent, and their losses as about normal. It is an approximation, so a claim
must also pass its exact test.

Treating days as groups would be exact, but a limit of 1% would then need hundreds of days.
"""

from __future__ import annotations

import math

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.types import BoolArray, IntArray
from coe.types.cascades import BlockLosses
from coe.types.tables import PredictionTable


def block_losses(net_loss: IntArray, table: PredictionTable, selected: BoolArray | None = None) -> BlockLosses:
    """Return the weighted rows and net losses of each block, or nothing unless all rows are in blocks.

    Args:
        net_loss: 1 for a loss, -1 for a gain and otherwise 0, of shape (items,).
        table: The predictions for the same items.
        selected: The rows that count. By default, all do.
    """
    if table.blocks is None or (table.blocks < 0).any():
        return ()

    _, block_of_row = np.unique(table.blocks, return_inverse=True)
    weights = table.weights if selected is None else selected.astype(np.float64)
    rows = np.bincount(block_of_row, weights).round(6)
    losses = np.bincount(block_of_row, weights * net_loss).round(6)
    return tuple(zip(rows.tolist(), losses.tolist(), strict=True))


def block_upper_bound(blocks: BlockLosses, delta: float) -> float:
    """Return Student's upper bound on the risk with confidence ``1 - delta``, or -1 without blocks."""
    if not blocks:
        return -1.0

    # The rows of a rare class may all be in a few blocks.
    rows, losses = np.array([block for block in blocks if block[0]]).reshape(-1, 2).T
    if len(rows) < 2 or delta <= 0:
        return 1.0

    risk = losses.sum() / rows.sum()
    standard_error = math.sqrt(len(rows) * np.var(losses - risk * rows, ddof=1)) / rows.sum()
    return min(1.0, float(risk + scipy.special.stdtrit(len(rows) - 1, 1 - delta) * standard_error))
