"""The outputs of a student for its own training rows, each from a copy that was trained without the row's fold."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.base import make_runner
from coe.members.predict import BATCH_SIZE, answered
from coe.members.students.machine_failures import is_machine_failure
from coe.members.students.recipe import Recipe, TrainingSet
from coe.types import ABSTAINED, IntArray, Member, Probabilities

log = logging.getLogger("coe.students")

MAX_COPY_ROWS = 20_000
"""A copy only guides the search, so it need not take as long to train as the student of a long file."""
_COPY = "student"


def out_of_fold_outputs(
    recipe: Recipe,
    student: Member,
    data: TrainingSet,
    data_folds: IntArray,
    x: NDArray[Any],
    folds: IntArray,
    progress: Callable[[int, int], None],
) -> tuple[IntArray, Probabilities]:
    """Return a student's answers and probabilities for some rows, as if it had not been trained on them.

    Args:
        recipe: The student's recipe.
        student: The trained student, whose files are not changed.
        data: Its training set.
        data_folds: The fold of each row of `data`. A row whose fold is not among `folds` always trains.
        x: The rows to predict. Unlike `data`, they include those that the reference model did not answer.
        folds: Their folds.
        progress: Receives the number of finished folds and their total.
    """
    answers = np.full(len(x), ABSTAINED, dtype=np.int64)
    probs = np.zeros((len(x), len(data.pool.classes)), dtype=np.float32)
    numbers = np.unique(folds).tolist()

    for done, fold in enumerate(numbers):
        progress(done, len(numbers))
        is_in_fold = folds == fold
        with TemporaryDirectory() as scratch:
            others = data.rows(np.flatnonzero(data_folds != fold)).sample(MAX_COPY_ROWS)
            copy = _train_copy(recipe, student, others, Path(scratch))
            if copy is not None:
                answers[is_in_fold], probs[is_in_fold] = _predict(copy, data, Path(scratch), x[is_in_fold])

    progress(len(numbers), len(numbers))
    return answers, probs


def _train_copy(recipe: Recipe, student: Member, data: TrainingSet, scratch: Path) -> Member | None:
    """Return a student of fewer rows, or None if they cannot train one. The search then escalates its whole fold."""
    from threadpoolctl import threadpool_limits

    (scratch / _COPY).mkdir()
    trained = data.folder / str(student.weights)
    try:
        with threadpool_limits(1):  # so that the result does not depend on the number of cores
            recipe.retrain(data, trained if trained.is_dir() else trained.parent, scratch / _COPY)
    except Exception as error:  # each library has its own errors, such as for a fold that holds a whole class
        if is_machine_failure(error):
            raise
        log.warning("%s cannot be trained without one of its folds (%s: %s)", student.name, type(error).__name__, error)
        return None

    fields = recipe.member_fields(data.reference, data.pool, _COPY)
    return Member(name=student.name, label_outputs=student.label_outputs, **fields)


def _predict(student: Member, data: TrainingSet, folder: Path, x: NDArray[Any]) -> tuple[IntArray, Probabilities]:
    with closing(make_runner(student, data.pool, folder)) as runner:
        runner.load()
        replies = [runner.ask(x[start : start + BATCH_SIZE]) for start in range(0, len(x), BATCH_SIZE)]

    answers = np.concatenate([answered(reply.probs, reply.answers) for reply in replies])
    return answers, np.concatenate([reply.probs for reply in replies])
