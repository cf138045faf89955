"""Multi-label models, whose outputs are one independent score per label.

The rest of coe works with class probabilities, so `SetCodec` applies a model's thresholds and encodes its scores as
such. See `coe.types.label_sets`.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.io.storage.proposed_keys import ModelKeys
from coe.types import BoolArray, FloatArray, IntArray, Member, Pool, Probabilities
from coe.types.label_sets import label_margins, label_sets, max_set_size, set_name

ADD_MULTI_LABEL = Remedy("to answer with sets of labels, add ", ModelKeys(multi_label=True), " to its entry")

MIN_SCORE = 1e-30
"""The lowest score that a runner returns, because a row of zeros abstains."""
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
    return checked_scores(_sigmoid(np.asarray(logits, dtype=np.float64)), member)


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
        sets = label_sets(pool.classes)
        assert outputs is not None
        assert sets is not None

        self._sets = sets
        self._columns = [outputs.names.index(label) for label in pool.labels]
        self._thresholds = np.array([outputs.thresholds[label] for label in pool.labels])
        answers_any_set = outputs.answers_any_set or sets.has_checksums
        self._max_size = len(pool.labels) if answers_any_set else max_set_size(len(pool.labels))

    def encode(self, outputs: Probabilities) -> Probabilities:
        """Return the class probabilities for scores of shape (items, outputs).

        A row of zeros abstains, and so does a set that is too large for this model.
        """
        scores = outputs[:, self._columns]
        is_present = scores >= self._thresholds.astype(np.float32)  # so that 7 trees of 10 reach 0.7
        probs = self._sets.encode(_logit(scores.astype(np.float64)) - _logit(self._thresholds), is_present)

        abstains = ~outputs.any(axis=1) | (is_present.sum(axis=1) > self._max_size)
        probs[abstains] = 0
        return probs

    def logits(self, probs: Probabilities, answers: IntArray) -> FloatArray:
        """Return the logits of the scores of answered rows, of shape (items, labels)."""
        return np.asarray(label_margins(probs, answers, len(self._columns)) + _logit(self._thresholds))

    def decode(self, probs: Probabilities, answers: IntArray) -> tuple[FloatArray, BoolArray]:
        """Return the scores of answered rows, and whether each reaches its threshold; both of shape (items, labels)."""
        exact = _sigmoid(self.logits(probs, answers))
        is_present = exact >= self._thresholds

        rounded = np.round(exact, DECIMALS)
        keeps_side = (rounded >= self._thresholds) == is_present
        return np.where(keeps_side, rounded, exact), is_present


# The gateway's distribution imports this module, and has no SciPy.
def _sigmoid(logits: FloatArray) -> FloatArray:
    return np.asarray(np.exp(-np.logaddexp(0, -logits)))


def _logit(scores: FloatArray) -> FloatArray:
    with np.errstate(divide="ignore"):
        return np.asarray(np.log(scores) - np.log1p(-scores))
