"""Refuses a model whose answer for a row depends on the rest of its batch, as that of a GRU without `batch_first`."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem, model_location
from coe.members.base import Batch, make_runner
from coe.members.checks.output_changes import count_labels, output_changes
from coe.members.checks.self_check import FLOAT32_TOLERANCE, LOW_PRECISION_TOLERANCE, Predict, predict_each, tolerance
from coe.members.predict import answered
from coe.types import BoolArray, FloatArray, Member, Pool

FIRST_ROWS = 16
ROWS = 200
"""The rows that measure an effect, once the first ones have shown it."""
MAX_CHANGED_SHARE = 0.01
"""The share of answers that may change beyond rounding. Dynamic quantization moves a few borderline rows."""


class _FailsOnRows(InvalidInput):
    """A model raises an error on some rows, together or alone."""


def may_depend_on_batch(member: Member) -> bool:
    """Return whether to test a model. One from the Hub is compared with its pipeline, which runs each row alone."""
    return member.traits.is_local and not member.traits.loads_hub_model and not member.logged


def check_batch_effects(member: Member, pool: Pool, folder: Path, x: Batch, *, skips_failures: bool = False) -> None:
    """Load a model, and apply `refuse_batch_effects` to it. With `skips_failures`, it may fail on some rows."""
    max_change = tolerance(member, on_gpu=False)

    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        test = partial(refuse_batch_effects, model_location(member.name), runner.ask)
        try:
            test(x, max_change, count_labels(member))
        except _FailsOnRows:
            if not skips_failures:
                raise
            if answered_rows := [row for row in range(len(x[:ROWS])) if _answers(runner.ask, x[row : row + 1])]:
                test(x[answered_rows], max_change, count_labels(member))


def refuse_batch_effects(
    where: str, predict: Predict, x: Batch, max_change: float = FLOAT32_TOLERANCE, n_labels: int = 0
) -> None:
    """Run some rows together and alone. Batches in use have any size, so a certificate must hold for all.

    Raises:
        InvalidInput: Answers or typical probabilities change, or the model fails on single rows.
    """
    changes, _ = _alone_against_together(where, predict, x[:FIRST_ROWS], n_labels)
    if changes.max() <= max_change or _is_random(predict, x[:FIRST_ROWS]):
        return

    changes, is_answer_new = _alone_against_together(where, predict, x[:ROWS], n_labels)
    is_changed = is_answer_new & (changes > max_change)
    if is_changed.mean() <= MAX_CHANGED_SHARE and changes.mean() <= LOW_PRECISION_TOLERANCE:
        return

    found = (
        f"another answer for {is_answer_new.sum()} of {len(changes)} rows when they run alone, and probabilities that "
        f"differ by up to {changes.max():.2f}"
    )
    remedy = "look for statistics over the batch, a missing `batch_first=True`, or dynamic quantization"
    rule = "must answer a row alike in every batch"
    raise InvalidInput(Problem(where, rule, found, remedy))


def _alone_against_together(where: str, predict: Predict, rows: Batch, n_labels: int) -> tuple[FloatArray, BoolArray]:
    """Return the largest change of a probability in each row, and whether its answer changes."""
    try:
        together = predict(rows)
        probs, answers = map(np.array, zip(*predict_each(predict, rows), strict=True))
    except Exception as error:  # the user's code may raise anything
        rule = "must accept a batch of any size, as the service will send it single rows"
        raise _FailsOnRows(Problem(where, rule, f"{type(error).__name__}: {error}")) from error

    changes = output_changes(probs, np.nan_to_num(together.probs), n_labels)
    return changes, answers != answered(together.probs, together.answers)


def _answers(predict: Predict, rows: Batch) -> bool:
    try:
        predict(rows)
    except Exception:  # the user's code may raise anything
        return False
    return True


def _is_random(predict: Predict, rows: Batch) -> bool:
    return not np.allclose(predict(rows).probs, predict(rows).probs, atol=1e-4, equal_nan=True)
