"""Run a cascade of fitted estimators in this process."""

from __future__ import annotations

import copy
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray
from sklearn.utils import _safe_indexing

from coe.cascade.class_probabilities import calibrated_probabilities
from coe.cascade.evaluate import Routing
from coe.cascade.in_process import CascadeRun, Prediction
from coe.io.data.labels import spread
from coe.members.base import Batch, BatchReply
from coe.members.checks.batch_effects import refuse_batch_effects
from coe.members.predict import answered
from coe.members.runners.one_answer import places_in
from coe.members.runners.sklearn_runner import scores_and_answers
from coe.types import Cascade, IntArray
from coe.types.cascades import ProbabilityScale


def predict_classes(cascade: Cascade, estimators: Mapping[str, Any], classes: NDArray[Any], x: Any) -> IntArray:
    """Return each row's class index."""
    if len(cascade.members) == 1:  # no decision depends on its scores
        (name,) = cascade.members
        estimator = estimators[name]
        columns: IntArray = np.searchsorted(classes, estimator.classes_)
        return columns[places_in(estimator.classes_, estimator.predict(x), name)]

    return _run(cascade, estimators, classes, x)[1].answer


def predict_probabilities(
    cascade: Cascade,
    estimators: Mapping[str, Any],
    classes: NDArray[Any],
    x: Any,
    scales: Sequence[ProbabilityScale] = (),
    *,
    has_threshold: bool = False,
) -> NDArray[np.float64]:
    """Return each row's mean probabilities over the estimators that voted on it, on its tier's scale if it has one.

    `has_threshold` says that the scales imitate a model whose prediction need not be its most probable class.
    """
    run, routing = _run(cascade, estimators, classes, x)
    answers = routing.answer
    mean_probs = np.zeros((len(x), len(classes)))
    used_threshold = np.zeros(len(x), dtype=np.bool_)

    for index in np.unique(routing.tier):
        rows = np.flatnonzero(routing.tier == index)
        cells = rows[:, None], [cascade.members.index(voter) for voter in cascade.voters(index)]
        votes, probs = run.answers[cells], run.probs[cells]

        used_threshold[rows] = has_threshold | (votes != answered(probs)).any(axis=1)
        mean_probs[rows] = calibrated_probabilities(scales[index], votes, probs) if scales else probs.mean(axis=1)

    # scikit-learn expects `predict` to be the argmax of `predict_proba`, unless a decision threshold intervenes.
    mean_probs[~used_threshold] = _with_maximum_at(answers[~used_threshold], mean_probs[~used_threshold])
    return mean_probs


def _run(cascade: Cascade, estimators: Mapping[str, Any], classes: NDArray[Any], x: Any) -> tuple[CascadeRun, Routing]:
    def ask(name: str, rows: IntArray) -> Prediction:
        return predict_one(estimators[name], name, classes, x if len(rows) == len(x) else _safe_indexing(x, rows))

    run = CascadeRun(cascade, (len(x), len(classes)), ask)
    routing = run.run()
    if len(unanswered := np.flatnonzero(routing.answer < 0)):
        raise ValueError(f"no estimator has an answer for row {unanswered[0]}")
    return run, routing


def predict_one(estimator: Any, name: str, classes: NDArray[Any], x: Any) -> Prediction:
    """Return one estimator's prediction in terms of `classes`, of which it may have seen only some."""
    columns = np.searchsorted(classes, estimator.classes_)
    scores, answers = scores_and_answers(estimator, copy.copy(x), name)  # it may preprocess in place

    probs = spread(scores, columns, len(classes))
    return probs, answered(probs, columns[answers])


def check_batch_effects(estimator: Any, name: str, classes: NDArray[Any], x: Any) -> None:
    """Raise `InvalidInput` if an estimator's answer for a row depends on the other rows of the call."""

    def predict(rows: Batch) -> BatchReply:
        probs, answers = predict_one(estimator, name, classes, _safe_indexing(x, rows))
        return BatchReply(probs=probs, answers=answers)

    refuse_batch_effects(name, predict, np.arange(len(x)))


def stack(predictions: Sequence[Prediction]) -> Prediction:
    """Stack predictions into the shapes (rows, estimators, classes) and (rows, estimators)."""
    probs, answers = zip(*predictions, strict=True)
    return np.stack(probs, axis=1), np.stack(answers, axis=1)


def _with_maximum_at(answers: IntArray, probs: NDArray[np.float64]) -> NDArray[np.float64]:
    """Swap each row's largest probability into its answer's column; a vote can differ from the mean's argmax."""
    rows = np.arange(len(probs))
    largest = probs.argmax(axis=1)
    probs[rows, largest], probs[rows, answers] = probs[rows, answers], probs[rows, largest]

    is_tied = probs.argmax(axis=1) != answers
    probs[is_tied, answers[is_tied]] = np.nextafter(probs[is_tied, answers[is_tied]], 1)
    return probs
