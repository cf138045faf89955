"""Stand-ins for the certification rows, on which a test can be rehearsed without revealing anything about them."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.types import IntArray
from coe.types.tables import PredictionTable


def with_stand_in_rows(table: PredictionTable) -> PredictionTable:
    """Return the table in which each certification row has the label and the outputs of a row of the other splits.

    The sample keeps its size, IDs and groups, so a test has the power that it would really have. The search has seen
    some of those rows, which makes a cascade near the limit look slightly better than it is.
    """
    in_group_order = _shuffled_by_group(table)
    is_certification = table.splits[in_group_order] == CERTIFICATION_SPLIT
    replaced, others = in_group_order[is_certification], in_group_order[~is_certification]

    positions = np.arange(len(table))
    positions[replaced] = np.resize(others, len(replaced))

    kept = ("items", "splits", "content", "prevalence", "groups", "blocks")
    return replace(table.resampled(positions), **{name: getattr(table, name) for name in kept})


def _shuffled_by_group(table: PredictionTable) -> IntArray:
    """Return the rows in random order, with those of a group together. Stand-ins then depend on each other alike."""
    rank = np.random.default_rng(0).permutation(table.group_count)
    return np.argsort(rank[table.group_numbers], kind="stable")
