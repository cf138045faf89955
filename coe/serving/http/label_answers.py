"""The labels in a reply: a multi-label model's set and scores, or the probabilities of the model that answered."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from pydantic import Field
from scipy.special import expit, logit

from coe.members.label_scores import MIN_SCORE, SetCodec
from coe.members.scores import ScoreCut, score_cut
from coe.members.served_labels import scoring_member
from coe.router.queries import Answers, Unanswered, VoteRow
from coe.serving.http.protocol import JsonObject, class_name
from coe.types import Pool, Probabilities
from coe.types.label_sets import set_name
from coe.types.records import Answer

_MIN_LEADING_PROBABILITY = 0.5000001


class LabelAnswer(NamedTuple):
    """An item's labels, the score of every label or class, and the model that gave these scores."""

    labels: list[str]
    label_scores: dict[str, float]
    model: str


class LabelFields(JsonObject):
    """The fields of a multi-label answer, for the OpenAPI document."""

    labels: list[str] | None = Field(None, description="The labels that reach their thresholds. Needs `multi_label`.")
    label_scores: dict[str, float] | None = Field(None, description="Each label's score from the answering model.")


def label_answers(
    answers: Sequence[Answer | Unanswered], pool: Pool, *, as_logit: bool = False
) -> list[LabelAnswer | None]:
    """Return each item's labels and scores, from the first model that voted for the answer; None if there is none.

    With `as_logit`, a multi-label model or a model with one output gives its outputs instead of their sigmoids.
    """
    votes = answers.deciding_votes if isinstance(answers, Answers) else [None] * len(answers)
    return [_label_answer(answer, row, pool, as_logit) for answer, row in zip(answers, votes, strict=True)]


def _label_answer(answer: Answer | Unanswered, votes: VoteRow | None, pool: Pool, as_logit: bool) -> LabelAnswer | None:
    if isinstance(answer, Unanswered) or answer.answer < 0 or votes is None:
        return None

    cast = votes.answers[votes.row].tolist()
    if answer.answer not in cast:
        return None

    column = cast.index(answer.answer)
    model = votes.voters[column]
    if not pool.labels:
        scores = _class_scores(votes.probs[votes.row, column], answer.answer, pool, as_logit)
        return LabelAnswer([pool.classes[answer.answer]], scores, model)

    row = slice(votes.row, votes.row + 1)
    codec = SetCodec(pool.member(model), pool)
    (values,), (is_present,) = codec.decode(votes.probs[row, column], votes.answers[row, column])
    if as_logit:
        (values,) = codec.logits(votes.probs[row, column], votes.answers[row, column])

    labels = [label for label, present in zip(pool.labels, is_present, strict=True) if present]
    return LabelAnswer(labels, dict(zip(pool.labels, values.tolist(), strict=True)), model)


def _class_scores(probs: Probabilities, answer: int, pool: Pool, as_logit: bool) -> dict[str, float]:
    scorer = scoring_member(pool)
    cut = None if scorer is None else score_cut(scorer, pool)
    if cut is None:
        return dict(zip(pool.classes, probs.tolist(), strict=True))
    return {pool.classes[cut.positive]: _single_score(probs, answer, cut, as_logit)}


def _single_score(probs: Probabilities, answer: int, cut: ScoreCut, as_logit: bool) -> float:
    """Return any model's vote as a score on the scale of `cut`, and on the answer's side of its threshold."""
    own = np.clip(probs[answer], _MIN_LEADING_PROBABILITY, 1)
    other = np.clip(probs[1 - answer], MIN_SCORE, 1 - _MIN_LEADING_PROBABILITY)
    (score,) = cut.scores(np.array([[own, other] if answer == 0 else [other, own]]))

    if cut.is_sigmoid and as_logit:
        return float(np.log(own / other) * (1 if answer == cut.positive else -1) + logit(cut.threshold))
    return float(score if cut.is_sigmoid or as_logit else expit(score))


def answer_names(answers: Sequence[Answer | Unanswered], pool: Pool) -> list[str | None]:
    """Return each answer as a text. A set is its JSON list, even if it has no class of its own."""
    sets = label_answers(answers, pool) if pool.labels else [None] * len(answers)
    classes = [class_name(answer.answer, pool.classes) if isinstance(answer, Answer) else None for answer in answers]
    return [name if labels is None else set_name(labels.labels) for name, labels in zip(classes, sets, strict=True)]
