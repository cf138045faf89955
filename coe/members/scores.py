"""Models with one output, a score, which the key `threshold` turns into two classes.

    large: {sklearn: risk.skops, threshold: 4.5}
    ranker: {transformers: reranker, threshold: {relevant: 0.8}, score: sigmoid}

The rest of coe works with class probabilities, so a score is encoded as two of them. Their log-odds are the signed
distance from the threshold. The more probable class is then the answer, the margin grows with that distance, and
students can learn from it. The encoding is invertible, so replies can state the score. It is not calibrated.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.io.data.labels import listed
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.threshold import class_and_threshold
from coe.types import FloatArray, IntArray, Member, Pool, Probabilities

MAX_LOG_ODDS = 80.0
"""Beyond this, float32 cannot represent the smaller probability."""
MIN_LOG_ODDS = 2e-7
"""Below this, the two probabilities are equal in float32."""
DIGITS = 6
"""The significant digits that survive the encoding, relative to the larger of the score and the threshold."""
ADD_THRESHOLD = Remedy("if you compare its score with a cut, add that to its entry, as in ", ModelKeys(threshold=0.5))


class UnexpectedScore(InvalidInput):
    """A model returns a score, but its entry describes a classifier."""


class NotAScore(InvalidInput):
    """A model is a classifier, but its entry describes a score."""


@dataclass(frozen=True)
class ScoreCut:
    """The threshold of a model with one output.

    Attributes:
        positive: The index of the class for scores at or above the threshold.
        threshold: The threshold.
        is_sigmoid: Whether the score is the sigmoid of the model's output, instead of the output itself.
        where: The model, for error messages.
    """

    positive: int
    threshold: float
    is_sigmoid: bool
    where: str

    def answers(self, outputs: NDArray[Any]) -> IntArray:
        """Return the class index for each of the model's outputs."""
        return np.where(self._reaches_threshold(self._one_per_item(outputs)), self.positive, 1 - self.positive)

    def probabilities(self, outputs: NDArray[Any]) -> Probabilities:
        """Encode outputs of shape (items,) or (items, 1) as probabilities of shape (items, 2).

        Raises:
            InvalidInput: The outputs have another shape, or are not numbers.
        """
        outputs = self._one_per_item(outputs)
        distance = outputs.astype(np.float64) - self._output_at_threshold

        # A raw score can have any magnitude. The inverse hyperbolic sine keeps large ones from saturating.
        log_odds = distance if self.is_sigmoid else np.arcsinh(distance / self._unit)
        sign = np.where(self._reaches_threshold(outputs), 1.0, -1.0)
        log_odds = sign * np.clip(np.abs(log_odds), MIN_LOG_ODDS, MAX_LOG_ODDS)

        probs = np.empty((len(outputs), 2), dtype=np.float32)
        probs[:, self.positive] = _sigmoid(log_odds)
        probs[:, 1 - self.positive] = _sigmoid(-log_odds)
        return probs

    def scores(self, probs: Probabilities) -> FloatArray:
        """Decode the scores from `probabilities`. Each is on the same side of the threshold as its answer."""
        with np.errstate(divide="ignore", invalid="ignore"):
            log_probs = np.log(probs.astype(np.float64))
            log_odds = log_probs[:, self.positive] - log_probs[:, 1 - self.positive]

            if self.is_sigmoid:
                scores = _sigmoid(log_odds + self._output_at_threshold)
                magnitudes = scores
            else:
                scores = self.threshold + self._unit * np.sinh(log_odds)
                magnitudes = np.maximum(np.abs(scores), self._unit)

            factors = 10.0 ** (DIGITS - 1 - np.floor(np.log10(magnitudes)))
            rounded = np.round(scores * factors) / factors + 0.0  # adding zero removes a negative zero

        keeps_side = (rounded >= self.threshold) == (log_odds > 0)
        return np.where(keeps_side, rounded, scores)

    @property
    def _output_at_threshold(self) -> float:
        return math.log(self.threshold / (1 - self.threshold)) if self.is_sigmoid else self.threshold

    @property
    def _unit(self) -> float:
        return abs(self.threshold) or 1.0

    def _reaches_threshold(self, outputs: NDArray[Any]) -> NDArray[np.bool_]:
        # NumPy compares in the outputs' own precision, as the user's code would.
        return outputs >= self._output_at_threshold

    def _one_per_item(self, outputs: NDArray[Any]) -> NDArray[Any]:
        outputs = np.asarray(outputs)
        if outputs.ndim == 0 or outputs.shape[1:] not in ((), (1,)) or outputs.dtype.kind not in "fiu":
            raise not_a_score(self.where, f"{outputs.dtype} of shape {outputs.shape}")
        return outputs.reshape(-1)


def score_cut(member: Member, pool: Pool) -> ScoreCut | None:
    """Return the threshold of a model that has the key `score`, and None for other models.

    Raises:
        InvalidInput: The pool does not have two classes, or the threshold does not say which is for high scores.
    """
    if member.score is None:
        return None

    where = model_location(member.name)
    if len(pool.classes) != 2:
        rule = "a threshold on a score gives two classes, but there are more"
        remedy = "label the rows with two classes; for a classifier, write a probability above 0 and below 1"
        raise InvalidInput(Problem(where, rule, listed(pool.classes), remedy))

    positive, threshold = class_and_threshold(member, pool)
    return ScoreCut(positive, threshold, member.score == "sigmoid", where)


def model_scores(member: Member, pool: Pool, probs: Probabilities) -> FloatArray | None:
    """Return the values that a model's threshold was compared with, or None if it has no threshold.

    For a classifier, these are the probabilities of the threshold's class.
    """
    if member.threshold is None:
        return None

    cut = score_cut(member, pool)
    if cut is not None:
        return cut.scores(probs)

    positive, _ = class_and_threshold(member, pool)
    return probs[:, positive].astype(np.float64)


def has_scores(pool: Pool) -> bool:
    """Return whether answers come with scores, because one of the models has a threshold."""
    return any(member.threshold is not None for member in pool.members)


def deciding_scores(
    votes: Mapping[str, tuple[IntArray, Probabilities | None]], answers: IntArray, pool: Pool
) -> tuple[NDArray[np.object_], FloatArray]:
    """Return the model that speaks for a tier on each item, and that model's own score.

    This is the first model that voted for the answer, preferring those with a threshold. The score of a model without
    one is NaN: a student's probability is not on the reference model's scale.

    Args:
        votes: The answers and probabilities of each of the tier's models.
        answers: The tier's answers.
        pool: The models.
    """
    members = {member.name: member for member in pool.members}
    models = np.full(len(answers), None, dtype=object)
    scores = np.full(len(answers), np.nan)

    for name, (model_answers, probs) in votes.items():
        is_in_favor = model_answers == answers
        models[is_in_favor & ~models.astype(bool)] = name

        model_score = None if probs is None or name not in members else model_scores(members[name], pool, probs)
        if model_score is not None:
            is_first_score = is_in_favor & np.isnan(scores)
            models[is_first_score] = name
            scores[is_first_score] = model_score[is_first_score]
    return models, scores


def placeholder_pool(member: Member) -> Pool:
    """Return a pool with which a runner can read a model's file before the data's classes are known."""
    named = list(member.threshold) if isinstance(member.threshold, dict) else []
    classes = (f"not {named[0]}", named[0]) if named else ("0", "1")
    return Pool(classes=classes, input_shape=(1,), members=(member,))


def not_a_score(where: str, output: str) -> InvalidInput:
    """Return the error for a model that has the key `score`, or a threshold outside 0..1, but is a classifier."""
    rule = "does not return one score per item, so its threshold must be a probability above 0 and below 1"
    remedy = "write threshold: 0.15 or threshold: {fraud: 0.15}, without the key `score`"
    return NotAScore(Problem(where, rule, output, remedy))


def _sigmoid(log_odds: FloatArray) -> FloatArray:
    result: FloatArray = 1 / (1 + np.exp(-log_odds))
    return result
