"""The rows of a job's result: the cascade's answers from the stored outputs, beside the copied ids."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as arrow

from coe.cascade.class_probabilities import calibrated_probabilities
from coe.cascade.evaluate import route
from coe.scoring.id_columns import IdColumn, string_array
from coe.scoring.source import Block
from coe.scoring.store import OutputView
from coe.types import Cascade, FloatArray, IntArray
from coe.types.cascades import ProbabilityScale

COLUMNS = ("row", "answer", "confidence", "tier", "error")


@dataclass(frozen=True)
class BlockResults:
    """The cascade's results for one block. A row without an answer has a negative `answer` and an error."""

    answer: IntArray
    confidence: FloatArray
    tier: IntArray
    errors: dict[int, str]
    """By position in the block."""


def cascade_results(
    cascade: Cascade, outputs: OutputView, *, prefers_reference: bool, scales: Sequence[ProbabilityScale] = ()
) -> BlockResults:
    """Return the cascade's results from the stored outputs of its models.

    With `prefers_reference`, rows that the last model has seen, such as those of samples, get its answer. With
    `scales`, each tier's confidence is on its scale.
    """
    routing = route(cascade, outputs)
    answer = routing.answer
    tier = routing.tier

    last_model = cascade.members[-1]
    if prefers_reference:
        reference = outputs[last_model]
        answer = np.where(reference.is_stored, reference.answers, answer)
        tier = np.where(reference.is_stored, len(cascade.tiers) - 1, tier)

    no_answer = f"{last_model} gave no answer that is one of the classes"
    failed = np.flatnonzero(answer < 0).tolist()
    errors = {row: outputs[last_model].errors.get(outputs.rows[row], no_answer) for row in failed}
    return BlockResults(answer, _confidence(cascade, outputs, answer, tier, scales), tier, errors)


def _confidence(
    cascade: Cascade, outputs: OutputView, answer: IntArray, tier: IntArray, scales: Sequence[ProbabilityScale]
) -> FloatArray:
    """Return the mean probability of each answer among its tier's voters, or NaN if none has probabilities."""
    confidence = np.full(len(outputs), np.nan)
    for index in range(len(cascade.tiers)):
        rows = np.flatnonzero((tier == index) & (answer >= 0))
        voters = [outputs[name] for name in cascade.voters(index)]
        soft_votes = [(voter.probs, voter.answers) for voter in voters if voter.probs is not None]
        if not soft_votes:
            continue

        if scales:
            votes = outputs.outputs(cascade.voters(index)).rows(rows)
            assert votes.probs is not None
            scaled = calibrated_probabilities(scales[index], votes.answers, votes.probs)
            confidence[rows] = scaled[np.arange(len(rows)), answer[rows]]
            continue

        n_votes = sum((answers[rows] >= 0).astype(np.float64) for _, answers in soft_votes)
        total = sum(probs[rows, answer[rows]] for probs, _ in soft_votes)
        confidence[rows] = np.divide(total, n_votes, out=np.full(len(rows), np.nan), where=np.greater(n_votes, 0))
    return confidence


def result_table(block: Block, id_columns: Sequence[IdColumn], results: BlockResults, classes: Sequence[str]) -> Any:
    """Return a block's results as an Arrow table.

    Args:
        block: The rows of the input.
        id_columns: The columns to copy from the input.
        results: The cascade's results for the block.
        classes: The names of the classes.
    """
    failed = results.answer < 0
    error_indices = np.full(len(failed), -1)
    error_indices[list(results.errors)] = np.arange(len(results.errors))

    columns: dict[str, Any] = {"row": block.rows}
    for column in id_columns:
        columns[f"input_{column.name}" if column.name in COLUMNS else column.name] = column.values(block)

    columns["answer"] = arrow.array(classes).take(arrow.array(results.answer, mask=failed))
    columns["confidence"] = arrow.array(results.confidence.astype(np.float32), from_pandas=True)
    columns["tier"] = arrow.array((results.tier + 1).astype(np.int8), mask=failed)
    columns["error"] = string_array(results.errors.values()).take(arrow.array(error_indices, mask=~failed))
    return arrow.table(columns)
