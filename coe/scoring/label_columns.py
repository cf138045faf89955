"""The columns of a multi-label job's result: the set of labels, and one score per label."""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as arrow

from coe.members.label_scores import SetCodec
from coe.scoring.results import BlockResults
from coe.scoring.store import OutputView
from coe.types import Cascade, Pool
from coe.types.label_sets import set_name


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
