"""Multi-label models, whose outputs are one independent score per label.

The rest of coe works with class probabilities, so `SetCodec` encodes the scores as such. The answer is the class of the
labels that reach their thresholds (`coe.types.label_sets`). Its probability is the confidence of the least certain
label: the sigmoid of the distance from its threshold, in log-odds. The rest is divided among the first other classes
in proportion to the scores, so that replies and students can recover them.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.special import expit, logit

from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.storage.proposed_keys import ModelKeys
from coe.types import ABSTAINED, BoolArray, FloatArray, IntArray, Member, Pool, Probabilities
from coe.types.label_sets import OTHER_SET, max_set_size, set_name

RUNNERS = ("transformers", "sklearn", "onnx", "torch", "callable")
"""The runners that can return a score for each label."""
ADD_MULTI_LABEL = Remedy("to answer with sets of labels, add ", ModelKeys(multi_label=True), " to its entry")

MIN_SCORE = 1e-30
"""The lowest score that a runner returns, because a row of zeros abstains."""
MIN_DISTANCE = 4e-6
MAX_DISTANCE = 16.0
"""The distances from a threshold, in log-odds, that float32 can carry."""
DECIMALS = 6


def checked_scores(values: Any, member: Member) -> Probabilities:
    """Validate a model's scores, and return them with the shape (items, outputs).

    Raises:
        InvalidInput: There is not one score between 0 and 1 for each label.
    """
    assert member.label_outputs is not None
    names = member.label_outputs.names
    where = model_location(member.name)

    scores = np.asarray(values)
    if scores.ndim == 1 and len(names) == 1:
        scores = scores[:, np.newaxis]
    if scores.shape[1:] != (len(names),) or scores.dtype.kind not in "fiub":
        rule = f"must return one score for each of the labels {set_name(names)}"
        remedy = "list all of its labels in the order of its outputs, under `data.classes`"
        raise InvalidInput(Problem(where, rule, f"{scores.dtype} of shape {scores.shape}", remedy))

    is_valid = (scores >= -1e-6) & (scores <= 1 + 1e-6)
    if not is_valid.all():
        rule = "must return scores between 0 and 1"
        raise InvalidInput(Problem(where, rule, str(scores[~is_valid][0]), "apply a sigmoid to its logits"))
    return np.clip(scores.astype(np.float32), MIN_SCORE, 1)


def sigmoid_scores(logits: NDArray[Any], member: Member) -> Probabilities:
    """Return `checked_scores` for logits."""
    return checked_scores(expit(np.asarray(logits, dtype=np.float64)), member)


def single_label_error(member: Member, found: str) -> InvalidInput:
    """Return the error for a model of a multi-label project that predicts one class."""
    rule = "must give each label a score of its own, because the project has `multi_label`"
    remedy = "train it on label indicators, or remove `multi_label`"
    return InvalidInput(Problem(model_location(member.name), rule, found, remedy))


class SetCodec:
    """Converts between one model's label scores and the class probabilities that stand for them.

    Args:
        member: A model with `label_outputs`.
        pool: Its pool, with the labels and the classes of their sets.
    """

    def __init__(self, member: Member, pool: Pool) -> None:
        outputs = member.label_outputs
        assert outputs is not None
        self._labels = pool.labels
        self._classes = pool.classes
        self._columns = [outputs.names.index(label) for label in pool.labels]
        self._thresholds = np.array([outputs.thresholds[label] for label in pool.labels])
        self._max_size = len(pool.labels) if outputs.answers_any_set else max_set_size(len(pool.labels))
        self._class_numbers: dict[str, int] = {}

    def encode(self, outputs: Probabilities) -> Probabilities:
        """Return the class probabilities for scores of shape (items, outputs).

        A row of zeros abstains, and so does a set that is too large for this model.
        """
        scores = outputs[:, self._columns]
        is_present = scores >= self._thresholds.astype(np.float32)  # so that 7 trees of 10 reach 0.7
        answers = self._numbers(is_present)

        distances = np.abs(logit(scores.astype(np.float64)) - logit(self._thresholds))
        distances = np.clip(distances, MIN_DISTANCE, MAX_DISTANCE)
        doubt = expit(-distances.min(axis=1, keepdims=True))

        # Centered scores are 0.5 at their thresholds. The last carrier completes the sum.
        signed = np.where(is_present, distances, -distances)
        shares = np.column_stack([expit(signed), expit(-signed).sum(axis=1)]) / len(self._labels)

        probs = np.zeros((len(scores), len(self._classes)), dtype=np.float32)
        np.put_along_axis(probs, self._carriers(answers), doubt * shares, axis=1)
        np.put_along_axis(probs, answers[:, np.newaxis], 1 - doubt, axis=1)

        abstains = ~outputs.any(axis=1) | (is_present.sum(axis=1) > self._max_size)
        probs[abstains] = 0
        return probs

    def decode(self, probs: Probabilities, answers: IntArray) -> tuple[FloatArray, BoolArray]:
        """Return the scores of answered rows, and whether each reaches its threshold; both of shape (items, labels)."""
        assert (answers > ABSTAINED).all()
        carried = np.take_along_axis(probs, self._carriers(answers), axis=1).astype(np.float64)
        centered = len(self._labels) * carried[:, :-1] / carried.sum(axis=1, keepdims=True)
        is_present = centered > 0.5

        exact = expit(logit(np.clip(centered, 0, 1)) + logit(self._thresholds))
        rounded = np.round(exact, DECIMALS)
        keeps_side = (rounded >= self._thresholds) == is_present
        return np.where(keeps_side, rounded, exact), is_present

    def _numbers(self, is_present: BoolArray) -> IntArray:
        if not self._class_numbers:
            self._class_numbers = {name: number for number, name in enumerate(self._classes)}

        names = (set_name(self._labels[column] for column in np.flatnonzero(row)) for row in is_present)
        other = self._class_numbers.get(OTHER_SET)
        return np.array([self._class_numbers.get(name, other) for name in names], dtype=np.int64)

    def _carriers(self, answers: IntArray) -> IntArray:
        """Return the first classes other than each answer, of shape (items, labels + 1)."""
        first = np.arange(len(self._labels) + 1)
        carriers: IntArray = first + (first >= answers[:, np.newaxis])
        return carriers
