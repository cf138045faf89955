"""How far two outputs of one model for the same inputs are apart."""

from __future__ import annotations

import numpy as np
import scipy  # It imports its subpackages on first use, so replicas start without them.

from coe.types import FloatArray, Member, Probabilities
from coe.types.label_sets import label_margins


def count_labels(member: Member) -> int:
    """Return the number of labels that a multi-label model answers with, or 0 for other models."""
    return 0 if member.label_outputs is None else len(member.label_outputs.thresholds)


def output_changes(probs: Probabilities, other: Probabilities, n_labels: int) -> FloatArray:
    """Return the largest change of a probability in each row.

    The probabilities of sets jump when a label's score crosses its threshold, however slightly. For such rows, this
    returns the change of the labels' scores, on a scale on which each threshold is 0.5.

    Args:
        probs: Probabilities of shape (items, classes). A row of zeros abstains.
        other: The other probabilities.
        n_labels: The number of labels if the classes are sets of them, or else 0.
    """
    changes: FloatArray = np.abs(probs - other).max(axis=1).astype(np.float64)
    if not n_labels:
        return changes

    # The confidence of an answer shows how far the nearest label is from its threshold.
    crossing = np.maximum(probs.max(axis=1) - 0.5, 0) + np.maximum(other.max(axis=1) - 0.5, 0)
    is_abstention_new = probs.any(axis=1) != other.any(axis=1)
    changes[is_abstention_new] = crossing[is_abstention_new]

    is_set_new = (probs.argmax(axis=1) != other.argmax(axis=1)) & ~is_abstention_new
    with np.errstate(invalid="ignore"):  # rounded probabilities of a certain answer carry no margins
        scores = [scipy.special.expit(label_margins(rows, rows.argmax(axis=1), n_labels)) for rows in (probs, other)]
    changes[is_set_new] = np.fmax(np.abs(scores[0] - scores[1]).max(axis=1), crossing)[is_set_new]
    return changes
