"""Stand-ins for the certification rows, on which a test can be rehearsed without revealing anything about them."""

from __future__ import annotations

import math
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
    return _with_outputs_of(table, _other_rows(table))


def with_drawn_rows(table: PredictionTable, seed: int) -> PredictionTable:
    """Return `with_stand_in_rows` for a random draw of rows, which varies as much as the certification rows may.

    Odd seeds draw only from the test split, if there is one. It is smaller, but the search has not seen it.
    """
    rows = _other_rows(table)
    is_unseen = table.splits[rows] == "test"
    if seed % 2 and is_unseen.any():
        rows = rows[is_unseen]

    # The rows are only a sample themselves, so each group first gets a random weight (the Bayesian bootstrap).
    rng = np.random.default_rng(seed)
    groups, group_of_row = np.unique(table.group_numbers[rows], return_inverse=True)
    weights = rng.dirichlet(np.ones(len(groups)))

    needed = np.count_nonzero(table.splits == CERTIFICATION_SPLIT)
    draws = rng.multinomial(math.ceil(len(groups) * needed / len(rows)), weights)
    return _with_outputs_of(table, np.repeat(rows, draws[group_of_row]))


def _other_rows(table: PredictionTable) -> IntArray:
    rows = _shuffled_by_group(table)
    others: IntArray = rows[table.splits[rows] != CERTIFICATION_SPLIT]
    return others


def _with_outputs_of(table: PredictionTable, stand_ins: IntArray) -> PredictionTable:
    rows = _shuffled_by_group(table)
    replaced = rows[table.splits[rows] == CERTIFICATION_SPLIT]

    positions = np.arange(len(table))
    positions[replaced] = np.resize(stand_ins, len(replaced))

    kept = ("items", "splits", "content", "prevalence", "groups", "blocks")
    return replace(table.resampled(positions), **{name: getattr(table, name) for name in kept})


def _shuffled_by_group(table: PredictionTable) -> IntArray:
    """Return the rows in random order, with those of a group together. Stand-ins then depend on each other alike."""
    rank = np.random.default_rng(0).permutation(table.group_count)
    return np.argsort(rank[table.group_numbers], kind="stable")
