"""The columns `model` and `model_score` of a job's result, for models that have a `threshold`."""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as arrow

from coe.members.scores import deciding_scores, has_scores
from coe.scoring.label_columns import with_label_columns
from coe.scoring.results import BlockResults
from coe.scoring.store import OutputView
from coe.types import Cascade, Pool

COLUMNS = ("model", "model_score")


def with_score_columns(table: Any, cascade: Cascade, outputs: OutputView, results: BlockResults, pool: Pool) -> Any:
    """Append the model that answered each row, and its own score. The table is unchanged if no model has a threshold.

    Args:
        table: The block's results as an Arrow table.
        cascade: The cascade that answered.
        outputs: The stored outputs of its models for the block.
        results: Its answers and tiers.
        pool: The models.
    """
    if pool.labels:
        return with_label_columns(table, cascade, outputs, results, pool)
    if not has_scores(pool):
        return table

    models = np.full(len(outputs), None, dtype=object)
    scores = np.full(len(outputs), np.nan)
    for tier in range(len(cascade.tiers)):
        rows = np.flatnonzero((results.tier == tier) & (results.answer >= 0))
        stored = {name: outputs[name] for name in cascade.voters(tier)}
        votes = {
            name: (voter.answers[rows], None if voter.probs is None else voter.probs[rows])
            for name, voter in stored.items()
        }
        models[rows], scores[rows] = deciding_scores(votes, results.answer[rows], pool)

    names = [f"input_{name}" if name in COLUMNS else name for name in table.column_names]
    columns = [arrow.array(models, arrow.string()), arrow.array(scores, from_pandas=True)]
    return arrow.table([*table.columns, *columns], names=[*names, *COLUMNS])
