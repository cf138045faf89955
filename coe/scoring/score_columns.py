"""The result columns of scores: `model` and `model_score` for a `threshold`, and those of a multi-label job."""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as arrow

from coe.members.label_scores import SetCodec
from coe.members.scores import deciding_scores, has_scores
from coe.scoring.results import BlockResults
from coe.scoring.store import OutputView
from coe.types import Cascade, Pool
from coe.types.label_sets import set_name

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


def with_label_columns(table: Any, cascade: Cascade, outputs: OutputView, results: BlockResults, pool: Pool) -> Any:
    """Write each row's set into `answer` as a JSON list, and append a column `score_LABEL` for each label.

    The scores are those of the first model that voted for the answer. See `with_score_columns` for the arguments.
    """
    answers = table["answer"].to_pylist()
    scores = np.full((len(outputs), len(pool.labels)), np.nan)

    for tier in range(len(cascade.tiers)):
        votes = outputs.outputs(cascade.voters(tier)).answers
        for name, own_votes in zip(cascade.voters(tier), votes.T, strict=True):
            voter = outputs[name]
            is_open = (results.tier == tier) & (results.answer >= 0) & np.isnan(scores[:, 0])
            rows = np.flatnonzero(is_open & (own_votes == results.answer))
            if voter.probs is None or not len(rows):
                continue

            scores[rows], is_present = SetCodec(pool.member(name), pool).decode(voter.probs[rows], voter.answers[rows])
            for row, present in zip(rows.tolist(), is_present, strict=True):
                answers[row] = set_name(pool.labels[column] for column in np.flatnonzero(present))

    table = table.set_column(table.column_names.index("answer"), "answer", arrow.array(answers, arrow.string()))
    added = [f"score_{label}" for label in pool.labels]
    names = [f"input_{name}" if name in added else name for name in table.column_names]
    columns = [arrow.array(column, from_pandas=True) for column in scores.T]
    return arrow.table([*table.columns, *columns], names=[*names, *added])
